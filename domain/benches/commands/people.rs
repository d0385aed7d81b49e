//! Users, groups, invitations and logins.

use selvedge_domain::command::*;
use selvedge_domain::rows::{self, AdminRole, EnrolKind, ProviderSession, Sealed, SecretScope};
use selvedge_domain::spec::Kind;
use selvedge_domain::testing::{self, NODE, apply, user};
use selvedge_domain::{Id, policy};

use crate::applications::{deletes, policies, renames, segment};
use crate::{Bench, configuration, names, secret};

/// Sign-in settings for the directory `demo`.
pub const PROVIDER: &str = "{kind: Directory, name: demo, issuer: 'https://id.test', client_id: c}";
const DAY_MS: u64 = 86_400_000;

pub fn lists(bench: &mut Bench) {
    let n = bench.n;
    let owner = bench.owner.clone();
    let list = |name: &str, users: &[String]| format!("{{kind: Group, name: {name}, users: [{}]}}", users.join(","));
    let users = create_users(bench, n);
    let all = names("u", n);
    bench.keep("Apply: create a list of n users", owner.clone(), configuration([list("all", &all[1..])]));
    let join = regroup(users[0], vec!["all".into()]);
    bench.measure("ChangeUser: add a member to it", owner.clone(), join);
    let end = SetEndDate { user: users[1], group: Some("all".into()), expires_ms: 2 * DAY_MS, add: false };
    bench.measure("SetEndDate: of one of its members", owner.clone(), Body::SetEndDate(end));
    bench.measure("Apply: rename it", owner.clone(), renames(Kind::Group, vec!["all".into()]));
    bench.configure([segment("app", "corp.test", 1_000, 80, "")]);
    let permits = policies("allow", n / 10, |_| ["all".into(), "app".into()]);
    bench.keep("Apply: create n/10 policies that name it", owner.clone(), apply(permits));
    let owned = |at| segment(&format!("app{at}"), "corp.test", 1, 80, "").replace('}', ", owners: [all]}");
    bench.measure("Apply: create n/10 applications that it owns", owner.clone(), configuration((0..n / 10).map(owned)));
    bench.measure("Apply: delete it", owner.clone(), deletes(Kind::Group, vec!["all".into()]));
    let before = bench.replica.state.clone();
    for name in names("large", n / 100) {
        bench.configure([list(&name, &all[1..])]);
    }
    let join = regroup(users[0], names("large", n / 100));
    bench.measure("ChangeUser: add a member to n/100 lists of n users", owner.clone(), join);
    bench.replica.state = before;
    let waiting = [list("all", &names("later", n))];
    bench.keep("Apply: replace its members with names that wait", owner.clone(), configuration(&waiting));
    bench.measure("CreateUser: with one of these names", bench.replica.directory(), Body::CreateUser(user("later7")));
    let restores = Some(policy::revision(&bench.replica.state));
    bench.configure([list("all", &names("later", n / 2))]);
    let Body::Apply(back) = configuration(&waiting) else { unreachable!() };
    bench.measure("Apply: roll back to that list", owner.clone(), Body::Apply(Apply { restores, ..back }));

    let before = bench.replica.state.clone();
    bench.configure([list("all", &all)]);
    for (name, id) in all.iter().zip(&users) {
        let again = Body::CreateUser(user(name));
        bench.prepare(bench.replica.directory(), Body::DeleteUser(DeleteUser { id: *id, version: None }));
        bench.prepare(bench.replica.directory(), again);
    }
    let pair = |(name, earlier): (&String, &Id)| HolderPair {
        earlier: *earlier,
        later: bench.replica.state.user_named(name).expect("created above").id(),
    };
    let pairs = Vec::from_iter(all.iter().zip(&users).map(pair));
    let same = SettleNames { same: pairs.clone(), ..SettleNames::default() };
    bench.measure("SettleNames: its n members are the same", owner.clone(), Body::SettleNames(same));
    let different = SettleNames { different: pairs, ..SettleNames::default() };
    bench.measure("SettleNames: they are different", owner.clone(), Body::SettleNames(different));
    bench.replica.state = before;

    let teams = names("team", n / 10);
    let lists = configuration(teams.iter().map(|name| list(name, &all[..20])));
    bench.keep("Apply: create n/10 lists of 20 users", owner.clone(), lists);
    bench.measure("ChangeUser: add a user to n/100 of them", owner, regroup(users[20], names("team", n / 100)));
    let delete = Body::DeleteUser(DeleteUser { id: users[0], version: None });
    bench.measure("DeleteUser: who is in all of them", bench.replica.directory(), delete);
}

