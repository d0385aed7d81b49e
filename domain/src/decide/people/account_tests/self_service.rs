//! Passwords that users change, owners who are appointed, and devices that wait for approval.

use super::*;
use crate::command::{ChangePassword, NewDevice};
use crate::limits::UNAPPROVED_DEVICES_MAX;
use crate::rows::{Device, Sealed};
use crate::testing::{apply, objects};

fn set(replica: &mut Replica, fields: &str) {
    replica.done(replica.owner(), apply(objects(&format!("{{kind: Organisation, name: acme, {fields}}}"))));
}

fn sealed() -> Sealed {
    let Body::SetPhoneKey(set) = testing::phone_key(Id::default(), [0; 32]) else { unreachable!() };
    set.private_key
}

fn with_password(replica: &mut Replica, name: &str) -> LocalUser {
    for body in testing::first_cluster_key() {
        replica.done(Actor::BROKER, body);
    }
    let id = replica.done(replica.owner(), add(name, &["team"], false))[0];
    let secret_sha256 = invite(name, None).secret_sha256;
    let accept = AcceptInvitation { secret_sha256, password: Some(sealed()), ..Default::default() };
    replica.done(Actor::BROKER, Body::AcceptInvitation(accept));
    LocalUser { id, generation: 1 }
}

fn new_password(user: LocalUser, recovered_by: Option<&str>) -> Body {
    Body::ChangePassword(ChangePassword { user, password: sealed(), recovered_by: recovered_by.map(str::to_owned) })
}

fn give_role(replica: &mut Replica, role: AdminRole) {
    let group = replica.state.group_named("team").unwrap().id();
    replica.done(replica.owner(), Body::SetGroupRole(SetGroupRole { group, role: role as i32 }));
}

#[test]
fn a_new_password_ends_sign_ins_and_earlier_links() {
    let mut replica = Replica::new();
    let ann = with_password(&mut replica, "ann");
    set(&mut replica, "password_recovery: true");
    let before = log_in(&mut replica, ann);
    assert_eq!(replica.refused(before.clone(), new_password(ann, None)), RejectedCode::Forbidden, "only brokers");
    replica.done(Actor::BROKER, new_password(ann, None));
    assert_eq!(replica.state.need(&before, Permission::Read).unwrap_err().code, RejectedCode::Unauthenticated);
    assert_eq!(replica.refused(Actor::BROKER, new_password(ann, Some("ann"))), RejectedCode::Forbidden);
    let bob = member(&mut replica, "bob", &[], false);
    assert_eq!(replica.refused(Actor::BROKER, new_password(bob, None)), RejectedCode::Forbidden, "only a passkey");
}

#[test]
fn a_new_password_removes_the_passkeys_that_the_old_one_added() {
    let mut replica = Replica::new();
    let ann = with_password(&mut replica, "ann");
    let thief = log_in(&mut replica, ann);
    replica.done(thief, add_passkey(1));
    replica.done(Actor::BROKER, new_password(ann, None));
    assert!(replica.state.by_id::<Account>(ann.id).unwrap().passkeys.is_empty());
}

#[test]
fn recovery_needs_the_setting_the_mailed_address_and_an_account_without_a_role() {
    let mut replica = Replica::new();
    let ann = with_password(&mut replica, "ann");
    assert_eq!(replica.refused(Actor::BROKER, new_password(ann, Some("ann"))), RejectedCode::Forbidden);
    set(&mut replica, "password_recovery: true");
    assert_eq!(replica.refused(Actor::BROKER, new_password(ann, Some("former"))), RejectedCode::Forbidden);
    give_role(&mut replica, AdminRole::Auditor);
    assert_eq!(replica.refused(Actor::BROKER, new_password(ann, Some("ann"))), RejectedCode::Forbidden);
    give_role(&mut replica, AdminRole::Unspecified);
    replica.done(Actor::BROKER, new_password(ann, Some("ann")));
}

#[test]
fn only_an_owner_appoints_one_who_keeps_their_passkey_but_no_sign_in() {
    let mut replica = Replica::new();
    let (_, admin) = administrator(&mut replica);
    let ann = member(&mut replica, "ann", &[], false);
    let invited = LocalUser { id: replica.done(admin.clone(), add("bob", &[], false))[0], generation: 1 };
    let before = log_in(&mut replica, ann);
    assert_eq!(replica.refused(admin.clone(), change(ann, UserChange::Owner(true))), RejectedCode::Forbidden);
    assert_eq!(replica.refused(replica.owner(), change(invited, UserChange::Owner(true))), RejectedCode::Conflict);
    replica.done(replica.owner(), change(ann, UserChange::Owner(true)));
    assert!(replica.state.need(&before, Permission::Own).is_err());
    let after = log_in(&mut replica, LocalUser { generation: 2, ..ann });
    assert!(replica.state.need(&after, Permission::Own).is_ok());

    assert_eq!(replica.refused(admin, change(ann, UserChange::Owner(false))), RejectedCode::Forbidden);
    replica.done(replica.owner(), change(ann, UserChange::Owner(false)));
    assert!(replica.state.need(&after, Permission::Read).is_err());
    assert_eq!(replica.state.by_id::<Account>(ann.id).unwrap().passkeys.len(), 1);
}

