//! What is avoided, why and since when, for administrators.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use selvedge_domain::name::Host;
use selvedge_domain::path::Outside;
use selvedge_domain::rows::{Connector, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::{Id, State};
use selvedge_proto::control::Ejection;
use selvedge_proto::control::ejection::Phase;
use selvedge_types::{printable, span};

use super::paths::target_of;
use super::{Routing, Soft, TARGET_BYTES_MAX};

/// Ejections that one connector may report.
const REPORTED_MAX: usize = 256;
const REASON_CHARS_MAX: usize = 160;
/// Reviews that must find a failure. Connectors notice an outage of a whole application one after the other.
const REVIEWS_MIN: u32 = 3;

/// A connector, or an instance behind it, that is failing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failing {
    /// The connector.
    pub connector: Id,
    /// Its name.
    pub name: String,
    /// Node ID and name of the broker whose sessions fail; none if the connector itself reports this.
    pub broker: Option<(u64, String)>,
    /// The target; none for all.
    pub endpoint: Option<Endpoint>,
    /// The address of one instance; none for all.
    pub instance: Option<IpAddr>,
    /// The evidence.
    pub reason: String,
    /// Unix time.
    pub since_ms: u64,
    /// False if it still gets sessions, because no peer is better.
    pub is_ejected: bool,
    /// True if this broker has the evidence first hand.
    pub is_own: bool,
}

impl fmt::Display for Failing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match (&self.broker, self.instance) {
            _ if !self.is_ejected => write!(f, "connector `{name}` has no healthy peer, and stays in use")?,
            (_, Some(instance)) => write!(f, "connector `{name}` avoids the instance {instance}")?,
            (Some((_, broker)), None) => write!(f, "broker `{broker}` avoids connector `{name}`")?,
            (None, None) => write!(f, "brokers avoid connector `{name}`")?,
        }
        if let Some(endpoint) = &self.endpoint {
            write!(f, " for `{}`", target_of(endpoint))?;
        }
        write!(f, ": {}", self.reason)
    }
}

impl Failing {
    /// The sentence with the time for which it has been failing.
    pub fn with_age(&self) -> String {
        format!("{self} (for {})", age(self.since_ms))
    }

    fn key(&self) -> Key {
        let broker = self.broker.as_ref().map(|(node, _)| *node);
        (self.connector, broker, self.endpoint.as_ref().map(target_of), self.instance, self.is_ejected)
    }
}

type Key = (Id, Option<u64>, Option<String>, Option<IpAddr>, bool);

/// What the last review has found, and how many in a row have.
#[derive(Default)]
pub(super) struct Reviewed(BTreeMap<Key, (Failing, u32)>);

impl Routing {
    /// What is failing now on the way to one endpoint.
    pub fn failing(&self, state: &State, segment: Id, endpoint: &Endpoint) -> Vec<Failing> {
        let soft = self.soft.lock();
        let all = soft.failing(state, self.node);
        let relevant = all.into_iter().filter(|it| it.endpoint.as_ref().is_none_or(|own| own == endpoint)).collect();
        self.compared_with_peers(&soft, state, segment, endpoint, relevant)
    }

    /// What has been failing for several reviews.
    pub fn lasting_failures(&self) -> Vec<Failing> {
        self.reviewed.lock().0.values().filter(|(_, count)| *count >= REVIEWS_MIN).map(|(it, _)| it.clone()).collect()
    }