/// The largest groups, whose entries must stay small enough for a thin link.
pub fn large(bench: &mut Bench) {
    let owner = bench.owner.clone();
    let users = create_users(bench, 10 * bench.n);
    let group = GroupFields { display_name: "staff".into(), members: users.clone(), ..GroupFields::default() };
    bench.measure("CreateGroup: with 10n members", bench.replica.directory(), Body::CreateGroup(group));
    let list = format!("{{kind: Group, name: all, users: [{}]}}", names("u", 10 * bench.n)[1..].join(","));
    bench.keep("Apply: create a list of 10n users", owner.clone(), configuration([list]));
    bench.measure("ChangeUser: add a member to it", owner.clone(), regroup(users[0], vec!["all".into()]));
    let list = format!("{{kind: Group, name: all, users: [{}]}}", names("u", 10 * bench.n).join(","));
    bench.measure("Apply: add a member to it", owner, configuration([list]));
}

pub fn invitations(bench: &mut Bench) {
    let n = bench.n;
    let owner = bench.owner.clone();
    let invite = |kind, at| Invite { secret_sha256: secret(kind, at), life_ms: DAY_MS, is_owner: None, by_mail: true };
    let add = |at: usize| AddUser {
        user_name: format!("u{at}"),
        groups: vec!["all".into(), format!("team{}", at % (n / 10 - 1))],
        invite: invite("first", at),
        ..AddUser::default()
    };
    let denied = names("u", n / 10).join(",");
    bench.configure([
        "{kind: Group, name: all}".into(),
        format!("{{kind: Policy, name: wide, deny: {{users: [{denied}]}}}}"),
    ]);
    let import = Body::InviteUsers(InviteUsers { new: (1..n).map(add).collect(), resent: Vec::new() });
    bench.keep("InviteUsers: n users into a list and n/10 groups, n/10 of them denied", owner.clone(), import);
    bench.keep("AddUser: one more", owner.clone(), Body::AddUser(add(0)));
    let users = Vec::from_iter(bench.replica.state.rows::<rows::User>().map(|user| user.id()));
    let resent = users.iter().enumerate().map(|(at, &user)| Resend { user, invite: invite("second", at) }).collect();
    bench.measure(
        "InviteUsers: resend to n users",
        owner.clone(),
        Body::InviteUsers(InviteUsers { new: Vec::new(), resent }),
    );
    let sent = (0..n / 10).map(|at| secret("first", at)).collect();
    bench.measure(
        "RecordMail: n/10 messages",
        Actor::BROKER,
        Body::RecordMail(RecordMail { sent, undeliverable: Vec::new() }),
    );
    let maker = owner.id.expect("a token has an ID");
    let heir = CreateToken {
        name: "heir".into(),
        role: AdminRole::Owner as i32,
        secret_sha256: secret("heir", 0),
        ..CreateToken::default()
    };
    bench.prepare(owner.clone(), Body::CreateToken(heir));
    let other = Body::RecoverOwner(RecoverOwner { secret_sha256: secret("other", 0) });
    let other = Actor::token(bench.prepare(Actor::BROKER, other)[0], 1);
    bench.measure("RevokeMade: n invitations", other.clone(), Body::RevokeMade(RevokeMade { maker }));
    bench.measure("AdoptMade: n invitations", other.clone(), Body::AdoptMade(AdoptMade { maker }));
    bench.measure("RevokeToken: next to n accounts", other, Body::RevokeToken(RevokeToken { id: maker }));
    bench.measure("Apply: delete n/10 local groups", owner.clone(), deletes(Kind::Group, names("team", n / 10 - 1)));

    let dates = names("u", n).join(": '1970-01-03T00:00:00Z',");
    let dated = format!(
        "{{kind: Group, name: all, users: [{}], expires: {{{dates}: '1970-01-03T00:00:00Z'}}}}",
        names("u", n).join(",")
    );
    bench.keep("Apply: give n members an end date", owner.clone(), configuration([dated]));
    let group = bench.replica.state.group_named("all").expect("created above").id();
    let role = Body::SetGroupRole(SetGroupRole { group, role: AdminRole::Auditor as i32 });
    bench.measure("SetGroupRole: for their list", owner, role);
    let to_ms = bench.replica.now_ms;
    bench.replica.now_ms = 3 * DAY_MS;
    bench.keep("Expire: one of them", Actor::BROKER, Body::Expire(Expire { id: users[0] }));
    for &id in &users[1..n / 10] {
        bench.prepare(Actor::BROKER, Body::Expire(Expire { id }));
    }
    let rewind = Body::RewindTime(RewindTime { from_ms: 0, to_ms, seen_ms: 0 });
    bench.measure("RewindTime: n accounts, n/10 expired members", Actor::BROKER, rewind);
}

