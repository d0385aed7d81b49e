//! Members and teams of a GitHub organisation as users and groups.

use crate::affected::Affected;
use crate::command::*;
use crate::id::Id;
use crate::rows::{Browser, Directory, Login, Policy, PortalGroup, PortalToken, User};
use crate::state::IndexKey;
use crate::testing::{Replica, apply, objects};

const SETTINGS: &str =
    "{kind: Directory, name: hub, issuer: 'https://github.com', client_id: c, github_organisation: Acme}";

fn replica() -> Replica {
    let mut replica = Replica::new();
    replica.done(replica.owner(), apply(objects(SETTINGS)));
    replica
}

fn member(id: u64, name: &str, teams: &[(u64, &str)]) -> GithubMember {
    GithubMember {
        id,
        user_name: name.into(),
        display_name: String::new(),
        organisation: GithubOrganisation { server: "https://github.com".into(), id: 7, name: "acme".into() },
        teams: teams.iter().map(|(id, slug)| (*id, (*slug).to_owned())).collect(),
    }
}

fn request(replica: &Replica, member: GithubMember) -> LogIn {
    let name = replica.state.position().to_string();
    LogIn {
        directory: replica.state.find::<Directory>(IndexKey::name("hub")).unwrap().id(),
        subject: member.id.to_string(),
        login_ms: replica.now_ms,
        method: Login::GITHUB.into(),
        on: Some(LogInOn::Own(crate::sha256(&[name.as_bytes()]).to_vec())),
        name,
        github: Some(Box::new(member)),
        ..LogIn::default()
    }
}

fn sign_in(replica: &mut Replica, member: GithubMember) -> Login {
    let body = Body::LogIn(request(replica, member));
    let id = replica.done(Actor::BROKER, body)[0];
    replica.state.by_id(id).unwrap()
}

fn recheck(replica: &mut Replica, login: &Login, member: Option<GithubMember>) {
    let result = ConfirmedLogin {
        login: login.id(),
        name: login.name.clone(),
        left_organisation: member.is_none(),
        github: member,
        ..ConfirmedLogin::default()
    };
    replica.done(Actor::BROKER, Body::ConfirmLogins(ConfirmLogins { logins: vec![result] }));
}

fn user(replica: &Replica, login: &Login) -> User {
    replica.state.by_id(login.user.unwrap()).unwrap()
}

fn groups(replica: &Replica, login: &Login) -> Vec<String> {
    let user = user(replica, login);
    replica.state.groups_of(&user).filter(|group| group.is_pushed()).map(|group| group.display_name).collect()
}

fn group_id(replica: &Replica, name: &str) -> Id {
    replica.state.group_named(name).unwrap().id()
}

#[test]
fn groups_follow_teams_and_a_check_without_changes_has_no_events() {
    let mut replica = replica();
    let ann = sign_in(&mut replica, member(1, "ann", &[(10, "dev"), (11, "ops")]));
    assert_eq!(groups(&replica, &ann), ["dev", "ops"]);
    let changed = member(1, "ann", &[(11, "sre"), (12, "web")]);
    let ops = group_id(&replica, "ops");
    recheck(&mut replica, &ann, Some(changed.clone()));
    assert_eq!(groups(&replica, &ann), ["sre", "web"]);
    assert_eq!(group_id(&replica, "sre"), ops);
    let position = replica.state.position();
    recheck(&mut replica, &ann, Some(changed));
    assert_eq!(replica.state.position(), position);
}

#[test]
fn a_reused_name_inherits_denies_but_no_permits() {
    let mut replica = replica();
    let first = sign_in(&mut replica, member(1, "ann", &[(10, "ops")]));
    for effect in ["allow", "deny"] {
        let policy = format!("{{kind: Policy, name: {effect}, {effect}: {{groups: [ops]}}}}");
        replica.done(replica.owner(), apply(objects(&policy)));
    }
    let second = sign_in(&mut replica, member(2, "Ann", &[(20, "ops")]));
    assert_ne!(first.user, second.user);
    assert_eq!(user(&replica, &first).user_name, "ann~1");
    let reference = |name| replica.state.find::<Policy>(IndexKey::name(name)).unwrap().references.remove(0);
    assert_eq!(reference("allow").id, Some(group_id(&replica, "ops~10")));
    assert!(replica.state.restricted(&reference("deny")).contains(&group_id(&replica, "ops")));
    assert_eq!(sign_in(&mut replica, member(1, "anna", &[])).user, first.user);
}

#[test]
fn a_waiting_allow_rule_admits_a_new_team_or_user_only_by_id() {
    for (field, name) in [("groups", "ops"), ("groups", "hub/ops"), ("users", "hub/eve")] {
        let mut replica = replica();
        let held = |replica: &Replica| replica.state.find::<Policy>(IndexKey::name("p")).unwrap().references[0].id;
        let allow = |replica: &mut Replica, name: &str| {
            let policy = format!("{{kind: Policy, name: p, allow: {{{field}: ['{name}']}}}}");
            replica.done(replica.owner(), apply(objects(&policy)));
            held(replica)
        };
        allow(&mut replica, name);
        let eve = sign_in(&mut replica, member(1, "eve", &[(10, "ops")]));
        assert_eq!(held(&replica), None, "{name}");
        assert_eq!(allow(&mut replica, name), None, "applying `{name}` again confirms nobody");
        let id = if field == "users" { eve.user.unwrap() } else { group_id(&replica, "ops") };
        assert_eq!(allow(&mut replica, &format!("{name}#{id}")), Some(id), "{name}");
        assert_eq!(allow(&mut replica, name), Some(id), "{name}");
    }
}

