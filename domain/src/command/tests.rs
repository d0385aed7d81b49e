use super::*;
use crate::limits::Limit;
use crate::migrate::stored_command;
use crate::rows::{Browser, ClaimValues, DeviceFacts, Inventory, KeyShare, Sealed, Secret, SecretScope};
use crate::spec::{self, Kind, Object};

const GOLDEN_1: &str = include_str!("../../tests/golden/commands-version-1.txt");
const GOLDEN_2: &str = include_str!("../../tests/golden/commands-version-2.txt");

/// One command of each kind that version 1 has, with every field set.
fn samples() -> Vec<Body> {
    let id = |seq| Id::new(1, seq);
    let text = str::to_owned;
    let segment = spec::Segment {
        name: text("crm"),
        hosts: vec![text("crm.corp.test"), text("*.crm.corp.test")],
        networks: vec![text("10.1.0.0/16")],
        tcp: vec![text("443"), text("8000-8099")],
        udp: vec![text("53")],
        inclusive: true,
        connector_groups: vec![text("eu")],
        groups: vec![text("sales")],
        idle_timeout_s: Some(600),
        absolute_timeout_s: Some(86_400),
        ..spec::Segment::default()
    };
    let compiled = CompiledPolicy {
        template: text("{}"),
        references: vec![PolicyReference { kind: text("Group"), name: text("sales") }],
    };
    let objects = [
        Object::Region(spec::Region { name: text("eu"), latitude: 50.1, longitude: -8.6, ..Default::default() }),
        Object::Zone(spec::Zone { name: text("corp.test"), pass: false, search: false }),
        Object::ConnectorGroup(spec::ConnectorGroup { name: text("eu"), region: text("eu") }),
        Object::SegmentGroup(spec::SegmentGroup { name: text("sales"), ..Default::default() }),
        Object::Segment(segment),
        Object::Receiver(Box::new(spec::Receiver {
            name: text("siem"),
            address: text("siem.test:6514"),
            tls_ca: text("PEM"),
            tls_name: text("siem"),
            ..spec::Receiver::default()
        })),
    ];
    let policy = Object::Policy(spec::Policy {
        name: text("sales"),
        cedar: text("permit(..);"),
        simulate: true,
        ..Default::default()
    });
    let mut puts: Vec<_> = objects.into_iter().map(|object| ApplyPut::new(object, None)).collect();
    puts.push(ApplyPut::new(policy, Some(compiled)));
    let user = UserFields {
        user_name: text("ann@corp.test"),
        external_id: text("00u1"),
        display_name: text("Änn"),
        active: true,
        attributes: text("{\"title\":\"CFO\"}"),
    };
    vec![
        Body::InitCluster(InitCluster {
            cluster_id: vec![1; 16],
            trust_domain: text("corp.test"),
            anchors: vec![1, 2, 3],
            owner_sha256: vec![9; 32],
            knock_secret: vec![8; 32],
            lease_ms: 10_000,
            hold_ms: 30_000,
            version: 0,
        }),
        Body::RaiseMinVersion(RaiseMinVersion { version: 1 }),
        Body::Tick(()),
        Body::RegisterClient(RegisterClient { boot: u64::MAX }),
        Body::PutBroker(PutBroker {
            node: u64::MAX - 1,
            name: text("fra-1"),
            region: text("eu"),
            host: text("fra-1.test"),
            edge: text("fra-1.test:443"),
            web: text("fra-1.test:8443"),
            peer: text("fra-1.test:7443"),
            roles: vec![1, 2, 3, 4],
        }),
        Body::RemoveBroker(RemoveBroker { node: 300 }),
        Body::DrainBroker(DrainBroker { node: 300, draining: true, within_ms: 60_000 }),
        Body::Apply(Apply {
            puts,
            deletes: vec![
                ApplyDelete { kind: Kind::Region as i32, name: text("us") },
                ApplyDelete { kind: Kind::Receiver as i32, name: text("old") },
            ],
            expect_revision: Some(7),
            reason: String::new(),
            ..Default::default()
        }),
        Body::PutSettings(PutSettings { lease_ms: 9_000, hold_ms: 1 }),
        Body::CreateToken(CreateToken {
            name: text("ci"),
            role: 2,
            secret_sha256: vec![3; 32],
            life_ms: 0,
            ..Default::default()
        }),
        Body::RevokeToken(RevokeToken { id: id(5) }),
        Body::PutDirectory(PutDirectory { name: text("corp"), token_sha256: vec![4; 32] }),
        Body::CreateUser(user.clone()),
        Body::ReplaceUser(ReplaceUser { id: id(6), version: Some(3), keeps_active: false, fields: user }),
        Body::DeleteUser(DeleteUser { id: id(6), version: None }),
        Body::CreateGroup(GroupFields { display_name: text("sales"), external_id: text("g1"), members: vec![id(6)] }),
        Body::ChangeGroup(ChangeGroup {
            id: id(7),
            version: Some(1),
            display_name: Some(text("Sales")),
            external_id: Some(String::new()),
            members: Some(GroupMembers { ids: vec![id(6), id(8)] }),
            add: vec![id(9)],
            remove: vec![id(10)],
            has_nested_group: false,
        }),
        Body::DeleteGroup(DeleteGroup { id: id(7), version: Some(2) }),
        Body::CreateEnrolKey(CreateEnrolKey {
            kind: 1,
            name: text("eu"),
            target: text("eu"),
            secret_sha256: vec![5; 32],
            uses_max: 3,
            life_ms: 3_600_000,
            ephemeral: false,
        }),
        Body::RevokeEnrolKey(RevokeEnrolKey { id: id(11) }),
        Body::Enrol(Enrol {
            secret_sha256: vec![5; 32],
            kind: 1,
            key_sha256: vec![6; 32],
            name: text("laptop"),
            node: 12,
        }),
        Body::CertificateIssued(CertificateIssued {
            serial: text("0a0b"),
            subject: text("spiffe://corp.test/client/1-12"),
            key_sha256: vec![6; 32],
            not_after_ms: 1_800_000_000_000,
            of: Some(Subject::Device(id(12))),
            ..CertificateIssued::default()
        }),
        Body::Revoke(Revoke { subject: Some(Subject::Broker(300)) }),
        Body::Availability(AvailabilityChanges {
            changes: vec![AvailabilityChange {
                connector: id(13),
                stream: 1_700_000_000_000,
                up: true,
                down: vec![text("crm:443")],
            }],
        }),
        Body::MoveCursors(MoveCursors {
            moves: vec![CursorMove { receiver: id(14), broker: 300, boot: 301, next_seq: 70_000 }],
        }),
        Body::CompactJournal(CompactJournal { upto_seq: 251 }),
        Body::KeepJournal(KeepJournal { keep_ms: 60_000 }),
        Body::Release(Release::of(Subject::Workload(id(15)))),
        Body::Release(Release::everything([1; 16])),
        Body::SetTime(SetTime { time_ms: 1_800_000_000_000 }),
        Body::Forget(Forget { rows: vec![RowKey { table: 22, key: vec![1, 2] }] }),
        Body::SetLimit(SetLimit { limit: Limit::KeyLifeMs as i32, value: 1_000 }),
    ]
}

