//! What a portal gets if it does not keep to the rules.

use selvedge_domain::command::{Actor, Apply, ApplyPut, LogIn, LogInOn, UserFields};
use selvedge_domain::rows::{Browser, Directory, EnrolKind, PortalGroup};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Body, document, sha256};
use selvedge_proto::browser_grant::Key;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{BrowserGrant, Open};
use selvedge_proto::frame::SessionCode;

use super::super::Ground as _;
use super::fixture::{Attached, apply, enrol, start_broker, user_fields};

const OBJECTS: &str = "
{kind: Directory, name: corp, issuer: 'https://id.example', client_id: x, domains: [demo.test], create_users: true}
---
{kind: PortalGroup, name: own, hostname: own.example}
---
{kind: PortalGroup, name: other, hostname: other.example}
---
{kind: WebApplication, name: crm, hostname: crm.example, portal_group: own, segment: crm}
---
{kind: WebApplication, name: hr, hostname: hr.example, portal_group: other, segment: hr}
";

async fn refusal(portal: &mut Attached, host: &str, grant: Vec<u8>) -> SessionCode {
    let ticket = portal.ticket().await.as_bytes().to_vec();
    let open = Open { ticket, host: host.into(), port: 80, source: "192.0.2.1".into(), grant, ..Open::default() };
    portal.send(FromE::Open(open)).await;
    SessionCode::from_wire(portal.refusal().await.code as i32)
}

#[tokio::test]
async fn a_portal_acts_only_with_a_grant_from_the_browser_and_only_at_the_application_that_it_names() {
    let broker = start_broker().await;
    let (ground, owner) = (&broker.ground, &broker.owner);
    apply(ground, owner, "permit(principal, action, resource);");
    let objects = document::parse("-", OBJECTS, &|_, _| Err(String::new())).unwrap();
    let puts = objects.into_iter().map(|(_, object)| ApplyPut::new(object, None)).collect();
    ground.apply(owner.clone(), Body::Apply(Apply { puts, ..Apply::default() }));
    let state = ground.state();
    let (key, group) = (Key::of(&[1; 32]), state.find::<PortalGroup>(IndexKey::name("own")).unwrap().id());
    let browser = Browser { group, key: key.public().to_vec(), code_sha256: sha256(&[b"code"]).to_vec() };
    let login = LogIn {
        directory: state.find::<Directory>(IndexKey::name("corp")).unwrap().id(),
        subject: "id-bo".into(),
        fields: Some(UserFields { user_name: "bo@demo.test".into(), ..user_fields(true) }),
        login_ms: ground.now_ms(),
        name: "login".into(),
        on: Some(LogInOn::Portal(browser)),
        ..LogIn::default()
    };
    let [at_wiki, at_start] = ["wiki.example@code", "own.example@code"].map(|code| {
        let code_sha256 = sha256(&[code.as_bytes()]).to_vec();
        let on = Some(LogInOn::Portal(Browser { group, key: key.public().to_vec(), code_sha256 }));
        (ground.apply(Actor::BROKER, Body::LogIn(LogIn { name: code.into(), on, ..login.clone() })).0[0], code)
    });
    let login = ground.apply(Actor::BROKER, Body::LogIn(login)).0[0].to_string();
    let grant = |key: &Key, code: &str, hostname: &str| {
        key.sign(&BrowserGrant {
            login: login.clone(),
            code: code.into(),
            hostname: hostname.into(),
            ..Default::default()
        })
    };
    let mut own = broker.attach(&enrol(ground, &broker.issuer, owner, EnrolKind::Portal, "own"), 1).await;
    let mut other = broker.attach(&enrol(ground, &broker.issuer, owner, EnrolKind::Portal, "other"), 1).await;

    // All that this one lacks is a connector.
    let permitted = refusal(&mut own, "crm.internal", grant(&key, "code", "crm.example")).await;
    assert!(matches!(permitted, SessionCode::Unavailable | SessionCode::Stale), "{permitted}");
    for hostname in ["crm.example", "hr.example", "own.example"] {
        assert_eq!(refusal(&mut own, "hr.internal", grant(&key, "code", hostname)).await, SessionCode::Refused);
    }
    assert_eq!(refusal(&mut own, "crm.internal", grant(&key, "code", "own.example")).await, SessionCode::Refused);
    // A login that was made at one application is valid at no other, nor once that name is the start page's.
    for ((login, code), hostname, expected) in [
        (at_wiki, "wiki.example", SessionCode::Refused),
        (at_wiki, "crm.example", SessionCode::Reauthenticate),
        (at_start, "own.example", SessionCode::Reauthenticate),
    ] {
        let says = BrowserGrant {
            login: login.to_string(),
            code: code.into(),
            hostname: hostname.into(),
            ..Default::default()
        };
        assert_eq!(refusal(&mut own, "crm.internal", key.sign(&says)).await, expected);
    }
    for forged in [Vec::new(), grant(&Key::of(&[2; 32]), "code", "crm.example"), grant(&key, "guess", "crm.example")] {
        assert_eq!(refusal(&mut own, "crm.internal", forged).await, SessionCode::Reauthenticate);
    }
    for (host, hostname) in [("crm.internal", "crm.example"), ("hr.internal", "hr.example")] {
        assert_eq!(refusal(&mut other, host, grant(&key, "code", hostname)).await, SessionCode::Reauthenticate);
    }
}
