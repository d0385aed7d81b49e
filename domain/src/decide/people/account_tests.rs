use crate::command::{
    AcceptInvitation, AccountUse, Actor, AddUser, Apply, ApplyDelete, ApplyPut, Body, ChangePasskeys, ChangeUser,
    CreateToken, Disable, Disabled, GroupChanges, GroupFields, Invite, LocalUser, LogIn, LogInOn, OrderCertificate,
    OrderStep, Outcome, PasskeyChange, PutDirectory, RecoverOwner, RejectedCode, RevokeMade, RevokeToken, SetGroupRole,
    UseAccount, UserChange, UserFields, UserNames,
};
use crate::decide::{BeginEpoch, Beyond};
use crate::id::Id;
use crate::limits::{FRESH_LOGIN_MS, LOCK_OUT_MS, PASSKEYS_MAX, PASSWORD_ATTEMPTS};
use crate::permission::Permission;
use crate::rows::{Account, AdminRole, EnrolKind, Login, Passkey, Token, User};
use crate::state::Table;
use crate::testing::{self, Replica};
use crate::{sha256, spec};

mod provisioned;
mod self_service;
mod shutting_out;
mod twins;

const HOUR_MS: u64 = 3_600_000;

fn invite(secret: &str, is_owner: Option<bool>) -> Invite {
    Invite { secret_sha256: sha256(&[secret.as_bytes()]).to_vec(), life_ms: HOUR_MS, is_owner, by_mail: false }
}

fn add(name: &str, groups: &[&str], is_owner: bool) -> Body {
    let groups = groups.iter().map(|&group| group.to_owned()).collect();
    let invite = invite(name, Some(is_owner));
    Body::AddUser(AddUser { user_name: name.to_owned(), groups, invite, ..AddUser::default() })
}

fn accept(secret: &str) -> Body {
    let secret_sha256 = invite(secret, None).secret_sha256;
    Body::AcceptInvitation(AcceptInvitation { secret_sha256, passkey: Some(Passkey::default()), ..Default::default() })
}

fn change(user: LocalUser, change: UserChange) -> Body {
    Body::ChangeUser(ChangeUser { user: user.id, change: Some(change) })
}

fn used(user: LocalUser, how: AccountUse) -> Body {
    Body::UseAccount(UseAccount { user, how: Some(how), passkey: 0 })
}

fn member(replica: &mut Replica, name: &str, groups: &[&str], is_owner: bool) -> LocalUser {
    let id = replica.done(replica.owner(), add(name, groups, is_owner))[0];
    replica.done(Actor::BROKER, accept(name));
    LocalUser { id, generation: 1 }
}

fn login(replica: &Replica, local: Option<LocalUser>) -> LogIn {
    let name = replica.state.position().to_string();
    LogIn {
        directory: local
            .and_then(|user| replica.state.by_id::<User>(user.id)?.directory)
            .unwrap_or_else(|| replica.state.local_directory().unwrap().id()),
        login_ms: replica.state.time_ms(),
        method: if local.is_some() { Login::LOCAL } else { "oidc" }.to_owned(),
        on: Some(LogInOn::Own(sha256(&[name.as_bytes()]).to_vec())),
        name,
        local,
        ..LogIn::default()
    }
}

fn log_in(replica: &mut Replica, user: LocalUser) -> Actor {
    Actor::login(replica.done(Actor::BROKER, Body::LogIn(login(replica, Some(user))))[0])
}

fn administrator(replica: &mut Replica) -> (Id, Actor) {
    let user = member(replica, "admin", &["admins"], false);
    let group = replica.state.group_named("admins").unwrap().id();
    replica.done(replica.owner(), Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Admin as i32 }));
    (user.id, log_in(replica, user))
}

