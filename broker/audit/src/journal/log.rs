use std::sync::Arc;

use selvedge_storage::audit::{Journal, StreamId, Ticket};

use super::metrics;
use super::record::Record;

/// Returns cluster time in milliseconds.
pub type TimeSource = Arc<dyn Fn() -> u64 + Send + Sync>;

/// An audit record could not be written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk failed or the quota is used up; new sessions are denied until it recovers.
    #[error("the audit journal does not accept records")]
    Journal(#[from] selvedge_storage::Error),
    /// The record cannot be encoded as JSON, which is a bug.
    #[error("cannot encode an audit record")]
    Encode(#[from] serde_json::Error),
}

/// Writes audit records of this broker's boot.
#[derive(Clone)]
pub struct Log {
    journal: Arc<Journal>,
    now_ms: TimeSource,
}

/// A record in the journal, durable once [`Appended::durable`] returns.
pub struct Appended {
    /// The record's ID, including its stream.
    pub id: String,
    ticket: Ticket,
}

impl Appended {
    /// Waits until this record and all earlier ones are on disk.
    pub async fn durable(self) -> Result<(), Error> {
        Ok(self.ticket.durable().await?)
    }
}

impl Log {
    /// Creates a log over this boot's journal; `now_ms` returns cluster time.
    pub fn new(journal: Arc<Journal>, now_ms: TimeSource) -> Self {
        metrics::describe();
        Self { journal, now_ms }
    }

    /// Appends a record to the chain. It is durable only once [`Appended::durable`] returns.
    pub fn append(&self, record: &Record) -> Result<Appended, Error> {
        let appended = self.try_append(record);
        match &appended {
            Ok(_) => ::metrics::counter!(metrics::RECORDS, "kind" => record.kind()).increment(1),
            Err(error) => {
                tracing::warn!(code = "SE0201", %error, kind = record.kind(), "cannot write an audit record");
            }
        }
        appended
    }

    /// Appends a record to the chain and waits until it is durable.
    pub async fn append_durable(&self, record: &Record) -> Result<(), Error> {
        self.append(record)?.durable().await
    }

    /// The journal itself, for readers.
    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// This boot's stream.
    pub fn stream(&self) -> StreamId {
        self.journal.stream()
    }

    fn try_append(&self, record: &Record) -> Result<Appended, Error> {
        let ticket = self.journal.append((self.now_ms)(), &record.to_json()?)?;
        Ok(Appended { id: format!("{}/{}", self.journal.stream(), ticket.seq), ticket })
    }
}
