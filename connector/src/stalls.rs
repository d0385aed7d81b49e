//! Notices when TCP cannot deliver what a session has sent.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use selvedge_proto::os::{RawSocket, retransmissions};
use tokio::time::sleep;

use super::Role;

/// How often a connection is examined while it has unacknowledged data.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// Tells a broker of each retransmission timeout on a hop to it. `sent` counts the session's bytes towards that broker.
///
/// Must be polled after the future that moves the bytes, and only while the hop is open.
pub(super) async fn watch_hop(role: &Role, broker: u64, socket: RawSocket, sent: &AtomicU64) -> Infallible {
    loop {
        more_sent(sent).await;
        sleep(LOOK_INTERVAL).await;
        let mut timeouts = 0;
        while let Some(next) = next_timeout(socket, timeouts).await {
            timeouts = next;
            role.health.note_stalled_hop(broker);
        }
    }
}

/// Waits for a retransmission timeout after the `seen` ones, and returns their number in a row. `None` once everything is
/// acknowledged.
pub(super) async fn next_timeout(socket: RawSocket, mut seen: u8) -> Option<u8> {
    loop {
        let timeouts = retransmissions(socket)?;
        if timeouts > std::mem::replace(&mut seen, timeouts) {
            return Some(timeouts);
        }
        sleep(LOOK_INTERVAL).await;
    }
}

/// Waits without a timer, so that an idle session costs nothing. It needs no waker: `sent` changes only while this task runs.
pub(super) async fn more_sent(sent: &AtomicU64) {
    let before = sent.load(Ordering::Relaxed);
    poll_fn(|_| if sent.load(Ordering::Relaxed) == before { Poll::Pending } else { Poll::Ready(()) }).await;
}
