//! The steps after policy: a broker and a connector, and the application's server.

use selvedge_api::explain::{AccessStep, StepKind};
use selvedge_broker_context::names::some_of;
use selvedge_broker_core::routing::Routing;
use selvedge_broker_jobs::health::machines::reports;
use selvedge_domain::rows::{Broker, Connector, ConnectorGroup, Segment, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{State, rolled_back};

pub(super) const CHECK_SERVER: &str = "make sure that the application is running, and that the connector's machine can resolve its name and connect to it";
pub(super) const WIDEN_ALLOW: &str = "add the application's address to `allow` in the connector's configuration";

/// Whether sessions can get to an endpoint now, whoever opens them.
pub struct PathSteps {
    /// Brokers and connectors.
    pub path: AccessStep,
    /// The connectors' health checks.
    pub server: AccessStep,
}

/// What a connector can do for an endpoint, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ConnectorStatus {
    Ready,
    Failing,
    ServerDown,
    NotAllowed,
    Offline,
    Quarantined,
    OutsideRegions,
}

impl PathSteps {
    /// Judges by the same reports as `health`.
    pub fn of(state: &State, routing: Option<&Routing>, segment: &Segment, endpoint: &Endpoint) -> Self {
        if state.rolled_back_ms().is_some() {
            return Self::blocked(rolled_back::CAUSE, rolled_back::CURE);
        }
        if segment.internet && segment.connector_groups.is_empty() {
            return Self { path: AccessStep::ok(StepKind::Path, "direct from the gateway"), server: unchecked() };
        }
        let failing = routing.map(|routing| routing.failing(state, segment.id(), endpoint)).unwrap_or_default();
        let mut connectors = Vec::new();
        for group in segment.connector_groups.iter().filter_map(|id| state.by_id::<ConnectorGroup>(*id)) {
            for row in state.connectors_of(group.id()).filter(|row| !row.revoked) {
                let status = match segment.admits(&group.region) {
                    true if failing.iter().any(|it| {
                        it.connector == row.id() && it.instance.is_none() && (it.is_ejected || it.endpoint.is_some())
                    }) =>
                    {
                        ConnectorStatus::Failing
                    }
                    true => status_of(state, routing, &row, endpoint),
                    false => ConnectorStatus::OutsideRegions,
                };
                connectors.push((status, row.name));
            }
        }
        let rtt_ms = routing.and_then(|routing| routing.app_rtt_ms(state, segment.id(), endpoint));
        let mut steps = Self::through(&connectors, rtt_ms);
        steps.path.details.extend(failing.iter().map(|it| format!("Routing: {}", it.with_age())));
        let accepts_sessions = |broker: Broker| {
            let is_alive = routing.is_none_or(|routing| routing.load(broker.node).is_some_and(|load| !load.draining));
            is_alive && !broker.removed && !broker.draining && !broker.edge.is_empty() && segment.admits(&broker.region)
        };
        if steps.path.has_failed() || state.rows::<Broker>().any(accepts_sessions) {
            return steps;
        }
        let next = "find the brokers that are drained or not responding with `selvedge cluster status`";
        Self::blocked("no broker accepts sessions for this application", next)
    }

