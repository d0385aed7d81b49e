//! After a restore from any point, with any source of evidence, whoever was denied at the loss is denied or named.

use selvedge_domain::command::{Actor, Body, Command, Release};
use selvedge_domain::decide::{BeginEpoch, Beyond};
use selvedge_domain::evidence::Evidence;
use selvedge_domain::policy::effects::{Certainty, Direction, IndexedState, Target, compare};
use selvedge_domain::policy::{PolicyIndex, profiles};
use selvedge_domain::rows::{Device, Group, Policy, Token, User};
use selvedge_domain::segment::SegmentIndex;
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{self, NODE};
use selvedge_domain::{Changes, Envelope, State, audit};
use serde_json::{Value, json};

/// Restores that are tried for one sequence.
const POINTS: usize = 2;
/// A sequence with at most so many changes is restored to before each.
const SHORT: usize = 5;

#[derive(Default)]
pub struct Restores {
    /// The state before each step, and the step's events and audit record.
    steps: Vec<(State, Vec<Value>, Value)>,
}

impl Restores {
    pub fn note(&mut self, before: &State, after: &State, events: &[Envelope]) {
        if events.is_empty() {
            return;
        }
        let line = |it: &Envelope| {
            it.event.as_ref().map(|e| json!({ "id": it.id, "event": e.name(), "row": audit::json::row(e) }))
        };
        let record = json!({
            "kind": "admin.change", "action": "any", "target": "", "outcome": "done", "position": after.position(),
            "changes": audit::changes(Some(before), after, events),
        });
        self.steps.push((before.clone(), events.iter().filter_map(line).collect(), record));
    }

    pub fn violation(&self, lost: &State) -> Option<String> {
        let (segments, policies) = (SegmentIndex::default(), PolicyIndex::default());
        let indexed = IndexedState::new(lost, &segments, &policies);
        let points = match self.steps.len() {
            count @ ..=SHORT => Vec::from_iter(0..count),
            count => lost.state_hash().into_iter().take(POINTS).map(|byte| usize::from(byte) % count).collect(),
        };
        for point in points {
            let later = &self.steps[point..];
            let saved = &later[0].0;
            let mut sources = ["state", "events", "records"].map(|name| (name, Evidence::default()));
            sources[0].1.read_state(saved, lost);
            for (_, events, record) in later {
                events.iter().for_each(|line| assert!(sources[1].1.read_line(saved, line).unwrap()));
                assert!(sources[2].1.read_line(saved, record).unwrap());
            }
            for (source, evidence) in sources {
                let beyond = evidence.compare(saved);
                if let Some(who) = unnamed(lost, &indexed, &released(saved, &beyond, lost.time_ms()), &beyond) {
                    return Some(format!("restored to {} with the {source}: {who}\n{beyond:?}", saved.position()));
                }
            }
        }
        None
    }
}

/// The restored state, after its owner has ended the quarantine without repeating anything.
pub fn released(saved: &State, beyond: &Beyond, now_ms: u64) -> State {
    let (mut state, node) = (saved.clone(), NODE + 100);
    let begin = BeginEpoch {
        cluster_id: testing::CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(node),
        owner_sha256: [10; 32],
        holds: true,
        beyond: beyond.clone(),
        sealing_key: Vec::new(),
    };
    state.begin_epoch(now_ms, &begin, &mut Changes::default()).unwrap();
    let owner = state.rows::<Token>().find(|token| !token.revoked).unwrap();
    let release = Body::Release(Release { subject: None, cluster_id: testing::CLUSTER_ID.to_vec() });
    state.apply(now_ms, &Command::new(Actor::token(owner.id(), 1), node, None, release), &mut Changes::default());
    assert_eq!(state.cluster().unwrap().held_before_epoch, 0);
    state
}

