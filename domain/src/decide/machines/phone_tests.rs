//! Phones: who can add one, what it reaches, and what ends its access.

use crate::command::*;
use crate::decide::{BeginEpoch, Beyond};
use crate::name::Host;
use crate::phone::{FRESH_LOGIN_MS, PHONES_MAX, PRIVATE_KEY, PhoneStatus, Restriction};
use crate::policy::{self, Context, Inputs, PolicyIndex, Principal, Request};
use crate::rows::{ClaimValues, Device, EnrolKind, Proof, Transport};
use crate::segment::{Endpoint, SegmentIndex};
use crate::spec::{Key, Kind};
use crate::state::{IndexKey, Table};
use crate::testing::{self, Replica, apply, objects};
use crate::{Changes, audit};

const CONFIGURATION: &str = "{kind: Directory, name: demo, issuer: 'https://idp.test', client_id: us, attribute: userName, domains: [demo.test]}
---
{kind: PortalGroup, name: apps, hostname: apps.example.com}
---
{kind: Group, name: mobile, users: [ann, bob]}
---
{kind: SegmentGroup, name: open}
---
{kind: Segment, name: wide, hosts: ['*.corp.test'], tcp: ['443'], connector_groups: [g], groups: [open]}
---
{kind: Segment, name: hr, hosts: [hr.corp.test], tcp: ['443'], connector_groups: [g]}
---
{kind: Segment, name: lab, networks: [10.1.0.0/24], tcp: ['443'], connector_groups: [g], groups: [open]}
---
{kind: Policy, name: staff, allow: {users: [ann], segments: [wide, hr]}}";

const JOIN_RULE: &str =
    "{kind: JoinRule, name: r, issuer: 'https://ci.test', audience: us, claims: {sub: job}, portal_group: apps}";

/// A cluster in which `ann` is signed in on the phone with key 1.
struct Company {
    replica: Replica,
    access: SetPhoneAccess,
}

impl Company {
    fn new() -> Self {
        let mut replica = Replica::new();
        for name in ["ann", "bob", "eve"] {
            replica.user(name);
        }
        replica.done(replica.owner(), apply([testing::group_objects(), objects(CONFIGURATION)].concat()));
        let id = |table, name| replica.state.find_id(table, &IndexKey::name(name)).unwrap();
        let access = SetPhoneAccess {
            group: id(Table::PortalGroup, "apps"),
            enabled: true,
            endpoint: "phones.example.com:51820".into(),
            groups: vec![replica.state.group_named("mobile").unwrap().id()],
            application_groups: vec![id(Table::SegmentGroup, "open")],
            ..SetPhoneAccess::default()
        };
        replica.done(replica.owner(), Body::SetPhoneAccess(access.clone()));
        for body in testing::first_cluster_key() {
            replica.done(Actor::BROKER, body);
        }
        replica.done(Actor::BROKER, testing::phone_key(access.group, [100; 32]));
        let mut company = Self { replica, access };
        company.sign_in("ann", LogInOn::NewPhone(company.new_phone(1))).unwrap();
        company
    }

    fn admin(&mut self, body: Body) {
        self.replica.done(self.replica.owner(), body);
    }

    fn sign_in(&mut self, user: &str, on: LogInOn) -> Result<(), RejectedCode> {
        let login = LogIn {
            directory: self.replica.directory().id.unwrap(),
            subject: user.into(),
            login_ms: self.replica.state.time_ms(),
            method: "oidc".into(),
            name: self.replica.state.position().to_string(),
            on: Some(on),
            ..LogIn::default()
        };
        match self.replica.propose(Actor::BROKER, Body::LogIn(login)) {
            Outcome::Done { .. } => Ok(()),
            Outcome::Refused(rejected) => Err(rejected.code),
        }
    }

    fn restore(&mut self, sealing_key: &[u8], beyond: Beyond) {
        let begin = BeginEpoch {
            cluster_id: testing::CLUSTER_ID,
            epoch: 2,
            broker: testing::broker_fields(8),
            owner_sha256: [40; 32],
            holds: false,
            beyond,
            sealing_key: sealing_key.to_vec(),
        };
        self.replica.state.begin_epoch(self.replica.now_ms, &begin, &mut Changes::default()).unwrap();
    }