#[test]
fn renaming_keeps_the_account_but_voids_an_invitation_and_needs_the_users_roles() {
    let rename = |user, name: &str| {
        change(user, UserChange::Rename(UserNames { user_name: Some(name.to_owned()), display_name: None }))
    };
    let mut replica = Replica::new();
    let (_, admin) = administrator(&mut replica);
    let ann = member(&mut replica, "ann", &["sales"], false);
    let olga = member(&mut replica, "olga", &[], true);
    assert_eq!(replica.refused(admin.clone(), rename(olga, "lee")), RejectedCode::Forbidden);
    assert_eq!(replica.refused(admin.clone(), rename(ann, "Olga")), RejectedCode::Conflict);
    replica.done(admin.clone(), rename(ann, "lee"));
    let lee = replica.state.user_named("lee").unwrap();
    assert!(lee.id() == ann.id && lee.groups.len() == 1 && replica.state.may_mail_invitation(&lee));
    log_in(&mut replica, ann);

    let id = replica.done(admin.clone(), add("bbo", &[], false))[0];
    replica.done(admin, rename(LocalUser { id, generation: 1 }, "bob"));
    assert_eq!(replica.refused(Actor::BROKER, accept("bbo")), RejectedCode::KeyVoid);
}

#[test]
fn an_invitation_works_once_in_time_and_while_its_maker_may_invite() {
    let mut replica = Replica::new();
    let (maker, admin) = administrator(&mut replica);
    assert_eq!(replica.refused(Actor::BROKER, accept("admin")), RejectedCode::KeyVoid);
    replica.done(admin.clone(), add("revoked", &[], false));
    replica.done(replica.owner(), Body::RevokeMade(RevokeMade { maker }));
    replica.done(admin, add("orphan", &[], false));
    replica.done(replica.owner(), change(LocalUser { id: maker, generation: 1 }, UserChange::Delete(())));
    replica.done(replica.owner(), add("late", &[], false));
    for name in ["revoked", "orphan"] {
        assert_eq!(replica.refused(Actor::BROKER, accept(name)), RejectedCode::KeyVoid, "{name}");
    }
    replica.now_ms += HOUR_MS + 1_000;
    assert_eq!(replica.refused(Actor::BROKER, accept("late")), RejectedCode::KeyVoid);
    assert!(replica.state.stored(Table::Account, &maker.key()).is_none());
}

#[test]
fn nobody_takes_over_a_user_who_outranks_them() {
    let mut replica = Replica::new();
    let owner = member(&mut replica, "olga", &[], true);
    let ann = member(&mut replica, "ann", &[], false);
    let (_, admin) = administrator(&mut replica);
    let groups = GroupChanges { add: vec!["sales".to_owned()], remove: Vec::new() };
    for body in [
        add("accomplice", &[], true),
        change(ann, UserChange::Reset(invite("new", Some(true)))),
        change(owner, UserChange::Reset(invite("new", Some(false)))),
        change(owner, UserChange::Groups(groups)),
        change(owner, UserChange::Delete(())),
        Body::PutDirectory(PutDirectory { name: "local".to_owned(), token_sha256: vec![4; 32] }),
    ] {
        assert_eq!(replica.refused(admin.clone(), body), RejectedCode::Forbidden);
    }
    let pushed = LocalUser { id: replica.user("pushed"), generation: 1 };
    assert_eq!(replica.refused(admin, change(pushed, UserChange::Reset(invite("new", None)))), RejectedCode::Conflict);
    let owner = log_in(&mut replica, owner);
    replica.done(owner, add("partner", &[], true));
}

#[test]
fn a_reset_voids_the_credential_its_logins_and_those_under_way() {
    let mut replica = Replica::new();
    let olga = member(&mut replica, "olga", &[], true);
    let before = log_in(&mut replica, olga);
    replica.done(replica.owner(), change(olga, UserChange::Reset(invite("again", None))));
    assert!(replica.state.need(&before, Permission::Read).is_err());
    assert_eq!(replica.state.by_id::<Account>(olga.id).unwrap().passkeys.len(), 0);
    replica.done(Actor::BROKER, accept("again"));
    assert_eq!(replica.refused(Actor::BROKER, Body::LogIn(login(&replica, Some(olga)))), RejectedCode::Forbidden);
    let after = log_in(&mut replica, LocalUser { generation: 2, ..olga });
    assert!(replica.state.need(&after, Permission::Own).is_ok());
}