    fn through(connectors: &[(ConnectorStatus, String)], rtt_ms: Option<f64>) -> Self {
        let Some(best) = connectors.iter().map(|(status, _)| *status).min() else {
            return Self::blocked("the application has no connector", "add a connector to one of its connector groups");
        };
        let names = |are_best: bool| {
            let chosen = connectors.iter().filter(|(status, _)| (*status == best) == are_best);
            some_of(&Vec::from_iter(chosen.map(|(_, name)| name.clone())), "connectors")
        };
        let (names, others) = (names(true), names(false));
        let server = match best {
            ConnectorStatus::Ready => rtt_ms.map_or_else(unchecked, |ms| {
                AccessStep::ok(StepKind::Server, format!("responds to health checks in {ms:.1} ms"))
            }),
            ConnectorStatus::Failing => {
                AccessStep::failed(StepKind::Server, "the application is failing through every connector")
                    .with_next("check the application's servers and its `check` (SE0428)")
            }
            ConnectorStatus::ServerDown => {
                AccessStep::failed(StepKind::Server, "the application does not respond to health checks")
                    .with_next(CHECK_SERVER)
            }
            ConnectorStatus::NotAllowed => {
                return Self::blocked(
                    format!("the `allow` list of connector {names} excludes this address"),
                    WIDEN_ALLOW,
                );
            }
            ConnectorStatus::Offline => {
                return Self::blocked(
                    format!("no connector is online ({names})"),
                    "start the connector and check its log",
                );
            }
            ConnectorStatus::Quarantined => {
                let text = format!("the connectors are quarantined after a restore ({names})");
                return Self::blocked(text, "release them with `selvedge cluster release`");
            }
            ConnectorStatus::OutsideRegions => {
                let next = "add a connector there, or change the application's `regions`";
                return Self::blocked("no connector is in the application's regions", next);
            }
        };
        let others = (!others.is_empty()).then(|| format!("Not available for this application: {others}"));
        Self { path: AccessStep::ok(StepKind::Path, format!("through connector {names}")).with_details(others), server }
    }

    fn blocked(text: impl Into<String>, next: &str) -> Self {
        Self {
            path: AccessStep::failed(StepKind::Path, text).with_next(next),
            server: AccessStep::unknown(StepKind::Server, "cannot be checked without a path"),
        }
    }
}

fn unchecked() -> AccessStep {
    AccessStep::unknown(StepKind::Server, "not verified: no health check result, and no recent connection")
}

fn status_of(state: &State, routing: Option<&Routing>, row: &Connector, endpoint: &Endpoint) -> ConnectorStatus {
    if state.is_held(row.id(), row.vouched_epoch) {
        return ConnectorStatus::Quarantined;
    }
    let target = format!("{}:{}", endpoint.host, endpoint.port);
    let live = reports(state, routing, row.id()).into_iter().filter(|report| report.up);
    let each = live.map(|report| {
        // Connectors check only TCP.
        if endpoint.transport != Transport::Tcp || !report.down.contains(&target) {
            ConnectorStatus::Ready
        } else if report.not_allowed.contains(&target) {
            ConnectorStatus::NotAllowed
        } else {
            ConnectorStatus::ServerDown
        }
    });
    each.min().unwrap_or(ConnectorStatus::Offline)
}

#[cfg(test)]
mod tests {
    use super::ConnectorStatus::{Failing, NotAllowed, Offline, OutsideRegions, Ready, ServerDown};
    use super::PathSteps;

    #[test]
    fn the_best_connector_decides_and_only_a_health_check_passes_the_server() {
        for (statuses, rtt_ms, expected) in [
            (vec![], None, "failed unknown: the application has no connector"),
            (vec![Offline, OutsideRegions], Some(1.0), "failed unknown: no connector is online (`c0`)"),
            (
                vec![Offline, NotAllowed],
                None,
                "failed unknown: the `allow` list of connector `c1` excludes this address",
            ),
            (vec![Offline, ServerDown], None, "ok failed: through connector `c1`"),
            (vec![Ready, ServerDown], Some(1.0), "ok ok: through connector `c0`"),
            (vec![Failing, Ready], Some(1.0), "ok ok: through connector `c1`"),
            (vec![Failing, Offline], Some(1.0), "ok failed: through connector `c0`"),
            (vec![Ready], None, "ok unknown: through connector `c0`"),
        ] {
            let connectors = Vec::from_iter(statuses.into_iter().enumerate().map(|(at, it)| (it, format!("c{at}"))));
            let PathSteps { path, server } = PathSteps::through(&connectors, rtt_ms);
            assert_eq!(format!("{} {}: {}", path.status, server.status, path.text), expected);
        }
    }
}
