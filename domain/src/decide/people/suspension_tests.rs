use crate::command::{
    CreateToken, DeleteUser, Disable, Disabled, GroupFields, PutDirectory, ReplaceUser, RevokeToken, SetGroupRole,
    UserFields,
};
use crate::rows::{AdminRole, BrokerRole, Device, EnrolKind, Login, Suspension, SuspensionOutcome, User};
use crate::shut_out::{Added, Held, Order, Orderer, ShutOut};
use crate::testing::{self, NODE, Replica, user};
use crate::{Actor, Body, Id, Outcome, Rejected, RejectedCode};

/// Accepts an order, and lets a second pass.
fn try_accept(replica: &mut Replica, actor: &Actor, order: Order, subject: Id) -> Result<ShutOut, Rejected> {
    let by = Orderer::new(&replica.state, actor, String::new(), String::new());
    let accepted = ShutOut::accept(&replica.state, replica.now_ms, NODE, by, order, subject);
    replica.now_ms += 1_000;
    accepted
}

fn accept(replica: &mut Replica, actor: &Actor, order: Order, subject: Id) -> ShutOut {
    try_accept(replica, actor, order, subject).unwrap()
}

fn suspend(replica: &mut Replica, shut_out: &ShutOut) {
    replica.done(Actor::BROKER, Body::Suspend(shut_out.clone()));
    assert!(shut_out.is_settled(&replica.state));
}

/// Pushes ann with this title, and with `active` only if it is given.
fn push(replica: &mut Replica, id: Id, active: Option<bool>, title: &str) {
    let fields =
        UserFields { active: active.unwrap_or(row(replica, id).active), display_name: title.into(), ..user("ann") };
    replica.done(
        replica.directory(),
        Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: active.is_none(), fields }),
    );
}

fn enable(id: Id) -> Body {
    Body::Disable(Disable { subject: Some(Disabled::User(id)), disabled: false })
}

fn row(replica: &Replica, id: Id) -> User {
    replica.state.by_id(id).unwrap()
}

fn token(replica: &mut Replica, role: AdminRole, life_ms: u64) -> Actor {
    let secret_sha256 = vec![100 + role as u8; 32];
    let create =
        CreateToken { name: role.name().into(), role: role as i32, secret_sha256, life_ms, sources: Vec::new() };
    Actor::token(replica.done(replica.owner(), Body::CreateToken(create))[0], 1)
}

fn with_ann() -> (Replica, Actor, Id) {
    let mut replica = Replica::new();
    let ann = replica.user("ann");
    let directory = replica.directory();
    (replica, directory, ann)
}

#[test]
fn a_suspension_outlasts_other_attributes_and_ends_with_an_explicit_active() {
    let (mut replica, directory, ann) = with_ann();
    let shut_out = accept(&mut replica, &directory, Order::Deactivate, ann);
    push(&mut replica, ann, None, "before the quorum heard of it");
    suspend(&mut replica, &shut_out);
    push(&mut replica, ann, None, "after");
    assert!(row(&replica, ann).suspended && !row(&replica, ann).is_enabled());
    push(&mut replica, ann, Some(true), "after");
    suspend(&mut replica, &shut_out);
    assert!(row(&replica, ann).is_enabled() && !row(&replica, ann).suspended);
}

#[test]
fn an_admin_ends_a_suspension_until_the_directory_repeats_the_deactivation() {
    let (mut replica, directory, ann) = with_ann();
    let helpdesk = token(&mut replica, AdminRole::Helpdesk, 0);
    let shut_out = accept(&mut replica, &directory, Order::Deactivate, ann);
    suspend(&mut replica, &shut_out);
    assert_eq!(replica.refused(helpdesk, enable(ann)), RejectedCode::Forbidden);
    replica.done(replica.owner(), enable(ann));
    assert!(row(&replica, ann).is_enabled());

    let shut_out = accept(&mut replica, &directory, Order::Deactivate, ann);
    suspend(&mut replica, &shut_out);
    let title = row(&replica, ann).display_name;
    push(&mut replica, ann, Some(false), &title);
    assert_eq!(replica.refused(replica.owner(), enable(ann)), RejectedCode::Conflict);
}

