//! The cluster as seen from this broker.

use std::collections::BTreeSet;

use ::metrics::gauge;
use openraft::Instant as _;
use serde::Serialize;

use crate::core::Core;
use crate::metrics::{
    ENFORCED_LAG_ENTRIES, LEADER, LEASE_LEFT_SECONDS, PEER_LAG_ENTRIES, PEER_SILENT_SECONDS, RESTORED_HELD,
    SNAPSHOT_AGE_SECONDS, TERM, TIME_SKEW_SECONDS,
};

/// The cluster as seen from this broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Status {
    /// The cluster's ID in hex.
    pub cluster_id: String,
    /// Epoch of the log.
    pub epoch: u32,
    /// This broker's node ID.
    pub node: u64,
    /// The leader's node ID.
    pub leader: Option<u64>,
    /// The current Raft term.
    pub term: u64,
    /// Index of the last entry in this broker's log.
    pub last_log: Option<u64>,
    /// Index up to which this broker's log is purged.
    pub purged: Option<u64>,
    /// Index of the last entry applied here.
    pub applied: Option<u64>,
    /// Index of the last entry enforced here.
    pub enforced: Option<u64>,
    /// Position of this broker's state.
    pub position: selvedge_domain::Id,
    /// Hash of this broker's state, in hex.
    pub state_hash: String,
    /// Version of the rules in force.
    pub version: u32,
    /// Voters and learners.
    pub members: Vec<Member>,
    /// A change of the voters is in progress: two sets of voters decide together.
    pub joint: bool,
    /// Time left on this broker's freshness lease, milliseconds.
    pub lease_left_ms: u64,
    /// Cluster time, milliseconds.
    pub now_ms: u64,
    /// A disk of this broker is nearly full.
    pub no_room: bool,
}

/// A voter or learner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Member {
    /// Node ID.
    pub node: u64,
    /// True for a voter, false for a learner.
    pub voter: bool,
    /// True for a voter whose promotion is not complete: the cluster still needs a majority of the earlier voters.
    pub promoting: bool,
    /// Index up to which its log is known to match the leader's; on the leader only.
    pub matched: Option<u64>,
    /// Entries by which it lags; on the leader only.
    pub lag_entries: Option<u64>,
    /// Time since it last answered, milliseconds: the leader's heartbeats, or on other brokers any call.
    pub last_contact_ms: Option<u64>,
    /// Whether it holds a freshness lease; `None` if it has not reported recently.
    pub has_lease: Option<bool>,
    /// The newest version of the rules that its build supports; `None` if it has not reported recently.
    pub version: Option<u32>,
    /// Its build.
    pub build: Option<String>,
    /// The broker through which this one reaches it, while the direct way is broken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<u64>,
}

pub(crate) fn status(core: &Core) -> Status {
    let metrics = core.metrics();
    let leads = metrics.current_leader == Some(core.node);
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    // In a joint configuration, the earlier voters come first.
    let settled = metrics.committed_membership_config.membership().get_joint_config().first();
    let member = |node: u64| {
        let own = leads && node == core.node;
        let matched = if own {
            metrics.last_log_index
        } else {
            let matched = metrics.replication.as_ref().and_then(|nodes| nodes.get(&node).copied().flatten());
            matched.map(|id| id.index)
        };
        let heard = metrics.heartbeat.as_ref().and_then(|nodes| nodes.get(&node).copied().flatten());
        let build = core.build_of(node);
        let silence = heard.map_or_else(|| core.dialer.links().to(node).silence(), |at| at.elapsed());
        let is_this = node == core.node;
        Member {
            node,
            voter: voters.contains(&node),
            promoting: voters.contains(&node) && settled.is_some_and(|settled| !settled.contains(&node)),
            matched,
            lag_entries: matched.filter(|_| leads).map(|at| metrics.last_log_index.unwrap_or(0).saturating_sub(at)),
            last_contact_ms: Some(if is_this { 0 } else { silence.as_millis() as u64 }),
            has_lease: if is_this { Some(core.lease.open()) } else { core.reported_by(node, |it| !it.no_lease) },
            version: build.as_ref().map(|build| build.version),
            build: build.map(|build| build.name),
            via: core.dialer.detours().to(node).map(|detour| detour.via),
        }
    };
    let state = core.published.state();
    let before = |next: u64| next.checked_sub(1);
    Status {
        cluster_id: hex::encode(core.cluster_id),
        epoch: state.position().epoch,
        node: core.node,
        leader: metrics.current_leader,
        term: metrics.current_term,
        last_log: metrics.last_log_index,
        purged: metrics.purged.map(|id| id.index),
        applied: before(*core.published.applied().borrow()),
        enforced: before(*core.enforced.borrow()),
        position: state.position(),
        state_hash: hex::encode(state.state_hash()),
        version: core.conversion.stored_version().unwrap_or(state.version()),
        joint: membership.get_joint_config().len() > 1,
        members: membership.nodes().map(|(node, _)| member(*node)).collect(),
        lease_left_ms: core.lease.left_ms(),
        now_ms: core.published.now_ms(),
        no_room: core.no_room.load(std::sync::atomic::Ordering::Relaxed),
    }
}

