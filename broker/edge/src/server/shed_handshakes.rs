//! Handshakes that admission control has shed.
//!
//! A few a second go ahead anyway, so that agents and clients still attach during a long overload. The others are left to
//! time out: machines take a closed connection for TLS inspection, and would return at once in a WebSocket, which costs
//! more.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

use super::listener::{HANDSHAKE_TIMEOUT, PENDING_MAX};

/// Time between those that go ahead.
const INTERVAL: Duration = Duration::from_millis(40);
/// Longest wait for a turn. It leaves the caller time to finish.
const WAIT_MAX: Duration = Duration::from_millis(1_500);

pub(super) struct ShedHandshakes {
    next_turn: Mutex<Instant>,
    /// Connections that are left to time out; further ones are closed.
    ignored: Semaphore,
}

impl Default for ShedHandshakes {
    fn default() -> Self {
        Self { next_turn: Mutex::new(Instant::now()), ignored: Semaphore::new(PENDING_MAX) }
    }
}

impl ShedHandshakes {
    /// Waits for a turn. Returns false at once if none is free in time.
    pub(super) async fn wait_for_turn(&self) -> bool {
        let now = Instant::now();
        let turn = {
            let mut next_turn = self.next_turn.lock();
            let turn = now.max(*next_turn);
            if turn > now + WAIT_MAX {
                return false;
            }
            *next_turn = turn + INTERVAL;
            turn
        };
        sleep_until(turn).await;
        true
    }

    /// Keeps a connection open until its caller gives up.
    pub(super) async fn ignore(&self, mut socket: impl AsyncRead + Unpin) {
        if let Ok(_place) = self.ignored.try_acquire() {
            // Every outcome means that the connection can be closed.
            let _ = timeout(HANDSHAKE_TIMEOUT, socket.read_u8()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_few_handshakes_of_a_storm_go_ahead_before_their_callers_give_up() {
        let shed = ShedHandshakes::default();
        let begun = Instant::now();
        let turns = join_all((0..1_000).map(|_| shed.wait_for_turn())).await;
        assert_eq!(turns.into_iter().filter(|has_turn| *has_turn).count(), 38);
        assert!(begun.elapsed() <= WAIT_MAX);
        assert!(shed.wait_for_turn().await);
    }

    #[tokio::test(start_paused = true)]
    async fn an_ignored_connection_stays_open_until_its_caller_leaves() {
        let shed = ShedHandshakes::default();
        let (caller, socket) = tokio::io::duplex(1);
        let mut ignored = std::pin::pin!(shed.ignore(socket));
        assert!(timeout(Duration::from_secs(4), &mut ignored).await.is_err());
        drop(caller);
        assert!(futures::poll!(ignored).is_ready());
    }
}
