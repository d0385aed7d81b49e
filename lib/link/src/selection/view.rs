//! What broker selection is told about a machine, and the choices that need no memory.

use std::collections::BTreeSet;
use std::time::Duration;

use selvedge_proto::control::{MoveReason, Resume};

/// A broker replaces another only if its round trip is shorter by at least this much and by a third.
const BETTER_BY: Duration = Duration::from_millis(5);

/// A machine at one moment. Brokers are named by node ID.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// The brokers of the signed list, in its order.
    pub listed: Vec<u64>,
    /// The brokers that are listed as draining.
    pub draining: BTreeSet<u64>,
    /// The brokers to which a session has requested a stream.
    pub demanded: BTreeSet<u64>,
    /// The brokers that carry sessions.
    pub in_use: BTreeSet<u64>,
    /// The attached control streams.
    pub streams: Vec<Stream>,
    /// A request is waiting for another stream.
    pub has_waiters: bool,
    /// A session is waiting for any broker.
    pub has_paused: bool,
    /// The brokers towards which this machine's address has changed since it attached.
    pub rerouted: BTreeSet<u64>,
    /// The machine has slept since the last view.
    pub has_slept: bool,
    /// The boot clock.
    pub boot_ms: u64,
}

/// An attached control stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stream {
    /// Its broker's node ID.
    pub node: u64,
    /// Smoothed round-trip time.
    pub rtt: Duration,
    /// How long it may rest; zero at a broker with few streams.
    pub rest: Duration,
    /// When its broker was started, on this machine's boot clock.
    pub started_ms: i64,
    /// It was closed, and is about to end.
    pub is_closed: bool,
    /// Its broker takes no new sessions.
    pub is_draining: bool,
    /// Its broker is silent, but may only be overloaded.
    pub is_in_doubt: bool,
    /// Its broker is about to lose its lease.
    pub is_lease_ending: bool,
    /// A request is waiting for its response.
    pub has_pending: bool,
}

/// Chooses the broker through which to resume a session. `preferred` is the best for its application; `avoid` comes last.
pub fn to_resume(streams: &[Stream], resume: &Resume, preferred: Option<u64>, avoid: Option<u64>) -> Option<u64> {
    let reason = resume.reason();
    let leaves = matches!(reason, MoveReason::BrokerDraining | MoveReason::LeaseEnding | MoveReason::BetterPath);
    let draining = streams.iter().find(|it| it.node == resume.from && reason == MoveReason::BrokerDraining);
    let able = streams.iter().filter(|it| it.is_usable() && !(leaves && it.node == resume.from));
    let best = able.min_by_key(|it| {
        // In a rolling upgrade, a broker that was started after the draining one has had its turn.
        let may_be_next = draining.is_some_and(|draining| it.started_ms <= draining.started_ms);
        let is_preferred = reason != MoveReason::BetterPath && Some(it.node) == preferred;
        (Some(it.node) == avoid, it.is_in_doubt, it.is_lease_ending, may_be_next, !is_preferred, it.rtt)
    });
    best.map(|it| it.node)
}

impl View {
    pub(super) fn stream(&self, node: u64) -> Option<&Stream> {
        self.streams.iter().find(|it| it.node == node)
    }

    pub(super) fn usable(&self) -> impl Iterator<Item = &Stream> {
        self.streams.iter().filter(|it| it.is_usable())
    }

    /// The longest rest that a usable stream is allowed.
    pub(super) fn rest(&self) -> Duration {
        self.usable().map(|it| it.rest).max().unwrap_or_default()
    }

    /// Only through a stream does a machine learn that a broker's lease was extended and its sessions may continue.
    pub(super) fn needs(&self, node: u64) -> bool {
        self.demanded.contains(&node) || self.in_use.contains(&node)
    }

    /// Returns true if no usable broker answers.
    pub(super) fn is_cut_off(&self) -> bool {
        self.usable().all(|it| it.is_in_doubt)
    }

    /// Returns true if a session is paused, or has no stream to its broker.
    pub(super) fn has_stranded(&self) -> bool {
        self.has_paused || self.in_use.iter().any(|node| self.stream(*node).is_none())
    }
}

impl Stream {
    fn is_usable(&self) -> bool {
        !self.is_closed && !self.is_draining
    }

    pub(super) fn is_resting(&self) -> bool {
        !self.rest.is_zero() && !self.is_lease_ending && !self.has_pending
    }
}

pub(super) fn is_much_better(new: Duration, old: Duration) -> bool {
    new + BETTER_BY < old && new * 3 < old * 2
}
