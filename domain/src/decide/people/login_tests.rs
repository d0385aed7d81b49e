//! Logins: who may log in, where, and what ends it.

use crate::command::*;
use crate::id::Id;
use crate::permission::Permission;
use crate::rows::{AdminRole, Device, EnrolKind, Login, Sealed, Token, User};
use crate::spec::{self, Enrolling, Object, UserAttribute};
use crate::state::{IndexKey, Table};
use crate::testing::{Replica, apply, enrol, key, user};

fn settings() -> spec::Directory {
    spec::Directory {
        name: "demo".into(),
        domains: vec!["demo.test".into()],
        issuer: "https://idp.demo.test".into(),
        client_id: "selvedge".into(),
        ..spec::Directory::default()
    }
}

fn put(settings: spec::Directory) -> Body {
    apply(vec![ApplyPut::new(Object::Directory(Box::new(settings)), None)])
}

/// A user with an `externalId`, in a directory whose users can sign in.
fn replica() -> (Replica, Id) {
    let mut replica = Replica::new();
    replica.done(replica.owner(), put(settings()));
    let ann = known(&mut replica, "ann", "id-ann");
    (replica, ann)
}

fn known(replica: &mut Replica, name: &str, external_id: &str) -> Id {
    let fields = UserFields { external_id: external_id.into(), ..user(name) };
    replica.done(replica.directory(), Body::CreateUser(fields))[0]
}

fn log_in(replica: &Replica, subject: &str, on: LogInOn) -> LogIn {
    let directory = replica.directory().id.unwrap();
    LogIn {
        directory,
        subject: subject.into(),
        fields: None,
        login_ms: replica.now_ms,
        method: "oidc".into(),
        name: format!("{subject}-{}", replica.now_ms),
        refresh_token: None,
        on: Some(on),
        claims: Default::default(),
        omitted: Vec::new(),
        ..Default::default()
    }
}

fn new_device(key: u8, by_code: bool) -> LogInOn {
    LogInOn::NewDevice(NewDevice { name: "laptop".into(), key_sha256: vec![key; 32], by_code })
}

impl Replica {
    fn logged_in(&mut self, subject: &str, on: LogInOn) -> Login {
        self.now_ms += 1;
        let body = Body::LogIn(log_in(self, subject, on));
        let id = *self.done(Actor::BROKER, body).last().unwrap();
        self.state.by_id(id).unwrap()
    }

    fn kept_out(&mut self, subject: &str, on: LogInOn) -> RejectedCode {
        self.now_ms += 1;
        let body = Body::LogIn(log_in(self, subject, on));
        self.refused(Actor::BROKER, body)
    }
}

#[test]
fn two_users_take_turns_on_one_device() {
    let (mut replica, ann) = replica();
    known(&mut replica, "bob", "id-bob");
    let first = replica.logged_in("id-ann", new_device(1, false));
    let device = first.device.unwrap();
    assert_eq!((first.user, replica.state.by_id::<Device>(device).unwrap().user), (Some(ann), Some(ann)));
    let again = replica.logged_in("id-ann", LogInOn::Device(device));
    assert_eq!(again.id, first.id, "the same user goes on with the same login, and with the open sessions");
    assert!(again.expires_ms > first.expires_ms);
    let bob = replica.logged_in("id-bob", LogInOn::Device(device));
    assert_ne!(bob.id, first.id);
    assert!(replica.state.by_id::<Login>(first.id()).is_none(), "one user at a time");
    assert_eq!(replica.state.count(Table::Device), 1);
    replica.done(Actor::BROKER, Body::LogOut(LogOut { login: bob.id(), refused: false }));
    assert!(replica.state.login_on(device).is_none());
}

