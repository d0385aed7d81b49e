//! Settling names, and what the random histories in `tests/access/names` leave out.

use crate::command::*;
use crate::name::Host;
use crate::policy::{self, Context, Explanation, PolicyIndex, Principal, Request};
use crate::rows::{AdminRole, Holder, HolderKind, Policy, Transport, User};
use crate::segment::{Endpoint, SegmentIndex};
use crate::state::IndexKey;
use crate::testing::{self, Replica, apply, objects};
use crate::{Actor, Id};

const EVERYBODY: &str = "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}";
const ALLOW: &str = "{kind: Policy, name: p, allow: {users: [ann], segments: [crm]}}";
const DENY: &str = "{kind: Policy, name: p, deny: {users: [ann]}}";
const DENIED_LIST: &str =
    "{kind: Group, name: temps, users: [ann]}\n---\n{kind: Policy, name: p, deny: {groups: [temps]}}";

/// A cluster with these files, and its user `ann`.
fn company(files: &[&str]) -> (Replica, Id) {
    let mut replica = Replica::new();
    let ann = hire(&mut replica, "ann", "1");
    let segment = vec![testing::segment("crm", "crm.test", "443")];
    replica.done(replica.owner(), apply([testing::group_objects(), segment].concat()));
    files.iter().for_each(|file| write(&mut replica, file));
    (replica, ann)
}

#[track_caller]
fn write(replica: &mut Replica, file: &str) {
    replica.done(replica.owner(), apply(objects(file)));
}

fn fields(name: &str, external_id: &str) -> UserFields {
    UserFields { external_id: external_id.into(), ..testing::user(name) }
}

fn hire(replica: &mut Replica, name: &str, external_id: &str) -> Id {
    replica.done(replica.directory(), Body::CreateUser(fields(name, external_id)))[0]
}

fn rename(replica: &mut Replica, id: Id, name: &str) {
    replica.done(
        replica.directory(),
        Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields: fields(name, "1") }),
    );
}

fn delete(replica: &mut Replica, id: Id) {
    replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id, version: None }));
}

fn invitation(name: &str, groups: &[&str], settlement: Settlement, secret: u8) -> AddUser {
    let invite = Invite { secret_sha256: vec![secret; 32], life_ms: 60_000, ..Invite::default() };
    let groups = groups.iter().map(|&group| group.to_owned()).collect();
    AddUser { user_name: name.into(), groups, invite, settlement: settlement as i32, ..AddUser::default() }
}

fn same(earlier: Id, later: Id) -> Body {
    Body::SettleNames(SettleNames { same: vec![HolderPair { earlier, later }], ..SettleNames::default() })
}

fn different(earlier: Id, later: Id) -> Body {
    Body::SettleNames(SettleNames { different: vec![HolderPair { earlier, later }], ..SettleNames::default() })
}

fn free(holder: Id, name: &str) -> Body {
    Body::SettleNames(SettleNames { free: vec![FreeName { holder, name: name.into() }], ..SettleNames::default() })
}

fn why(Replica { state, .. }: &Replica, user: Id) -> Explanation {
    let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
    let request = Request { principal: Principal::User(user), endpoint, context: Context::default() };
    policy::explain(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request)
}

#[test]
fn renaming_and_deleting_write_only_the_user() {
    let (mut replica, ann) = company(&[DENIED_LIST, &ALLOW.replace("name: p", "name: q")]);
    let (position, revision) = (replica.state.position(), policy::revision(&replica.state));
    ["bea", "cat"].into_iter().for_each(|name| rename(&mut replica, ann, name));
    delete(&mut replica, ann);
    hire(&mut replica, "ann", "2");
    assert_eq!((replica.state.position().seq, policy::revision(&replica.state)), (position.seq + 4, revision));
}

#[test]
fn the_names_of_somebody_who_was_never_named_are_not_remembered() {
    let (mut replica, ann) = company(&[]);
    delete(&mut replica, ann);
    let second = hire(&mut replica, "ann", "2");
    write(&mut replica, ALLOW);
    assert!(why(&replica, second).allowed);
}