/// The samples of version 1, then one command of each kind that version 2 added.
fn samples_of_version_2() -> Vec<Body> {
    let id = |seq| Id::new(1, seq);
    let text = str::to_owned;
    let sealed = |key| Sealed { scope: SecretScope::Brokers as i32, key, bytes: vec![1, 2] };
    let shares = || vec![KeyShare { node: 300, sealed: vec![3], sealing_key: vec![4] }];
    let secret = Secret { table: 8, object: id(14), field: text("token"), value: sealed(2) };
    let log_in = |on| {
        Body::LogIn(LogIn {
            directory: id(3),
            subject: text("00u1"),
            fields: None,
            login_ms: 1_800_000_000_000,
            method: text("oidc"),
            name: text("sid"),
            refresh_token: Some(sealed(1)),
            on: Some(on),
            claims: [(text("acr"), ClaimValues { values: vec![text("mfa")] })].into(),
            omitted: vec![text("groups")],
            ..Default::default()
        })
    };
    let mut samples = samples();
    samples.extend([
        Body::Revoke(Revoke { subject: Some(Subject::Gateway(id(20))) }),
        Body::Revoke(Revoke { subject: Some(Subject::Agent(id(21))) }),
        Body::Release(Release::of(Subject::Portal(id(22)))),
        Body::PutSealingKey(PutSealingKey { public_key: vec![1; 32] }),
        Body::AddSecretKey(AddSecretKey { scope: 1, number: 2, shares: shares() }),
        Body::ShareSecretKey(ShareSecretKey { scope: 1, number: 2, shares: shares() }),
        Body::ResealSecrets(ResealSecrets { secrets: vec![Reseal { secret, was: sealed(1) }] }),
        Body::MoveConnector(MoveConnector { connector: id(13), group: text("us") }),
        Body::DeleteConnector(DeleteConnector { connector: id(13) }),
        log_in(LogInOn::Device(id(12))),
        log_in(LogInOn::NewDevice(NewDevice { name: text("laptop"), key_sha256: vec![6; 32], by_code: true })),
        log_in(LogInOn::Api(vec![1; 32])),
        log_in(LogInOn::Own(vec![2; 32])),
        log_in(LogInOn::Portal(Browser { group: id(23), key: vec![3; 32], code_sha256: vec![4; 32] })),
        Body::LogOut(LogOut { login: id(24), refused: false }),
        Body::ConfirmLogins(ConfirmLogins {
            logins: vec![ConfirmedLogin {
                login: id(24),
                refresh_token: Some(sealed(1)),
                name: text("sid"),
                ..Default::default()
            }],
        }),
        Body::AskLoginCode(AskLoginCode { code_sha256: vec![5; 32], request: sealed(1) }),
        Body::AnswerLoginCode(AnswerLoginCode { code_sha256: vec![5; 32], answer: sealed(1) }),
        Body::SetGroupRole(SetGroupRole { group: id(7), role: 2 }),
        Body::Disable(Disable { subject: Some(Disabled::User(id(6))), disabled: true }),
        Body::Disable(Disable { subject: Some(Disabled::Device(id(12))), disabled: true }),
        Body::ReportFacts(DeviceFacts {
            device: id(12),
            source: text("mdm"),
            number: 4,
            at_ms: 5,
            facts: [(text("os"), text("debian"))].into(),
        }),
        Body::RequestAccess(RequestAccess {
            user: id(6),
            segment: id(25),
            target: text("crm:443"),
            reason: text("on call"),
            life_ms: 3_600_000,
        }),
        Body::AnswerAccess(AnswerAccess { request: id(26), approved: true, life_ms: 60_000, comment: text("yes") }),
        Body::AssignAddress(AssignAddress { name: text("crm.corp.test"), principal: id(6) }),
        Body::ReportInventory(Inventory {
            id: Some(id(21)),
            addresses: vec![text("10.0.0.5")],
            modified: vec![text("/usr/bin/psql")],
            ..Inventory::default()
        }),
        Body::SetMode(SetMode { target: id(21), mode: 3, trial_ms: 300_000 }),
        Body::ConfirmMode(ConfirmMode { target: id(21) }),
        Body::PublishSigningKey(PublishSigningKey { portal: id(22), key: vec![4; 65] }),
        Body::LogOutBrowser(LogOut { login: id(24), refused: false }),
    ]);
    if let Body::InitCluster(init) = &mut samples[0] {
        init.version = 2;
    }
    samples
}