    /// Returns the lasting failures that have begun, and those that have ended. Call this every few seconds.
    pub fn review_failures(&self, state: &State, index: &SegmentIndex) -> [Vec<Failing>; 2] {
        let mut by_target = BTreeMap::<_, Vec<Failing>>::new();
        for failing in self.soft.lock().failing(state, self.node) {
            by_target.entry(failing.endpoint.as_ref().map(target_of)).or_default().push(failing);
        }
        let judge = |all: Vec<Failing>| {
            let Some(endpoint) = all[0].endpoint.clone() else { return Some(all) };
            let segment = index.matched(&endpoint).first()?.segment;
            Some(self.compared_with_peers(&self.soft.lock(), state, segment, &endpoint, all))
        };
        let found = Vec::from_iter(by_target.into_values().filter_map(judge).flatten());
        let reviewed = &mut self.reviewed.lock().0;
        let mut before = std::mem::take(reviewed);
        let mut begun = Vec::new();
        for mut failing in found {
            let (was_own, count) = before.remove(&failing.key()).map_or((failing.is_own, 0), |(it, n)| (it.is_own, n));
            // The broker that records the beginning also records the end.
            failing.is_own = was_own;
            begun.extend((count + 1 == REVIEWS_MIN).then(|| failing.clone()));
            reviewed.insert(failing.key(), (failing, REVIEWS_MIN.min(count + 1)));
        }
        [begun, before.into_values().filter(|(_, count)| *count >= REVIEWS_MIN).map(|(it, _)| it).collect()]
    }

    /// Returns false if a failure has ended only because the connector is gone, or more is failing.
    pub fn has_recovered(&self, state: &State, ended: &Failing) -> bool {
        let covers = |it: &Failing| {
            (it.connector, &it.broker, &it.endpoint) == (ended.connector, &ended.broker, &ended.endpoint)
                && (it.instance.is_none() || it.instance == ended.instance)
        };
        self.via(ended.connector).is_some() && !self.soft.lock().failing(state, self.node).iter().any(covers)
    }

    /// Leaves out connectors that cannot serve the endpoint anyway, and notes which have a healthy peer.
    fn compared_with_peers(
        &self,
        soft: &Soft,
        state: &State,
        segment: Id,
        endpoint: &Endpoint,
        mut all: Vec<Failing>,
    ) -> Vec<Failing> {
        let question = self.question(soft, state, self.node, segment, &target_of(endpoint));
        let is_inside = |id: &Id| question.connectors_outside.get(id) != Some(&Outside::Allowed);
        let able = question.connectors.iter().filter(|it| it.unhealthy.is_none()).map(|it| it.id).filter(is_inside);
        let able = Vec::from_iter(able);
        all.retain(|it| able.contains(&it.connector));
        let whole =
            BTreeSet::from_iter(all.iter().filter(|it| it.instance.is_none()).map(|it| (it.connector, it.key().1)));
        for failing in &mut all {
            let broker = failing.key().1;
            let has_peer = able.iter().any(|id| !whole.contains(&(*id, None)) && !whole.contains(&(*id, broker)));
            failing.is_ejected = has_peer || failing.instance.is_some();
        }
        all
    }
}

impl Soft {
    /// What brokers and connectors have ejected, each once, and not yet compared with peers.
    fn failing(&self, state: &State, own: u64) -> Vec<Failing> {
        let mut all = BTreeMap::new();
        let mut add = |broker: Option<u64>, is_own: bool, ejections: &[Ejection]| {
            let one = |it: &Ejection| {
                let connector: Id = it.connector.parse().ok()?;
                Some(Failing {
                    connector,
                    name: state.by_id::<Connector>(connector).filter(|row| !row.revoked)?.name,
                    broker: broker.and_then(|node| Some((node, state.broker(node)?.name))),
                    endpoint: endpoint_of(&it.target),
                    instance: it.instance.parse().ok(),
                    reason: it.reason.clone(),
                    since_ms: it.since_ms,
                    is_ejected: true,
                    is_own,
                })
            };
            for failing in ejections.iter().filter(|it| it.phase() != Phase::Late).filter_map(one) {
                all.entry(failing.key()).or_insert(failing);
            }
        };
        add(Some(own), true, &self.outliers.ejections());
        self.connectors.values().for_each(|here| add(None, true, &here.ejections));
        for (node, heard) in self.brokers.iter().filter(|(_, heard)| heard.alive()) {
            add(Some(*node), false, &heard.state.ejections);
            heard.lists.connectors.values().for_each(|there| add(None, false, &there.ejections));
        }
        all.into_values().collect()
    }
}