#[test]
fn only_a_later_enabling_by_somebody_who_may_drops_a_shut_out() {
    for (order, enabler, is_later, is_dropped) in [
        (Order::Deactivate, None, true, true),
        (Order::Deactivate, None, false, false),
        (Order::Deactivate, Some(AdminRole::Admin), true, true),
        (Order::Deactivate, Some(AdminRole::Helpdesk), true, false),
        (Order::DisableUser, None, true, false),
        (Order::DisableUser, Some(AdminRole::Admin), true, true),
        (Order::DisableUser, Some(AdminRole::Admin), false, false),
        (Order::DisableUser, Some(AdminRole::Helpdesk), true, false),
    ] {
        let (mut replica, directory, ann) = with_ann();
        let [admin, helpdesk] = [AdminRole::Admin, AdminRole::Helpdesk].map(|role| token(&mut replica, role, 0));
        let actor = if order == Order::Deactivate { &directory } else { &admin };
        let isolated = replica.state.clone();
        let order_ms = replica.now_ms + 5_000;
        replica.now_ms = if is_later { order_ms + 1_000 } else { order_ms - 1_000 };
        match enabler {
            None => push(&mut replica, ann, Some(true), ""),
            Some(role) => {
                drop(replica.done(if role == AdminRole::Admin { admin.clone() } else { helpdesk }, enable(ann)))
            }
        }
        replica.now_ms += 5_000;
        let by = Orderer::new(&isolated, actor, String::new(), String::new());
        suspend(&mut replica, &ShutOut::accept(&isolated, order_ms, NODE, by, order, ann).unwrap());
        assert_eq!(row(&replica, ann).is_enabled(), is_dropped, "{order:?}, {enabler:?}, later: {is_later}");
    }
}

#[test]
fn a_revoked_credential_suspends_nobody_and_an_expired_one_does() {
    let (mut replica, directory, ann) = with_ann();
    let admin = token(&mut replica, AdminRole::Admin, 0);
    let helpdesk = token(&mut replica, AdminRole::Helpdesk, 60_000);
    let revoked = [(&directory, Order::Deactivate), (&admin, Order::DisableUser)];
    let revoked = revoked.map(|(actor, order)| accept(&mut replica, actor, order, ann));
    let expired = accept(&mut replica, &helpdesk, Order::DisableUser, ann);
    replica.now_ms += 60_000;
    assert!(try_accept(&mut replica, &helpdesk, Order::DisableUser, ann).is_err(), "the state's own time stands still");
    replica.done(replica.owner(), Body::PutDirectory(PutDirectory { name: "demo".into(), token_sha256: vec![70; 32] }));
    replica.done(replica.owner(), Body::RevokeToken(RevokeToken { id: admin.id.unwrap() }));
    for shut_out in &revoked {
        suspend(&mut replica, shut_out);
        assert_eq!(shut_out.outcome(&replica.state), Some(SuspensionOutcome::CredentialRevoked));
    }
    let open =
        |replica: &Replica| replica.state.by_id::<Suspension>(ann).unwrap().open_refusals(&replica.state).count();
    assert!(row(&replica, ann).is_enabled() && open(&replica) == 2);
    suspend(&mut replica, &expired);
    assert!(row(&replica, ann).disabled);
    replica.done(replica.owner(), enable(ann));
    assert_eq!(open(&replica), 0);
}

#[test]
fn orders_need_their_permission_and_suspensions_a_web_broker() {
    let (mut replica, directory, ann) = with_ann();
    replica.done(replica.owner(), testing::key(EnrolKind::Device, "ann", 1));
    let device = *replica.done(replica.enrolment(), testing::enrol(EnrolKind::Device, 9)).last().unwrap();
    let [auditor, helpdesk] = [AdminRole::Auditor, AdminRole::Helpdesk].map(|role| token(&mut replica, role, 0));
    let other = replica
        .done(replica.owner(), Body::PutDirectory(PutDirectory { name: "other".into(), token_sha256: vec![70; 32] }));
    for (actor, order, subject) in [
        (&auditor, Order::DisableUser, ann),
        (&helpdesk, Order::RevokeDevice, device),
        (&helpdesk, Order::Deactivate, ann),
        (&directory, Order::DisableUser, ann),
        (&directory, Order::Deactivate, device),
        (&Actor::directory(other[0], 1), Order::Deactivate, ann),
    ] {
        assert!(try_accept(&mut replica, actor, order, subject).is_err(), "{actor:?}, {order:?}");
    }
    let owner = replica.owner();
    let shut_out = accept(&mut replica, &owner, Order::RevokeDevice, device);
    let mut edge = testing::broker_fields(NODE + 1);
    edge.roles = vec![BrokerRole::Edge as i32];
    replica.done(owner.clone(), Body::PutBroker(edge));
    let by_edge = replica.apply(NODE + 1, Actor::BROKER, Body::Suspend(shut_out.clone()));
    assert!(matches!(by_edge, Outcome::Refused(_)));
    assert_eq!(replica.refused(owner, Body::Suspend(shut_out.clone())), RejectedCode::Forbidden);
    suspend(&mut replica, &shut_out);
    let device: Device = replica.state.by_id(device).unwrap();
    assert!(device.disabled && !device.revoked);
}

