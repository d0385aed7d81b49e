//! Nobody makes a credential stronger than their own.

use std::collections::BTreeSet;

use proptest::prelude::*;

use crate::command::*;
use crate::credential::CredentialKind::{AdminToken, Code, JoinToken, ScimToken};
use crate::id::Id;
use crate::rows::{AdminRole, BrokerRole, DeviceFacts, Directory, EnrolKey, EnrolKind, Token, User};
use crate::state::IndexKey;
use crate::testing::{self, NODE, Replica};

/// A cluster whose directory `demo` has the user `ann`, and `boss` in the group `admins`.
struct Company {
    replica: Replica,
    ann: Id,
    boss: Id,
    admins: Id,
    secrets: u8,
}

impl Company {
    fn new() -> Self {
        let mut replica = Replica::new();
        let (ann, boss) = (replica.user("ann"), replica.user("boss"));
        let group = GroupFields { display_name: "admins".into(), members: vec![boss], ..GroupFields::default() };
        let admins = replica.done(replica.directory(), Body::CreateGroup(group))[0];
        replica.done(replica.owner(), role(admins, AdminRole::Admin));
        Self { replica, ann, boss, admins, secrets: 100 }
    }

    fn secret(&mut self) -> Vec<u8> {
        self.secrets += 1;
        vec![self.secrets; 32]
    }

    fn new_token(&mut self, role: AdminRole, sources: &[&str]) -> Body {
        let (secret_sha256, sources) = (self.secret(), sources.iter().map(|source| (*source).to_owned()).collect());
        Body::CreateToken(CreateToken {
            name: format!("t{}", self.secrets),
            role: role as i32,
            secret_sha256,
            life_ms: 0,
            sources,
        })
    }

    fn token(&mut self, role: AdminRole, sources: &[&str]) -> Actor {
        let body = self.new_token(role, sources);
        Actor::token(self.owner_does(body)[0], 1)
    }

    fn scim_token(&mut self, directory: &str) -> Body {
        Body::PutDirectory(PutDirectory { name: directory.into(), token_sha256: self.secret() })
    }

    fn key(&mut self, kind: EnrolKind, target: &str, uses_max: u32, life_ms: u64) -> Body {
        let secret_sha256 = self.secret();
        Body::CreateEnrolKey(CreateEnrolKey {
            kind: kind as i32,
            name: "k".into(),
            target: target.into(),
            secret_sha256,
            uses_max,
            life_ms,
            ephemeral: false,
        })
    }

    fn owner_does(&mut self, body: Body) -> Vec<Id> {
        self.replica.done(self.replica.owner(), body)
    }

    #[track_caller]
    fn forbids(&mut self, actor: &Actor, body: Body) {
        assert_eq!(self.replica.refused(actor.clone(), body), RejectedCode::Forbidden);
    }
}

fn role(group: Id, role: AdminRole) -> Body {
    Body::SetGroupRole(SetGroupRole { group, role: role as i32 })
}

fn disable(user: Id, disabled: bool) -> Body {
    Body::Disable(Disable { subject: Some(Disabled::User(user)), disabled })
}

fn revoke(token: &Actor) -> Body {
    Body::RevokeToken(RevokeToken { id: token.id.unwrap() })
}

fn provider(issuer: &str) -> Body {
    testing::apply(testing::objects(&format!("{{kind: Directory, name: demo, issuer: '{issuer}', client_id: c}}")))
}

#[test]
fn an_enroller_makes_only_small_codes_and_none_for_administrators() {
    let mut company = Company::new();
    let enroller = company.token(AdminRole::Enroller, &[]);
    for (user, uses, days) in [("ann", 1_000, 1), ("ann", 1, 400), ("boss", 1, 1)] {
        let code = company.key(EnrolKind::Device, user, uses, days * 86_400_000);
        company.forbids(&enroller, code.clone());
        company.owner_does(code);
    }
    let join = company.key(EnrolKind::Broker, BrokerRole::Edge.name(), 1, 60_000);
    let id = company.owner_does(join)[0];
    company.forbids(&enroller, Body::RevokeEnrolKey(RevokeEnrolKey { id }));
}

