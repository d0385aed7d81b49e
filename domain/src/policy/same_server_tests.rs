//! A restriction covers the server under its other names and its addresses.

use super::*;
use crate::affected::Affected;
use crate::command::{Actor, Body, DnsAnswer, Locate};
use crate::name::Host;
use crate::rows::{Location, Transport};
use crate::segment::SegmentIndex;
use crate::testing::{self, Replica};

const HR: &str = "{kind: Segment, name: hr, hosts: [hr.corp.test], tcp: ['443'], connector_groups: [g]}";
const OTHERS: &str = "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}
---
{kind: Segment, name: wiki, hosts: [wiki.corp.test], tcp: ['443'], connector_groups: [g]}
---
{kind: Segment, name: corp, hosts: ['*.corp.test'], tcp: ['22', '443'], connector_groups: [g]}
---
{kind: Segment, name: lan, networks: [10.0.0.0/8], tcp: ['22', '443'], connector_groups: [g]}";
const DENY: &str = "{kind: Policy, name: stop, deny: {users: [ann], segments: [hr]}}";
const DENY_HOST: &str = r#"{kind: Policy, name: stop, cedar: 'forbid(principal, action, resource) when { context.observed.host == "hr.corp.test" };'}"#;
const HEADERS: &str = "{kind: PortalGroup, name: apps, hostname: apps.example.com}
---
{kind: WebApplication, name: hr, hostname: hr.example.com, portal_group: apps, segment: hr, \
  identity_headers: {directories: [d], user: X-User}}";
/// Each with the address that a name resolves to.
const WAYS: &str = "hr.corp.test:443 10.0.0.5:443 alias.corp.test:443=10.0.0.5 wiki.corp.test:443=10.0.0.5 \
                    10.0.0.5:22 10.0.0.6:443 other.corp.test:443=10.0.0.6";
const ELSEWHERE: &str = "10.0.0.5:22 10.0.0.6:443 other.corp.test:443=10.0.0.6";

struct Cluster {
    replica: Replica,
    ann: Id,
}

impl Cluster {
    fn new(restriction: &str) -> Self {
        let mut replica = Replica::new();
        let ann = replica.user("ann");
        let mut cluster = Self { replica, ann };
        cluster.replica.done(cluster.replica.owner(), testing::apply(testing::group_objects()));
        [HR, OTHERS, restriction].into_iter().for_each(|text| cluster.apply(text));
        cluster
    }

    fn apply(&mut self, text: &str) {
        self.replica.done(self.replica.owner(), testing::apply(testing::objects(text)));
    }

    fn locate(&mut self, name: &str, address: &str) {
        let answers = vec![DnsAnswer { name: name.into(), addresses: vec![address.into()] }];
        self.replica.changes = Default::default();
        self.replica.done(Actor::BROKER, Body::Locate(Locate { answers, ..Locate::default() }));
    }

    fn indexes(&self) -> (SegmentIndex, PolicyIndex) {
        (SegmentIndex::build(&self.replica.state), PolicyIndex::build(&self.replica.state))
    }

    fn explain(&self, way: &str, client_type: &str) -> Explanation {
        let (target, resolved) = way.split_once('=').unwrap_or((way, ""));
        let (host, port) = target.rsplit_once(':').unwrap();
        let endpoint =
            Endpoint { host: Host::parse(host).unwrap(), port: port.parse().unwrap(), transport: Transport::Tcp };
        let context =
            Context { resolved: resolved.parse().ok(), client_type: client_type.into(), ..Context::default() };
        let (segments, policies) = self.indexes();
        explain(
            &self.replica.state,
            &segments,
            &policies,
            &Request { principal: Principal::User(self.ann), endpoint, context },
        )
    }

    fn open_ways(&self, client_type: &str) -> String {
        Vec::from_iter(WAYS.split_whitespace().filter(|way| self.explain(way, client_type).allowed)).join(" ")
    }

    fn closures(&self) -> Vec<Closure> {
        let (segments, policies) = self.indexes();
        closures(&self.replica.state, &segments, &policies)
    }
}