#[test]
fn a_former_owners_token_appoints_no_owner() {
    let mut replica = Replica::new();
    let [olga, ann] =
        [("olga", true), ("ann", false)].map(|(name, is_owner)| member(&mut replica, name, &[], is_owner));
    let signed_in = log_in(&mut replica, olga);
    let (name, role) = ("left".to_owned(), AdminRole::Owner as i32);
    let create = CreateToken { name, role, secret_sha256: vec![77; 32], ..Default::default() };
    let id = replica.done(signed_in, Body::CreateToken(create))[0];
    replica.done(replica.owner(), change(olga, UserChange::Owner(false)));
    let token = Actor { id: Some(id), generation: 1, ..replica.owner() };
    for user in [olga, ann] {
        assert_eq!(replica.refused(token.clone(), change(user, UserChange::Owner(true))), RejectedCode::Forbidden);
    }
}

fn enrolment(replica: &Replica, user: LocalUser, key: u8) -> Body {
    let new = NewDevice { name: "laptop".into(), key_sha256: vec![key; 32], by_code: false };
    Body::LogIn(LogIn { on: Some(LogInOn::NewDevice(new)), ..login(replica, Some(user)) })
}

fn enrol(replica: &mut Replica, user: LocalUser, key: u8) -> Id {
    let login = *replica.done(Actor::BROKER, enrolment(replica, user, key)).last().unwrap();
    replica.state.by_id::<Login>(login).unwrap().device.unwrap()
}

#[test]
fn a_new_device_waits_until_somebody_else_approves_it() {
    let mut replica = Replica::new();
    let ann = member(&mut replica, "ann", &["team"], false);
    let bob = member(&mut replica, "bob", &["team"], false);
    give_role(&mut replica, AdminRole::Helpdesk);
    enrol(&mut replica, ann, 1);
    set(&mut replica, "approve_devices: true");
    let device = enrol(&mut replica, ann, 2);
    replica.done(replica.owner(), testing::key(EnrolKind::Device, "ann", 1));
    replica.done(replica.enrolment(), testing::enrol(EnrolKind::Device, 3));
    assert_eq!(Vec::from_iter(replica.state.approval_queue()), [device], "not the earlier one, nor that with a code");

    for disabled in [true, false] {
        replica.done(replica.owner(), Body::Disable(Disable { subject: Some(Disabled::Device(device)), disabled }));
    }
    set(&mut replica, "approve_devices: false");
    let own = log_in(&mut replica, ann);
    assert_eq!(replica.refused(own, Body::ApproveDevice(device)), RejectedCode::Forbidden);
    assert!(replica.state.by_id::<Device>(device).unwrap().awaits_approval());
    let colleague = log_in(&mut replica, bob);
    replica.done(colleague, Body::ApproveDevice(device));
    assert_eq!(replica.state.approval_queue().count(), 0);
}

#[test]
fn one_user_cannot_flood_the_queue() {
    let mut replica = Replica::new();
    let ann = member(&mut replica, "ann", &[], false);
    set(&mut replica, "approve_devices: true");
    for key in 0..UNAPPROVED_DEVICES_MAX {
        enrol(&mut replica, ann, key as u8);
    }
    assert_eq!(replica.refused(Actor::BROKER, enrolment(&replica, ann, 99)), RejectedCode::Forbidden);
}

#[test]
fn the_organisation_sets_how_long_local_sign_ins_last_and_shortens_those_that_exist() {
    let mut replica = Replica::new();
    let ann = member(&mut replica, "ann", &[], true);
    let lives_ms = |replica: &Replica| {
        Vec::from_iter(replica.state.logins_of(ann.id).iter().map(|login| login.expires_ms - login.login_ms))
    };
    set(&mut replica, "login_life_s: 7200");
    log_in(&mut replica, ann);
    assert_eq!(lives_ms(&replica), [2 * HOUR_MS]);
    set(&mut replica, "login_life_s: 3600");
    assert_eq!(lives_ms(&replica), [HOUR_MS]);
    let too_short = apply(objects("{kind: Organisation, name: acme, login_life_s: 10}"));
    assert_eq!(replica.refused(replica.owner(), too_short), RejectedCode::Invalid);
}
