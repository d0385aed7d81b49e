//! Sends the inventory, flows and alerts to a broker, until one has stored them.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use selvedge_domain::agent::Report;
use selvedge_domain::rows::Inventory;
use selvedge_link::stream::Answer;
use selvedge_link::streams::Links;
use selvedge_proto::control::host_report::Content;
use selvedge_proto::control::{HostReport, from_end};
use tokio::sync::watch;
use tokio::time::timeout;

use super::guard::Guard;
use super::now_ms;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Flows and alerts in one message. Each has at most two programs of a few facts, so this fits into a control message.
const BATCH: usize = 16;

pub(super) struct Uplink {
    pub(super) links: Arc<Links>,
    pub(super) guard: Arc<Guard>,
    pub(super) inventory: watch::Receiver<Inventory>,
    /// Taken from the guard, and not yet stored.
    pub(super) unsent: Report,
    /// Failures so far, which select the broker.
    pub(super) failures: usize,
}

impl Uplink {
    /// Sends what is due. **Cancel safety:** nothing is lost, but something may be sent twice.
    pub(super) async fn send_due(&mut self) {
        if self.inventory.has_changed().unwrap_or_default() {
            let inventory = self.inventory.borrow_and_update().encode_to_vec();
            if !self.is_stored(Content::Inventory(inventory)).await {
                self.inventory.mark_changed();
            }
        }
        // While no broker takes them, they are counted in the guard, which has a bound.
        if self.unsent == Report::default() && self.guard.current.load().judge.has_rules() {
            self.unsent = self.guard.flows.lock().take(now_ms(), false);
        }
        self.flush().await;
    }

    /// Sends what has been taken from the guard.
    pub(super) async fn flush(&mut self) {
        while self.unsent != Report::default() {
            let Report { flows, alerts } = &self.unsent;
            let alerts: Vec<_> = alerts.iter().take(BATCH).cloned().collect();
            let batch = Report { flows: flows.iter().take(BATCH - alerts.len()).cloned().collect(), alerts };
            if !self.is_stored(Content::Records(serde_json::to_vec(&batch).unwrap_or_default())).await {
                return;
            }
            self.unsent.flows.drain(..batch.flows.len());
            self.unsent.alerts.drain(..batch.alerts.len());
        }
    }

    async fn is_stored(&mut self, content: Content) -> bool {
        let links = self.links.usable();
        let Some(link) = links.get(self.failures % links.len().max(1)) else { return false };
        let asked = link.ask(|request| from_end::Message::HostReport(HostReport { request, content: Some(content) }));
        let Ok(answer) = asked else { return false };
        let is_stored = matches!(timeout(ANSWER_TIMEOUT, answer).await, Ok(Ok(Answer::Stored(true))));
        self.failures += usize::from(!is_stored);
        is_stored
    }
}