#[test]
fn an_heir_is_denied_with_the_reason_until_settled_as_different() {
    for file in [DENY, DENIED_LIST] {
        let (mut replica, ann) = company(&[EVERYBODY, file]);
        rename(&mut replica, ann, "bea");
        let heir = hire(&mut replica, "ann", "2");
        let message = why(&replica, heir).message;
        assert!(message.ends_with("the user `ann` took the name of the user now called `bea`"), "{message}");
        assert_eq!(Vec::from_iter(replica.state.reuses().map(|reuse| (reuse.id, reuse.earlier))), [(heir, vec![ann])]);
        replica.done(replica.owner(), different(ann, heir));
        write(&mut replica, file);
        assert_eq!([ann, heir].map(|user| why(&replica, user).allowed), [false, true]);
        assert_eq!(replica.state.reuses().count(), 0);
        let third = (delete(&mut replica, heir), hire(&mut replica, "ann", "3")).1;
        assert!(!why(&replica, third).allowed, "the file still uses the name");
    }
}

#[test]
fn releasing_one_heir_does_not_release_the_next() {
    for file in [DENY, DENIED_LIST] {
        let (mut replica, ann) = company(&[EVERYBODY, file]);
        delete(&mut replica, ann);
        let second = hire(&mut replica, "ann", "2");
        rename(&mut replica, second, "bea");
        let third = hire(&mut replica, "ann", "3");
        replica.done(replica.owner(), different(ann, second));
        assert_eq!([second, third].map(|user| why(&replica, user).allowed), [true, false]);
    }
}

#[test]
fn settling_as_different_undoes_settling_as_the_same() {
    let list = "{kind: Group, name: temps, users: [ann]}\n---\n{kind: Policy, name: p, allow: {groups: [temps]}}";
    for (files, is_allowed) in [(&[ALLOW][..], true), (&[list], true), (&[EVERYBODY, DENY], false)] {
        for is_deleted in [false, true] {
            let (mut replica, ann) = company(files);
            if is_deleted {
                delete(&mut replica, ann)
            } else {
                rename(&mut replica, ann, "bea")
            };
            let second = hire(&mut replica, "ann", "2");
            replica.done(replica.owner(), same(ann, second));
            files.iter().for_each(|file| write(&mut replica, &file.replace("ann", "demo/ann")));
            assert_eq!(why(&replica, second).allowed, is_allowed);
            replica.done(replica.owner(), different(ann, second));
            assert_eq!(why(&replica, second).allowed, !is_allowed, "{files:?} {is_deleted}");
            assert_eq!(why(&replica, ann).allowed, is_allowed && !is_deleted, "{files:?} {is_deleted}");
        }
    }
}

#[test]
fn releasing_a_stranger_keeps_the_disabled_user_out() {
    let (mut replica, ann) = company(&[EVERYBODY]);
    replica.done(replica.owner(), Body::Disable(Disable { subject: Some(Disabled::User(ann)), disabled: true }));
    delete(&mut replica, ann);
    let stranger = hire(&mut replica, "ann", "2");
    replica.done(replica.owner(), different(ann, stranger));
    let again = hire(&mut replica, "ann.new", "1");
    assert_eq!([stranger, again].map(|user| why(&replica, user).allowed), [true, false]);
}

#[test]
fn a_merge_passes_on_an_inherited_deny() {
    let (mut replica, ann) = company(&[EVERYBODY]);
    let first = replica.done(replica.owner(), Body::AddUser(invitation("lee", &[], Settlement::Open, 1)))[0];
    write(&mut replica, &DENY.replace("ann", "local/lee"));
    replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user: first, change: Some(UserChange::Delete(())) }));
    let user = replica.done(replica.owner(), Body::AddUser(invitation("lee", &[], Settlement::Open, 2)))[0];
    replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user, change: Some(UserChange::Merge(ann)) }));
    assert!(!why(&replica, ann).allowed);
}

#[test]
fn a_deleted_member_can_be_removed_and_erased() {
    let (mut replica, user) = company(&[DENIED_LIST]);
    delete(&mut replica, user);
    assert_eq!(replica.refused(replica.owner(), free(user, "ann")), RejectedCode::Conflict);
    let change = Some(UserChange::Groups(GroupChanges { add: Vec::new(), remove: vec!["temps".into()] }));
    replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user, change }));
    replica.done(replica.owner(), free(user, "ann"));
    assert_eq!(replica.state.holders(HolderKind::User, "ann"), []);
}

#[test]
fn a_name_is_freed_only_once_no_object_uses_it() {
    let (mut replica, ann) = company(&[ALLOW]);
    rename(&mut replica, ann, "bea");
    assert_eq!(replica.refused(replica.owner(), free(ann, "ann")), RejectedCode::Conflict);
    let position = replica.state.position();
    write(&mut replica, &ALLOW.replace("ann", "bea"));
    assert_eq!(replica.state.position(), position, "the current name is no change");
    replica.done(replica.owner(), free(ann, "ann"));
    let second = hire(&mut replica, "ann", "2");
    assert_eq!(replica.state.holders(HolderKind::User, "ann"), [second]);

    delete(&mut replica, ann);
    write(&mut replica, ALLOW);
    replica.done(replica.owner(), free(ann, "bea"));
    assert_eq!(replica.state.by_id::<Holder>(ann), None);
}

