//! Old rows are today's, without what later versions added.

use super::*;
use crate::command::{
    AddUser, Apply, ChangeUser, GroupChanges, GroupFields, Invite, RevokeToken, SetEndDate, UserChange,
};
use crate::decide::VERSION;
use crate::rows::{
    Account, Directory, Group, Holder, HolderKind, Login, Policy, PortalToken, Reference, Revision, Row, Token, User,
};
use crate::spec::{Key, Kind, Object};
use crate::state::{IndexKey, Table};
use crate::testing::{Replica, apply, objects, put};
use crate::{Actor, Body, Id, RejectedCode, policy};

/// Removes what the migrations after `version` add.
fn downgrade(replica: &mut Replica, version: u32) {
    let state = &mut replica.state;
    state.put(&Cluster { version, ..state.cluster().unwrap() });
    for revision in Vec::from_iter(state.rows::<Revision>()) {
        state.delete(Table::Revision, revision.key());
    }
    for holder in Vec::from_iter(state.rows::<Holder>()) {
        state.delete(Table::Holder, holder.key());
    }
    if version < 5 {
        change_all(state, |group: &mut Group| {
            if group.is_local {
                (group.is_kept, group.is_local, group.users) = (false, version == 4, Vec::new());
            }
        });
    }
    if version < 4 {
        change_all(state, |policy: &mut Policy| {
            for reference in &mut policy.references {
                (reference.denies, reference.namesakes) = (false, Vec::new());
            }
        });
        change_all(state, |account: &mut Account| {
            account.invited_as.clear();
            account.invitation.iter_mut().for_each(|invitation| invitation.generation = 0);
        });
    }
}

fn change_all<R: Row>(state: &mut State, change: impl Fn(&mut R)) {
    for mut row in Vec::from_iter(state.rows::<R>()) {
        change(&mut row);
        state.put(&row);
    }
}

fn invite(replica: &mut Replica, name: &str, group: &str) -> Id {
    let secret_sha256 = crate::sha256(&[name.as_bytes()]).to_vec();
    let invite = Invite { secret_sha256, life_ms: 60_000, ..Invite::default() };
    let add = AddUser { user_name: name.into(), groups: vec![group.into()], invite, ..AddUser::default() };
    replica.done(replica.owner(), Body::AddUser(add))[0]
}

fn deny(replica: &mut Replica, rule: &str) {
    replica.done(replica.owner(), apply(objects(&format!("{{kind: Policy, name: p, deny: {{{rule}}}}}"))));
}

fn references(state: &State) -> Vec<Reference> {
    state.find::<Policy>(IndexKey::name("p")).unwrap().references
}

fn members(state: &State, name: &str) -> Vec<Id> {
    state.members_of(&state.group_named(name).unwrap()).iter().map(User::id).collect()
}

/// Rolls all groups back, as the CLI does.
fn roll_back(replica: &mut Replica, revision: u64) {
    let groups = |state: &State| Vec::from_iter(state.listed_groups().map(|it| Object::Group(state.group_spec(&it))));
    let then = groups(&replica.state.at_revision(revision).unwrap());
    let missing = groups(&replica.state).into_iter().map(|object| object.key());
    let deletes = missing.filter(|key| then.iter().all(|object| object.key() != *key)).map(Into::into).collect();
    let puts = then.into_iter().map(put).collect();
    replica.done(replica.owner(), Body::Apply(Apply { puts, deletes, restores: Some(revision), ..Apply::default() }));
}

