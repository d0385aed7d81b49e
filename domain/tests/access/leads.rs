//! A team lead's changes, among the steps of everybody else.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};
use selvedge_domain::{Body, testing};

use crate::lifecycle::Allowed;
use crate::steps::{self, Place, Step};
use crate::world::{World, compiled};

/// The host of the delegated application.
pub const HOST: &str = "db.pay.test";

#[test]
fn sequences_with_a_team_lead_agree_with_the_model() {
    let count = |steps: &[Step]| steps.iter().filter(|step| matches!(step, Step::AsLead(_))).count();
    let mut accepted = 0;
    for seed in 0..crate::seeds() {
        let steps = sequence(seed);
        let world = World::after(&steps);
        accepted += count(&steps) - count(&world.refused);
        if let Some(property) = world.violations.keys().next() {
            panic!("seed {seed}: {}", crate::minimal(steps, *property));
        }
    }
    assert!(accepted >= crate::seeds() as usize, "only {accepted} changes of leads were accepted");
}

/// Delegates an application to the leads that a YAML field names.
pub fn delegation(leads: &str) -> Body {
    testing::apply(compiled(format!(
        "{{kind: SegmentGroup, name: pay}}\n---\n\
         {{kind: Segment, name: db, hosts: [{HOST}], tcp: ['443'], connector_groups: [g], groups: [pay]}}\n---\n\
         {{kind: Delegation, name: pay, segment_group: pay, {leads}, hosts: ['*.pay.test'], networks: [10.1.0.0/24], \
         connector_groups: [g]}}"
    )))
}

pub fn change(seed: u64) -> Body {
    crate::scopes::any_change(&mut StdRng::seed_from_u64(seed)).1
}

/// Returns true if a lead's step has changed access to a host that is not theirs.
pub fn leaves_scope(step: Step, then: &Allowed, now: &Allowed) -> bool {
    matches!(step, Step::AsLead(_)) && then.symmetric_difference(now).any(|(_, host)| *host != HOST)
}

fn sequence(seed: u64) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut all = Vec::new();
    for (number, step) in steps::sequence(seed).into_iter().enumerate() {
        all.push(step);
        if number % 16 == 6 {
            let leads = if random.random_bool(0.7) { "users: [demo/bob]" } else { "groups: [sales]" };
            all.extend([Step::Delegate(leads), Step::SignIn("demo/bob", Place::Console, "")]);
        }
        if random.random_bool(0.5) {
            all.push(Step::AsLead(random.random()));
        }
    }
    all
}
