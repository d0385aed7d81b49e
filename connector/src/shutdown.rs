//! The end of a connector's process, after its drain.

use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_link::flush::flush;
use selvedge_proto::control::{HandingOver, from_end};
use selvedge_proto::frame::SessionCode;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::{CUT_TIMEOUT, Entry, Role};

/// How long a restart waits for sessions that are being opened, and how often it looks.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);
const OPENING_POLL: Duration = Duration::from_millis(10);

impl Role {
    /// Ends the sessions that no next process will continue, and tells their brokers why.
    pub(super) async fn wind_down(&self, is_restart: bool) {
        self.is_closing.store(true, Ordering::Release);
        let ending = || {
            let mut entries = self.entries();
            entries.retain(|entry| !(is_restart && entry.held.as_ref().is_some_and(|held| held.has_begun())));
            entries
        };
        if is_restart {
            for link in self.links.all() {
                if let Err(error) = link.try_send(from_end::Message::HandingOver(HandingOver {})) {
                    debug!(broker = link.broker.name, %error, "cannot announce the restart");
                }
            }
            let deadline = Instant::now() + OPENING_TIMEOUT;
            while ending().iter().any(|entry| entry.held.is_some()) && Instant::now() < deadline {
                sleep(OPENING_POLL).await;
            }
            self.successor.reports.cancel();
        }
        let entries = ending();
        entries.iter().for_each(|entry| entry.cut_for(SessionCode::ConnectorDraining));
        self.await_ends(entries).await;
        flush(self.links.all()).await;
    }

    /// Waits until these sessions have let go of their sockets, and all ends are reported or passed on.
    pub(super) async fn await_ends(&self, entries: Vec<Entry>) {
        self.reporting.close();
        let ended = async {
            for entry in entries {
                entry.done.cancelled().await;
            }
            self.reporting.wait().await;
        };
        if timeout(CUT_TIMEOUT, ended).await.is_err() {
            debug!("timed out waiting for the last sessions to be reported");
        }
    }
}