/// One command can name 10n members.
pub fn directory(bench: &mut Bench) {
    let directory = bench.replica.directory();
    let members = create_users(bench, 10 * bench.n);
    let fields = GroupFields { display_name: "all".into(), external_id: String::new(), members: members.clone() };
    let id = bench.keep("CreateGroup: 10n members", directory.clone(), Body::CreateGroup(fields))[0];
    let change = ChangeGroup { id, ..ChangeGroup::default() };
    let one = ChangeGroup { remove: vec![members[7]], ..change.clone() };
    bench.measure("ChangeGroup: remove one of them", directory.clone(), Body::ChangeGroup(one));
    let half =
        ChangeGroup { members: Some(GroupMembers { ids: members.iter().step_by(2).copied().collect() }), ..change };
    bench.measure("ChangeGroup: keep half of them", directory.clone(), Body::ChangeGroup(half));
    let rename =
        Body::ReplaceUser(ReplaceUser { id: members[7], version: None, keeps_active: false, fields: user("renamed") });
    bench.measure("ReplaceUser: rename one", directory.clone(), rename);
    bench.measure("DeleteGroup: 10n members", directory, Body::DeleteGroup(DeleteGroup { id, version: None }));
    let token = Body::PutDirectory(PutDirectory { name: "demo".into(), token_sha256: secret("scim", 0) });
    bench.measure("PutDirectory: with 10n users", bench.owner.clone(), token);
}