    fn new_phone(&self, key: u8) -> NewPhone {
        NewPhone {
            name: "Pixel".into(),
            group: self.access.group,
            public_key: vec![key; 32],
            server_key: self.replica.state.phone_access(self.access.group).unwrap().public_key,
            networks: Vec::new(),
        }
    }

    fn phone(&self) -> Device {
        self.replica.state.phone(&[1; 32]).unwrap()
    }

    fn status(&self) -> PhoneStatus {
        self.replica.state.phone_status(&self.phone(), self.replica.now_ms)
    }

    fn verdict(&self, host: &str) -> &'static str {
        self.verdict_on(&self.phone(), host)
    }

    /// Also checks that the recorded inputs give the same verdict.
    fn verdict_on(&self, phone: &Device, host: &str) -> &'static str {
        let state = &self.replica.state;
        let segments = SegmentIndex::build(state);
        let policies = PolicyIndex::build(state);
        let request = Request {
            principal: Principal::User(phone.user.unwrap()),
            endpoint: Endpoint { host: Host::parse(host).unwrap(), port: 443, transport: Transport::Tcp },
            context: Context { client_type: "phone".into(), ..Context::default() }.with_device(state, phone.id),
        };
        let verdict = policy::decide(state, &segments, &policies, &request);
        let record = serde_json::to_string(&Inputs::of(state, request.principal, &request.context)).unwrap();
        let inputs: Inputs = serde_json::from_str(&record).unwrap();
        assert_eq!(inputs.decide(&segments, &policies, &request.endpoint, 0), verdict);
        verdict.reason.code()
    }
}

#[test]
fn a_phone_reaches_only_listed_applications_that_a_policy_allows() {
    let mut company = Company::new();
    assert_eq!(company.verdict("crm.corp.test"), "allowed");
    assert_eq!(company.verdict("hr.corp.test"), "not_for_phones", "a listed wildcard does not open it");
    assert_eq!(company.verdict("10.1.0.1"), "no_permit");

    company.admin(Body::SetPhoneAccess(SetPhoneAccess { enabled: false, ..company.access.clone() }));
    assert_eq!(company.verdict("crm.corp.test"), "not_for_phones");
    company.admin(Body::SetPhoneAccess(company.access.clone()));
    assert_eq!(company.status(), PhoneStatus::SignedIn);

    company.admin(apply(objects("{kind: Group, name: mobile, users: [bob]}")));
    assert_eq!(company.verdict("crm.corp.test"), "not_for_phones");
    assert_eq!(company.status(), PhoneStatus::Excluded);
}

#[test]
fn adding_a_phone_takes_a_listed_group_a_new_key_and_a_fresh_sign_in() {
    let mut company = Company::new();
    assert_eq!(company.sign_in("eve", LogInOn::NewPhone(company.new_phone(2))), Err(RejectedCode::Forbidden));
    company.admin(Body::Revoke(Revoke { subject: Some(Subject::Device(company.phone().id())) }));
    assert_eq!(company.sign_in("bob", LogInOn::NewPhone(company.new_phone(1))), Err(RejectedCode::Conflict));
    company.replica.now_ms += FRESH_LOGIN_MS + 1;
    assert_eq!(company.sign_in("ann", LogInOn::NewPhone(company.new_phone(2))), Err(RejectedCode::Forbidden));
    for key in (2..).take(PHONES_MAX) {
        company.sign_in("ann", LogInOn::NewPhone(company.new_phone(key))).unwrap();
    }
    assert_eq!(company.sign_in("ann", LogInOn::NewPhone(company.new_phone(99))), Err(RejectedCode::Limit));
}

#[test]
fn only_its_own_user_renews_the_sign_in_of_a_phone() {
    let mut company = Company::new();
    let phone = company.phone();
    company.admin(Body::SignOutUser(SignOutUser { user: phone.user.unwrap() }));
    assert_eq!(company.status(), PhoneStatus::SignedOut);
    assert_eq!(company.sign_in("bob", LogInOn::Device(phone.id())), Err(RejectedCode::Forbidden));
    company.sign_in("ann", LogInOn::Device(phone.id())).unwrap();
    assert_eq!(company.status(), PhoneStatus::SignedIn);
}

