//! Measures the comparison of two states, on one thread.

use std::time::Instant;

use anyhow::ensure;
use selvedge_benches::machine::{median, rss_bytes, take_peak_rss_bytes};
use selvedge_domain::command::{AddUser, ChangeGroup, GroupFields, Invite, InviteUsers};
use selvedge_domain::limits::INVITATIONS_MAX;
use selvedge_domain::policy::PolicyIndex;
use selvedge_domain::policy::effects::{IndexedState, compare};
use selvedge_domain::segment::SegmentIndex;
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Actor, Body, Id, Outcome, State, sha256};

use crate::{GROUPS, POLICIES, groups_of, host, text};

const USERS: u64 = 100_000;
const APPLICATIONS: u64 = 1_000;
/// Users in a list or rule. A policy can have at most 32 KiB.
const NAMES: u64 = 1_000;
const RUNS: usize = 5;
/// Objects in one transaction.
const BATCH: usize = 1_000;

/// Returns the figures for the result line.
pub fn measure() -> anyhow::Result<String> {
    let [_, few_ms] = milliseconds(USERS / 10)?;
    let [member_ms, policy_ms] = milliseconds(USERS)?;
    let bulk = [Source::Scim, Source::Local].map(|source| gain(source, USERS, APPLICATIONS));
    let mut peak_mib = 0;
    let mut slope = policy_ms / few_ms;
    for (source, large) in [Source::Scim, Source::Local].into_iter().zip(bulk) {
        let (large_ms, mib) = large?;
        peak_mib = peak_mib.max(mib);
        for (users, applications) in [(USERS / 10, APPLICATIONS), (USERS, APPLICATIONS / 10)] {
            slope = slope.max(large_ms / gain(source, users, applications)?.0);
        }
    }
    for source in [Source::List, Source::Rule] {
        slope = slope.max(gain(source, NAMES, 1)?.0 / gain(source, NAMES / 10, 1)?.0);
    }
    Ok(format!(
        "effects_member_ms={member_ms:.1} effects_policy_ms={policy_ms:.0} effects_bulk_mib={peak_mib} effects_slope={slope:.1}"
    ))
}

/// How users get their access.
#[derive(Clone, Copy, Debug)]
enum Source {
    /// A directory creates them, and adds them to its group.
    Scim,
    /// They are imported into a local group.
    Local,
    /// A file lists them in a group.
    List,
    /// A rule names them.
    Rule,
}

/// The milliseconds and added MiB of a comparison in which every user gains every application.
fn gain(source: Source, user_count: u64, application_count: u64) -> anyhow::Result<(f64, u64)> {
    let mut replica = Replica::new();
    let (owner, directory) = (replica.owner(), replica.directory());
    let names = Vec::from_iter((0..user_count).map(|number| format!("u{number}")));
    let segments = (0..application_count).map(|number| testing::segment(&format!("s{number}"), &host(number), "443"));
    let rule = |number| {
        testing::objects(&format!(
            "{{kind: Policy, name: p{number}, allow: {{groups: [staff], segments: [s{number}]}}}}"
        ))
    };
    let puts = testing::group_objects().into_iter().chain(segments).chain((0..application_count).flat_map(rule));
    commit(&mut replica, owner.clone(), testing::apply(puts.collect()))?;
    let push = |replica: &mut Replica| -> anyhow::Result<Vec<Id>> {
        names
            .iter()
            .map(|name| Ok(commit(replica, directory.clone(), Body::CreateUser(testing::user(name)))?[0]))
            .collect()
    };
    let before;
    match source {
        Source::Scim => {
            let fields = GroupFields { display_name: "staff".into(), ..GroupFields::default() };
            let id = commit(&mut replica, directory.clone(), Body::CreateGroup(fields))?[0];
            before = replica.state.clone();
            for some in push(&mut replica)?.chunks(BATCH) {
                let change = ChangeGroup { id, add: some.to_vec(), ..ChangeGroup::default() };
                commit(&mut replica, directory.clone(), Body::ChangeGroup(change))?;
            }
        }
        Source::Local => {
            before = replica.state.clone();
            for some in names.chunks(INVITATIONS_MAX) {
                let user = |name: &String| AddUser {
                    user_name: name.clone(),
                    groups: vec!["staff".into()],
                    invite: Invite {
                        secret_sha256: sha256(&[name.as_bytes()]).to_vec(),
                        life_ms: 60_000,
                        ..Invite::default()
                    },
                    ..AddUser::default()
                };
                let import = InviteUsers { new: some.iter().map(user).collect(), ..InviteUsers::default() };
                commit(&mut replica, owner.clone(), Body::InviteUsers(import))?;
            }
        }
        Source::List | Source::Rule => {
            push(&mut replica)?;
            before = replica.state.clone();
            let users = names.join(", ");
            let object = match source {
                Source::List => format!("{{kind: Group, name: staff, users: [{users}]}}"),
                _ => format!("{{kind: Policy, name: named, allow: {{users: [{users}]}}}}"),
            };
            commit(&mut replica, owner, testing::apply(testing::objects(&object)))?;
        }
    }
    let indexes = (SegmentIndex::build(&before), PolicyIndex::build(&before));
    let pid = std::process::id();
    take_peak_rss_bytes(pid)?;
    let rss_bytes = rss_bytes(pid)?;
    let ms = time_comparison(&before, &indexes, &replica, usize::try_from(user_count * application_count)?)?;
    let mib = take_peak_rss_bytes(pid)?.saturating_sub(rss_bytes) >> 20;
    println!("{user_count} users gain {application_count} applications ({source:?}): {ms:.1} ms, {mib} MiB");
    Ok((ms, mib))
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
        *figure = time_comparison(&before, &indexes, &replica, expected)?;
    }
    println!(
        "{user_count} users: comparing takes {:.1} ms for a member, {:.0} ms for a policy",
        figures[0], figures[1]
    );
    Ok(figures)
}

/// The median milliseconds of comparing `before` with the replica's state, which must find this many gains.
fn time_comparison(
    before: &State,
    (segments, policies): &(SegmentIndex, PolicyIndex),
    replica: &Replica,
    expected: usize,
) -> anyhow::Result<f64> {
    let mut samples = Vec::new();
    for _ in 0..RUNS {
        let begin = Instant::now();
        let indexed = IndexedState::new(before, segments, policies);
        let comparison = compare(&indexed, &indexed.similar(&replica.state), replica.now_ms, &|| true);
        samples.push(begin.elapsed().as_secs_f64() * 1e3);
        let gains: usize = comparison.effects.values().map(|principals| principals.len()).sum();
        ensure!(comparison.is_complete && gains == expected, "{gains} gains were found, not {expected}");
    }
    Ok(median(&samples))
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
