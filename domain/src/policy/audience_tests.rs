//! Random changes, against deciding everything again from a new index.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::{Audience, Context, Edits, PolicyIndex, Principal, Request, decide, might_be_reached, surely_reached};
use crate::command::{Apply, Body, Command, GroupFields};
use crate::name::Host;
use crate::rows::{Segment, Transport, User};
use crate::segment::{Endpoint, SegmentIndex};
use crate::spec::{Key, Kind};
use crate::state::{Changes, State};
use crate::testing::{NODE, Replica, apply, group_objects, objects};

const HOSTS: [&str; 5] = ["a.test", "b.test", "c.test", "d.test", "*.test"];
const WHO: [&str; 6] =
    ["users: [u0]", "users: [u1, u2]", "users: [u3]", "groups: [g0]", "groups: [g1]", "groups: [list]"];
const WHAT: [&str; 5] =
    ["segments: [s0]", "segments: [s1]", "segments: [s2]", "segments: [s1, s3]", "segment_groups: [apps]"];

fn organisation() -> Replica {
    let mut replica = Replica::new();
    let users = ["u0", "u1", "u2", "u3", "u4"].map(|name| replica.user(name));
    for (n, members) in users.chunks(3).enumerate() {
        let group =
            GroupFields { display_name: format!("g{n}"), external_id: String::new(), members: members.to_vec() };
        replica.done(replica.directory(), Body::CreateGroup(group));
    }
    let groups = objects("{kind: SegmentGroup, name: apps}\n---\n{kind: Group, name: list, users: [u4]}");
    replica.done(replica.owner(), apply([group_objects(), groups].concat()));
    for (n, host) in [0, 1, 4].into_iter().enumerate() {
        replica.done(replica.owner(), segment(n, host, false, false));
    }
    replica
}

fn segment(n: usize, host: usize, inclusive: bool, is_grouped: bool) -> Body {
    let (host, groups) = (HOSTS[host], if is_grouped { "apps" } else { "" });
    let rest = format!("tcp: ['80'], connector_groups: [g], inclusive: {inclusive}, groups: [{groups}]");
    apply(objects(&format!("{{kind: Segment, name: s{n}, hosts: ['{host}'], {rest}}}")))
}

fn policy(n: usize, who: usize, what: usize) -> Body {
    let effect = if n == 0 { "deny" } else { "allow" };
    apply(objects(&format!("{{kind: Policy, name: p{n}, {effect}: {{{}, {}}}}}", WHO[who], WHAT[what])))
}

fn change() -> impl Strategy<Value = Body> {
    let delete = |kind, name| Body::Apply(Apply { deletes: vec![Key { kind, name }.into()], ..Apply::default() });
    prop_oneof![
        4 => (0..4_usize, 0..WHO.len(), 0..WHAT.len()).prop_map(|(n, who, what)| policy(n, who, what)),
        4 => (0..4_usize, 0..HOSTS.len(), any::<[bool; 2]>()).prop_map(|(n, host, is)| segment(n, host, is[0], is[1])),
        1 => (0..4).prop_map(move |n| delete(Kind::Policy, format!("p{n}"))),
        1 => (0..4).prop_map(move |n| delete(Kind::Segment, format!("s{n}"))),
    ]
}

/// For each user and host, the segment through which it is allowed.
fn access(state: &State, policies: &PolicyIndex) -> BTreeMap<Principal, Vec<Option<Segment>>> {
    let segments = SegmentIndex::build(state);
    let through = |principal, host: &str| {
        let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: 80, transport: Transport::Tcp };
        let having = segments.having(&endpoint.host);
        let is_sure = surely_reached(state, &segments, policies, principal, Context::default())(&endpoint);
        let id =
            decide(state, &segments, policies, &Request { principal, endpoint, context: Context::default() }).segment;
        assert!(id.is_some() || !is_sure);
        let id = id?;
        assert!(might_be_reached(state, policies, principal).is_none_or(|ids| !ids.is_disjoint(&having)));
        state.by_id(id)
    };
    let users = state.rows::<User>().map(|user| Principal::User(user.id()));
    users.map(|user| (user, HOSTS[..4].iter().map(|host| through(user, host)).collect())).collect()
}

