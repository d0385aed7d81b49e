//! Replaces a session whose path has failed before its connector received `Start`. The program keeps its connection.
//!
//! **Invariant:** bytes are sent in a second session only after the connector has said that the first never started, and never will.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use selvedge_link::clock::unix_ms;
use selvedge_proto::control::{Opened, Resume};
use selvedge_proto::frame::SessionCode;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::attempt::{self, Failure, First, RETRY};
use super::hop::Hop;
use super::source::Wish;
use super::{Client, Error};

/// How long a failed session waits to learn whether it had started.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Reopen {
    is_started: Arc<AtomicBool>,
    connector: String,
    /// Names the session to [`give_up`].
    id: u64,
}

impl Reopen {
    /// Watches a session's first hop.
    pub(super) fn new(opened: &Opened, hop: &mut Hop) -> Self {
        let id = hop.spare_id.unwrap_or(hop.session as u64);
        Self { is_started: hop.watch_start(), connector: opened.connector.clone(), id }
    }

    /// Opens a session in the place of the failed one, unless the application may have received bytes.
    pub(super) async fn run(&self, client: &Client, wish: &Wish) -> Option<First> {
        if self.is_started.load(Ordering::Relaxed) {
            return None;
        }
        let reopening = async {
            timeout(ASK_TIMEOUT, give_up(client, wish, &self.connector, self.id)).await.ok()?.then_some(())?;
            let opened = attempt::open_again(client, wish).await;
            opened.inspect_err(|error| debug!(%error, "cannot replace a session that never started")).ok()
        };
        client.0.shutdown.run_until_cancelled(reopening).await.flatten()
    }
}

/// Tells a connector that a session was given up, until it responds. Returns true if the session had not started.
///
/// `id` is that of the session's spare hop, or else the low 64 bits of its own.
pub(super) async fn give_up(client: &Client, wish: &Wish, connector: &str, id: u64) -> bool {
    let session = u128::from(id).to_be_bytes().to_vec();
    let resume = Resume { session, connector: connector.to_owned(), started_ms: unix_ms(), ..Resume::default() };
    let wish = Wish { resume: Some(resume), ..wish.clone() };
    let mut retry = RETRY;
    let mut avoid = None;
    loop {
        avoid = match attempt::attempt(client, &wish, avoid).await {
            Err(Failure::Retry(node, _)) => Some(node),
            Err(Failure::Final(Error::Detached(_) | Error::Busy { .. } | Error::Overloaded { .. })) => None,
            other => return matches!(other, Err(Failure::Final(Error::Session { code: SessionCode::NoSpare, .. }))),
        };
        sleep(retry.fail_with_jitter(rand::random())).await;
    }
}
