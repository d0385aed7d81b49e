//! Measures the comparison of two states, on one thread.

use std::time::Instant;

use anyhow::ensure;
use selvedge_benches::machine::median;
use selvedge_domain::command::{ChangeGroup, GroupFields};
use selvedge_domain::policy::PolicyIndex;
use selvedge_domain::policy::effects::{IndexedState, compare};
use selvedge_domain::segment::SegmentIndex;
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Actor, Body, Id, Outcome};

use crate::{GROUPS, POLICIES, groups_of, host, text};

const USERS: u64 = 100_000;
const RUNS: usize = 5;
/// Objects in one transaction.
const BATCH: usize = 1_000;

/// Returns the figures for the result line.
pub fn measure() -> anyhow::Result<String> {
    let [_, few_ms] = milliseconds(USERS / 10)?;
    let [member_ms, policy_ms] = milliseconds(USERS)?;
    Ok(format!(
        "effects_member_ms={member_ms:.1} effects_policy_ms={policy_ms:.0} effects_slope={:.1}",
        policy_ms / few_ms
    ))
}

/// For one user who joins a group, and for one policy that opens an application to all users.
fn milliseconds(user_count: u64) -> anyhow::Result<[f64; 2]> {
    let (mut replica, users, groups) = organisation(user_count)?;
    let before = replica.state.clone();
    let indexes = (SegmentIndex::build(&before), PolicyIndex::build(&before));
    let joining = Body::ChangeGroup(ChangeGroup { id: groups[3], add: vec![users[0]], ..ChangeGroup::default() });
    let opening = r#"{kind: Policy, name: p3, cedar: 'permit(principal is User, action, resource in Segment::"s3");'}"#;
    let members = (0..user_count).filter(|user| groups_of(*user).any(|group| group == 3)).count();
    let changes = [
        (replica.directory(), joining, 1),
        (replica.owner(), testing::apply(testing::objects(opening)), users.len() - members),
    ];
    let mut figures = [0.0; 2];
    for (figure, (actor, body, expected)) in figures.iter_mut().zip(changes) {
        replica.state = before.clone();
        commit(&mut replica, actor, body)?;
        let mut samples = Vec::new();
        for _ in 0..RUNS {
            let begin = Instant::now();
            let indexed = IndexedState::new(&before, &indexes.0, &indexes.1);
            let comparison = compare(&indexed, &indexed.similar(&replica.state), replica.now_ms, &|| true);
            samples.push(begin.elapsed().as_secs_f64() * 1e3);
            let gains: usize = comparison.effects.values().map(|principals| principals.len()).sum();
            ensure!(gains == expected, "{gains} users gain the application, not {expected}");
        }
        *figure = median(&samples);
    }
    println!(
        "{user_count} users: comparing takes {:.1} ms for a member, {:.0} ms for a policy",
        figures[0], figures[1]
    );
    Ok(figures)
}

/// The organisation of the other measurements, built by commands. Also returns the IDs of its users and groups.
fn organisation(user_count: u64) -> anyhow::Result<(Replica, Vec<Id>, Vec<Id>)> {
    let mut replica = Replica::new();
    let (owner, directory) = (replica.owner(), replica.directory());
    let mut users = Vec::new();
    let mut members = vec![Vec::new(); GROUPS as usize];
    for number in 0..user_count {
        let user = commit(&mut replica, directory.clone(), Body::CreateUser(testing::user(&format!("u{number}"))))?[0];
        groups_of(number).for_each(|group| members[group as usize].push(user));
        users.push(user);
    }
    let mut groups = Vec::new();
    for (number, members) in members.into_iter().enumerate() {
        let fields = GroupFields { display_name: format!("g{number}"), members, ..GroupFields::default() };
        groups.push(commit(&mut replica, directory.clone(), Body::CreateGroup(fields))?[0]);
    }
    let segments = (0..POLICIES).map(|number| testing::segment(&format!("s{number}"), &host(number), "443"));
    let policy =
        |number| testing::objects(&format!("{{kind: Policy, name: p{number}, cedar: '{}'}}", text(number).trim()));
    let puts =
        Vec::from_iter(testing::group_objects().into_iter().chain(segments).chain((0..POLICIES).flat_map(policy)));
    for batch in puts.chunks(BATCH) {
        commit(&mut replica, owner.clone(), testing::apply(batch.to_vec()))?;
    }
    Ok((replica, users, groups))
}

fn commit(replica: &mut Replica, actor: Actor, body: Body) -> anyhow::Result<Vec<Id>> {
    replica.changes = selvedge_domain::Changes::default();
    match replica.apply(NODE, actor, body) {
        Outcome::Done { ids, .. } => Ok(ids),
        Outcome::Refused(rejected) => Err(rejected.into()),
    }
}
