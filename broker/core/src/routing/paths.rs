//! Turns what is known about brokers and connectors into the input of path selection.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use selvedge_domain::path::{self, Affinity, Choice, Outside, Place};
use selvedge_domain::rows::{self, Availability, Transport};
use selvedge_domain::segment::Endpoint;
use selvedge_domain::{Id, State};
use selvedge_proto::control::{Ejection, TargetRtt};

use super::ejections::why_avoided;
use super::{Asker, Heard, Routing, Soft, changes, chosen};

/// Why a draining connector is not chosen.
const STOPPING: &str = "stopping";

impl Routing {
    /// Weighs every path of a session to `endpoint` in `segment`.
    pub fn candidates(&self, state: &State, segment: Id, endpoint: &Endpoint, asker: Asker<'_>) -> Choice {
        self.choose(&self.question_of(state, self.node, segment, endpoint, asker))
    }

    /// The same at the broker that a client ends up asking: the nearest one that it is attached to, or a better one that
    /// this names. Also returns that broker; this one if the client is attached nowhere.
    pub fn usual(&self, state: &State, segment: Id, endpoint: &Endpoint, asker: Asker<'_>) -> (u64, Choice) {
        let mut question = self.question_of(state, self.node, segment, endpoint, asker);
        let attached =
            question.brokers.iter().filter(|it| !it.draining).filter_map(|it| Some((it.client_rtt_ms?, it.node)));
        if let Some((_, nearest)) = attached.min_by(|one, other| one.0.total_cmp(&other.0)) {
            let ask = |at| self.question_of(state, at, segment, endpoint, asker);
            question = ask(self.choose(&ask(nearest)).better_broker.map_or(nearest, |better| better.node));
        }
        (question.at, self.choose(&question))
    }

    /// The fastest successful health check of `endpoint` by a connector of `segment`; `None` if there is none.
    pub fn app_rtt_ms(&self, state: &State, segment: Id, endpoint: &Endpoint) -> Option<f64> {
        let connectors = self.question_of(state, self.node, segment, endpoint, Asker::default()).connectors;
        connectors.into_iter().filter_map(|connector| connector.app_rtt_ms).min_by(f64::total_cmp)
    }

    /// The RTTs that brokers have measured to a client, with their node IDs.
    pub(super) fn client_rtts_ms(&self, soft: &Soft, asker: Asker<'_>) -> Vec<(u64, f64)> {
        let Some(end) = asker.end else { return Vec::new() };
        let hash = changes::hash(end);
        let elsewhere = soft.ends_elsewhere.range((hash, 0)..=(hash, u64::MAX)).filter_map(|(_, node)| {
            let heard = soft.brokers.get(node).filter(|heard| heard.alive())?;
            Some((*node, *heard.lists.ends.get(end)? as f64 / 1_000.0))
        });
        elsewhere.chain(soft.ends.get(end).map(|rtt| (self.node, millis(*rtt)))).collect()
    }

    fn question_of(
        &self,
        state: &State,
        at: u64,
        segment: Id,
        endpoint: &Endpoint,
        asker: Asker<'_>,
    ) -> path::Question {
        let soft = self.soft.lock();
        let mut question = self.question(&soft, state, at, segment, &target_of(endpoint));
        let rtts_ms = self.client_rtts_ms(&soft, asker);
        for broker in &mut question.brokers {
            broker.client_rtt_ms = rtts_ms.iter().find(|(node, _)| *node == broker.node).map(|(_, ms)| *ms);
        }
        path::Question { affinity: asker.affinity(segment, endpoint), ..question }
    }