#[test]
fn guessing_locks_passwords_for_longer_each_time_and_never_passkeys() {
    let mut replica = Replica::new();
    let ann = member(&mut replica, "ann", &[], false);
    for lock_ms in [LOCK_OUT_MS, 2 * LOCK_OUT_MS] {
        for _ in 0..PASSWORD_ATTEMPTS {
            replica.done(Actor::BROKER, used(ann, AccountUse::Attempt(())));
        }
        replica.now_ms += lock_ms - 1_000;
        assert_eq!(replica.refused(Actor::BROKER, used(ann, AccountUse::Attempt(()))), RejectedCode::Forbidden);
        replica.done(Actor::BROKER, used(ann, AccountUse::Passkey(0)));
        replica.now_ms += 2_000;
    }
    for how in [AccountUse::Password(7), AccountUse::Passkey(7)] {
        replica.done(Actor::BROKER, used(ann, how));
        assert_eq!(replica.refused(Actor::BROKER, used(ann, how)), RejectedCode::Forbidden);
    }
    assert_eq!(replica.state.by_id::<Account>(ann.id).unwrap().attempts, 0);
}

#[test]
fn a_name_that_policies_know_from_elsewhere_does_not_become_a_local_one_by_accident() {
    let mut replica = Replica::new();
    replica.user("ann");
    let sales = GroupFields { display_name: "sales".to_owned(), ..GroupFields::default() };
    replica.done(replica.directory(), Body::CreateGroup(sales));
    assert_eq!(replica.refused(replica.owner(), add("Ann", &[], false)), RejectedCode::Conflict);
    assert_eq!(replica.refused(replica.owner(), add("bob", &["sales"], false)), RejectedCode::Conflict);
    assert_eq!(replica.state.local_directory(), None);
    replica.done(replica.owner(), add("bob", &["local/sales"], false));
}

#[test]
fn an_identity_provider_takes_over_users_and_groups_but_not_the_owners_role() {
    let mut replica = Replica::new();
    let olga = member(&mut replica, "olga@example.com", &[], true);
    let ann = member(&mut replica, "ann@example.com", &["sales"], false);
    let provider = spec::Directory {
        name: "local".to_owned(),
        issuer: "https://id.example.com".to_owned(),
        client_id: "selvedge".to_owned(),
        domains: vec!["example.com".to_owned()],
        create_users: true,
        ..spec::Directory::default()
    };
    let put = ApplyPut::new(spec::Object::Directory(Box::new(provider)), None);
    let before = log_in(&mut replica, ann).id.unwrap();
    replica.done(replica.owner(), testing::apply(vec![put]));
    assert_eq!(replica.state.by_id::<Login>(before), None);
    assert_eq!(replica.state.by_id::<Account>(ann.id).unwrap().passkeys.len(), 0);
    assert_eq!(replica.refused(Actor::BROKER, Body::LogIn(login(&replica, Some(ann)))), RejectedCode::Forbidden);
    let at_provider = |replica: &Replica, subject: &str, address: &str| {
        let fields = Some(UserFields { user_name: address.to_owned(), ..UserFields::default() });
        Body::LogIn(LogIn { subject: subject.to_owned(), fields, ..login(replica, None) })
    };
    let id = replica.done(Actor::BROKER, at_provider(&replica, "1", "ann@example.com"))[0];
    assert_eq!(replica.state.by_id::<Login>(id).unwrap().user, Some(ann.id));
    assert_eq!(replica.state.by_id::<User>(ann.id).unwrap().groups.len(), 1);
    assert_eq!(replica.refused(Actor::BROKER, at_provider(&replica, "2", "ann@example.com")), RejectedCode::Conflict);
    let id = replica.done(Actor::BROKER, at_provider(&replica, "3", "olga@example.com"))[0];
    assert!(replica.state.need(&Actor::login(id), Permission::Read).is_err());
    let own = log_in(&mut replica, olga);
    assert!(replica.state.need(&own, Permission::Own).is_ok());
}

#[test]
fn a_restore_brings_back_no_credential_that_was_replaced_and_no_user_who_was_deleted() {
    let mut replica = Replica::new();
    let [kept, reset, barred, deleted] =
        ["kept", "reset", "barred", "deleted"].map(|name| member(&mut replica, name, &[], true));
    let beyond = Beyond {
        reset: vec![reset.id],
        barred: vec![Disabled::User(barred.id)],
        disabled: vec![deleted.id],
        ..Beyond::default()
    };
    let begin = BeginEpoch {
        cluster_id: testing::CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(2),
        owner_sha256: [3; 32],
        holds: true,
        beyond,
        sealing_key: Vec::new(),
    };
    replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).unwrap();
    let accounts = [kept, reset, barred, deleted].map(|user| replica.state.by_id::<Account>(user.id).unwrap());
    assert_eq!(
        accounts.map(|row| (row.is_owner, !row.passkeys.is_empty())),
        [(false, true), (false, false), (false, false), (false, false)]
    );
    let owner = replica.state.rows::<Token>().find(|token| !token.revoked).unwrap();
    let mut is_done = |user| {
        let body = change(user, UserChange::Reset(invite(&format!("{user:?}"), None)));
        matches!(replica.apply(2, Actor::token(owner.id(), 1), body), Outcome::Done { .. })
    };
    assert_eq!([is_done(reset), is_done(deleted)], [true, false]);
}

