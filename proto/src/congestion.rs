//! Requests BBR congestion control for single connections. CUBIC, the usual default, takes every lost packet for
//! congestion, and nearly stalls on a long, lossy path.
//!
//! **Invariant:** the machine's default is never changed, and a connection works without BBR.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::TcpStream;

use crate::os;

/// Pause after a failure: while the module is missing, each request of a privileged process waits for `modprobe`.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// On a shorter path, CUBIC sends over 100 Mbit/s even with 1 % loss, and BBR's pacing would only cost CPU.
const ROUND_TRIP_MIN: Duration = Duration::from_millis(1);

/// Like [`request_bbr`], unless the handshake has shown that the peer is near.
pub fn request_bbr_unless_near(stream: &TcpStream) {
    if os::lossless_round_trip(stream).is_none_or(|round_trip| round_trip >= ROUND_TRIP_MIN) {
        request_bbr(stream);
    }
}

/// Requests BBR for what this side sends. It must be connected already, or a route's `congctl` would take precedence.
pub fn request_bbr(stream: &TcpStream) {
    static FAILED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    if FAILED_AT.lock().is_some_and(|at| at.elapsed() < RETRY_AFTER) {
        return;
    }
    if let Err(error) = os::use_bbr(stream) {
        tracing::debug!(%error, "cannot use BBR congestion control");
        *FAILED_AT.lock() = Some(Instant::now());
    }
}

/// Why an unprivileged process cannot use BBR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MissingBbr {
    /// The kernel module is not loaded.
    #[error("BBR congestion control is not loaded, so packet loss makes sessions slow")]
    NotLoaded,
    /// Loading the module allows it, but an administrator has set a list without it.
    #[error("BBR congestion control is not allowed for unprivileged processes, so packet loss makes sessions slow")]
    NotAllowed,
}

impl MissingBbr {
    /// Checks this machine without loading anything; `None` if BBR is usable, or the system does not say.
    pub fn find() -> Option<Self> {
        Self::in_lists(&os::congestion_controls("available")?, &os::congestion_controls("allowed")?)
    }

    /// What an administrator should do.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::NotLoaded => "run `sudo modprobe tcp_bbr`, and add `tcp_bbr` to /etc/modules-load.d/selvedge.conf",
            Self::NotAllowed => "add `bbr` to the sysctl `net.ipv4.tcp_allowed_congestion_control`",
        }
    }

    fn in_lists(available: &str, allowed: &str) -> Option<Self> {
        let lacks_bbr = |list: &str| list.split_whitespace().all(|name| name != "bbr");
        if lacks_bbr(available) { Some(Self::NotLoaded) } else { lacks_bbr(allowed).then_some(Self::NotAllowed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bbr_must_be_loaded_and_allowed() {
        assert_eq!(MissingBbr::in_lists("reno cubic bbr2\n", "reno bbr2\n"), Some(MissingBbr::NotLoaded));
        assert_eq!(MissingBbr::in_lists("reno cubic bbr\n", "reno cubic\n"), Some(MissingBbr::NotAllowed));
        assert_eq!(MissingBbr::in_lists("reno cubic bbr\n", "reno bbr\n"), None);
    }
}
