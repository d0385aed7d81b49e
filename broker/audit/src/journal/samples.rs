//! One record of each kind, to try out receivers with.

use selvedge_api::record::{AccessChangeRecord, AvailabilityChange, BrokerOverload, NamedPrincipal, ShedCaller};
use selvedge_domain::Id;
use selvedge_domain::agent::{self, Alert, AlertKind, Flow, Program, Protocol, Side, Verdict};
use selvedge_domain::policy::effects::{Certainty, Direction};
use serde_json::json;

use super::{
    About, AccessRequested, AdminChange, AgentAlert, AgentFlow, Candidate, Change, DecisionInputs, Denials, Denied,
    EnforceReceipt, ExportGap, Initiator, JournalGap, NameUnknown, Party, Record, SessionClose, SessionLost,
    SessionMove, SessionOpen, SessionTraffic, Setup, Strangers,
};

/// A record of each kind, about people and applications that cannot exist.
pub fn samples(now_ms: u64) -> Vec<Record> {
    let text = |text: &str| text.to_owned();
    let party = Party {
        forwarded: Some(text("docker0")),
        initiator: Initiator::Person,
        principal: text("user/0-1"),
        name: text("test@selvedge.invalid"),
        presenter: text("spiffe://selvedge.invalid/client/0-2"),
        presenter_name: text("test-laptop"),
        source: text("192.0.2.1"),
        site: text("test-site"),
        address: text("10.0.0.1"),
        platform: text("linux"),
        country: text("ZZ"),
        directory: text("test"),
        token: text("0-9"),
        open_path: text("/test"),
        portal: text("test-portal"),
        join_rule: text("test"),
        claims: [(text("sub"), text("test"))].into(),
    };
    let about = About {
        party: party.clone(),
        host: text("test.selvedge.invalid"),
        port: 443,
        transport: text("tcp"),
        segment: text("0-3"),
        segment_name: text("test"),
        policies: vec![text("test")],
        connector: text("0-4"),
        connector_name: text("test-connector"),
        connector_address: text("192.0.2.2"),
        offline: false,
        segment_group: text("tests"),
        started_ms: now_ms,
        trace: "0".repeat(32),
        destination: String::new(),
    };
    let (session, position, stream) = ("0".repeat(32), Id::new(0, 1), format!("{:016x}-{:016x}", 0, 0));
    let change = |old, new| match (old, new) {
        (serde_json::Value::Object(old), serde_json::Value::Object(new)) => Change {
            kind: text("Segment"),
            name: text("test"),
            id: text("0-2"),
            user: text("user/0-1"),
            change: text("changed"),
            old,
            new,
            added: [(text("networks"), vec!["192.0.2.0/24".into()])].into(),
            removed: [(text("networks"), vec!["198.51.100.0/24".into()])].into(),
            ..Change::default()
        },
        _ => unreachable!("both are objects"),
    };
    let program = Program {
        path: text("/usr/bin/test"),
        sha256: "0".repeat(64),
        package: text("test"),
        version: text("1.0"),
        modified: true,
        unit: text("test.service"),
        container: text("test"),
        user: text("test"),
        parent: text("/usr/lib/systemd/systemd"),
    };
    let flow = |verdict| {
        let end = |host, address: [u8; 4]| agent::Party {
            host: text(host),
            address: Some(address.into()),
            program: Some(program.clone()),
            software: vec![text("test")],
        };
        let flow = Flow {
            site: text("test-site"),
            side: Side::Client,
            from: end("test-1", [192, 0, 2, 1]),
            to: end("test-2", [192, 0, 2, 2]),
            port: 443,
            transport: Protocol::Tcp,
            verdict,
            simulated: Some(verdict == Verdict::Denied),
            policies: vec![text("test")],
            established: false,
            count: 1,
            since_ms: now_ms,
        };
        Box::new(AgentFlow { agent: text("0-8"), agent_name: text("test-1"), flow })
    };
    let alert =
        Alert { alert: AlertKind::ModifiedProgram, message: text("this is a test"), program: Some(program.clone()) };
    let open = SessionOpen {
        session: session.clone(),
        about: about.clone(),
        position,
        revision: 1,
        simulated: None,
        candidates: vec![Candidate { broker: 1, connector: text("0-4"), cost_ms: 12.5, lost: String::new() }],
        decided_ms: now_ms,
        inputs: "0".repeat(64),
    };
    vec![
        Record::SessionOpen(Box::new(open.clone())),
        Record::SessionMove(Box::new(SessionMove {
            decision: open,
            reason: text("address_changed"),
            from_broker: 2,
            from_broker_name: text("b2"),
            to_broker: 1,
            to_broker_name: text("b1"),
            up_bytes: 256,
            down_bytes: 1_024,
        })),
        Record::SessionTraffic(Box::new(SessionTraffic {
            session: session.clone(),
            about: about.clone(),
            up_bytes: 512,
            down_bytes: 2_048,
            duration_ms: 900_000,
            left: false,
        })),
        Record::SessionClose(Box::new(SessionClose {
            session: session.clone(),
            about: Some(about.clone()),
            why: text("ended"),
            position: Some(Id::new(1, 99)),
            detail: "posture `laptop`: `disk_encrypted` is `false`, but must be `true`".to_owned(),
            up_bytes: 1_024,
            down_bytes: 4_096,
            duration_ms: 1_000_000,
            setup: Setup {
                decide_us: Some(300),
                connector_us: Some(9_000),
                client_us: Some(1),
                answer_us: Some(7_000),
            },
        })),
        Record::SessionDenied(Box::new(Denied {
            denial: "0".repeat(32),
            party: party.clone(),
            host: text("test.selvedge.invalid"),
            port: 443,
            transport: text("tcp"),
            reason: text("no_permit"),
            detail: "posture `laptop`: the client has not reported anything yet".to_owned(),
            segment: text("0-3"),
            segment_group: text("tests"),
            segment_name: text("test"),
            policies: Vec::new(),
            position,
            revision: 1,
            simulated: None,
            trace: "0".repeat(32),
            decided_ms: now_ms,
            inputs: "0".repeat(64),
        })),
        Record::SessionDenials(Box::new(Denials {
            denial: "0".repeat(32),
            party: party.clone(),
            count: 100,
            since_ms: now_ms,
            targets: vec![text("test.selvedge.invalid:443")],
        })),
        Record::SessionLost(Box::new(SessionLost { session, about: Some(about), stream: stream.clone() })),
        Record::NameUnknown(NameUnknown { party: party.clone(), host: text("unknown.selvedge.invalid") }),
        Record::HostPinged(NameUnknown { party: party.clone(), host: text("pinged.selvedge.invalid") }),
        Record::NameForwarded(NameUnknown { party: party.clone(), host: text("public.selvedge.invalid") }),
        Record::FlowPassed(flow(Verdict::Allowed)),
        Record::FlowDenied(flow(Verdict::Denied)),
        Record::AgentAlert(Box::new(AgentAlert {
            agent: text("0-8"),
            agent_name: text("test-1"),
            site: text("test-site"),
            alert,
        })),
        Record::DecisionInputs(Box::new(DecisionInputs { hash: "0".repeat(64), inputs: json!({}) })),
        Record::AdminChange(AdminChange {
            actor: text("token/0-5"),
            actor_name: text("test"),
            action: text("apply"),
            target: text("Segment/test"),
            outcome: text("done"),
            reason: text("test"),
            position: Some(position),
            source: text("192.0.2.1:50000"),
            changes: vec![change(json!({ "tcp": ["443"] }), json!({ "tcp": ["443", "8443"] }))],
            ..Default::default()
        }),
        Record::EnforceReceipt(EnforceReceipt {
            open_connectors: Vec::new(),
            position,
            broker: 1,
            how: text("reported"),
            at_ms: now_ms,
        }),
        Record::AccessRequested(Box::new(AccessRequested {
            actor: text("user/0-1"),
            actor_name: text("test@selvedge.invalid"),
            request: text("0-7"),
            target: text("test.selvedge.invalid:443"),
            segment_name: text("test"),
            reason: text("to test this receiver"),
            life_ms: 3_600_000,
            link: text("https://selvedge.invalid/console/requests"),
        })),
        Record::CredentialIssued(Box::new(selvedge_api::record::CredentialIssued {
            party,
            credential: text("ssh"),
            host: text("test.selvedge.invalid"),
            port: 22,
            segment: text("0-3"),
            segment_name: text("test"),
            accounts: vec![text("test")],
            serial: 1,
            key: text("ssh-00000000"),
            expires_ms: now_ms,
            policies: vec![text("test")],
            position: Id::new(0, 1),
        })),
        Record::AccessChange(AccessChangeRecord {
            direction: Direction::Gain,
            target_kind: text("application"),
            account: text("test"),
            target: text("test"),
            target_id: Some(Id::new(0, 3)),
            certainty: Certainty::Always,
            count: 1,
            principals: vec![NamedPrincipal { id: text("user/0-1"), name: text("test@selvedge.invalid") }],
            cause: text("policy"),
            permits: vec![text("test")],
            denies: vec![text("test")],
            groups: vec![text("test")],
            actor: text("token/0-5"),
            actor_name: text("test"),
            position,
            changed_ms: now_ms,
            incomplete: true,
        }),
        Record::Strangers(Strangers { prefix: text("192.0.2.0/24"), reason: text("no_knock"), count: 1 }),
        Record::BrokerOverload(BrokerOverload {
            since_ms: now_ms,
            count: 1,
            shed: [(text("session"), 1)].into(),
            callers: vec![ShedCaller {
                principal: Some(text("user/0-1")),
                name: Some(text("test")),
                source: Some(text("192.0.2.1")),
                count: 1,
            }],
        }),
        Record::AvailabilityChange(AvailabilityChange {
            object: text("connector"),
            object_id: text("0-4"),
            object_name: text("test"),
            status: text("up"),
            since_ms: Some(now_ms),
            ..AvailabilityChange::default()
        }),
        Record::ExportGap(ExportGap {
            receiver: text("0-6"),
            receiver_name: text("test"),
            stream,
            from: 1,
            upto: Some(1),
            why: text("deleted"),
        }),
        Record::JournalGap(JournalGap {
            since_ms: now_ms,
            until_ms: now_ms,
            error: text("test"),
            ..JournalGap::default()
        }),
    ]
}
