//! Machines, and the brokers' own records.

use selvedge_domain::command::*;
use selvedge_domain::rows::{Connector, EnrolKind, Mode, OpenAlert, UpdateGroup, UpdateMachine, Workload};
use selvedge_domain::spec::Kind;

use crate::applications::{deletes, join_rule, proof};
use crate::{Bench, configuration, names, secret};

pub fn machines(bench: &mut Bench) {
    let n = bench.n;
    let owner = bench.owner.clone();
    let rule = bench.configure([join_rule("ci", "connector_group: g")])[0];
    let mut joined = Vec::new();
    for at in 0..n {
        let join = Join { rule, proof: proof(), key_sha256: secret("job", at), name: "job".into(), ..Join::default() };
        joined.extend(bench.prepare(Actor::BROKER, Body::Join(join)));
    }
    let connectors = Vec::from_iter(bench.replica.state.rows::<Connector>().map(|row| row.id()));
    let up = |&connector| AvailabilityChange { connector, stream: 1, up: true, down: names("target", 100) };
    let changes = connectors[..n / 10].iter().map(up).collect();
    bench.keep(
        "Availability: n/10 connectors with 100 targets down",
        Actor::BROKER,
        Body::Availability(AvailabilityChanges { changes }),
    );
    bench.measure(
        "Apply: delete a join rule with n connectors",
        owner.clone(),
        deletes(Kind::JoinRule, vec!["ci".into()]),
    );

    let sites = configuration(names("site", n / 10).iter().map(|name| format!("{{kind: Site, name: {name}}}")));
    bench.keep("Apply: create n/10 sites", owner.clone(), sites);
    let workload =
        |at| format!("{{kind: Workload, name: w{at}, site: site0, addresses: [10.0.{}.{}]}}", at / 256, at % 256);
    bench.measure("Apply: create n workloads", owner.clone(), configuration((0..n).map(workload)));
    let start = StartUpdate { version: "9.0.0".into(), source: None, without_backup: true };
    let start = ChangeUpdates { groups: Vec::new(), change: Some(UpdateChange::Start(start)) };
    bench.keep("ChangeUpdates: n/5 groups", owner.clone(), Body::ChangeUpdates(start));
    let group = UpdateGroup::all(&bench.replica.state)[1];
    let failure = FailUpdate { machine: Some(UpdateMachine::default()), reason: "broken".into() };
    let revision = bench.replica.state.update_plan(group).revision;
    let fail = AdvanceUpdate { group, revision, step: Some(UpdateStep::Fail(failure)) };
    bench.measure("AdvanceUpdate: a failure stops them all", Actor::BROKER, Body::AdvanceUpdate(fail));

    let mut agents = Vec::new();
    for at in 0..n / 10 {
        let actor = Actor::enrolment(bench.prepare(owner.clone(), key(EnrolKind::Agent, "site0", at))[0]);
        let kind = EnrolKind::Agent as i32;
        let enrol = Body::Enrol(Enrol {
            secret_sha256: secret("key", at),
            kind,
            key_sha256: secret("agent", at),
            name: format!("a{at}"),
            node: 0,
        });
        let is_last = at + 1 == n / 10;
        agents.extend(if is_last {
            bench.keep("Enrol: next to n/10 agents", actor, enrol)
        } else {
            bench.prepare(actor, enrol)
        });
    }
    let enforce = SetMode { target: agents[0], mode: Mode::Enforce as i32, trial_ms: 60_000 };
    bench.prepare(owner.clone(), Body::SetMode(enforce));
    let actor = Actor::enrolment(bench.prepare(owner.clone(), key(EnrolKind::Agent, "site0", n))[0]);
    let successor = Enrol {
        secret_sha256: secret("key", n),
        kind: EnrolKind::Agent as i32,
        key_sha256: secret("agent", n),
        name: "a0".into(),
        node: 0,
    };
    bench.prepare(actor, Body::Enrol(successor));
    let retire = Body::Retire(Retire { serial: String::new(), subject: Some(Subject::Agent(agents[0])) });
    bench.measure("Retire: an agent that enforces", Actor::BROKER, retire);
    bench.prepare(owner.clone(), Body::Revoke(Revoke { subject: Some(Subject::Connector(connectors[0])) }));
    bench.measure(
        "DeleteConnector: next to n/10 join tokens",
        owner.clone(),
        Body::delete(Subject::Connector(connectors[0])),
    );

    let waiting = |at| format!("{{kind: Policy, name: p{at}, deny: {{workloads: [job]}}}}");
    bench.configure((0..n / 10).map(waiting));
    bench.keep(
        "CreateEnrolKey: a workload that n/10 policies wait for",
        owner.clone(),
        key(EnrolKind::Workload, "job", n + 1),
    );
    let job = bench.replica.state.rows::<Workload>().next().expect("created with the key").id();
    bench.prepare(owner.clone(), Body::Revoke(Revoke { subject: Some(Subject::Workload(job)) }));
    bench.measure("DeleteRevoked: that workload", owner, Body::delete(Subject::Workload(job)));

    let request = |at: usize| {
        let of = Some(Subject::Agent(agents[1]));
        let certificate =
            CertificateIssued { serial: at.to_string(), key_sha256: secret("lost", at), of, ..Default::default() };
        Body::RequestReadmission(RequestReadmission {
            certificate,
            name: "a1".into(),
            address: format!("10.{}.{}.1", at / 256, at % 256),
        })
    };
    for at in 1..=2 * n {
        bench.prepare(Actor::BROKER, request(at));
    }
    bench.measure("RequestReadmission: next to 2n others, which are read at the limit", Actor::BROKER, request(0));
    let assign = |at| Body::AssignAddress(AssignAddress { name: format!("h{at}.test"), principal: job });
    for at in 1..n / 10 {
        bench.prepare(Actor::BROKER, assign(at));
    }
    bench.measure("AssignAddress: next to n/10 of the same principal", Actor::BROKER, assign(0));
    let raised = names("subject", n).into_iter().map(|subject| OpenAlert { subject, ..OpenAlert::default() }).collect();
    bench.measure(
        "RecordAlerts: n alerts",
        Actor::BROKER,
        Body::RecordAlerts(RecordAlerts { raised, resolved: Vec::new() }),
    );
    let sessions = (0..n).map(|at| secret("session", at)[..16].to_vec()).collect();
    bench.measure("CutSessions: n sessions", Actor::BROKER, Body::CutSessions(CutSessions { sessions }));
    bench.replica.now_ms += 86_400_000;
    bench.measure("RemoveEnded: n connectors", Actor::BROKER, Body::RemoveEnded(RemoveEnded { ids: joined }));
}

/// Creates the enrolment secret with this number.
pub fn key(kind: EnrolKind, target: &str, number: usize) -> Body {
    let Body::CreateEnrolKey(key) = selvedge_domain::testing::key(kind, target, 1) else { unreachable!() };
    Body::CreateEnrolKey(CreateEnrolKey { secret_sha256: secret("key", number), ..key })
}