#[test]
fn a_phone_gets_no_certificate_and_is_not_reported_as_lacking_one() {
    let mut company = Company::new();
    let of = Some(Subject::Device(company.phone().id()));
    let issued = CertificateIssued { serial: "1".into(), key_sha256: vec![1; 32], of, ..CertificateIssued::default() };
    assert!(!company.replica.state.can_readmit(&issued));
    assert_eq!(company.replica.refused(Actor::BROKER, Body::CertificateIssued(issued)), RejectedCode::Invalid);
    assert!(company.replica.state.quarantined_holders(0).is_empty());
}

#[test]
fn revoking_a_portal_replaces_the_key_once() {
    let mut company = Company::new();
    let group = company.access.group;
    assert_eq!(company.replica.refused(Actor::BROKER, testing::phone_key(group, [101; 32])), RejectedCode::Conflict);
    company.admin(testing::key(EnrolKind::Portal, "apps", 1));
    let portal = company.replica.done(company.replica.enrolment(), testing::enrol(EnrolKind::Portal, 9))[0];
    let revoke = Body::Revoke(Revoke { subject: Some(Subject::Portal(portal)) });
    company.admin(revoke.clone());
    assert!(company.replica.state.secret(Table::PhoneAccess, group, PRIVATE_KEY).is_none());
    company.replica.done(Actor::BROKER, testing::phone_key(group, [101; 32]));
    assert_eq!(company.status(), PhoneStatus::NeedsConfiguration);
    assert_eq!(company.verdict("crm.corp.test"), "not_for_phones");
    assert_eq!(company.sign_in("ann", LogInOn::Device(company.phone().id())), Err(RejectedCode::Forbidden));

    company.admin(revoke);
    company.admin(Body::delete(Subject::Portal(portal)));
    assert_eq!(company.new_phone(2).server_key, [101; 32]);
}

#[test]
fn the_key_goes_with_a_join_rule_for_portals_and_with_their_group() {
    let delete = |kind, name: &str| {
        Body::Apply(Apply { deletes: vec![Key { kind, name: name.to_owned() }.into()], ..Apply::default() })
    };
    let mut company = Company::new();
    company.admin(apply(objects(JOIN_RULE)));
    company.admin(delete(Kind::JoinRule, "r"));
    assert_eq!(company.status(), PhoneStatus::NeedsConfiguration);

    let mut company = Company::new();
    company.admin(delete(Kind::PortalGroup, "apps"));
    assert_eq!(company.status(), PhoneStatus::Refused);
    assert_eq!(company.replica.state.count(Table::Secret), 0);
}

#[test]
fn a_restore_repeats_the_restrictions_in_a_later_state_or_record() {
    let Company { replica, access } = Company::new();
    let hr = Vec::from_iter(replica.state.find_id(Table::Segment, &IndexKey::name("hr")));
    let unlisted = SetPhoneAccess { application_groups: Vec::new(), ..access.clone() };
    for (change, expected) in [
        (SetPhoneAccess { all_applications: true, ..unlisted.clone() }, PhoneStatus::SignedOut),
        (SetPhoneAccess { applications: hr.clone(), ..access.clone() }, PhoneStatus::SignedOut),
        (SetPhoneAccess { applications: hr, ..unlisted }, PhoneStatus::Refused),
        (SetPhoneAccess { enabled: false, ..access.clone() }, PhoneStatus::Refused),
        (SetPhoneAccess { replace_key: true, ..access.clone() }, PhoneStatus::NeedsConfiguration),
    ] {
        let mut company = Company::new();
        company.replica.changes = Changes::default();
        company.admin(Body::SetPhoneAccess(change));
        let later = std::mem::replace(&mut company.replica.state, replica.state.clone());
        let phones = Restriction::between(&replica.state, &later);
        let recorded = audit::changes(None, &later, &company.replica.changes.events).remove(0);
        assert_eq!(Restriction::in_fields(&replica.state, access.group, &recorded.new.into()), phones);
        company.restore(&testing::SEALING_KEY, Beyond { phones, ..Beyond::default() });
        assert_eq!(company.status(), expected);
    }
}

