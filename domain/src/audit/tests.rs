use super::*;
use crate::Body;
use crate::command::{GroupFields, ReplaceUser, UserFields};
use crate::testing::{Replica, apply, objects, user};

/// The changes of a command, as a broker records them that has only the events and a later state.
fn recorded(replica: &mut Replica, body: Body) -> Vec<Change> {
    replica.changes.events.clear();
    replica.done(if matches!(body, Body::Apply(_)) { replica.owner() } else { replica.directory() }, body);
    changes(None, &replica.state, &replica.changes.events)
}

#[test]
fn only_what_differs_is_listed_and_the_old_values_come_from_the_events() {
    let mut replica = Replica::new();
    let id = replica.user("ann");
    let replace = |attributes: Value| {
        let fields = UserFields { attributes: attributes.to_string(), ..user("ann") };
        Body::ReplaceUser(ReplaceUser { id, version: None, fields })
    };
    recorded(&mut replica, replace(json!({ "title": "clerk", "locale": "de" })));
    let changes = recorded(&mut replica, replace(json!({ "title": "boss", "locale": "de" })));
    let expected = json!([{
        "kind": "user", "name": "ann", "id": id, "user": format!("user/{id}"), "change": "changed",
        "old": { "attributes": { "title": "clerk" } }, "new": { "attributes": { "title": "boss" } },
    }]);
    assert_eq!(json!(changes), expected);
}

#[test]
fn a_posture_profile_has_old_and_new_values() {
    let mut replica = Replica::new();
    recorded(&mut replica, apply(objects("{kind: Posture, name: safe, facts: {firewall: true}}")));
    let changes = recorded(&mut replica, apply(objects("{kind: Posture, name: safe, facts: {screen_lock: true}}")));
    let [Change { kind, name, old, new, .. }] = &changes[..] else { panic!("{changes:?}") };
    assert_eq!([kind, name], ["Posture", "safe"]);
    assert!(json!(old).to_string().contains("firewall") && json!(new).to_string().contains("screen_lock"));
}

#[test]
fn a_large_change_is_divided_and_loses_no_member() {
    let mut replica = Replica::new();
    let members = (0..100).map(|number| replica.user(&format!("user-{number}"))).collect();
    let group = GroupFields { display_name: "all".into(), members, ..Default::default() };
    let parts = in_parts(recorded(&mut replica, Body::CreateGroup(group)));
    assert!(parts.len() > 1 && parts.iter().all(|part| json!(part).to_string().len() < 6_000));
    assert_eq!(parts.concat().iter().filter(|change| change.kind == "membership").count(), 100);
}

#[test]
fn only_values_that_do_not_fit_are_replaced_by_their_length() {
    let new = Map::from_iter([("cedar".to_owned(), json!("x".repeat(6_000))), ("mode".to_owned(), json!("enforce"))]);
    let mut change = Change { new, ..Change::default() };
    change.shorten();
    assert_eq!(json!(change.new), json!({ "cedar": "[6002 characters]", "mode": "enforce" }));
}
