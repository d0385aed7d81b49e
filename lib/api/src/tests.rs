use selvedge_domain::Id;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::access::NewToken;
use crate::config::{ObjectChange, SimulateRequest, Unresolved};
use crate::enrolment::NewKey;
use crate::people::GroupList;
use crate::record::{AdminChange, Record};
use crate::{Open, Verbatim};
use selvedge_domain::evidence::saved::SavedRecord;

fn read<T: DeserializeOwned>(json: &Value) -> T {
    T::deserialize(json).unwrap()
}

fn assert_round_trip<T: Serialize + DeserializeOwned>(json: &Value) {
    assert_eq!(&json!(read::<T>(json)), json);
}

fn group(name: &str) -> Value {
    json!({
        "id": "1-2", "directory": "corp", "display_name": name, "members": 2, "colour": name,
        "role": "none", "created_here": false, "disabled": false, "unique_name": name,
    })
}

#[test]
fn a_missing_field_is_an_error_that_names_it() {
    let error = serde_json::from_value::<Verbatim<GroupList>>(json!({ "rows": [], "more": false })).unwrap_err();
    assert_eq!(error.to_string(), "missing field `groups`");
}

#[test]
fn a_field_that_is_omitted_when_empty_is_not_required() {
    assert_round_trip::<Unresolved>(&json!({ "policy": "crm", "kind": "User", "name": "ann", "why": "not_found" }));
}

#[test]
fn requests_omit_unset_fields() {
    assert_round_trip::<NewToken>(&json!({ "name": "ci", "role": "admin" }));
    assert_round_trip::<NewKey>(&json!({ "kind": "broker", "name": "b2", "target": "", "uses": 1, "life_s": 60 }));
    let change = json!({ "objects": [], "deletes": [], "expect_revision": null, "dry_run": true, "prune": false });
    assert_round_trip::<SimulateRequest>(&json!({ "change": change, "since_ms": 0 }));
}

#[test]
fn an_unknown_enum_value_is_shown_as_it_was_sent() {
    let change: ObjectChange = read(&json!({ "kind": "Tunnel", "name": "a", "change": "created" }));
    assert!(matches!(change.kind, Open::Unknown(_)));
    assert_eq!(change.kind.to_string(), "Tunnel");
}

#[test]
fn unknown_fields_are_passed_on_after_filtering_and_changing_an_answer() {
    let mut list: Verbatim<GroupList> = read(&json!({ "groups": [group("a"), group("b")], "more": true, "new": 1 }));
    list.retain(|group| group.display_name == "b");
    list.update(|list| list.more = false);
    assert_eq!(list.groups.len(), 1);
    assert_eq!(json!(list), json!({ "groups": [group("b")], "more": false, "new": 1 }));
}

#[test]
fn a_restore_reads_a_change_as_brokers_record_it() {
    let deleted = json!({ "kind": "agent", "name": "db", "change": "deleted", "old": { "id": "1-7" } });
    let change = AdminChange { actor: "token/1-2".to_owned(), changes: vec![read(&deleted)], ..AdminChange::default() };
    let line = json!({ "record": Record::AdminChange(change) });
    let Ok(Some(SavedRecord::AdminChange(saved))) = SavedRecord::in_line(&line) else { panic!("{line}") };
    assert_eq!((saved.actor.as_deref(), saved.deleted()), (Some("token/1-2"), Some(Id::new(1, 7))));
}
