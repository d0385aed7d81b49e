//! What a portal may do for a phone, and what ends that.

use std::time::Duration;

use selvedge_broker_audit::Record;
use selvedge_broker_core::issuer::Seal;
use selvedge_broker_core::phones;
use selvedge_broker_core::secrets::SealingKey;
use selvedge_domain::command::{
    Apply, ApplyPut, GroupFields, LogIn, LogInOn, LogOut, NewPhone, PutSealingKey, ReplaceUser, Revoke, SetPhoneAccess,
    Subject, UserFields,
};
use selvedge_domain::rows::{Directory, EnrolKind, PortalGroup, SecretScope, Segment};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Actor, Body, Id, document};
use selvedge_proto::control::from_broker::Message as FromB;
use selvedge_proto::control::from_end::Message as FromE;
use selvedge_proto::control::{Open, Resolve, Visit, VisitAnswer, VisitPurpose};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::hello::{Ticket, ticket_hello};
use selvedge_proto::phone;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::super::Ground as _;
use super::fixture::{Attached, Manner, TestBroker, apply, drain, enrol, start_broker, user_fields, with_connector};

const OBJECTS: &str = "
{kind: Directory, name: corp, issuer: 'https://id.example', client_id: x, domains: [demo.test], login_life_s: 3600}
---
{kind: PortalGroup, name: own, hostname: own.example}
---
{kind: PortalGroup, name: other, hostname: other.example}
---
{kind: Segment, name: wiki, hosts: [wiki.example], tcp: ['80'], connector_groups: [dc]}
---
{kind: Segment, name: mail, hosts: [mail.example], tcp: ['80'], connector_groups: [dc]}
";
const POLICY: &str = r#"permit(principal, action, resource)
    when { context.observed has client_type && context.observed.client_type == "phone" };"#;
const KEY: [u8; 32] = [7; 32];
const SOURCE: &str = "192.0.2.1";

/// Ann's signed-in phone. Policy permits everything, and phone access covers `crm` and `wiki`.
struct Setup {
    broker: TestBroker,
    access: SetPhoneAccess,
    device: Id,
    login: Id,
}

impl Setup {
    async fn new() -> Self {
        let broker = start_broker().await;
        let ground = &broker.ground;
        with_connector(&broker, Manner::echoes()).await;
        apply(ground, &broker.owner, POLICY);
        let objects = document::parse("-", OBJECTS, &|_, _| Err(String::new())).unwrap();
        let puts = objects.into_iter().map(|(_, object)| ApplyPut::new(object, None)).collect();
        ground.apply(broker.owner.clone(), Body::Apply(Apply { puts, ..Apply::default() }));
        ground.apply(broker.directory.clone(), replace_user(broker.user, true));
        let staff =
            GroupFields { display_name: "staff".into(), external_id: String::new(), members: vec![broker.user] };
        let staff = ground.apply(broker.directory.clone(), Body::CreateGroup(staff)).0[0];

        let state = ground.state();
        let group = state.find::<PortalGroup>(IndexKey::name("own")).unwrap().id();
        let application = |name: &str| state.find::<Segment>(IndexKey::name(name)).unwrap().id();
        let access = SetPhoneAccess {
            group,
            enabled: true,
            endpoint: "own.example:51820".into(),
            groups: vec![staff],
            applications: vec![application("crm"), application("wiki")],
            ..SetPhoneAccess::default()
        };
        ground.apply(broker.owner.clone(), Body::SetPhoneAccess(access.clone()));
        let server_key = create_keys(&broker, group);
        let phone =
            NewPhone { name: "pixel".into(), group, public_key: KEY.to_vec(), server_key, networks: Vec::new() };
        let login = LogIn {
            directory: state.find::<Directory>(IndexKey::name("corp")).unwrap().id(),
            subject: "id-ann".into(),
            login_ms: ground.now_ms(),
            name: "login".into(),
            on: Some(LogInOn::NewPhone(phone)),
            ..LogIn::default()
        };
        let login = ground.apply(Actor::BROKER, Body::LogIn(login)).0[0];
        let device = ground.state().phone(&KEY).unwrap().id();
        Self { broker, access, device, login }
    }