#[test]
fn every_version_migrates_to_the_rows_of_today_even_without_an_owner() {
    for version in 1..=5 {
        let mut replica = Replica::new();
        deny(&mut replica, "groups: [temps]");
        invite(&mut replica, "ann", "temps");
        let pushed = GroupFields { display_name: "temps".into(), ..GroupFields::default() };
        replica.done(replica.directory(), Body::CreateGroup(pushed));
        assert_eq!(references(&replica.state)[0].namesakes.len(), 1);
        change_all(&mut replica.state, |token: &mut Token| token.revoked = true);
        let rows = |state: &State| {
            let rows =
                state.all_rows().filter(|row| ![Table::Cluster as u8, Table::Revision as u8].contains(&row.table));
            Vec::from_iter(rows)
        };
        let today = rows(&replica.state);
        downgrade(&mut replica, version);
        let migrated = replica.state.migrated();
        assert_eq!((migrated.version(), rows(&migrated)), (VERSION, today), "version {version}");
        let versions_before = Vec::from_iter(migrated.rows::<Revision>().map(|revision| revision.version_before));
        assert_eq!(versions_before, if version < 5 { vec![version] } else { Vec::new() });
        assert_eq!(migrated.cluster().unwrap().version_1_until, (version == 1).then(|| replica.state.position()));
        assert_eq!(migrated.migrated().meta(), migrated.meta());
    }
}

#[test]
fn no_command_is_decided_on_rows_that_are_not_migrated() {
    let mut replica = Replica::new();
    downgrade(&mut replica, 5);
    let revoke = Body::RevokeToken(RevokeToken { id: Id::new(1, 999) });
    assert_eq!(replica.refused(replica.owner(), revoke.clone()), RejectedCode::Conflict);
    replica.state = replica.state.migrated();
    assert_eq!(replica.refused(replica.owner(), revoke), RejectedCode::NotFound);
}

#[test]
fn a_deleted_user_of_version_1_passes_a_deny_to_a_namesake_but_no_permit() {
    for (effect, is_passed) in [("forbid", true), ("permit", false)] {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        let text =
            format!(r#"{{kind: Policy, name: p, cedar: '{effect}(principal == User::"ann", action, resource);'}}"#);
        replica.done(replica.owner(), apply(objects(&text)));
        // Version 1 left the policies as they were.
        replica.state.delete(Table::User, ann.key().to_vec());
        downgrade(&mut replica, 1);
        replica.state = replica.state.migrated();
        let namesake = replica.user("ann");
        let reference = references(&replica.state).remove(0);
        assert_eq!((reference.id, reference.denies), (Some(ann), is_passed), "{effect}");
        assert!(replica.state.restricted(&reference).contains(&namesake));
    }
}

#[test]
fn the_groups_of_a_local_directory_with_a_scim_token_count_as_pushed() {
    let mut replica = Replica::new();
    let ann = invite(&mut replica, "ann", "temps");
    downgrade(&mut replica, 3);
    replica.state.put(&Directory { token_sha256: vec![1; 32], ..replica.state.local_directory().unwrap() });
    let migrated = replica.state.migrated();
    assert!(migrated.group_named("temps").unwrap().is_pushed());
    assert_eq!(members(&migrated, "temps"), [ann]);
}

#[test]
fn an_account_from_before_a_restore_under_version_3_gets_no_mail() {
    let mut replica = Replica::new();
    let ann = invite(&mut replica, "ann", "temps");
    downgrade(&mut replica, 3);
    let may_mail = |state: &State| state.migrated().may_mail_invitation(&state.by_id(ann).unwrap());
    assert!(may_mail(&replica.state));
    replica.state.meta.position = Some(Id::new(2, replica.state.position().seq));
    assert!(!may_mail(&replica.state));
}

#[test]
fn credentials_of_version_3_end_with_their_provider_and_its_lifetime() {
    let mut replica = Replica::new();
    let ann = replica.user("ann");
    let local = invite(&mut replica, "bob", "temps");
    downgrade(&mut replica, 3);
    let [token, login] = [900, 901].map(|seq| Id::new(1, seq));
    replica.state.put(&PortalToken { id: Some(token), owner: ann, ..PortalToken::default() });
    let method = Login::LOCAL.to_owned();
    replica.state.put(&Login { id: Some(login), user: Some(local), method, expires_ms: u64::MAX, ..Login::default() });
    let migrated = replica.state.migrated();
    assert!(migrated.by_id::<PortalToken>(token).unwrap().revoked);
    assert_eq!(migrated.by_id::<Login>(login).unwrap().expires_ms, migrated.local_sign_in().login_life_ms());
}

#[test]
fn a_membership_that_expired_under_version_4_is_listed_and_no_file_revives_it() {
    let mut replica = Replica::new();
    let [ann, bob] = ["ann", "bob"].map(|name| invite(&mut replica, name, "sales"));
    let expires_ms = replica.now_ms + 1_000;
    let end = SetEndDate { user: bob, group: Some("sales".into()), expires_ms, add: false };
    replica.done(replica.owner(), Body::SetEndDate(end));
    replica.now_ms = expires_ms + 1;
    replica.done(Actor::BROKER, Body::Expire(crate::command::Expire { id: bob }));
    downgrade(&mut replica, 4);
    replica.state = replica.state.migrated();
    let listed = replica.state.listed_group("sales").unwrap().users;
    assert_eq!(
        Vec::from_iter(listed.iter().map(|it| (it.id, it.expires_ms))),
        [(Some(ann), 0), (Some(bob), expires_ms)]
    );
    replica.done(replica.owner(), apply(objects("{kind: Group, name: sales, users: [ann, bob]}")));
    assert_eq!(members(&replica.state, "sales"), [ann]);
}

#[test]
fn a_rollback_to_an_old_revision_leaves_the_members_of_invited_groups_alone() {
    for version in [3, 4] {
        let mut replica = Replica::new();
        let ann = invite(&mut replica, "ann", "temps");
        downgrade(&mut replica, version);
        let old = policy::revision(&replica.state);
        replica.state = replica.state.migrated();
        let bob = invite(&mut replica, "bob", "temps");
        let leave = UserChange::Groups(GroupChanges { add: Vec::new(), remove: vec!["temps".into()] });
        replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user: ann, change: Some(leave) }));
        roll_back(&mut replica, old);
        assert_eq!(members(&replica.state, "temps"), [bob], "version {version}");
    }
}