/// Bounds and dates what a connector reports. It can speak only about itself.
pub(super) fn accepted(connector: Id, reported: &[Ejection], before: &[Ejection]) -> Vec<Ejection> {
    let known = BTreeMap::from_iter(before.iter().map(|it| ((&it.target, &it.instance), it.since_ms)));
    let is_valid = |it: &&Ejection| {
        it.target.len() <= TARGET_BYTES_MAX
            && endpoint_of(&it.target).is_some()
            && (it.instance.is_empty() || it.instance.parse::<IpAddr>().is_ok())
    };
    let accept = |it: &Ejection| Ejection {
        reason: printable::line(&String::from_iter(it.reason.chars().take(REASON_CHARS_MAX))),
        since_ms: known.get(&(&it.target, &it.instance)).copied().unwrap_or_else(unix_ms),
        connector: connector.to_string(),
        ..it.clone()
    };
    reported.iter().take(REPORTED_MAX).filter(is_valid).map(accept).collect()
}

/// Why an ejection keeps a new session for a target away from its connector, if it does.
pub(super) fn why_avoided(ejection: &Ejection, target: &str) -> Option<String> {
    let applies = ejection.instance.is_empty() && (ejection.target.is_empty() || ejection.target == target);
    match ejection.phase() {
        Phase::Ejected if applies => Some(format!("ejected {} ago: {}", age(ejection.since_ms), ejection.reason)),
        Phase::Late if applies => Some(ejection.reason.clone()),
        _ => None,
    }
}

pub(super) fn unix_ms() -> u64 {
    selvedge_proto::tls::system_time()()
}

fn age(since_ms: u64) -> String {
    span(unix_ms().saturating_sub(since_ms).next_multiple_of(1_000))
}