    async fn portal(&self, group: &str) -> Attached {
        let broker = &self.broker;
        let member = enrol(&broker.ground, &broker.issuer, &broker.owner, EnrolKind::Portal, group);
        broker.attach(&member, 1).await
    }

    async fn session(&self, portal: &mut Attached) -> TcpStream {
        let mut hello = ticket_hello("b1.demo.test", &open(portal, "crm.internal").await);
        let mut hop = TcpStream::connect(self.broker.at).await.unwrap();
        hop.write_all(&hello).await.unwrap();
        portal.until(|message| matches!(message, FromB::Opened(_)).then_some(())).await;
        hop.read_exact(&mut hello).await.unwrap();
        hop
    }
}

fn replace_user(id: Id, active: bool) -> Body {
    let fields = UserFields { external_id: "id-ann".into(), ..user_fields(active) };
    Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields })
}

/// Returns the portal group's public key.
fn create_keys(broker: &TestBroker, group: Id) -> Vec<u8> {
    let TestBroker { ground, edge, dir, .. } = broker;
    let own = SealingKey::load_or_make(dir.path(), &Seal::File(dir.path().join("seal.key"))).unwrap();
    ground.apply(Actor::BROKER, Body::PutSealingKey(PutSealingKey { public_key: own.public().to_vec() }));
    let cluster_key = edge.secrets.new_key(&ground.state(), SecretScope::Brokers).unwrap();
    ground.apply(Actor::BROKER, Body::AddSecretKey(cluster_key));
    let key = phones::new_key(&edge.secrets, &ground.state(), group).unwrap();
    ground.apply(Actor::BROKER, Body::SetPhoneKey(key.clone()));
    key.public_key
}

fn grant() -> Vec<u8> {
    phone::grant(&KEY).to_vec()
}

async fn open(portal: &mut Attached, host: &str) -> Ticket {
    let ticket = portal.ticket().await;
    let open = Open { host: host.into(), port: 80, source: SOURCE.into(), grant: grant(), ..Open::default() };
    portal.send(FromE::Open(Open { ticket: ticket.as_bytes().to_vec(), ..open })).await;
    ticket
}

async fn refusal(portal: &mut Attached, host: &str) -> SessionCode {
    open(portal, host).await;
    SessionCode::from_wire(portal.refusal().await.code as i32)
}

async fn resolves(portal: &mut Attached, host: &str) -> bool {
    let resolve = Resolve { host: host.into(), source: SOURCE.into(), grant: grant(), ..Resolve::default() };
    portal.send(FromE::Resolve(resolve)).await;
    portal.until(|it| if let FromB::ResolveAnswer(answer) = it { Some(!answer.address.is_empty()) } else { None }).await
}

