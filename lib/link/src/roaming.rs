//! Notices when this machine has moved to another network, or has slept.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use selvedge_proto::clock::{awake_ms, boot_ms};

/// After a sleep of this length, brokers have begun to give this machine up.
const SLEPT_MIN: Duration = Duration::from_secs(3);

/// The way to a broker when a connection was opened.
pub(crate) struct Route {
    to: SocketAddr,
    from: Option<IpAddr>,
}

impl Route {
    pub(crate) fn to(to: SocketAddr) -> Self {
        Self { to, from: if to.ip().is_loopback() { None } else { source(to) } }
    }

    /// Returns true if a new connection would come from another address. Not while there is no route: it may come back.
    pub(crate) fn has_changed(&self) -> bool {
        self.from.is_some_and(|before| source(self.to).is_some_and(|now| before != now))
    }
}

/// Asks the routing table; sends nothing.
fn source(to: SocketAddr) -> Option<IpAddr> {
    Some(selvedge_proto::outbound::mark::udp_socket(to).ok()?.local_addr().ok()?.ip())
}

/// Compares the clock that counts sleep with the one that does not.
pub(crate) struct Wakes(u64, u64);

impl Wakes {
    pub(crate) fn new() -> Self {
        Self(awake_ms(), boot_ms())
    }

    /// Returns true if the machine has slept since the last call.
    pub(crate) fn has_slept(&mut self) -> bool {
        let Self(woken_ms, booted_ms) = std::mem::replace(self, Self::new());
        Duration::from_millis(self.1 - booted_ms) >= Duration::from_millis(self.0 - woken_ms) + SLEPT_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_that_the_machine_was_not_awake_counts_as_sleep() {
        let now = awake_ms();
        let mut slept = Wakes(now, boot_ms() - 5_000);
        assert!(slept.has_slept() && !slept.has_slept());
        assert!(!Wakes(now - 5_000, boot_ms() - 5_000).has_slept(), "a process that was merely stopped");
    }
}