/// n users, each with a device, a login, a refresh token and a one-time code.
pub fn logins(bench: &mut Bench) {
    let n = bench.n;
    let owner = bench.owner.clone();
    let directory = bench.configure([PROVIDER])[0];
    for body in testing::first_cluster_key() {
        bench.prepare(Actor::BROKER, body);
    }
    let sealed = |key| Sealed { scope: SecretScope::Brokers as i32, key, bytes: vec![1; 100] };
    let users = create_users(bench, n);
    let on_device = |bench: &Bench, at| {
        let device = NewDevice { name: "laptop".into(), key_sha256: secret("device", at), by_code: false };
        let login = log_in(bench, directory, &format!("u{at}"));
        Body::LogIn(LogIn { on: Some(LogInOn::NewDevice(device)), refresh_token: Some(sealed(1)), ..login })
    };
    let mut logins = Vec::new();
    for at in 0..n {
        logins.extend(bench.prepare(Actor::BROKER, on_device(bench, at)));
        bench.prepare(owner.clone(), crate::machines::key(EnrolKind::Device, &format!("u{at}"), at));
    }
    bench.measure("LogIn: next to n logins", Actor::BROKER, on_device(bench, 7));
    bench.measure(
        "LogOut: refused by the provider",
        Actor::BROKER,
        Body::LogOut(LogOut { login: logins[7], refused: true }),
    );
    bench.measure("SignOutUser", owner.clone(), Body::SignOutUser(SignOutUser { user: users[7] }));
    let logout =
        ProviderLogout { session: ProviderSession { keys: vec!["s".into()], issued_s: 1 }, user: Some(users[7]) };
    bench.measure("ProviderLogout", Actor::BROKER, Body::ProviderLogout(logout));
    let left = |at: usize| ConfirmedLogin {
        login: logins[at],
        name: format!("u{at}"),
        left_organisation: true,
        ..Default::default()
    };
    let confirm = Body::ConfirmLogins(ConfirmLogins { logins: (0..n / 10).map(left).collect() });
    bench.measure("ConfirmLogins: n/10 users have left", Actor::BROKER, confirm);
    let limit = SetLimit { limit: selvedge_domain::limits::Limit::KeyLifeMs as i32, value: 1_000 };
    bench.measure("SetLimit: shorten n codes", owner.clone(), Body::SetLimit(limit));
    bench.measure(
        "Apply: remove the provider of n logins",
        owner.clone(),
        deletes(Kind::Directory, vec!["demo".into()]),
    );

    let devices = Vec::from_iter(bench.replica.state.rows::<rows::Device>().map(|row| row.id()));
    let sightings = devices[..n / 10].iter().map(|&device| rows::Sighting { device, ..Default::default() }).collect();
    bench.measure("RecordSightings: n/10 devices", Actor::BROKER, Body::RecordSightings(RecordSightings { sightings }));
    let report = |device, source: &str| {
        let facts = names("fact", 10).into_iter().map(|name| (name, "true".to_owned())).collect();
        Body::ReportFacts(rows::DeviceFacts { device, source: source.into(), facts, ..Default::default() })
    };
    for device in &devices {
        bench.prepare(owner.clone(), report(*device, "mdm"));
    }
    let reporter = CreateToken {
        name: "edr".into(),
        role: AdminRole::Reporter as i32,
        secret_sha256: secret("edr", 0),
        ..CreateToken::default()
    };
    let reporter = Actor::token(bench.prepare(owner.clone(), Body::CreateToken(reporter))[0], 1);
    bench.measure("ReportFacts: a new source, next to n reports", reporter, report(devices[0], "edr"));

    let key =
        |scope: SecretScope, number| AddSecretKey { scope: scope as i32, number, shares: testing::authority(0).shares };
    bench.keep("AddSecretKey: n secrets", owner.clone(), Body::AddSecretKey(key(SecretScope::Brokers, 2)));
    let reseal =
        |old: rows::Secret| Reseal { was: old.value.clone(), secret: rows::Secret { value: sealed(2), ..old } };
    let secrets = bench.replica.state.rows().map(reseal).collect();
    bench.measure("ResealSecrets: n secrets", Actor::BROKER, Body::ResealSecrets(ResealSecrets { secrets }));
    bench.prepare(owner.clone(), testing::broker(NODE + 1));
    bench.keep("RemoveBroker: n secrets", owner, Body::RemoveBroker(RemoveBroker { node: NODE + 1 }));
    let publish = testing::change_ca(&bench.replica.state, CaStep::Publish(testing::authority(1)));
    bench.prepare(Actor::BROKER, Body::ChangeCa(publish));
    let suspects = Suspects { is_incomplete: true, ..Suspects::default() };
    let rotation = EmergencyRotation {
        expect_revision: bench.replica.state.ca_revision(),
        successor: testing::authority(2),
        document: vec![2],
        knock_secret: secret("knock", 0),
        sealing_key: testing::SEALING_KEY.to_vec(),
        secret_keys: vec![key(SecretScope::Brokers, 3), key(SecretScope::Web, 1)],
        owner_sha256: secret("owner", 0),
        kept_sha256: suspects.kept_sha256(&bench.replica.state),
        suspects,
    };
    let recover = Body::RecoverFromTheft(RecoverFromTheft { stolen: Vec::new(), rotation: Some(Box::new(rotation)) });
    bench.measure("RecoverFromTheft: n logins and codes", Actor::BROKER, recover);

    let ask = |at| Body::AskLoginCode(AskLoginCode { code_sha256: secret("code", at), request: sealed(2) });
    for at in 1..=2 * n {
        bench.prepare(Actor::BROKER, ask(at));
    }
    bench.replica.now_ms += 100 * DAY_MS;
    bench.measure("AskLoginCode: next to 2n expired codes, which are deleted at the limit", Actor::BROKER, ask(0));
    let mut rows = bench.replica.state.over(bench.replica.now_ms);
    rows.truncate(n);
    bench.measure("Forget: n rows", Actor::BROKER, Body::Forget(Forget { rows }));
}

/// A sign-in of the user with this `externalId`, without a target.
pub fn log_in(bench: &Bench, directory: Id, subject: &str) -> LogIn {
    let login_ms = bench.replica.now_ms;
    LogIn {
        directory,
        subject: subject.into(),
        name: subject.into(),
        login_ms,
        method: "oidc".into(),
        ..LogIn::default()
    }
}

/// Creates `u0`, `u1` and so on in the directory `demo`.
pub fn create_users(bench: &mut Bench, count: usize) -> Vec<Id> {
    let directory = bench.replica.directory();
    let create = |name: String| Body::CreateUser(UserFields { external_id: name.clone(), ..user(&name) });
    names("u", count).into_iter().map(|name| bench.prepare(directory.clone(), create(name))[0]).collect()
}

fn regroup(user: Id, add: Vec<String>) -> Body {
    Body::ChangeUser(ChangeUser { user, change: Some(UserChange::Groups(GroupChanges { add, remove: Vec::new() })) })
}