#[test]
fn a_rollback_to_a_revision_of_version_4_brings_back_a_deleted_invited_group() {
    let mut replica = Replica::new();
    let ann = invite(&mut replica, "ann", "temps");
    downgrade(&mut replica, 4);
    let old = policy::revision(&replica.state);
    replica.state = replica.state.migrated();
    let deletes = vec![Key { kind: Kind::Group, name: "temps".into() }.into()];
    replica.done(replica.owner(), Body::Apply(Apply { deletes, ..Apply::default() }));
    roll_back(&mut replica, old);
    assert_eq!(members(&replica.state, "temps"), [ann]);
}

#[test]
fn a_deny_in_a_revision_of_version_3_covers_namesakes() {
    let mut replica = Replica::new();
    invite(&mut replica, "ann", "temps");
    deny(&mut replica, "users: [ann]");
    let namesake = replica.user("ann");
    downgrade(&mut replica, 3);
    let old = policy::revision(&replica.state);
    let migrated = replica.state.migrated();
    let then = migrated.at_revision(old).unwrap();
    assert_eq!(references(&then)[0].namesakes, [namesake]);
    assert_eq!((then.version(), then.position()), (VERSION, migrated.position()));
}

#[test]
fn a_rollback_to_a_deny_of_version_4_covers_the_name_that_it_had_then() {
    let mut replica = Replica::new();
    let id = replica.user("ann");
    deny(&mut replica, "users: [demo/ann]");
    downgrade(&mut replica, 4);
    let restores = Some(policy::revision(&replica.state));
    // A rename under version 4 left the policies as they were.
    replica.state.put(&User { user_name: "bea".into(), ..replica.state.by_id(id).unwrap() });
    replica.state = replica.state.migrated();
    let puts = objects("{kind: Policy, name: p, deny: {users: [bea]}}");
    replica.done(replica.owner(), Body::Apply(Apply { puts, restores, ..Apply::default() }));
    let successor = replica.user("ann");
    let denied = references(&replica.state).remove(0);
    assert_eq!(replica.state.restricted(&denied), [id, successor].into());
}

/// A reference as 0.5.0 stored it.
#[derive(Clone, PartialEq, prost::Message)]
struct OldReference {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(message, optional, tag = "2")]
    id: Option<Id>,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(message, optional, tag = "4")]
    directory: Option<Id>,
    #[prost(string, repeated, tag = "8")]
    former_names: Vec<String>,
}