#[test]
fn a_deny_or_disabling_covers_every_way_that_no_administrator_has_named() {
    for restriction in [DENY, DENY_HOST, &HR.replace("tcp:", "disabled: true, tcp:")] {
        let mut cluster = Cluster::new(restriction);
        assert!(cluster.open_ways("client").starts_with("10.0.0.5:443"), "{restriction}: nothing is resolved yet");
        cluster.locate("hr.corp.test", "10.0.0.5");
        // A host is denied on every port.
        let elsewhere = ELSEWHERE.trim_start_matches(if restriction == DENY_HOST { "10.0.0.5:22 " } else { " " });
        assert_eq!(cluster.open_ways("client"), format!("wiki.corp.test:443=10.0.0.5 {elsewhere}"), "{restriction}");
        let message = cluster.explain("10.0.0.5:443", "client").message;
        assert!(message.contains("this is also a server of `hr"), "{message}");

        cluster.apply(&HR.replace("tcp:", "shares_address: true, tcp:"));
        let open = cluster.open_ways("client");
        assert!(open.starts_with("10.0.0.5:443 alias.corp.test:443"), "{restriction}: {open}");
    }
}

#[test]
fn only_portals_reach_a_server_that_trusts_identity_headers() {
    let mut cluster = Cluster::new(HEADERS);
    assert!(!cluster.explain("hr.corp.test:443", "client").allowed);
    cluster.locate("hr.corp.test", "10.0.0.5");
    for client_type in ["client", "workload", crate::phone::CLIENT_TYPE] {
        assert_eq!(cluster.open_ways(client_type), ELSEWHERE, "{client_type}");
    }
    assert!(cluster.explain("hr.corp.test:443", "browser").allowed);
}

#[test]
fn a_denied_network_covers_a_name_before_any_session() {
    let mut cluster = Cluster::new("{kind: Policy, name: stop, deny: {users: [ann], segments: [lan]}}");
    cluster.locate("hr.corp.test", "10.0.0.5");
    assert!(!cluster.explain("hr.corp.test:443", "client").allowed);
}

#[test]
fn sessions_are_judged_again_only_if_a_new_address_is_near_a_restriction() {
    let mut cluster = Cluster::new(DENY);
    let mut affects_all = |name, address| {
        cluster.locate(name, address);
        let (segments, policies) = cluster.indexes();
        let mut affected = Affected::by(&cluster.replica.state, &cluster.replica.changes.events);
        affected.complete(&cluster.replica.state, &segments, &policies);
        affected.all
    };
    assert!(!affects_all("wiki.corp.test", "10.0.0.6"));
    assert!(affects_all("hr.corp.test", "10.0.0.5"));
    assert!(!affects_all("hr.corp.test", "10.0.0.5"));
}

#[test]
fn what_a_restriction_closes_is_listed_and_so_is_what_it_cannot() {
    let mut cluster = Cluster::new(DENY);
    assert_eq!(Vec::from_iter(cluster.closures()[0].uncovered.iter()), ["hr.corp.test"]);
    cluster.locate("hr.corp.test", "10.0.0.5");
    let [closure] = &cluster.closures()[..] else { panic!() };
    assert_eq!(
        (Vec::from_iter(closure.closes.iter().map(String::as_str)), closure.uncovered.len()),
        (vec!["corp", "lan"], 0)
    );

    let (segments, policies) = cluster.indexes();
    let watched =
        Vec::from_iter(WatchedName::all(&segments, &policies).map(|watched| (watched.name, watched.is_restricted)));
    assert_eq!(watched, [("hr.corp.test".to_owned(), true), ("wiki.corp.test".to_owned(), false)]);
}

#[test]
fn a_broker_that_is_behind_cannot_forget_an_address() {
    let mut cluster = Cluster::new(DENY);
    cluster.locate("hr.corp.test", "10.0.0.5");
    let present = revision(&cluster.replica.state);
    for (revision, left) in [(present - 1, 1), (present, 0)] {
        let unwatched = vec!["hr.corp.test".to_owned()];
        cluster.replica.done(Actor::BROKER, Body::Locate(Locate { unwatched, revision, ..Locate::default() }));
        assert_eq!(cluster.replica.state.rows::<Location>().count(), left);
    }
}