#[test]
fn an_ephemeral_portal_that_leaves_or_expires_does_not_replace_the_key() {
    let mut company = Company::new();
    company.admin(apply(objects(JOIN_RULE)));
    let rule = company.replica.state.find_id(Table::JoinRule, &IndexKey::name("r")).unwrap();
    let claims = [("sub".to_owned(), ClaimValues { values: vec!["job".into()] })].into();
    let proof = Proof { issuer: "https://ci.test".into(), audience: "us".into(), key: String::new(), claims };
    let ids = [1, 2, 3].map(|key| {
        let join =
            Join { rule, proof: proof.clone(), key_sha256: vec![key; 32], name: "pod".into(), ..Join::default() };
        company.replica.done(Actor::BROKER, Body::Join(join))[0]
    });
    company.replica.done(Actor::BROKER, Body::Leave(Leave { id: ids[0] }));
    company.replica.now_ms += 30 * 86_400_000;
    company.replica.done(Actor::BROKER, Body::RemoveEnded(RemoveEnded { ids: vec![ids[1]] }));
    let revoked = Vec::from_iter(company.replica.state.all_enrolled(EnrolKind::Portal).map(|row| row.subject));
    assert_eq!(revoked.len(), 1);
    // To a restore, a portal that has left since looks revoked.
    company.restore(&testing::SEALING_KEY, Beyond { revoked, ..Beyond::default() });
    assert_eq!(company.status(), PhoneStatus::SignedOut);
}

#[test]
fn a_restore_without_the_cluster_key_makes_room_for_a_new_key() {
    let mut company = Company::new();
    company.restore(&[], Beyond::default());
    assert_eq!(company.status(), PhoneStatus::NeedsConfiguration);
}

#[test]
fn a_network_is_missing_only_once_the_user_might_reach_it() {
    let missing = |company: &Company| {
        let state = &company.replica.state;
        state.phone_missing_networks(&PolicyIndex::build(state), &company.phone())
    };
    let mut company = Company::new();
    assert!(missing(&company).is_empty());
    company.admin(apply(objects("{kind: Policy, name: lab, allow: {users: [ann], segments: [lab]}}")));
    assert_eq!(missing(&company), ["10.1.0.0/24"]);
}

#[test]
fn an_endpoint_is_only_a_host_and_a_port() {
    let Company { mut replica, access } = Company::new();
    let set = |endpoint: &str| Body::SetPhoneAccess(SetPhoneAccess { endpoint: endpoint.into(), ..access.clone() });
    for endpoint in ["a.test", "a.test:0", "0.0.0.0:1", "2001:db8::1:2", "*.test:1", "a.test:1\nPostUp = b.test:1"] {
        assert_eq!(replica.refused(replica.owner(), set(endpoint)), RejectedCode::Invalid, "{endpoint}");
    }
    for endpoint in ["a.test:443", "192.0.2.1:443", "[2001:db8::1]:443"] {
        replica.done(replica.owner(), set(endpoint));
        assert_eq!(replica.state.phone_access(access.group).unwrap().port(), Some(443));
    }
}

#[test]
fn restrictions_on_clients_or_browsers_cover_phones() {
    let mut company = Company::new();
    for (effect, condition, is_allowed) in [
        ("deny", "when: {client_type: [browser]}", false),
        ("deny", "when: {client_type: [client]}", false),
        ("deny", "unless: {client_type: [client]}", false),
        ("deny", "when: {client_type: [browser]}, unless: {client_type: [phone]}", true),
        ("allow", "unless: {client_type: [browser]}", false),
        ("allow", "unless: {client_type: [workload]}", true),
        ("allow", "when: {client_type: [client, browser]}", false),
        ("allow", "when: {client_type: [phone]}", true),
    ] {
        // Only this rule can allow `lab`, and another allows `wide`.
        let rule = format!("{{kind: Policy, name: p, {effect}: {{users: [ann], segments: [wide, lab], {condition}}}}}");
        company.admin(apply(objects(&rule)));
        let host = if effect == "deny" { "a.corp.test" } else { "10.1.0.1" };
        assert_eq!(company.verdict(host) == "allowed", is_allowed, "{rule}");
    }
}

#[test]
fn a_phone_that_its_user_adds_reaches_nothing_until_it_is_approved() {
    let mut company = Company::new();
    company.admin(apply(objects("{kind: Organisation, name: acme, approve_devices: true}")));
    assert_eq!(company.verdict("crm.corp.test"), "allowed", "it was enrolled before");
    company.sign_in("ann", LogInOn::NewPhone(company.new_phone(2))).unwrap();
    let new = company.replica.state.phone(&[2; 32]).unwrap();
    assert_eq!(company.verdict_on(&new, "crm.corp.test"), "device_unapproved");
    company.admin(Body::ApproveDevice(new.id()));
    assert_eq!(company.verdict_on(&new, "crm.corp.test"), "allowed");
}