    /// The paths to a target as the broker `at` sees them, for any client.
    pub(super) fn question(&self, soft: &Soft, state: &State, at: u64, segment: Id, target: &str) -> path::Question {
        let segment = state.by_id::<rows::Segment>(segment).unwrap_or_default();
        let groups = segment.connector_groups.iter().copied();
        let brokers: Vec<path::Broker> = state
            .rows::<rows::Broker>()
            .filter(|broker| !broker.removed && (broker.node == self.node || !broker.edge.is_empty()))
            .map(|broker| self.broker(soft, state, broker))
            .collect();
        let others = Vec::from_iter(soft.brokers.iter().filter(|(_, heard)| heard.alive()));
        let connectors: Vec<path::Connector> = BTreeSet::from_iter(groups.clone())
            .into_iter()
            .flat_map(|group| state.connectors_of(group))
            .filter(|connector| !connector.revoked)
            .map(|connector| self.connector(soft, &others, state, connector, target))
            .collect();
        let weights = groups.zip(segment.weights.iter().copied()).collect();
        let mut question = path::Question { at, brokers, connectors, weights, ..path::Question::default() };
        if !segment.regions.is_empty() || !segment.preferred_regions.is_empty() {
            let outside = |region: String| match segment.admits(&region) {
                true => (!segment.prefers(&region)).then_some(Outside::Preferred),
                false => Some(Outside::Allowed),
            };
            let of_broker = |it: &path::Broker| Some((it.node, outside(state.broker(it.node)?.region)?));
            let of_connector =
                |it: &path::Connector| Some((it.id, outside(state.by_id::<rows::ConnectorGroup>(it.group)?.region)?));
            question.brokers_outside = question.brokers.iter().filter_map(of_broker).collect();
            question.connectors_outside = question.connectors.iter().filter_map(of_connector).collect();
        }
        let ejections =
            soft.brokers.get(&at).map_or_else(|| soft.outliers.ejections(), |it| it.state.ejections.clone());
        avoid_ejected(&mut question, &ejections, target);
        fall_back_on_stopping(&mut question);
        question
    }

    fn broker(&self, soft: &Soft, state: &State, broker: rows::Broker) -> path::Broker {
        let own = broker.node == self.node;
        let heard = soft.brokers.get(&broker.node).filter(|heard| heard.alive());
        let (fresh, draining) = match heard {
            _ if own => (self.is_fresh(), self.load.lock().draining),
            Some(heard) => (heard.state.fresh, heard.state.draining),
            None => (false, false),
        };
        path::Broker {
            node: broker.node,
            name: broker.name,
            place: place_of(state, &broker.region),
            draining: draining || broker.draining,
            fresh,
            client_rtt_ms: None,
        }
    }

    /// `others` are the brokers that are alive.
    fn connector(
        &self,
        soft: &Soft,
        others: &[(&u64, &Heard)],
        state: &State,
        connector: rows::Connector,
        target: &str,
    ) -> path::Connector {
        let (id, group) = (connector.id(), connector.group.unwrap_or_default());
        let region = state.by_id::<rows::ConnectorGroup>(group).map(|group| group.region).unwrap_or_default();
        let mut found = path::Connector {
            id,
            name: connector.name,
            group,
            place: place_of(state, &region),
            unhealthy: None,
            avoided: None,
            has_failed: soft.outliers.has_failed(id),
            links: Vec::new(),
            app_rtt_ms: None,
            load: 0.0,
        };
        let mut problems = Vec::new();
        // The first report is the newest, if the connector is attached here.
        let mut ejections: Option<&[Ejection]> = None;
        let mut take = |link: path::Link, load: u32, problem: Option<&'static str>, rtt: Option<&TargetRtt>| {
            found.links.push(link);
            found.load = found.load.max(f64::from(load) / 1_000.0);
            found.app_rtt_ms = found.app_rtt_ms.or(rtt.map(|rtt| rtt.rtt_us as f64 / 1_000.0));
            problems.push(problem);
        };
        let of_target = |rtts: &'_ [TargetRtt]| {
            rtts.iter().position(|rtt| {
                target.rsplit_once(':').is_some_and(|(host, port)| host == rtt.host && port == rtt.port.to_string())
            })
        };
        if let Some(here) = soft.connectors.get(&id) {
            let heard_age_ms = here.heard.elapsed().as_millis() as u64;
            let link = path::Link { broker: self.node, heard_age_ms, rtt_ms: here.rtt.map(millis) };
            let rtt = of_target(&here.app_rtts).map(|at| &here.app_rtts[at]);
            let problem = problem(here.draining, here.down.contains(target), here.not_allowed.contains(target));
            take(link, here.load_permille, problem, rtt);
            ejections = Some(&here.ejections);
        }
        for &(node, heard) in others {
            let Some(there) = heard.lists.connectors.get(&id) else { continue };
            let heard_age_ms = heard.at.elapsed().as_millis() as u64;
            let rtt_ms = (there.rtt_us > 0).then_some(there.rtt_us as f64 / 1_000.0);
            let rtt = of_target(&there.rtts).map(|at| &there.rtts[at]);
            let is_refused = chosen(&there.down, &there.not_allowed).any(|down| down == target);
            let problem = problem(there.draining, there.down.iter().any(|down| down == target), is_refused);
            take(path::Link { broker: *node, heard_age_ms, rtt_ms }, there.load_permille, problem, rtt);
            ejections = ejections.or((!there.ejections.is_empty()).then_some(&there.ejections));
        }
        found.avoided = ejections.into_iter().flatten().find_map(|it| why_avoided(it, target));
        found.unhealthy = if found.links.is_empty() {
            let was = state.rows_under::<Availability>(&id.key()).any(|row| row.up);
            Some(if was { "its broker is not responding" } else { "not connected" }.into())
        } else {
            // One broker that knows of no problem is enough: the others have not heard yet.
            problems.into_iter().collect::<Option<Vec<_>>>().and_then(|all| all.first().map(|&problem| problem.into()))
        };
        found
    }
}