#[test]
fn one_broker_at_a_time_orders_a_certificate() {
    let mut replica = Replica::new();
    replica.done(replica.owner(), testing::broker(2));
    let reserve = || {
        let step = Some(OrderStep::Reserve(HOUR_MS));
        Body::OrderCertificate(OrderCertificate { name: "access.example".to_owned(), step, secrets: Vec::new() })
    };
    replica.done(Actor::BROKER, reserve());
    let refused = replica.apply(2, Actor::BROKER, reserve());
    assert!(matches!(refused, Outcome::Refused(why) if why.code == RejectedCode::Conflict));
    replica.now_ms += HOUR_MS + 1_000;
    assert!(matches!(replica.apply(2, Actor::BROKER, reserve()), Outcome::Done { .. }));
}

#[test]
fn a_disabled_owners_token_enables_them_only_if_no_other_owner_could() {
    for has_other in [true, false] {
        let mut replica = Replica::new();
        let olga = member(&mut replica, "olga", &[], true);
        let login = log_in(&mut replica, olga);
        let create = CreateToken {
            name: "own".into(),
            role: AdminRole::Owner as i32,
            secret_sha256: vec![77; 32],
            ..Default::default()
        };
        let token = Actor::token(replica.done(login, Body::CreateToken(create))[0], 1);
        let (_, admin) = administrator(&mut replica);
        if !has_other {
            replica.done(token.clone(), Body::RevokeToken(RevokeToken { id: replica.owner().id.unwrap() }));
        }
        let disable = |disabled| Body::Disable(Disable { subject: Some(Disabled::User(olga.id)), disabled });
        replica.done(admin, disable(true));
        assert!(replica.state.need(&token, Permission::Own).is_err());
        replica.propose(token.clone(), disable(false));
        assert_eq!(replica.state.need(&token, Permission::Own).is_err(), has_other);
        assert_eq!(replica.state.by_id::<User>(olga.id).unwrap().disabled, has_other);
    }
}

#[test]
fn a_former_owners_key_enrols_no_broker() {
    let mut replica = Replica::new();
    let olga = member(&mut replica, "olga", &[], true);
    let login = log_in(&mut replica, olga);
    replica.done(login, testing::key(EnrolKind::Broker, "", 1));
    replica.done(replica.owner(), change(olga, UserChange::Delete(())));
    assert_eq!(replica.refused(replica.enrolment(), testing::enrol(EnrolKind::Broker, 1)), RejectedCode::KeyVoid);
}

#[test]
fn an_edit_of_a_group_does_not_undo_a_removal_that_came_after_its_review() {
    let mut replica = Replica::new();
    let eve = member(&mut replica, "eve", &["admins"], false);
    let expect_revision = replica.state.cluster().map(|cluster| cluster.policy_revision);
    let edit = Apply {
        puts: testing::objects("{kind: Group, name: admins, users: [eve]}"),
        expect_revision,
        ..Default::default()
    };
    replica.done(
        replica.owner(),
        change(eve, UserChange::Groups(GroupChanges { add: Vec::new(), remove: vec!["admins".into()] })),
    );
    assert_eq!(replica.refused(replica.owner(), Body::Apply(edit)), RejectedCode::VersionMismatch);
}