#[test]
fn a_code_is_void_once_its_maker_is_gone_unless_it_is_from_before_version_3() {
    for has_maker in [false, true] {
        let mut company = Company::new();
        let enroller = company.token(AdminRole::Enroller, &[]);
        let id = company.replica.done(enroller.clone(), testing::key(EnrolKind::Device, "ann", 2))[0];
        if !has_maker {
            let code: EnrolKey = company.replica.state.by_id(id).unwrap();
            company.replica.state.put(&EnrolKey { maker: None, ..code });
        }
        company.replica.done(company.replica.enrolment(), testing::enrol(EnrolKind::Device, 1));
        company.owner_does(revoke(&enroller));
        let outcome = company.replica.propose(company.replica.enrolment(), testing::enrol(EnrolKind::Device, 2));
        assert_eq!(matches!(outcome, Outcome::Done { .. }), !has_maker);
    }
}

#[test]
fn only_an_owner_controls_a_directory_whose_groups_have_roles() {
    let mut company = Company::new();
    let admin = company.token(AdminRole::Admin, &[]);
    let scim_token = company.scim_token("demo");
    company.forbids(&admin, scim_token.clone());
    company.forbids(&admin, provider("https://elsewhere.test"));
    // The other order.
    company.owner_does(role(company.admins, AdminRole::Unspecified));
    company.replica.done(admin, scim_token);
    let give = role(company.admins, AdminRole::Admin);
    assert_eq!(company.replica.refused(company.replica.owner(), give.clone()), RejectedCode::Conflict);
    let replace = company.scim_token("demo");
    company.owner_does(replace);
    company.owner_does(give);
}

#[test]
fn nobody_enables_an_administrator_who_outranks_them_or_whom_an_owner_disabled() {
    let mut company = Company::new();
    let (helpdesk, admin) = (company.token(AdminRole::Helpdesk, &[]), company.token(AdminRole::Admin, &[]));
    let (ann, boss) = (company.ann, company.boss);
    company.replica.done(admin.clone(), disable(ann, true));
    company.forbids(&helpdesk, disable(ann, false));
    company.replica.done(helpdesk.clone(), disable(boss, true));
    company.forbids(&helpdesk, disable(boss, false));
    company.replica.done(admin.clone(), disable(boss, false));

    company.owner_does(disable(boss, true));
    company.replica.done(helpdesk.clone(), disable(boss, true));
    company.forbids(&admin, disable(boss, false));
    // Pushed again, and in no group yet.
    company.replica.done(company.replica.directory(), Body::DeleteUser(DeleteUser { id: boss, version: None }));
    let again = company.replica.user("boss");
    company.forbids(&helpdesk, disable(again, false));
    company.owner_does(disable(again, false));
}

#[test]
fn a_reporter_cannot_overwrite_the_source_of_another() {
    let mut company = Company::new();
    let old = [(); 2].map(|()| company.token(AdminRole::Reporter, &[]));
    // Before version 3, tokens had no maker.
    for actor in &old {
        let token: Token = company.replica.state.by_id(actor.id.unwrap()).unwrap();
        company.replica.state.put(&Token { maker: None, ..token });
    }
    company.owner_does(testing::key(EnrolKind::Device, "ann", 1));
    let device = company.replica.done(company.replica.enrolment(), testing::enrol(EnrolKind::Device, 1))[0];
    let report =
        |source: &str| Body::ReportFacts(DeviceFacts { device, source: source.into(), ..DeviceFacts::default() });
    let [first, second] = [(); 2].map(|()| company.token(AdminRole::Reporter, &[]));
    let named = company.token(AdminRole::Reporter, &["Intune"]);
    for (reporter, source) in [(&old[0], "jamf"), (&old[1], "jamf"), (&first, "edr"), (&named, "intune")] {
        company.replica.done(reporter.clone(), report(source));
    }
    for (reporter, source) in
        [(&second, "EDR"), (&second, "jamf"), (&old[0], "edr"), (&first, "intune"), (&named, "other")]
    {
        company.forbids(reporter, report(source));
    }
    company.owner_does(revoke(&first));
    company.replica.done(second.clone(), report("edr"));
    company.owner_does(report("by-hand"));
    company.forbids(&second, report("by-hand"));
    company.token(AdminRole::Reporter, &["edr"]);
    company.forbids(&second, report("edr"));
}