#[test]
fn a_directory_signs_in_only_the_users_it_can_identify() {
    let (mut replica, _) = replica();
    for (name, id) in [("twin", "id-twin"), ("other twin", "id-twin"), ("eve", "eve@demo.test")] {
        known(&mut replica, name, id);
    }
    let other = Body::PutDirectory(PutDirectory { name: "other".into(), token_sha256: vec![6; 32] });
    replica.done(replica.owner(), other);
    for subject in ["", "id-nobody", "id-twin", "eve@demo.test", "ann"] {
        assert_eq!(replica.kept_out(subject, new_device(1, false)), RejectedCode::Forbidden, "{subject}");
    }
    let elsewhere = replica.state.find::<crate::rows::Directory>(IndexKey::name("other")).unwrap().id();
    let body = LogIn { directory: elsewhere, ..log_in(&replica, "id-ann", new_device(1, false)) };
    assert_eq!(replica.refused(Actor::BROKER, Body::LogIn(body)), RejectedCode::Forbidden, "it has no provider");
    let owner = replica.owner();
    let body = Body::LogIn(log_in(&replica, "id-ann", new_device(1, false)));
    assert_eq!(replica.refused(owner, body), RejectedCode::Forbidden, "only brokers verify users");
}

#[test]
fn a_first_login_creates_a_user_only_if_the_directory_says_so() {
    let (mut replica, _) = replica();
    let fields = Some(UserFields { external_id: "id-ann".into(), ..user("new@demo.test") });
    let body = |replica: &Replica| LogIn { fields: fields.clone(), ..log_in(replica, "id-new", new_device(1, false)) };
    let refused = Body::LogIn(body(&replica));
    assert_eq!(replica.refused(Actor::BROKER, refused), RejectedCode::Forbidden);
    replica.done(replica.owner(), put(spec::Directory { create_users: true, ..settings() }));
    let created = Body::LogIn(body(&replica));
    replica.done(Actor::BROKER, created);
    let new = replica.state.user_named("new@demo.test").unwrap();
    assert_eq!(
        (new.external_id.as_str(), new.is_enabled()),
        ("id-new", true),
        "the ID is what the provider vouches for"
    );
    let taken = LogIn { fields, ..log_in(&replica, "id-other", new_device(2, false)) };
    assert_eq!(
        replica.refused(Actor::BROKER, Body::LogIn(taken)),
        RejectedCode::Conflict,
        "an address does not identify"
    );
}

#[test]
fn a_new_device_is_enrolled_only_as_the_directory_allows() {
    let (mut replica, _) = replica();
    assert_eq!(replica.kept_out("id-ann", new_device(1, true)), RejectedCode::Forbidden, "by code");
    let device = replica.logged_in("id-ann", new_device(1, false)).device.unwrap();
    assert_eq!(replica.logged_in("id-ann", new_device(1, false)).device, Some(device), "a repeated request");
    replica.logged_in("id-ann", LogInOn::Device(device));
    for (enrol, allowed) in [(Enrolling::Never, [false, false]), (Enrolling::Code, [true, true])] {
        replica.done(replica.owner(), put(spec::Directory { enrol: Some(enrol as i32), ..settings() }));
        for (key, (by_code, allowed)) in (10 + enrol as u8 * 2..).zip([false, true].into_iter().zip(allowed)) {
            if allowed {
                replica.logged_in("id-ann", new_device(key, by_code));
            } else {
                assert_eq!(replica.kept_out("id-ann", new_device(key, by_code)), RejectedCode::Forbidden);
            }
        }
    }
}