fn command(body: Body) -> Command {
    let dedupe = Dedupe { client: Id::new(1, 4), seq: 300, acked_below: 299, idempotency: Some(vec![7; 32]) };
    Command::new(Actor::directory(Id::new(1, 3), 2), 300, Some(dedupe), body)
}

/// A variant whose tag is not listed is encoded, but never decoded. The source is read, to cover the lists of all features.
#[test]
fn every_kind_of_command_is_in_both_lists_of_tags() {
    let values = |source: &'static str, key: &'static str| {
        Vec::from_iter(source.split(key).skip(1).map(|rest| rest.split('"').next().unwrap()))
    };
    let tags = values(include_str!("body.rs"), "tag = \"");
    let lists = values(include_str!("mod.rs"), "tags = \"");
    let missing = |list: &str| Vec::from_iter(tags.iter().copied().filter(|tag| list.split(", ").all(|it| it != *tag)));
    assert_eq!(missing(lists[0]), ["1000"], "only the command of the feature `next`");
    assert_eq!(missing(lists[1]), Vec::<&str>::new());
}

#[test]
fn the_commands_of_version_1_are_read_from_logs_but_not_from_peers() {
    assert_eq!(GOLDEN_1.lines().count(), samples().len());
    for (bytes, body) in GOLDEN_1.lines().map(hex).zip(samples()) {
        assert_eq!(stored_command(&bytes), Ok(command(body)));
        assert_eq!(Command::decode(&bytes), Err(DecodeError::Layout(2)));
    }
}