fn endpoint_of(target: &str) -> Option<Endpoint> {
    let (host, port) = target.rsplit_once(':')?;
    Some(Endpoint { host: Host::parse(host).ok()?, port: port.parse().ok()?, transport: Transport::Tcp })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use selvedge_domain::rows::EnrolKind;
    use selvedge_domain::testing::{self, NODE, Replica};
    use selvedge_proto::control::Health;

    use super::super::{Asker, Fault, Load};
    use super::*;

    /// One application with two ports and two connectors; the first is much nearer.
    struct Site {
        state: State,
        routing: Arc<Routing>,
        segment: Id,
        near: Id,
        far: Id,
    }

    impl Site {
        fn new() -> Self {
            let mut replica = Replica::new();
            replica.done(replica.owner(), testing::apply(testing::group_objects()));
            let app = testing::objects(
                "{kind: Segment, name: app, hosts: [app.test], tcp: ['80', '81'], connector_groups: [g]}",
            );
            let segment = replica.done(replica.owner(), testing::apply(app))[0];
            replica.done(replica.owner(), testing::key(EnrolKind::Connector, "g", 2));
            let routing = Routing::new(NODE);
            routing.set_own(true, Load::default());
            let [near, far] = [1, 100].map(|ms| {
                let id = replica.done(replica.enrolment(), testing::enrol(EnrolKind::Connector, ms))[0];
                routing.attach(id, 1);
                routing.connector_answered(id, Duration::from_millis(ms.into()));
                id
            });
            Self { state: replica.state, routing, segment, near, far }
        }

        /// For each port.
        fn chosen(&self) -> [Id; 2] {
            ["app.test:80", "app.test:81"].map(|target| {
                let endpoint = endpoint_of(target).unwrap();
                self.routing
                    .select(&self.state, self.segment, &endpoint, Asker::default())
                    .choice
                    .chosen
                    .unwrap()
                    .connector
            })
        }

        fn fail_twice(&self, fault: Fault) {
            (0..2).for_each(|_| self.routing.note_fault(self.near, &endpoint_of("app.test:80").unwrap(), fault));
        }

        fn report(&self, connector: Id, phase: Phase) {
            let ejection = Ejection {
                phase: phase.into(),
                target: "app.test:80".into(),
                reason: "no\n".into(),
                ..Default::default()
            };
            self.routing.health(connector, &Health { ejections: vec![ejection], ..Health::default() });
        }

        /// The numbers of failures that have begun and ended.
        fn review(&self) -> [usize; 2] {
            self.routing.review_failures(&self.state, &SegmentIndex::build(&self.state)).map(|it| it.len())
        }
    }

    #[test]
    fn a_fault_counts_only_where_it_was_seen_and_outlasts_pings_and_reconnections() {
        let site = Site::new();
        let late = site.routing.note_late(site.near);
        assert_eq!(site.chosen(), [site.far; 2]);
        drop(late);
        assert_eq!(site.chosen(), [site.near; 2]);
        site.fail_twice(Fault::TimedOut);
        assert_eq!(site.chosen(), [site.far, site.near]);
        site.fail_twice(Fault::Hop);
        site.routing.attach(site.near, 2);
        site.routing.connector_answered(site.near, Duration::from_millis(1));
        assert_eq!(site.chosen(), [site.far; 2]);

        let other = Routing::new(NODE + 1);
        other.hear(site.routing.tell(NODE + 1), None);
        let seen = other.failing(&site.state, site.segment, &endpoint_of("app.test:81").unwrap());
        assert!(matches!(&seen[..], [it] if it.is_ejected && !it.is_own && it.connector == site.near), "{seen:?}");
        site.routing.detach(site.far, 1);
        assert_eq!(site.chosen(), [site.near; 2], "the last one is never ejected");
    }

    #[test]
    fn a_connectors_report_ejects_it_until_its_trial() {
        let site = Site::new();
        site.report(site.near, Phase::Ejected);
        assert_eq!(site.chosen(), [site.far, site.near]);
        assert_eq!([(); 4].map(|()| site.review()), [[0, 0], [0, 0], [1, 0], [0, 0]]);
        assert!(site.routing.lasting_failures()[0].to_string().ends_with(r"for `app.test:80`: no\n"));
        site.report(site.near, Phase::OnTrial);
        assert_eq!((site.chosen(), site.review()), ([site.near; 2], [0, 0]));
        let failure = site.routing.lasting_failures().remove(0);
        assert!(!site.routing.has_recovered(&site.state, &failure));
        site.routing.health(site.near, &Health::default());
        assert!(site.routing.has_recovered(&site.state, &failure));
        assert_eq!(site.review(), [0, 1]);
    }

    #[test]
    fn a_connector_that_timed_out_is_preferred_to_one_whose_application_is_frozen() {
        let site = Site::new();
        let endpoint = endpoint_of("app.test:80").unwrap();
        (0..2).for_each(|_| site.routing.note_fault(site.far, &endpoint, Fault::TimedOut));
        site.report(site.near, Phase::Ejected);
        assert_eq!(site.chosen()[0], site.far);
        let failing = site.routing.failing(&site.state, site.segment, &endpoint);
        assert_eq!(Vec::from_iter(failing.iter().map(|it| it.is_ejected)), [true, false]);
    }

    #[test]
    fn an_application_that_fails_everywhere_ejects_nobody() {
        let site = Site::new();
        site.report(site.near, Phase::Ejected);
        site.review();
        site.report(site.far, Phase::Ejected);
        assert_eq!([(); 3].map(|()| site.review()), [[0, 0], [0, 0], [2, 0]]);
        assert!(site.routing.lasting_failures().iter().all(|it| !it.is_ejected));
        assert_eq!(site.chosen(), [site.near; 2]);
    }
}