/// Describes somebody who has more access than at the loss, without a listed change that explains it.
fn unnamed(lost: &State, indexed: &IndexedState<'_>, restored: &State, beyond: &Beyond) -> Option<String> {
    let works = |it: &Device| !it.revoked && !it.disabled;
    let is_back = |it: &Device| works(it) && !lost.by_id(it.id()).is_some_and(|then| works(&then));
    if let Some(device) = restored.rows::<Device>().find(is_back) {
        return Some(format!("the device {} is back", device.id()));
    }
    let is_listed = |name: &str| beyond.lost.iter().any(|(_, text)| text.to_lowercase().contains(&name.to_lowercase()));
    for (effect, principals) in compare(indexed, &indexed.similar(restored), lost.time_ms(), &|| true).effects {
        if let Target::JoinRule(name) | Target::Workload(name) | Target::Directory(name) = &effect.target {
            if effect.direction == Direction::Gain && !is_listed(&format!("`{name}`")) {
                return Some(format!("{:?} admits more", effect.target));
            }
            continue;
        }
        let (Direction::Gain, Target::Application(name) | Target::Egress(name) | Target::Talk(name)) =
            (effect.direction, &effect.target)
        else {
            assert!(effect.direction == Direction::Loss, "a role outlives a restore: {effect:?}");
            continue;
        };
        let cause = &effect.cause;
        // A disabled group lifts no deny, but the comparison cannot prove that for a deny on an attribute.
        let stays_disabled =
            |name: &String| restored.group_named(name).is_ok_and(|it| beyond.disabled_objects.contains(&it.id()));
        let is_in_doubt = effect.certainty == Certainty::Possible && !cause.status && cause.permits.is_empty();
        if is_in_doubt && !cause.groups.is_empty() && cause.groups.iter().all(stays_disabled) {
            continue;
        }
        let mut objects = cause.permits.iter().chain(&cause.denies).chain(&cause.groups).chain([name]);
        if !cause.status && objects.any(|name| is_listed(&format!("`{name}`")) || is_listed(&format!("/{name}`"))) {
            continue;
        }
        // A policy changes with the groups, users and posture profiles that it names.
        let names = cause.permits.iter().chain(&cause.denies);
        let mut policies =
            names.flat_map(|name| [lost, restored].map(|it| it.find::<Policy>(IndexKey::name(name)))).flatten();
        let has_listed_part = |policy: Policy| {
            // Attributes come from a user's row, and from the claims of a directory's provider.
            if policy.template.contains("getTag") && (is_listed("display_name") || is_listed("directory `")) {
                return true;
            }
            let mut ids = policy.references.iter().flat_map(|it| it.id.iter().chain(&it.namesakes));
            ids.any(|id| is_listed(&format!("({id})")))
                || profiles(&policy).iter().any(|it| is_listed(&format!("`{it}`")))
        };
        if !cause.status && policies.any(has_listed_part) {
            continue;
        }
        for principal in principals.iter().copied() {
            // A sign-in that was not asked for a claim is denied in doubt, but its user could have signed in again.
            let lacks_claim = lost.logins_of(principal.id()).iter().any(|login| !login.unasked.is_empty());
            let reads_claims = |name: &String| {
                lost.find::<Policy>(IndexKey::name(name)).is_some_and(|it| it.template.contains("getTag"))
            };
            let is_by_claims =
                cause.permits.is_empty() && !cause.denies.is_empty() && cause.denies.iter().all(reads_claims);
            if lacks_claim && !cause.status && is_by_claims {
                continue;
            }
            // The provider's claim `groups` counts only while the directory pushes no group.
            let directory = restored.by_id::<User>(principal.id()).and_then(|user| user.directory);
            let pushed = |state: &State| {
                Vec::from_iter(state.rows::<Group>().filter(|it| it.is_pushed() && it.directory == directory))
            };
            let is_deletion_listed = |group: &Group| is_listed(&format!("({}) was deleted", group.id()));
            if is_by_claims
                && !cause.status
                && pushed(lost).is_empty()
                && pushed(restored).iter().any(is_deletion_listed)
            {
                continue;
            }
            let users = [lost, restored].into_iter().filter_map(|it| it.by_id::<User>(principal.id()));
            let mut names = users.map(|it| format!("`{}`", it.user_name)).chain([format!("({})", principal.id())]);
            if !names.any(|name| is_listed(&name)) {
                return Some(format!("{principal} has {effect:?}"));
            }
        }
    }
    None
}
