//! The versions of the machines that are attached anywhere in the cluster. Brokers are asked on demand.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_domain::Id;
use selvedge_domain::rows::Broker;
use selvedge_proto::identity::Kind;
use selvedge_proto::relay::{BuildsReply, BuildsRequest, MachineBuild};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use crate::Edge;
use crate::registry::ends::End;

/// Keeps a reply below gRPC's 4 MiB even if every text has its maximum length.
const PAGE_MACHINES_MAX: usize = 2_000;
const PAGES_MAX: usize = 500;
const PAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// A list is reused for one second per this many machines.
const MACHINES_PER_CACHED_SECOND: usize = 5_000;

/// Which machines to list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FleetScope {
    /// Connectors, gateways, portals and agents.
    Servers,
    /// Clients too. One instance stands for each workload.
    All,
}

/// The attached machines of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Fleet {
    /// By the ID of the device, workload, connector, gateway, portal or agent.
    pub machines: BTreeMap<Id, MachineBuild>,
    /// Node IDs of the brokers that did not answer. Their machines may be missing.
    pub unanswered: Vec<u64>,
}

/// The last list of each scope. Locked while brokers are asked, so that callers share the work.
#[derive(Default)]
pub(crate) struct Cache {
    servers: tokio::sync::Mutex<Option<Cached>>,
    all: tokio::sync::Mutex<Option<Cached>>,
}

struct Cached {
    fleet: Weak<Fleet>,
    until: Instant,
}

impl Edge {
    /// Asks every broker for its machines. In a large cluster, the result may be some seconds old.
    pub async fn fleet(&self, scope: FleetScope) -> Arc<Fleet> {
        let mut cached = match scope {
            FleetScope::Servers => self.fleet.servers.lock().await,
            FleetScope::All => self.fleet.all.lock().await,
        };
        if let Some(fleet) = cached.as_ref().filter(|it| Instant::now() < it.until).and_then(|it| it.fleet.upgrade()) {
            return fleet;
        }
        let fleet = Arc::new(gather(self, scope).await);
        let until = Instant::now() + Duration::from_secs((fleet.machines.len() / MACHINES_PER_CACHED_SECOND) as u64);
        *cached = Some(Cached { fleet: Arc::downgrade(&fleet), until });
        // A timer owns the list, so that its memory is freed even if nobody asks again.
        let kept = fleet.clone();
        selvedge_proto::spawn(async move {
            sleep_until(until).await;
            drop(kept);
        });
        fleet
    }
}

async fn gather(edge: &Edge, scope: FleetScope) -> Fleet {
    let nodes: Vec<u64> = edge.ground.state().rows::<Broker>().filter(|it| !it.removed).map(|it| it.node).collect();
    let fleet = Mutex::new(Fleet::default());
    let results = futures::future::join_all(nodes.iter().map(|node| add_pages(edge, *node, scope, &fleet))).await;
    let mut fleet = fleet.into_inner();
    for (node, result) in nodes.into_iter().zip(results) {
        if let Err(status) = result {
            tracing::debug!(node, %status, "cannot list a broker's machines");
            fleet.unanswered.push(node);
        }
    }
    fleet
}

async fn add_pages(edge: &Edge, node: u64, scope: FleetScope, fleet: &Mutex<Fleet>) -> Result<(), Status> {
    let mut after = String::new();
    for _ in 0..PAGES_MAX {
        let request = BuildsRequest { node: edge.ground.node(), with_clients: scope == FleetScope::All, after };
        let BuildsReply { machines, next } = page(edge, node, request).await?;
        for machine in machines {
            let id = machine.id.parse().map_err(|_| Status::internal("malformed machine ID"))?;
            fleet.lock().add(id, machine);
        }
        if next.is_empty() {
            return Ok(());
        }
        after = next;
        tokio::task::yield_now().await;
    }
    Err(Status::resource_exhausted("too many machines"))
}

async fn page(edge: &Edge, node: u64, request: BuildsRequest) -> Result<BuildsReply, Status> {
    if node == edge.ground.node() {
        return Ok(own_page(edge, &request));
    }
    let relay = edge.ground.relay(node).filter(|_| edge.routing.alive(node));
    let mut relay = relay.ok_or_else(|| Status::unavailable("the broker is unreachable"))?;
    let reply = timeout(PAGE_TIMEOUT, relay.builds(request)).await;
    Ok(reply.map_err(|_| Status::deadline_exceeded("timed out"))??.into_inner())
}

pub(super) fn own_page(edge: &Edge, request: &BuildsRequest) -> BuildsReply {
    let ends = edge.ends.page(&request.after, request.with_clients, PAGE_MACHINES_MAX);
    BuildsReply {
        machines: ends.iter().map(|end| describe(edge, end)).collect(),
        next: ends.get(PAGE_MACHINES_MAX - 1).map_or_else(String::new, |last| last.presenter.clone()),
    }
}

fn describe(edge: &Edge, end: &End) -> MachineBuild {
    let reported = end.build.lock().clone();
    MachineBuild {
        id: end.subject.to_string(),
        has_sessions: end.kind() == Kind::Client && !edge.sessions.of_end(end).is_empty(),
        trouble: end.trouble.lock().clone(),
        stream: end.number,
        ..reported
    }
}

impl Fleet {
    /// The newest stream wins, because a broker may not have noticed a machine's restart yet.
    fn add(&mut self, id: Id, mut other: MachineBuild) {
        match self.machines.entry(id) {
            Entry::Vacant(entry) => _ = entry.insert(other),
            Entry::Occupied(entry) => {
                let newest = entry.into_mut();
                if newest.stream < other.stream {
                    std::mem::swap(newest, &mut other);
                }
                newest.has_sessions |= other.has_sessions;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_stream_gives_the_version_and_sessions_count_at_any_broker() {
        let seen = |stream, build: &str, has_sessions| MachineBuild {
            stream,
            build: build.to_owned(),
            has_sessions,
            ..MachineBuild::default()
        };
        let id = Id::new(1, 5);
        let mut reports = [seen(1, "1.0.0", false), seen(2, "1.1.0", true), seen(3, "1.1.0", false)];
        for _ in 0..reports.len() {
            let mut fleet = Fleet::default();
            reports.iter().for_each(|report| fleet.add(id, report.clone()));
            assert_eq!(fleet.machines[&id], seen(3, "1.1.0", true));
            reports.rotate_left(1);
        }
    }
}