#[test]
fn commands_match_the_bytes_that_released_brokers_write_and_read() {
    assert_eq!(GOLDEN_2.lines().count(), samples_of_version_2().len());
    for (bytes, body) in GOLDEN_2.lines().map(hex).zip(samples_of_version_2()) {
        let command = command(body);
        assert_eq!(stored_command(&bytes), Ok(command.clone()));
        assert_eq!(command.encode(), bytes, "{command:?}");
    }
}

#[test]
fn bytes_that_version_1_rejected_or_could_not_read_are_handled_the_same() {
    let mut revoke_token = hex(GOLDEN_1.lines().nth(10).unwrap());
    // Layout, actor and proposer precede the class.
    assert_eq!(revoke_token[9], 2);
    revoke_token[9] = 3;
    assert_eq!(stored_command(&revoke_token).unwrap().body, Body::Misnamed(()));
    let mut set_limit = hex(GOLDEN_1.lines().last().unwrap());
    // The value 1,000 takes three bytes.
    let limit = set_limit.len() - 4;
    assert_eq!(set_limit[limit], 5);
    set_limit[limit] = 6;
    assert_eq!(stored_command(&set_limit), Err(DecodeError::Malformed), "version 1 has six limits");
}

fn hex(line: &str) -> Vec<u8> {
    (0..line.len()).step_by(2).map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap()).collect()
}

#[test]
fn every_command_survives_a_round_trip() {
    for body in samples() {
        let command = command(body);
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}

#[test]
fn an_unknown_field_or_kind_is_rejected_and_never_dropped() {
    let known = command(Body::RevokeToken(RevokeToken { id: Id::new(1, 5) })).encode();
    // Field 2000, an integer: first in the command itself, then in place of its kind.
    let unknown = [0x80, 0x7d, 1];
    assert_eq!(Command::decode(&[&known[..], &unknown].concat()), Err(DecodeError::Unknown));
    let kindless = known.len() - Body::RevokeToken(RevokeToken { id: Id::new(1, 5) }).encoded_len();
    assert_eq!(Command::decode(&[&known[..kindless], &unknown].concat()), Err(DecodeError::Unknown));
    // The same field inside the kind's message, which follows two bytes of key and one of length.
    let mut within = [&known[..], &unknown].concat();
    within[kindless + 2] += 3;
    assert_eq!(Command::decode(&within), Err(DecodeError::Unknown));
    assert_eq!(Command::decode(&[9]), Err(DecodeError::Layout(9)));
    assert_eq!(Command::decode(&[]), Err(DecodeError::Malformed));
}

#[test]
fn a_command_of_maximum_size_with_the_smallest_parts_can_be_decoded() {
    let segment = spec::Segment {
        name: "s".to_owned(),
        hosts: vec![String::new(); COMMAND_BYTES_MAX / 2 - 100],
        ..spec::Segment::default()
    };
    let put = ApplyPut::new(Object::Segment(segment), None);
    let apply = Apply { puts: vec![put], ..Apply::default() };
    let command = Command::new(Actor::token(Id::new(1, 7), 1), 1, None, Body::Apply(apply));
    let bytes = command.encode();
    assert!(bytes.len() <= COMMAND_BYTES_MAX && bytes.len() > COMMAND_BYTES_MAX - 200);
    assert!(Command::decode(&bytes).unwrap() == command);
}

/// prost does not check this, and a command that is missing there stops every broker.
#[test]
fn every_kind_of_command_is_in_the_lists_of_tags() {
    let after = |text: &'static str, start| text.split(start).skip(1).filter_map(|rest| rest.split('"').next());
    for list in after(include_str!("mod.rs"), " tags = \"") {
        for tag in after(include_str!("body.rs"), "(message, tag = \"").filter(|tag| *tag != "1000") {
            assert!(list.split(", ").any(|listed| listed == tag), "{tag}");
        }
    }
}