#[test]
fn what_somebody_made_is_listed_and_revoked_together() {
    let mut company = Company::new();
    let leaver = company.token(AdminRole::Owner, &[]);
    let bodies = [company.new_token(AdminRole::Admin, &[]), company.new_token(AdminRole::Owner, &[])];
    let [admin, successor] = bodies.map(|body| Actor::token(company.replica.done(leaver.clone(), body)[0], 1));
    for body in [company.scim_token("partner"), company.key(EnrolKind::Workload, "job", 5, 60_000)] {
        company.replica.done(admin.clone(), body);
    }
    let maker = leaver.id.unwrap();
    let counts = |company: &Company| {
        let made = company.replica.state.made_by(maker, successor.id, company.replica.now_ms);
        let count = |kinds: &[_]| made.iter().filter(|it| kinds.contains(&it.kind)).count();
        (count(&[AdminToken]), count(&[ScimToken]), count(&[JoinToken, Code]))
    };
    assert_eq!(counts(&company), (1, 1, 1));
    let enroller = company.token(AdminRole::Enroller, &[]);
    company.forbids(&enroller, Body::RevokeMade(RevokeMade { maker }));
    company.replica.done(successor.clone(), Body::RevokeMade(RevokeMade { maker }));
    assert_eq!(counts(&company), (0, 0, 0));
    assert!(company.replica.state.need(&successor, crate::Permission::Own).is_ok());
}

/// Everything that decides who has which role: who can act as each administrator, and the tokens.
fn powers(company: &Company) -> BTreeSet<String> {
    let state = &company.replica.state;
    let mut powers = BTreeSet::new();
    for user in state.rows::<User>().filter(User::is_enabled) {
        let directory: Directory = state.by_id(user.directory.unwrap()).unwrap();
        let issuer = directory.login.map(|login| login.issuer);
        let roles = state.roles_of(&user).filter(|role| *role != AdminRole::Unspecified);
        powers.extend(roles.map(|role| format!("{role:?} for {} as `{}` at {issuer:?}", user.id(), user.external_id)));
    }
    powers.extend(state.rows::<Token>().filter(|token| !token.revoked).map(|token| format!("token {}", token.id())));
    let joins = state.rows::<EnrolKey>().filter(|key| key.kind() == EnrolKind::Broker);
    powers.extend(joins.map(|key| format!("join token {}", key.id())));
    powers
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// The actor uses their token and every SCIM token that they make. An owner has disabled one administrator.
    #[test]
    fn no_sequence_of_commands_gives_a_role_more_than_its_permissions(
        own in proptest::sample::select(&AdminRole::ALL[..5]),
        steps in proptest::collection::vec((0..13u8, any::<proptest::sample::Index>()), 1..30),
    ) {
        let mut company = Company::new();
        let barred = company.replica.user("barred");
        let join = |id, user| Body::ChangeGroup(ChangeGroup { id, add: vec![user], ..ChangeGroup::default() });
        company.replica.done(company.replica.directory(), join(company.admins, barred));
        company.owner_does(provider("https://id.test"));
        company.owner_does(disable(barred, true));
        let mut credentials = vec![company.token(own, &[])];
        let before = powers(&company);
        for (step, choice) in steps {
            let users: Vec<User> = company.replica.state.rows().collect();
            let user = choice.get(&users).clone();
            let directory = *choice.get(&["demo", "other"]);
            let fields = UserFields { external_id: "mine".into(), ..testing::user(&user.user_name) };
            let body = match step {
                0 => company.new_token(*choice.get(&AdminRole::ALL), &[]),
                1 | 2 => company.scim_token(directory),
                3 => role(company.admins, *choice.get(&AdminRole::ALL)),
                4 => company.key(EnrolKind::Broker, "", 1, 60_000),
                5 => disable(user.id(), true),
                6 => disable(user.id(), false),
                7 => provider("https://mine.test"),
                8 => join(company.admins, user.id()),
                9 => Body::ReplaceUser(ReplaceUser { id: user.id(), version: None, keeps_active: false, fields }),
                10 => Body::CreateUser(fields),
                11 => testing::apply(testing::objects(&format!("{{kind: Group, name: admins, users: [{}]}}", user.user_name))),
                _ => Body::RevokeMade(RevokeMade { maker: company.replica.owner().id.unwrap() }),
            };
            for credential in credentials.clone() {
                let is_done = matches!(company.replica.apply(NODE, credential, body.clone()), Outcome::Done { .. });
                if is_done && matches!(body, Body::PutDirectory(_)) {
                    let made: Directory = company.replica.state.find(IndexKey::name(directory)).unwrap();
                    credentials.push(Actor::directory(made.id(), made.generation));
                }
            }
            let gained: Vec<String> = powers(&company).difference(&before).cloned().collect();
            prop_assert!(gained.is_empty(), "{own:?} gained {gained:?}");
        }
    }
}