/// Makes this the only reference of the policy `p`, in a state of version 5.
fn store_old(replica: &mut Replica, reference: &OldReference) {
    downgrade(replica, 5);
    let policy = Policy { references: Vec::new(), ..replica.state.find(IndexKey::name("p")).unwrap() };
    let mut row = prost::Message::encode_to_vec(&policy);
    prost::encoding::message::encode(5, reference, &mut row);
    replica.state.put_stored(Table::Policy, &policy.key(), Some(row.into()));
}

#[test]
fn the_former_names_in_a_reference_of_version_5_move_to_the_register() {
    let mut replica = Replica::new();
    let [id, heir] = ["cat", "bea"].map(|name| replica.user(name));
    deny(&mut replica, "users: [cat]");
    let former_names = vec!["ann".into(), "demo/bea".into()];
    store_old(
        &mut replica,
        &OldReference { kind: "User".into(), id: Some(id), name: "ann".into(), directory: None, former_names },
    );
    let state = replica.state.migrated();
    assert_eq!(state.holders(HolderKind::User, "ann"), [id]);
    assert_eq!(state.restricted(&references(&state)[0]), [id, heir].into());
    assert_eq!(
        (state.position(), policy::revision(&state)),
        (replica.state.position(), policy::revision(&replica.state))
    );
}

#[test]
fn a_reference_of_version_5_to_a_deleted_group_waits_for_its_own_directory_only() {
    let mut replica = Replica::new();
    replica.done(
        replica.owner(),
        apply(objects(r#"{kind: Policy, name: p, cedar: 'permit(principal in Group::"ops", action, resource);'}"#)),
    );
    let directory = replica.directory().id;
    store_old(
        &mut replica,
        &OldReference { kind: "Group".into(), name: "ops".into(), directory, ..OldReference::default() },
    );
    replica.state = replica.state.migrated();
    replica.done(replica.owner(), apply(objects("{kind: Group, name: ops}")));
    assert!(!policy::is_there(&replica.state, &references(&replica.state)[0]));
    let pushed = GroupFields { display_name: "ops".into(), ..GroupFields::default() };
    let again = replica.done(replica.directory(), Body::CreateGroup(pushed))[0];
    assert_eq!(references(&replica.state)[0].id, Some(again));
}

#[test]
fn a_command_of_an_earlier_release_creates_the_id_that_it_had() {
    let mut replica = Replica::new();
    let had = Id::new(1, replica.state.position().seq + 3);
    let create =
        Command::new(replica.directory(), crate::testing::NODE, None, Body::CreateUser(crate::testing::user("ann")));
    let next_id = |table, _| (table == Table::User).then_some(had);
    replica.state.apply_aligned(replica.now_ms, &create, &mut Changes::default(), next_id);
    assert_eq!(replica.state.user_named("ann").unwrap().id(), had);
    let earlier = policy::revision(&replica.state);
    replica.state.skip_to_revision(earlier + 2, &mut Changes::default());
    assert_eq!((policy::revision(&replica.state), replica.state.position()), (earlier + 2, had));
    assert!(replica.state.at_revision(earlier).is_some());
}

#[test]
fn a_receiver_without_tls_keeps_getting_records_and_says_so() {
    let mut replica = crate::testing::Replica::new();
    for fields in
        ["name: a, address: 'a.test:514'", "name: b, address: 'b.test:1', tls: true", "name: c, address: '[::1]:1'"]
    {
        let puts = crate::testing::objects(&format!("{{kind: Receiver, {fields}}}"));
        replica.done(replica.owner(), crate::testing::apply(puts));
    }
    let mut state = replica.state;
    let cluster = state.cluster().unwrap();
    state.put(&crate::rows::Cluster { version: 5, ..cluster });
    let tls = Vec::from_iter(state.migrated().rows::<crate::rows::Receiver>().map(|row| row.spec().tls));
    assert_eq!(tls, [Some(false), Some(true), None]);
}