async fn visit(portal: &mut Attached, purpose: VisitPurpose, nonce: &str) -> VisitAnswer {
    let visit = Visit { source: SOURCE.into(), grant: grant(), reason: nonce.into(), ..Visit::default() };
    portal.send(FromE::Visit(Visit { purpose: purpose.into(), ..visit })).await;
    portal.until(|it| if let FromB::VisitAnswer(answer) = it { Some(answer.clone()) } else { None }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_portal_acts_only_for_phones_of_its_group_and_only_at_covered_applications() {
    let setup = Setup::new().await;
    let mut own = setup.portal("own").await;
    let settings = own.until(|it| if let FromB::PortalSettings(all) = it { all.phones.clone() } else { None }).await;
    assert_eq!(settings.private_key.len(), 32);
    assert_eq!(settings.sign_in_hosts, ["id.example", "login.demo.test"]);
    let zones = own.until(|it| if let FromB::Zones(zones) = it { Some(zones.clone()) } else { None }).await;
    assert_eq!(zones.names, ["wiki.example"]);
    assert!(resolves(&mut own, "crm.internal").await);
    assert!(!resolves(&mut own, "hr.internal").await);
    assert_eq!(refusal(&mut own, "hr.internal").await, SessionCode::Refused);
    for purpose in [VisitPurpose::Identify, VisitPurpose::List, VisitPurpose::CreateToken] {
        assert_eq!(visit(&mut own, purpose, "").await, VisitAnswer::default());
    }

    let mut other = setup.portal("other").await;
    assert!(
        other.until(|it| if let FromB::PortalSettings(all) = it { Some(all.phones.is_none()) } else { None }).await
    );
    assert_eq!(visit(&mut other, VisitPurpose::Phone, "").await, VisitAnswer::default());
    assert!(!resolves(&mut other, "crm.internal").await);
    assert_eq!(refusal(&mut other, "crm.internal").await, SessionCode::Reauthenticate);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_of_ending_a_phones_access_cuts_its_session() {
    for change in ["revoke", "sign out", "turn off", "disable user"] {
        let setup = Setup::new().await;
        let broker = &setup.broker;
        let mut portal = setup.portal("own").await;
        let mut hop = setup.session(&mut portal).await;
        assert_eq!(broker.edge.sessions()[0].presenter, format!("spiffe://demo.test/client/{}", setup.device));
        let opened = broker.records().into_iter().find_map(|record| match record {
            Record::SessionOpen(open) => Some(open.about.party),
            _ => None,
        });
        let party = opened.unwrap();
        assert_eq!([party.presenter_name, party.portal, party.source], ["pixel", "one", SOURCE]);

        let as_owner = |body| broker.ground.apply(broker.owner.clone(), body);
        let (_, changes) = match change {
            "revoke" => as_owner(Body::Revoke(Revoke { subject: Some(Subject::Device(setup.device)) })),
            "sign out" => {
                broker.ground.apply(Actor::BROKER, Body::LogOut(LogOut { login: setup.login, refused: false }))
            }
            "turn off" => as_owner(Body::SetPhoneAccess(SetPhoneAccess { enabled: false, ..setup.access.clone() })),
            _ => broker.ground.apply(broker.directory.clone(), replace_user(broker.user, false)),
        };
        assert!(broker.enforce(changes).await.is_some(), "{change}");
        assert!(drain(&mut hop).await.is_empty());
        assert_eq!(refusal(&mut portal, "crm.internal").await, SessionCode::Reauthenticate, "{change}");
        let keeps_tunnel = visit(&mut portal, VisitPurpose::Phone, "").await.phone.is_some();
        assert_eq!(keeps_tunnel, change == "sign out", "{change}");
        visit(&mut portal, VisitPurpose::Phone, "").await;
        let is_handshake = |record: &Record| matches!(record, Record::SessionDenied(it) if it.port == 51_820);
        assert_eq!(broker.records().into_iter().filter(is_handshake).count(), usize::from(!keeps_tunnel), "{change}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_phone_whose_sign_in_has_expired_gets_only_a_proof_for_renewal() {
    let setup = Setup::new().await;
    let TestBroker { ground, edge, .. } = &setup.broker;
    let mut portal = setup.portal("own").await;
    ground.pass(Duration::from_secs(3_601));
    assert!(!resolves(&mut portal, "crm.internal").await);
    assert_eq!(refusal(&mut portal, "crm.internal").await, SessionCode::Reauthenticate);

    let nonce = "a".repeat(64);
    let info = visit(&mut portal, VisitPurpose::ProvePhone, &nonce).await.phone.unwrap();
    assert_eq!(info.expires_ms, 0);
    let verify =
        |proof: &str, nonce: &str| phones::verify(&edge.secrets, &ground.state(), proof, nonce, ground.now_ms());
    assert_eq!(verify(&info.proof, &nonce), Some(setup.device));
    assert_eq!(verify(&info.proof, &"b".repeat(64)), None);
    assert_eq!(verify(&info.proof.replacen(&info.device, &setup.broker.client.id.to_string(), 1), &nonce), None);
    ground.pass(Duration::from_millis(phones::PROOF_LIFE_MS));
    assert_eq!(verify(&info.proof, &nonce), None);
}
