//! UDP has no handshake to race, so each session learns from earlier ones which of a name's addresses to avoid.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long other addresses are preferred.
const AVOIDED_FOR: Duration = Duration::from_secs(600);
/// How soon an address is tried again if the others are closed too.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// Addresses that are remembered; beyond that, all are forgotten.
const ADDRESSES_MAX: usize = 4_096;

/// When each address last refused a datagram. Clones share their contents.
#[derive(Clone, Default)]
pub struct ClosedPorts(Arc<Mutex<HashMap<SocketAddr, Instant>>>);

impl ClosedPorts {
    pub(super) fn note(&self, address: SocketAddr) {
        let mut closed = self.0.lock();
        if closed.len() >= ADDRESSES_MAX {
            closed.clear();
        }
        closed.insert(address, Instant::now());
    }

    /// The first address that is not avoided, or else the one with the oldest refusal.
    pub(super) fn best(&self, addresses: &[SocketAddr]) -> Option<SocketAddr> {
        addresses.iter().copied().min_by_key(|address| self.refusal(*address, AVOIDED_FOR))
    }

    pub(super) fn is_any_worth_trying(&self, addresses: &[SocketAddr]) -> bool {
        addresses.iter().any(|address| self.refusal(*address, RETRY_AFTER).is_none())
    }

    fn refusal(&self, address: SocketAddr, within: Duration) -> Option<Instant> {
        self.0.lock().get(&address).copied().filter(|at| at.elapsed() < within)
    }
}
