//! Tells receivers that this broker has no quorum.
//!
//! **Invariant:** without a lease, this record is all that a receiver gets: the receiver may have been deleted meanwhile.
//! It moves no cursor, so it is sent again in its place, byte-identical, once the lease is back.

use std::sync::Arc;

use selvedge_domain::rows::Receiver;
use selvedge_storage::audit::Record as Stored;

use super::trial::TRIAL_TIMEOUT;
use super::{Error, Exporter};
use crate::Record;

impl Exporter {
    /// Appends the record of an outage, and has it sent ahead of the records that wait for the lease.
    pub async fn announce_outage(&self, record: &Record) {
        let Ok(appended) = self.log.append(record) else { return self.log.note(record) };
        let (journal, seq) = (self.log.journal().clone(), appended.seq());
        if appended.durable().await.is_err() {
            return self.log.note(record);
        }
        let read = move || journal.reader_of_kept(journal.stream(), seq).and_then(|mut it| it.read_next());
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(Some(stored))) => *self.outage.lock() = Some(Arc::new(stored)),
            _ => tracing::warn!("cannot read the record of the outage; receivers get it once the quorum is back"),
        }
    }

    /// Stops announcing the outage.
    pub fn end_outage(&self) {
        self.outage.lock().take();
    }

    /// Sends the record of the current outage, unless its sequence number is in `sent`.
    pub(super) async fn send_outage(&self, receiver: &Receiver, sent: &mut Option<u64>) {
        let outage = self.outage.lock().clone();
        let Some(outage) = outage.filter(|it| *sent != Some(it.seq)) else { return };
        match tokio::time::timeout(TRIAL_TIMEOUT, self.send_record(receiver, &outage)).await {
            // Some receivers acknowledge only after a while, and have the record all the same.
            Ok(Ok(())) | Err(_) => *sent = Some(outage.seq),
            Ok(Err(error)) => {
                tracing::debug!(receiver = receiver.name, error = error.text(), "cannot report the outage")
            }
        }
    }

    async fn send_record(&self, receiver: &Receiver, record: &Stored) -> Result<(), Error> {
        match self.encoder(&receiver.spec())?.encode(record.into()) {
            Some(message) => self.send_apart(receiver, &[message]).await,
            None => Ok(()),
        }
    }
}
