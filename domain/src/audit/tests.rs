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
        Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields })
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

#[test]
fn a_policy_that_names_80_users_is_recorded_with_those_added_and_removed() {
    let mut replica = Replica::new();
    let users = Vec::from_iter((0..81).map(|number| format!("user-{number}@sales.corp.example")));
    users.iter().for_each(|name| _ = replica.user(name));
    let mut write = |users: &[String]| {
        let listed = Vec::from_iter(users.iter().map(|name| format!("User::\"{name}\""))).join(", ");
        let cedar = format!("permit(principal, action, resource) when {{ principal in [{listed}] }};");
        let policy = json!({ "kind": "Policy", "name": "many", "cedar": cedar });
        let parts = in_parts(recorded(&mut replica, apply(objects(&policy.to_string()))));
        assert!(parts.iter().all(|part| json!(part).to_string().len() < 6_000));
        parts.concat()
    };
    let names = |listed: &BTreeMap<String, Vec<Value>>| {
        Vec::from_iter(listed.get("references").into_iter().flatten().map(|it| it["name"].as_str().unwrap().to_owned()))
    };
    let created = write(&users[..80]);
    assert_eq!(BTreeSet::from_iter(created.iter().flat_map(|it| names(&it.added))).len(), 80);
    assert!(created.len() > 1 && created[1..].iter().all(|it| it.continued && it.change == "changed"));
    let [changed] = &write(&users[1..])[..] else { panic!("a small edit needs one record") };
    assert!(changed.new["references"].as_str().unwrap().ends_with(" characters]"));
    assert_eq!([names(&changed.added), names(&changed.removed)], [&users[80..], &users[..1]]);
    let record = json!({ "kind": "admin.change", "action": "apply", "outcome": "done", "changes": [changed] });
    let sentence = crate::words::sentence(&record, &Value::Null);
    assert!(sentence.contains(&format!("references: added {}; removed {}", users[80], users[0])), "{sentence}");
}

#[test]
fn elements_beyond_the_limit_are_counted() {
    let hosts = Vec::from_iter((0..30_000).map(|number| format!("h{number:07}")));
    let mut change = Change { new: Map::from_iter([("hosts".to_owned(), json!(hosts))]), ..Change::default() };
    change.shorten();
    assert_eq!((change.added["hosts"].len(), change.omitted), (25_000, Some(5_000)));
}