#[test]
fn a_file_picks_a_holder_by_id_and_a_form_picks_the_living_one() {
    let (mut replica, ann) = company(&[ALLOW]);
    delete(&mut replica, ann);
    let second = hire(&mut replica, "ann", "2");
    let other = ALLOW.replace("name: p", "name: q");
    let Outcome::Refused(refusal) = replica.propose(replica.owner(), apply(objects(&other))) else { panic!() };
    assert!(refusal.to_string().contains(&format!("write `ann#{second}` or `ann#{ann}` (deleted)")), "{refusal}");
    let wrong_id = other.replace("[ann]", "['ann#1-999']");
    assert_eq!(replica.refused(replica.owner(), apply(objects(&wrong_id))), RejectedCode::Invalid);

    // A directory cannot pass somebody off as the holder with that ID.
    let impostor = hire(&mut replica, &format!("ann#{second}"), "3");
    let before = replica.state.clone();
    write(&mut replica, &other.replace("[ann]", &format!("['ann#{second}']")));
    assert_eq!([second, impostor].map(|user| why(&replica, user).allowed), [true, false]);
    for file in [&other, ALLOW] {
        replica.state = before.clone();
        replica
            .done(replica.owner(), Body::Apply(Apply { puts: objects(file), picks_living: true, ..Apply::default() }));
        assert!(why(&replica, second).allowed, "{file}");
    }
}

#[test]
fn one_command_gives_back_the_places_of_those_who_were_provisioned_again() {
    let list = "{kind: Group, name: ops, users: [ann, bob, cy, dee]}\n---\n{kind: Policy, name: p, allow: {groups: [ops], segments: [crm]}}";
    let (mut replica, ann) = company(&[list]);
    let others = [("bob", "2"), ("cy", "shared"), ("dee", "shared")].map(|(name, id)| hire(&mut replica, name, id));
    others.into_iter().chain([ann]).for_each(|id| delete(&mut replica, id));
    let again = [("ann.lee", "1"), ("bob", "another"), ("cy", "shared")].map(|(name, id)| hire(&mut replica, name, id));
    let same = replica.state.provisioned_again(None);
    replica.done(replica.owner(), Body::SettleNames(SettleNames { same, ..SettleNames::default() }));
    assert_eq!(again.map(|user| why(&replica, user).allowed), [true, false, false]);
    write(&mut replica, &list.replace("ops", "dev").replace(", bob, cy, dee", ""));
    assert!(why(&replica, again[0]).allowed && replica.state.provisioned_again(None).is_empty());
}

#[test]
fn a_group_that_is_pushed_again_leads_only_once_it_is_settled() {
    let (mut replica, ann) = company(&[]);
    let heads =
        || Body::CreateGroup(GroupFields { display_name: "heads".into(), members: vec![ann], ..Default::default() });
    let id = replica.done(replica.directory(), heads())[0];
    let delegation = "{kind: SegmentGroup, name: pay}\n---\n\
        {kind: Delegation, name: pay, segment_group: pay, groups: [heads], networks: [10.1.0.0/24], connector_groups: [g]}";
    write(&mut replica, &format!("{delegation}\n---\n{}", ALLOW.replace("users: [ann]", "groups: [heads]")));
    replica.done(replica.directory(), Body::DeleteGroup(DeleteGroup { id, version: None }));
    let again = replica.done(replica.directory(), heads())[0];
    write(&mut replica, delegation);
    assert!(why(&replica, ann).allowed && !replica.state.is_lead(again));
    replica.done(replica.owner(), same(id, again));
    assert!(replica.state.is_lead(again));

    replica.done(replica.directory(), Body::DeleteGroup(DeleteGroup { id: again, version: None }));
    write(&mut replica, "{kind: Group, name: heads, users: [future]}");
    let list = replica.state.group_named("heads").unwrap().id();
    assert_eq!(replica.refused(replica.owner(), same(again, list)), RejectedCode::Invalid, "its members must exist");
}