#[test]
fn disabling_ends_logins_and_enabling_allows_new_ones() {
    let (mut replica, ann) = replica();
    let device = replica.logged_in("id-ann", new_device(1, false)).device.unwrap();
    let set = |subject, disabled| Body::Disable(Disable { subject: Some(subject), disabled });
    let valid =
        |replica: &Replica| replica.state.login_on(device).and_then(|login| replica.state.user_in(&login)).is_some();
    assert!(valid(&replica));
    replica.done(replica.owner(), set(Disabled::User(ann), true));
    assert!(!valid(&replica));
    assert_eq!(replica.kept_out("id-ann", LogInOn::Device(device)), RejectedCode::Forbidden);
    let pushed = Body::ReplaceUser(ReplaceUser {
        id: ann,
        version: None,
        keeps_active: false,
        fields: UserFields { external_id: "id-ann".into(), ..user("ann") },
    });
    replica.done(replica.directory(), pushed);
    assert!(!replica.state.by_id::<User>(ann).unwrap().is_enabled(), "the directory cannot undo it");
    replica.done(replica.owner(), set(Disabled::User(ann), false));
    assert!(!valid(&replica), "the old login stays void");
    replica.logged_in("id-ann", LogInOn::Device(device));
    replica.done(replica.owner(), set(Disabled::Device(device), true));
    assert_eq!(replica.kept_out("id-ann", LogInOn::Device(device)), RejectedCode::Forbidden);
    replica.done(replica.owner(), set(Disabled::Device(device), false));
    assert!(valid(&replica), "a device that is enabled again goes on");
}

#[test]
fn administrators_have_the_permissions_of_their_groups_roles() {
    let (mut replica, ann) = replica();
    let api = |secret: u8| LogInOn::Api(vec![secret; 32]);
    assert_eq!(replica.kept_out("id-ann", api(1)), RejectedCode::Forbidden, "she has no role");
    let fields = GroupFields { display_name: "it".into(), external_id: String::new(), members: vec![ann] };
    let group = replica.done(replica.directory(), Body::CreateGroup(fields))[0];
    let role = |role: AdminRole| Body::SetGroupRole(SetGroupRole { group, role: role as i32 });
    assert_eq!(replica.refused(replica.owner(), role(AdminRole::Owner)), RejectedCode::Invalid);
    replica.done(replica.owner(), role(AdminRole::Helpdesk));
    let login = replica.logged_in("id-ann", api(1));
    assert!(login.expires_ms <= replica.now_ms + crate::limits::ADMIN_LOGIN_MS_MAX);
    let actor = Actor::login(login.id());
    let may = |replica: &Replica, permission| replica.state.need(&actor, permission).is_ok();
    assert!(may(&replica, Permission::Read) && may(&replica, Permission::Disable));
    assert!(!may(&replica, Permission::Manage) && !may(&replica, Permission::Enrol) && !may(&replica, Permission::Own));
    assert_eq!(replica.refused(actor.clone(), role(AdminRole::Admin)), RejectedCode::Forbidden);
    let disable = Body::Disable(Disable { subject: Some(Disabled::User(ann)), disabled: true });
    replica.done(actor.clone(), disable);
    let event = replica.changes.events.last().unwrap();
    assert_eq!((event.actor.as_str(), event.actor_id), ("user", Some(ann)), "the log names the person");
    assert_eq!(replica.state.need(&actor, Permission::Read).unwrap_err().code, RejectedCode::Unauthenticated);
}

#[test]
fn a_login_with_a_code_waits_for_its_answer_and_gets_only_one() {
    let (mut replica, _) = replica();
    let sealed = || Sealed { scope: 2, key: 1, bytes: vec![1] };
    let ask = || Body::AskLoginCode(AskLoginCode { code_sha256: vec![3; 32], request: sealed() });
    let answer = || Body::AnswerLoginCode(AnswerLoginCode { code_sha256: vec![3; 32], answer: sealed() });
    assert_eq!(replica.refused(Actor::BROKER, answer()), RejectedCode::NotFound);
    replica.done(Actor::BROKER, ask());
    assert_eq!(replica.refused(Actor::BROKER, ask()), RejectedCode::Conflict);
    replica.done(Actor::BROKER, answer());
    assert_eq!(replica.refused(Actor::BROKER, answer()), RejectedCode::NotFound, "it was answered");
    replica.now_ms += crate::limits::LOGIN_CODE_MS;
    replica.done(Actor::BROKER, ask());
}

#[test]
fn a_code_signs_in_past_the_provider_only_if_the_directory_says_so() {
    let (mut replica, ann) = replica();
    replica.done(replica.owner(), key(EnrolKind::Device, "ann", 1));
    replica.done(replica.enrolment(), enrol(EnrolKind::Device, 1));
    assert!(replica.state.logins_of(ann).is_empty());
}