/// Updates the gauges whose values can be read at any time; call it a few times a second.
pub(crate) struct Gauges {
    /// Members that have gauges. These are set to 0 when a member leaves or this broker no longer leads.
    peers: BTreeSet<u64>,
    snapshot: Option<u64>,
    snapshot_at_ms: u64,
}

impl Gauges {
    pub(crate) fn new(core: &Core) -> Self {
        Self { peers: BTreeSet::new(), snapshot: None, snapshot_at_ms: core.clock.boottime_ms() }
    }

    pub(crate) fn set(&mut self, core: &Core) {
        let Status { node, leader, term, last_log, applied, enforced, members, lease_left_ms, now_ms, .. } =
            status(core);
        let seconds = |ms: u64| ms as f64 / 1_000.0;
        gauge!(LEADER).set(f64::from(u8::from(leader == Some(node))));
        gauge!(TERM).set(term as f64);
        gauge!(LEASE_LEFT_SECONDS).set(seconds(lease_left_ms));
        let (applied, enforced) = (applied.unwrap_or(0), enforced.unwrap_or(0));
        gauge!(ENFORCED_LAG_ENTRIES).set(applied.saturating_sub(enforced) as f64);
        let (wall_ms, boottime_ms) = (core.clock.wall_ms(), core.clock.boottime_ms());
        let skew = seconds(wall_ms.abs_diff(now_ms));
        gauge!(TIME_SKEW_SECONDS).set(if wall_ms < now_ms { -skew } else { skew });

        let held = core.published.state().cluster().is_some_and(|cluster| cluster.held_before_epoch != 0);
        gauge!(RESTORED_HELD).set(f64::from(u8::from(held)));
        let snapshot = core.metrics().snapshot.map(|id| id.index);
        if snapshot != self.snapshot {
            (self.snapshot, self.snapshot_at_ms) = (snapshot, boottime_ms);
        }
        gauge!(SNAPSHOT_AGE_SECONDS).set(seconds(boottime_ms.saturating_sub(self.snapshot_at_ms)));

        let others: Vec<Member> = members.into_iter().filter(|member| member.node != node).collect();
        for gone in self.peers.iter().filter(|peer| others.iter().all(|other| other.node != **peer)) {
            peer(*gone, 0.0, 0.0);
        }
        self.peers = others.iter().map(|other| other.node).collect();
        for other in others {
            // A member that has never answered lacks the whole log.
            let lag = if leader == Some(node) { other.lag_entries.or(last_log).unwrap_or(0) } else { 0 };
            let silent_ms = if leader == Some(node) { other.last_contact_ms.unwrap_or(0) } else { 0 };
            peer(other.node, lag as f64, seconds(silent_ms));
        }
    }
}

fn peer(node: u64, lag_entries: f64, silent_seconds: f64) {
    let node = node.to_string();
    gauge!(PEER_LAG_ENTRIES, "node" => node.clone()).set(lag_entries);
    gauge!(PEER_SILENT_SECONDS, "node" => node).set(silent_seconds);
}