#[test]
fn settling_as_the_same_needs_the_role_that_it_gives() {
    let (mut replica, _) = company(&[]);
    let first = replica.done(replica.owner(), Body::AddUser(invitation("boss", &["admins"], Settlement::Open, 1)))[0];
    let group = replica.state.group_named("admins").unwrap().id();
    replica.done(replica.owner(), Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 }));
    replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user: first, change: Some(UserChange::Delete(())) }));
    let second = replica.done(replica.owner(), Body::AddUser(invitation("boss", &[], Settlement::Open, 2)))[0];
    let token = CreateToken {
        name: "desk".into(),
        role: AdminRole::Helpdesk as i32,
        secret_sha256: vec![4; 32],
        ..Default::default()
    };
    let helpdesk = Actor::token(replica.done(replica.owner(), Body::CreateToken(token))[0], 1);
    assert_eq!(replica.refused(helpdesk, same(first, second)), RejectedCode::Forbidden);
    let pushed = hire(&mut replica, "stranger", "9");
    assert_eq!(
        replica.refused(replica.owner(), same(first, pushed)),
        RejectedCode::Invalid,
        "only local users have this role"
    );
    replica.done(replica.owner(), same(first, second));
    assert!(replica.state.roles_of(&replica.state.by_id(second).unwrap()).any(|role| role == AdminRole::Admin));
}

#[test]
fn an_invitation_can_settle_the_name_of_a_user_who_was_disabled_and_deleted() {
    for (settlement, is_disabled) in
        [(Settlement::Open, true), (Settlement::Same, true), (Settlement::Different, false)]
    {
        for is_import in [false, true] {
            let (mut replica, _) = company(&[]);
            let user = replica.done(replica.owner(), Body::AddUser(invitation("lee", &[], Settlement::Open, 1)))[0];
            replica
                .done(replica.owner(), Body::Disable(Disable { subject: Some(Disabled::User(user)), disabled: true }));
            replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user, change: Some(UserChange::Delete(())) }));
            assert_eq!(replica.refused(replica.owner(), free(user, "lee")), RejectedCode::Conflict);
            let add = invitation("lee", &["team"], settlement, 2);
            let import = Body::InviteUsers(InviteUsers { new: vec![add.clone()], resent: Vec::new() });
            replica.done(replica.owner(), if is_import { import } else { Body::AddUser(add) });
            let new: User = replica.state.user_named("lee").unwrap();
            assert_eq!(
                replica.state.inherited_restrictions(&new),
                Vec::from_iter(is_disabled.then_some("being disabled"))
            );
            assert_eq!(replica.state.invited(&[2; 32], replica.now_ms).is_err(), is_disabled, "{settlement:?}");
            assert_eq!(replica.state.reuses().count(), usize::from(settlement == Settlement::Open));
        }
    }
}

#[test]
fn tests_keep_their_users_through_renames_and_a_denial_covers_the_heir() {
    let test = |allowed| format!("tests: [{{user: ann, to: 'crm.test:443', allowed: {allowed}}}]}}");
    let (mut replica, ann) = company(&[&format!("{}, {}", ALLOW.strip_suffix('}').unwrap(), test(true))]);
    rename(&mut replica, ann, "bea");
    let policy: Policy = replica.state.find(IndexKey::name("p")).unwrap();
    assert_eq!(replica.state.tests_now(&policy)[0].user, "bea");
    hire(&mut replica, "ann", "2");
    assert_eq!(policy::check_expected(&replica.state, 0).met, 1);
    write(&mut replica, &format!("{{kind: Policy, name: q, deny: {{groups: [nobody]}}, {}", test(false)));
    assert_eq!(policy::check_expected(&replica.state, 0).unmet.len(), 1, "the first holder has access");
}

#[test]
fn a_deny_covers_the_groups_that_share_its_name_in_their_source() {
    for name in ["temps", "demo/temps"] {
        let (mut replica, _) = company(&[]);
        let create = |replica: &mut Replica, name: &str, external_id: &str| {
            let fields =
                GroupFields { display_name: name.into(), external_id: external_id.into(), members: Vec::new() };
            replica.done(replica.directory(), Body::CreateGroup(fields))[0]
        };
        let earlier = create(&mut replica, "Temps (a)", "a");
        write(&mut replica, &format!("{{kind: Policy, name: p, deny: {{groups: [{name}]}}}}"));
        create(&mut replica, "temps (west)", "b");
        let later = create(&mut replica, "temps (c)", "c");
        let policy = replica.state.find::<Policy>(IndexKey::name("p")).unwrap();
        assert_eq!(replica.state.restricted(&policy.references[0]), [earlier, later].into(), "{name}");
    }
}