#[test]
fn a_rollback_restores_a_list_whose_name_a_local_group_has_taken() {
    let mut replica = Replica::new();
    replica.user("bob");
    let puts = testing::objects("{kind: Group, name: temps, users: [bob]}");
    replica.done(replica.owner(), testing::apply(puts.clone()));
    let restores = replica.state.cluster().map(|cluster| cluster.policy_revision);
    let deletes = vec![ApplyDelete { kind: spec::Kind::Group as i32, name: "temps".into() }];
    replica.done(replica.owner(), Body::Apply(Apply { deletes, ..Default::default() }));
    member(&mut replica, "carl", &["temps"], false);
    replica.done(replica.owner(), Body::Apply(Apply { puts, restores, ..Default::default() }));
    let members = replica.state.members_of(&replica.state.group_named("temps").unwrap());
    assert_eq!(Vec::from_iter(members.into_iter().map(|user| user.user_name)), ["bob"]);
}

#[test]
fn a_voter_recovers_an_owner_after_the_last_one_was_offboarded() {
    let mut replica = Replica::new();
    let olga = member(&mut replica, "olga", &[], true);
    let own = log_in(&mut replica, olga);
    let token = CreateToken {
        name: "left".into(),
        role: AdminRole::Owner as i32,
        secret_sha256: vec![41; 32],
        ..CreateToken::default()
    };
    let left = Actor::token(replica.done(own.clone(), Body::CreateToken(token))[0], 1);
    let first = replica.owner().id.unwrap();
    replica.done(own.clone(), Body::RevokeToken(RevokeToken { id: first }));
    replica.done(own.clone(), Body::Disable(Disable { subject: Some(Disabled::User(olga.id)), disabled: true }));
    let id = replica.done(Actor::BROKER, Body::RecoverOwner(RecoverOwner { secret_sha256: vec![40; 32] }))[0];
    assert!(replica.state.need(&Actor::token(id, 1), Permission::Own).is_ok());
    assert!(replica.state.need(&left, Permission::Own).is_err());
    assert!(replica.state.need(&own, Permission::Read).is_err());
}

fn add_passkey(key: u8) -> Body {
    let passkey = Passkey { public_key: vec![key], name: "Ann’s phone".to_owned(), ..Passkey::default() };
    Body::ChangePasskeys(ChangePasskeys { change: Some(PasskeyChange::Add(passkey)) })
}

#[test]
fn only_a_fresh_sign_in_adds_passkeys_and_each_has_its_own_counter() {
    let mut replica = Replica::new();
    let ann = member(&mut replica, "ann", &[], false);
    let old = log_in(&mut replica, ann);
    replica.now_ms += FRESH_LOGIN_MS;
    replica.done(Actor::BROKER, used(ann, AccountUse::Passkey(9)));
    for actor in [old, replica.owner(), Actor::BROKER] {
        assert_eq!(replica.refused(actor, add_passkey(1)), RejectedCode::Forbidden);
    }
    assert!(!Login { method: "oidc".to_owned(), ..Login::default() }.is_fresh_and_local(0));
    let fresh = log_in(&mut replica, ann);
    for key in 1..PASSKEYS_MAX as u8 {
        replica.done(fresh.clone(), add_passkey(key));
    }
    assert_eq!(replica.refused(fresh.clone(), add_passkey(1)), RejectedCode::Conflict);
    assert_eq!(replica.refused(fresh, add_passkey(99)), RejectedCode::Limit);
    let second = Body::UseAccount(UseAccount { user: ann, how: Some(AccountUse::Passkey(1)), passkey: 1 });
    replica.done(Actor::BROKER, second);
    assert_eq!(Account { has_password: true, ..Account::default() }.methods(true), ["mfa"]);
}

#[test]
fn removing_a_passkey_ends_every_sign_in_and_the_last_one_stays() {
    let mut replica = Replica::new();
    let ann = member(&mut replica, "ann", &[], false);
    let actor = log_in(&mut replica, ann);
    let remove = || Body::ChangePasskeys(ChangePasskeys { change: Some(PasskeyChange::Remove(Vec::new())) });
    assert_eq!(replica.refused(actor.clone(), remove()), RejectedCode::Invalid);
    replica.done(actor.clone(), add_passkey(1));
    replica.done(actor, remove());
    assert!(replica.state.logins_of(ann.id).is_empty());
    let begun_before = Body::LogIn(login(&replica, Some(ann)));
    assert_eq!(replica.refused(Actor::BROKER, begun_before), RejectedCode::Forbidden);
    assert_eq!(replica.state.by_id::<User>(ann.id).unwrap().revocations(), 2, "a restore must notice");
}