/// Returns the audience of changes that are enforced together, and the state before each. Some may be refused.
fn enforce(replica: &mut Replica, bodies: Vec<Body>) -> (Option<Audience>, Vec<State>) {
    let (mut changes, mut before, mut edits) = (Changes::default(), Vec::new(), Edits::default());
    for body in bodies {
        before.push(replica.state.clone());
        let command = Command::new(replica.owner(), NODE, None, body);
        replica.state.apply(replica.state.time_ms(), &command, &mut changes);
    }
    let state = &replica.state;
    let are_edits = changes.events.iter().flat_map(|it| &it.event).all(|event| edits.take(state, event));
    (edits.audience(state, &SegmentIndex::build(state), &PolicyIndex::build(state)).filter(|_| are_edits), before)
}

#[test]
fn a_change_concerns_only_those_whom_its_policies_name_or_named() {
    let mut replica = organisation();
    let mut concerned = |body| enforce(&mut replica, vec![body]).0.map(|audience| audience.principals.len());
    assert_eq!(concerned(policy(1, 0, 0)), Some(1));
    assert_eq!(concerned(policy(1, 4, 0)), Some(3), "a group of two instead");
    assert_eq!(concerned(segment(0, 2, false, false)), Some(2), "their segment");
    assert_eq!(concerned(segment(3, 3, false, false)), Some(0), "a segment that nobody may use");
    assert_eq!(concerned(segment(2, 4, true, false)), None, "a wildcard");
    assert_eq!(concerned(policy(0, 5, 0)), None, "a deny of a list");
    assert_eq!(concerned(apply(objects("{kind: Zone, name: test}"))), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("SELVEDGE_LONG").is_some() { 48 } else { 24 }))]

    #[test]
    fn nobody_outside_the_audience_gains_or_loses_access(batches in prop::collection::vec(prop::collection::vec(change(), 1..3), 16)) {
        let (mut replica, mut updated) = (organisation(), PolicyIndex::default());
        for batch in batches {
            let (audience, before) = enforce(&mut replica, batch);
            let after = access(&replica.state, &PolicyIndex::build(&replica.state));
            updated = updated.rebuild(&replica.state);
            prop_assert_eq!(&access(&replica.state, &updated), &after, "an index that was updated step by step");
            let Some(audience) = audience else { continue };
            for (user, had) in before.iter().flat_map(|state| access(state, &PolicyIndex::build(state))) {
                prop_assert!(audience.principals.contains(&user) || had == after[&user], "{user}");
            }
        }
    }
}

#[test]
fn only_a_permit_without_conditions_makes_an_endpoint_sure() {
    for (policy, is_sure) in [
        ("allow: {groups: [g0], segments: [s0]}", true),
        ("allow: {users: [u0], segments: [s0]}", true),
        ("allow: {groups: [g1], segments: [s0]}", false),
        ("allow: {groups: [g0], segments: [s0]}, simulate: true", false),
        ("allow: {groups: [g0], segments: [s0], when: {login_method: [mfa]}}", false),
        ("deny: {groups: [g0], segments: [s0]}", false),
    ] {
        let mut replica = organisation();
        replica.done(replica.owner(), apply(objects(&format!("{{kind: Policy, name: p, {policy}}}"))));
        let state = &replica.state;
        let user = Principal::User(state.rows::<User>().next().unwrap().id());
        let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
        let endpoint = Endpoint { host: Host::parse(HOSTS[0]).unwrap(), port: 80, transport: Transport::Tcp };
        assert_eq!(
            surely_reached(state, &segments, &policies, user, Context::default())(&endpoint),
            is_sure,
            "{policy}"
        );
    }
}
