//! Local users whom a directory provisions again.

use super::*;
use crate::command::SetEndDate;
use crate::testing::{apply, objects};

fn provision(replica: &mut Replica, name: &str, address: &str) -> Id {
    let attributes = serde_json::json!({ "emails": [{ "value": address }] }).to_string();
    replica.done(replica.directory(), Body::CreateUser(UserFields { attributes, ..testing::user(name) }))[0]
}

#[test]
fn twins_have_the_same_name_or_address() {
    let mut replica = Replica::new();
    let [ann, bob, _] = ["ann@a.test", "bob@a.test", "cy@a.test"].map(|name| member(&mut replica, name, &[], false).id);
    let twins = [("Ann@a.test", "lee@a.test"), ("rlee", "Bob@a.test"), ("cy", "cy@b.test")]
        .map(|(name, address)| provision(&mut replica, name, address));
    let found = Vec::from_iter(replica.state.twins().iter().map(|(local, twin)| (local.id(), twin.id())));
    assert_eq!(found, [(ann, twins[0]), (bob, twins[1])]);
}

#[test]
fn a_merge_moves_groups_and_end_dates_and_deletes_the_local_account() {
    let mut replica = Replica::new();
    let ann = member(&mut replica, "ann@a.test", &["sales", "temps"], false);
    let (soon_ms, later_ms) = (replica.now_ms + HOUR_MS, replica.now_ms + 2 * HOUR_MS);
    for (group, expires_ms) in [(Some("temps".to_owned()), soon_ms), (None, later_ms)] {
        replica.done(replica.owner(), Body::SetEndDate(SetEndDate { user: ann.id, group, expires_ms, add: false }));
    }
    let twin = provision(&mut replica, "ann@a.test", "");
    replica.done(replica.owner(), change(ann, UserChange::Merge(twin)));
    let merged = replica.state.by_id::<User>(twin).unwrap();
    let groups = replica.state.groups_of(&merged).map(|it| (merged.member_until_ms(it.number), it.display_name));
    assert_eq!(Vec::from_iter(groups), [(0, "sales".to_owned()), (soon_ms, "temps".to_owned())]);
    assert_eq!(merged.expires_ms, later_ms);
    assert!(replica.state.by_id::<User>(ann.id).is_none() && replica.state.by_id::<Account>(ann.id).is_none());
    assert!(replica.state.twins().is_empty());
}

#[test]
fn a_merge_lifts_no_restriction_and_passes_on_no_role() {
    let mut replica = Replica::new();
    let (_, admin) = administrator(&mut replica);
    let owner = member(&mut replica, "olga", &[], true);
    let [denied, disabled, other] = ["dan", "dora", "otto"].map(|name| member(&mut replica, name, &[], false));
    replica.done(replica.owner(), apply(objects("{kind: Policy, name: no-dan, deny: {users: [dan]}}")));
    let subject = Some(Disabled::User(disabled.id));
    replica.done(replica.owner(), Body::Disable(Disable { subject, disabled: true }));
    let twin = provision(&mut replica, "twin", "");
    for local in [owner, denied, disabled] {
        assert_eq!(replica.refused(replica.owner(), change(local, UserChange::Merge(twin))), RejectedCode::Conflict);
    }
    assert_eq!(replica.refused(replica.owner(), change(other, UserChange::Merge(denied.id))), RejectedCode::Conflict);
    let administrator =
        LocalUser { id: replica.state.by_id::<Login>(admin.id.unwrap()).unwrap().user.unwrap(), ..other };
    replica.refused(replica.owner(), change(administrator, UserChange::Merge(twin)));
    assert_eq!(replica.state.roles_of(&replica.state.by_id(twin).unwrap()).count(), 0);

    replica.done(replica.owner(), apply(objects("{kind: Policy, name: no-dan, deny: {users: [dan, twin]}}")));
    replica.done(replica.owner(), change(denied, UserChange::Merge(twin)));
    let [permanent, temporary] = ["pia", "tim"].map(|name| member(&mut replica, name, &["temps"], false));
    let until = SetEndDate {
        user: temporary.id,
        group: Some("temps".into()),
        expires_ms: replica.now_ms + HOUR_MS,
        add: false,
    };
    replica.done(replica.owner(), Body::SetEndDate(until));
    replica.done(replica.owner(), change(temporary, UserChange::Merge(twin)));
    assert_eq!(replica.refused(replica.owner(), change(permanent, UserChange::Merge(twin))), RejectedCode::Conflict);
}