#[test]
fn a_login_by_code_ends_like_any_other() {
    let (mut replica, ann) = replica();
    replica.done(replica.owner(), put(spec::Directory { codes: spec::Codes::SignIn as i32, ..settings() }));
    replica.done(replica.owner(), key(EnrolKind::Device, "ann", 1));
    let device = *replica.done(replica.enrolment(), enrol(EnrolKind::Device, 1)).last().unwrap();
    let login = replica.state.login_on(device).unwrap();
    assert_eq!((login.user, login.method.as_str()), (Some(ann), "code"));
    replica.done(Actor::BROKER, Body::LogOut(LogOut { login: login.id(), refused: false }));
    replica.done(replica.enrolment(), enrol(EnrolKind::Device, 1));
    assert!(replica.state.login_on(device).is_none(), "repeating the enrolment does not log in again");
}

#[test]
fn tokens_expire_except_the_last_owners() {
    let mut replica = Replica::new();
    let create = |name: &str, role: AdminRole, secret: u8| {
        let (name, secret_sha256) = (name.to_owned(), vec![secret; 32]);
        Body::CreateToken(CreateToken { name, role: role as i32, secret_sha256, life_ms: 1_000, ..Default::default() })
    };
    let first = replica.owner();
    let ids = [("ci", AdminRole::Admin, 1), ("second", AdminRole::Owner, 2), ("third", AdminRole::Owner, 3)]
        .map(|(name, role, secret)| replica.done(first.clone(), create(name, role, secret))[0]);
    let valid = |replica: &Replica, id| replica.state.is_valid(&replica.state.by_id::<Token>(id).unwrap());
    assert!(ids.iter().all(|id| valid(&replica, *id)));
    replica.now_ms += 1_000;
    replica.done(Actor::BROKER, Body::Tick(()));
    assert!(ids.iter().all(|id| !valid(&replica, *id)), "the first owner's token does not expire");
    let revoke = Body::RevokeToken(RevokeToken { id: first.id.unwrap() });
    assert_eq!(replica.refused(first.clone(), revoke.clone()), RejectedCode::Conflict, "the others have expired");
    let last = replica.done(first.clone(), create("last", AdminRole::Owner, 4))[0];
    replica.done(first, revoke);
    replica.now_ms += 1_000;
    replica.done(Actor::BROKER, Body::Tick(()));
    assert!(valid(&replica, last) && !valid(&replica, ids[2]), "without it, nobody could create another");
}

#[test]
fn sign_in_settings_that_cannot_work_are_rejected_and_deleting_them_keeps_the_directory() {
    let (mut replica, _) = replica();
    let wrong: [fn(&mut spec::Directory); 8] = [
        |it| it.issuer = "idp.demo.test".into(),
        |it| it.client_id.clear(),
        |it| it.claim = "email".into(),
        |it| (it.create_users, it.domains) = (true, Vec::new()),
        |it| it.domains = vec!["not a domain".into()],
        |it| it.login_life_s = 10,
        |it| it.attribute = 9,
        |it| it.enrol = Some(9),
    ];
    for change in wrong {
        let mut settings = settings();
        change(&mut settings);
        assert_eq!(replica.refused(replica.owner(), put(settings.clone())), RejectedCode::Invalid, "{settings:?}");
    }
    let by_name = spec::Directory { attribute: UserAttribute::UserName as i32, ..settings() };
    replica.done(replica.owner(), put(by_name));
    let login = replica.logged_in("ann", new_device(1, false));
    let delete = ApplyDelete { kind: spec::Kind::Directory as i32, name: "demo".into() };
    let delete = Body::Apply(Apply { deletes: vec![delete], ..Apply::default() });
    replica.done(replica.owner(), delete);
    assert!(replica.state.by_id::<Login>(login.id()).is_none(), "its logins end");
    assert!(replica.state.user_named("ann").is_ok(), "its users stay");
}
