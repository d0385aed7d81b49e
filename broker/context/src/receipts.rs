//! Audit records that say since when each broker enforces a change.

use std::sync::Arc;
use std::time::Duration;

use selvedge_api::change::OpenConnector;
use selvedge_broker_audit::{EnforceReceipt, Record};
use selvedge_cluster::{Done, Enforced, How};

use crate::change::ENFORCED_WAIT_MAX;
use crate::{BrokerContext, offline_receipts};

/// How long connectors that are attached get to confirm a change, once nobody waits for the result.
const CONNECTOR_WAIT: Duration = Duration::from_secs(5);

impl BrokerContext {
    /// Waits until a change is enforced, but no longer than `wait`, and records the receipts.
    pub(crate) async fn record_receipts(&self, done: &Done, wait: Duration) -> (Enforced, Vec<OpenConnector>) {
        let deadline = tokio::time::Instant::now() + wait;
        let enforced = self.cluster.enforced(done.position, wait).await;
        let open_connectors = offline_receipts::open(self, done, deadline).await;
        self.note_receipts(done, &enforced, &open_connectors);
        (enforced, open_connectors)
    }

    /// The same in the background, for a caller who has not asked to wait.
    pub(crate) fn record_receipts_later(self: &Arc<Self>, done: Done) {
        let context = self.clone();
        selvedge_proto::spawn(async move {
            let enforced = context.cluster.enforced(done.position, ENFORCED_WAIT_MAX).await;
            let deadline = tokio::time::Instant::now() + CONNECTOR_WAIT;
            context.note_receipts(&done, &enforced, &offline_receipts::open(&context, &done, deadline).await);
        });
    }

    fn note_receipts(&self, done: &Done, enforced: &Enforced, open_connectors: &[OpenConnector]) {
        for receipt in &enforced.receipts {
            // Not awaited: the receipt only confirms what is already in force.
            self.audit.note(&Record::EnforceReceipt(EnforceReceipt {
                position: done.position,
                broker: receipt.node,
                how: how_name(receipt.how).to_owned(),
                at_ms: receipt.at_ms,
                open_connectors: open_connectors.to_vec(),
            }));
        }
    }
}

pub(crate) fn how_name(how: How) -> &'static str {
    match how {
        How::Reported => "reported",
        How::LeaseOver => "lease_over",
    }
}