#[test]
fn leaving_ends_every_login_and_rejoining_does_not_undo_an_administrators_disabling() {
    let mut replica = replica();
    let ann = member(1, "ann", &[]);
    let first = sign_in(&mut replica, ann.clone());
    let second = sign_in(&mut replica, ann.clone());
    recheck(&mut replica, &first, None);
    recheck(&mut replica, &second, Some(ann.clone()));
    assert!(!user(&replica, &first).active, "an earlier answer that arrives later enables nobody");
    assert_eq!(sign_in(&mut replica, ann.clone()).user, first.user);
    assert!(replica.state.user_in(&second).is_none());
    replica.done(replica.owner(), Body::Disable(Disable { subject: first.user.map(Disabled::User), disabled: true }));
    assert_eq!(replica.refused(Actor::BROKER, Body::LogIn(request(&replica, ann))), RejectedCode::Forbidden);
}

#[test]
fn a_portal_token_works_only_while_its_owners_membership_is_checked() {
    let mut replica = replica();
    let documents = [
        "{kind: Region, name: eu, latitude: 1, longitude: 1}",
        "{kind: ConnectorGroup, name: eu, region: eu}",
        "{kind: Segment, name: git, hosts: [git.internal], tcp: [80], connector_groups: [eu]}",
        "{kind: PortalGroup, name: all, hostname: apps.example.com}",
        "{kind: WebApplication, name: git, hostname: git.example.com, portal_group: all, segment: git, token_life_s: 3600}",
    ];
    let parsed = crate::document::parse("f", &documents.join("\n---\n"), &|_, _| Err(String::new())).unwrap();
    replica.done(replica.owner(), apply(parsed.into_iter().map(|(_, object)| ApplyPut::new(object, None)).collect()));
    replica.done(replica.owner(), apply(objects(&SETTINGS.replace('}', ", login_life_s: 600}"))));
    let group = replica.state.find::<PortalGroup>(IndexKey::name("all")).unwrap().id();
    let on = Some(LogInOn::Portal(Browser { group, key: vec![1; 32], code_sha256: vec![2; 32] }));
    let body = Body::LogIn(LogIn { on, ..request(&replica, member(1, "ann", &[])) });
    let at_portal = replica.done(Actor::BROKER, body)[0];
    let create = CreatePortalToken {
        application: "git".into(),
        login: Some(at_portal),
        name: "script".into(),
        secret_sha256: vec![3; 32],
        ..CreatePortalToken::default()
    };
    let id = replica.done(Actor::BROKER, Body::CreatePortalToken(create))[0];
    let token = replica.state.by_id::<PortalToken>(id).unwrap();
    let mut login = replica.state.by_id::<Login>(at_portal).unwrap();
    for _ in 0..2 {
        assert_eq!(token.valid_until_ms(&replica.state), login.expires_ms);
        replica.changes.events.clear();
        replica.done(Actor::BROKER, Body::LogOut(LogOut { login: login.id(), refused: false }));
        assert_eq!(token.valid_until_ms(&replica.state), 0);
        assert!(Affected::by(&replica.state, &replica.changes.events).principals.contains(&token.principal()));
        login = sign_in(&mut replica, member(1, "ann", &[]));
    }
    recheck(&mut replica, &login, None);
    sign_in(&mut replica, member(1, "ann", &[]));
    assert_eq!(token.valid_until_ms(&replica.state), 0, "rejoining brings no token back");
    assert!(!replica.state.codes_sign_in(&replica.state.by_id::<User>(token.owner).unwrap()));
}

#[test]
fn a_directory_stays_with_its_organisation() {
    let mut replica = replica();
    let mut ann = member(1, "ann", &[]);
    sign_in(&mut replica, ann.clone());
    let mut outsider = member(2, "eve", &[]);
    outsider.organisation.id = 8;
    for login in [request(&replica, outsider), LogIn { github: None, ..request(&replica, ann.clone()) }] {
        assert_eq!(replica.refused(Actor::BROKER, Body::LogIn(login)), RejectedCode::Forbidden);
    }
    for (old, new) in [("Acme", "other"), ("github.com", "git.test"), (", github_organisation: Acme", "")] {
        let body = apply(objects(&SETTINGS.replace(old, new)));
        assert_eq!(replica.refused(replica.owner(), body), RejectedCode::Invalid, "{old}");
    }
    ann.organisation.name = "renamed".into();
    sign_in(&mut replica, ann);
    replica.done(replica.owner(), apply(objects(&SETTINGS.replace("sation: Acme", "zation: renamed"))));
}

#[test]
fn settings_need_a_directory_of_their_own() {
    let mut replica = replica();
    for (old, new) in [("name: hub", "name: demo"), (".com", ".com/acme"), ("Acme", "a/b"), ("}", ", claim: id}")] {
        let body = apply(objects(&SETTINGS.replace(old, new)));
        assert_eq!(replica.refused(replica.owner(), body), RejectedCode::Invalid, "{new}");
    }
    let token = Body::PutDirectory(PutDirectory { name: "hub".into(), token_sha256: vec![66; 32] });
    assert_eq!(replica.refused(replica.owner(), token), RejectedCode::Invalid);
}