impl Asker<'_> {
    pub(super) fn affinity(&self, segment: Id, endpoint: &Endpoint) -> Option<Affinity> {
        let principal = self.principal?;
        let hash = |of: &dyn std::fmt::Display| {
            let hash = selvedge_domain::sha256(&[format!("{principal} {of}").as_bytes()]);
            hash.first_chunk().copied().map_or(0, u64::from_be_bytes)
        };
        Some(Affinity { key: hash(&endpoint.host), group_key: hash(&segment), in_use: self.in_use })
    }
}

/// An endpoint as connectors name it in their reports. They check only TCP, so no report applies to UDP.
pub(super) fn target_of(endpoint: &Endpoint) -> String {
    match endpoint.transport {
        Transport::Tcp => format!("{}:{}", endpoint.host, endpoint.port),
        Transport::Udp => String::new(),
    }
}

/// Lets draining connectors take a session that no other can take.
fn fall_back_on_stopping(question: &mut path::Question) {
    if able(question).all(|it| it.avoided.is_some()) {
        for connector in &mut question.connectors {
            connector.unhealthy.take_if(|why| why.as_str() == STOPPING);
        }
    }
}

/// Applies a broker's ejections, unless that leaves only connectors whose application is failing: a session that fails
/// before it reaches the application can still be retried.
fn avoid_ejected(question: &mut path::Question, ejections: &[Ejection], target: &str) {
    let why = |it: &Ejection| Some((it.connector.parse::<Id>().ok()?, why_avoided(it, target)?));
    let mut ejected = BTreeMap::from_iter(ejections.iter().rev().filter_map(why));
    let leaves_one = able(question).any(|it| it.avoided.is_none() && !ejected.contains_key(&it.id));
    if leaves_one || able(question).all(|it| it.avoided.is_none()) {
        for connector in question.connectors.iter_mut().filter(|it| it.avoided.is_none()) {
            connector.avoided = ejected.remove(&connector.id);
        }
    }
}

fn able(question: &path::Question) -> impl Iterator<Item = &path::Connector> {
    let is_inside = |it: &&path::Connector| question.connectors_outside.get(&it.id) != Some(&Outside::Allowed);
    question.connectors.iter().filter(|it| it.unhealthy.is_none()).filter(is_inside)
}

/// Why a connector cannot take a session for a target, as far as its own reports say.
fn problem(draining: bool, is_down: bool, is_refused: bool) -> Option<&'static str> {
    match is_down {
        true if is_refused => Some("target not allowed by the connector's `allow` list"),
        true => Some("target is not responding"),
        false => draining.then_some(STOPPING),
    }
}

fn place_of(state: &State, region: &str) -> Option<Place> {
    let region = state.find::<rows::Region>(selvedge_domain::state::IndexKey::name(region))?;
    Some(Place { latitude: region.latitude, longitude: region.longitude })
}

fn millis(rtt: Duration) -> f64 {
    rtt.as_secs_f64() * 1_000.0
}