#[test]
fn an_administrators_order_reaches_a_user_who_was_deleted_and_pushed_again() {
    let (mut replica, directory, ann) = with_ann();
    let owner = replica.owner();
    let shut_out = accept(&mut replica, &owner, Order::DisableUser, ann);
    replica.done(directory, Body::DeleteUser(DeleteUser { id: ann, version: None }));
    let again = replica.user("ann");
    suspend(&mut replica, &shut_out);
    assert!(row(&replica, again).disabled);
}

#[test]
fn a_directory_can_shut_out_its_own_user_whom_the_broker_does_not_know_yet() {
    let (mut replica, directory, _) = with_ann();
    let other = replica
        .done(replica.owner(), Body::PutDirectory(PutDirectory { name: "other".into(), token_sha256: vec![70; 32] }));
    let isolated = replica.state.clone();
    let own = replica.user("new");
    let foreign = replica.done(Actor::directory(other[0], 1), Body::CreateUser(user("foreign")))[0];
    let mut held = Held::default();
    for subject in [own, foreign] {
        let by = Orderer::new(&isolated, &directory, String::new(), String::new());
        let shut_out =
            ShutOut::accept(&isolated, replica.now_ms + 5_000, NODE, by, Order::Deactivate, subject).unwrap();
        assert_eq!(held.add(&isolated, shut_out), Added::New);
    }
    held.review(&replica.state, &[]);
    assert_eq!([own, foreign].map(|id| held.covers(id)), [true, false]);
    replica.now_ms += 10_000;
    held.all().for_each(|shut_out| suspend(&mut replica, shut_out));
    assert_eq!([own, foreign].map(|id| row(&replica, id).is_enabled()), [false, true]);
    held.review(&replica.state, &[]);
    assert_eq!(held.all().len(), 0);
}

/// Signs in a new user who is an admin.
fn sign_in_admin(replica: &mut Replica, name: &str) -> (Id, Actor) {
    let user = replica.user(name);
    let group = GroupFields { display_name: name.into(), members: vec![user], ..GroupFields::default() };
    let group = replica.done(replica.directory(), Body::CreateGroup(group))[0];
    replica.done(replica.owner(), Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 }));
    let id = Id::new(1, 900_000 + user.seq);
    let expires_ms = replica.now_ms + 60_000;
    replica.state.put(&Login { id: Some(id), user: Some(user), user_generation: 1, expires_ms, ..Login::default() });
    (user, Actor::login(id))
}

#[test]
fn a_leaver_cannot_overrule_her_own_shut_out() {
    let mut replica = Replica::new();
    let (eve, login) = sign_in_admin(&mut replica, "eve");
    let owner = replica.owner();
    let shut_out = accept(&mut replica, &owner, Order::DisableUser, eve);
    let shut_out = ShutOut { by: Orderer { rank: AdminRole::Admin as i32, ..shut_out.by.clone() }, ..shut_out };
    replica.done(login, enable(eve));
    suspend(&mut replica, &shut_out);
    assert!(row(&replica, eve).disabled);
}

#[test]
fn an_expired_sign_in_counts_only_while_its_user_is_an_administrator() {
    for is_disabled in [false, true] {
        let (mut replica, _, ann) = with_ann();
        let (eve, login) = sign_in_admin(&mut replica, "eve");
        let shut_out = accept(&mut replica, &login, Order::DisableUser, ann);
        replica.done(
            replica.owner(),
            Body::Disable(Disable { subject: Some(Disabled::User(eve)), disabled: is_disabled }),
        );
        replica.now_ms += 120_000;
        suspend(&mut replica, &shut_out);
        assert_eq!(row(&replica, ann).is_enabled(), is_disabled);
    }
}
