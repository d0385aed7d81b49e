//! Collects the reports of brokers and machines for the planner.

use std::collections::BTreeMap;

use selvedge_broker_edge::FleetScope;
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{BrokerRole, EnrolKind, SoakPhase, UpdateGroup};
use selvedge_domain::update::{Fleet, Observed, Report, Stage};
use selvedge_domain::{Id, State};
use selvedge_proto::control::{UpdatePhase, UpdateStatus};

use crate::JobsContext;
use crate::releases::broker_updates;

/// How long machines take to reconnect after an outage of all brokers.
const RECONNECT_MS: u64 = 30_000;

/// Asks every broker about itself and all its machines.
pub async fn observe(context: &JobsContext) -> Fleet {
    observe_scope(context, FleetScope::All).await
}

pub(super) async fn observe_scope(context: &JobsContext, scope: FleetScope) -> Fleet {
    let mut fleet = Fleet { leader: context.cluster.status().leader, ..Fleet::default() };
    let mut unanswered = Vec::new();
    // The list with the clients can be many seconds old, which is too old to restart a server by.
    if scope == FleetScope::All {
        unanswered =
            add_attached(context, &mut fleet, FleetScope::All, &[EnrolKind::Device, EnrolKind::Workload]).await;
    }
    unanswered.extend(add_attached(context, &mut fleet, FleetScope::Servers, &EnrolKind::MACHINES).await);
    for (node, broker) in broker_updates(context).await {
        fleet.is_settled |= broker.is_ready && broker.ready_ms >= RECONNECT_MS;
        fleet.is_partial |= broker.is_ready && unanswered.contains(&node);
        let observed = Observed { is_healthy: broker.is_ready, ..parse(&broker.build, broker.update.as_ref()) };
        fleet.machines.insert(Subject::Broker(node), observed);
    }
    fleet
}

/// Returns the brokers with the role `edge` that did not answer.
async fn add_attached(context: &JobsContext, fleet: &mut Fleet, scope: FleetScope, kinds: &[EnrolKind]) -> Vec<u64> {
    let Some(edge) = &context.edge else { return Vec::new() };
    let attached = edge.fleet(scope).await;
    let state = context.cluster.state();
    for (id, machine) in &attached.machines {
        let Some(subject) = subject_of(&state, *id, kinds) else { continue };
        let observed = Observed {
            is_healthy: machine.trouble.is_empty(),
            has_sessions: machine.has_sessions,
            reaches: reaches(context, &state, subject).unwrap_or_default(),
            ..parse(&machine.build, machine.update.as_ref())
        };
        fleet.machines.insert(subject, observed);
        tokio::task::coop::consume_budget().await;
    }
    let has_machines = |node: &u64| state.broker(*node).is_some_and(|broker| broker.has(BrokerRole::Edge));
    attached.unanswered.iter().copied().filter(has_machines).collect()
}

fn reaches(context: &JobsContext, state: &State, subject: Subject) -> Option<BTreeMap<String, bool>> {
    let Subject::Connector(id) = subject else { return None };
    let soak = state.update_plan(UpdateGroup::of(state, subject)?).soak?;
    let routing = context.routing.as_ref()?;
    (soak.phase() != SoakPhase::Passed).then(|| routing.reaches(id))
}

fn subject_of(state: &State, id: Id, kinds: &[EnrolKind]) -> Option<Subject> {
    kinds.iter().filter_map(|kind| kind.subject(id)).find(|subject| state.stored(subject.table(), &id.key()).is_some())
}

fn parse(build: &str, status: Option<&UpdateStatus>) -> Observed {
    let version = build.parse().ok();
    let Some(status) = status else {
        let unsupported = Some("this build has no updater: upgrade it by hand once".to_owned());
        return Observed { version, unsupported, ..Observed::default() };
    };
    let stage = match status.phase() {
        UpdatePhase::Idle => None,
        UpdatePhase::Downloading => Some(Stage::Downloading),
        UpdatePhase::Installing => Some(Stage::Installing),
        UpdatePhase::Done => Some(Stage::Updated),
        UpdatePhase::Postponed => Some(Stage::Postponed),
        UpdatePhase::Failed => Some(Stage::Failed),
    };
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    Observed {
        version,
        host: non_empty(&status.host),
        unsupported: non_empty(&status.unsupported),
        follows_broker: status.follows_broker,
        report: stage.map(|stage| Report { attempt: status.attempt, stage, reason: status.reason.clone() }),
        ..Observed::default()
    }
}
