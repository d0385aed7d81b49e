//! Namesakes lose access together but gain none.

use crate::State;
use crate::command::*;
use crate::name::Host;
use crate::policy::{self, Context, Inputs, PolicyIndex, Principal};
use crate::rows::{Policy, Transport};
use crate::segment::{Endpoint, SegmentIndex};
use crate::state::IndexKey;
use crate::testing::{self, Replica, apply, objects};

const EVERYBODY: &str = "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}";

/// Applies policies, then adds `carl` to a local group `temps`, and pushes one with `pia`.
fn twins(policies: &[&str]) -> Replica {
    let mut replica = Replica::new();
    let segment = vec![testing::segment("crm", "crm.test", "443")];
    replica
        .done(replica.owner(), apply([testing::group_objects(), segment, objects(&policies.join("\n---\n"))].concat()));
    let invite = Invite { secret_sha256: vec![1; 32], life_ms: 1_000, is_owner: None, by_mail: false };
    let carl = AddUser { user_name: "carl".into(), groups: vec!["temps".into()], invite, ..Default::default() };
    replica.done(replica.owner(), Body::AddUser(carl));
    let pushed = GroupFields { display_name: "temps".into(), members: vec![replica.user("pia")], ..Default::default() };
    replica.done(replica.directory(), Body::CreateGroup(pushed));
    replica
}

/// The verdicts for `carl` and `pia`, as `policy simulate` finds them.
fn allowed(state: &State) -> [bool; 2] {
    let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
    ["carl", "pia"].map(|name| {
        let inputs = Inputs::of(state, Principal::User(state.user_named(name).unwrap().id()), &Context::default());
        let inputs = inputs.within(state, &Default::default(), 0);
        inputs.decide(&SegmentIndex::build(state), &PolicyIndex::build(state), &endpoint, 0).allowed
    })
}

#[test]
fn only_a_bare_name_that_takes_access_away_covers_namesakes() {
    let cedar = |text: &str| {
        format!(
            "cedar: '{};'",
            text.replace("ALL", "(principal, action, resource)").replace("IN", r#"principal in Group::"temps""#)
        )
    };
    for (rule, expected) in [
        ("deny: {groups: [temps]}".to_owned(), [false, false]),
        ("deny: {groups: [local/temps]}".to_owned(), [false, true]),
        ("deny: {groups: [demo/temps]}".to_owned(), [true, false]),
        ("allow: {groups: [temps], segments: [crm]}".to_owned(), [true, false]),
        (cedar("forbid ALL unless { IN }"), [true, false]),
        (cedar("permit ALL unless { IN }"), [false, false]),
        (cedar("permit ALL when { if IN then true else false }"), [true, false]),
    ] {
        let name = if rule.contains("allow") || rule.contains("permit") { "all" } else { "p" };
        let policy = format!("{{kind: Policy, name: {name}, {rule}}}");
        let state = twins(&[EVERYBODY, &policy][usize::from(name == "all")..]).state;
        assert_eq!(allowed(&state), expected, "{rule}");
    }
}

#[test]
fn a_denied_name_stays_bare_and_can_be_narrowed_to_one_directory() {
    let deny = |name: &str| format!("{{kind: Policy, name: p, deny: {{groups: [{name}]}}}}");
    let mut replica = twins(&[EVERYBODY, &deny("temps")]);
    let policy: Policy = replica.state.find(IndexKey::name("p")).unwrap();
    assert_eq!(policy::name_now(&replica.state, &policy.references[0]), "temps");
    for (name, expected) in [("local/temps", [false, true]), ("temps", [false, false])] {
        replica.done(replica.owner(), apply(objects(&deny(name))));
        assert_eq!(allowed(&replica.state), expected);
    }
}

#[test]
fn a_test_of_a_denial_covers_namesakes() {
    for (name, counts) in [("temps", (1, 0)), ("local/temps", (0, 1)), ("demo/temps", (0, 1))] {
        let test = "{groups: [temps], to: 'crm.test:443', allowed: false}";
        let deny = format!("{{kind: Policy, name: p, deny: {{groups: [{name}]}}, tests: [{test}]}}");
        let checked = policy::check_expected(&twins(&[EVERYBODY, &deny]).state, 0);
        assert_eq!((checked.met, checked.unmet.len()), counts, "{name}");
    }
}
