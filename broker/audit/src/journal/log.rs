use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use selvedge_storage::audit::{BODY_BYTES_MAX, Journal, StreamId, Ticket};

use super::backlog::Backlog;
use super::{AdminChange, JournalGap, Record};
use super::{Notes, metrics, retention};
use crate::witness::Changes;

/// Returns cluster time in milliseconds.
pub type TimeSource = Arc<dyn Fn() -> u64 + Send + Sync>;

/// An audit record could not be written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk failed or the quota is used up; new sessions are refused until it recovers.
    #[error("the audit log is not accepting records")]
    Journal(#[from] selvedge_storage::Error),
    /// The record cannot be encoded as JSON, which is a bug.
    #[error("cannot encode an audit record")]
    Encode(#[from] serde_json::Error),
}

/// Writes audit records of this broker's boot.
#[derive(Clone)]
pub struct Log {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    journal: Arc<Journal>,
    now_ms: TimeSource,
    pub(super) backlog: Mutex<Backlog>,
    pub(super) retention: Mutex<retention::Settings>,
    pub(crate) changes: Mutex<Changes>,
    pub(super) owes_lost: AtomicBool,
}

/// A record in the journal, durable once [`Appended::durable`] returns.
pub struct Appended {
    /// The record's ID, including its stream.
    pub id: String,
    ticket: Ticket,
    log: Log,
}

impl Appended {
    /// Its sequence number in this boot's stream.
    pub(crate) fn seq(&self) -> u64 {
        self.ticket.seq
    }

    /// Waits until this record and all earlier ones are on disk.
    pub async fn durable(self) -> Result<(), Error> {
        self.ticket.durable().await.map_err(|error| self.log.refuse(error))
    }
}

impl Log {
    /// Creates a log over this boot's journal; `now_ms` returns cluster time. [`Log::catch_up`] must run too.
    pub fn new(journal: Arc<Journal>, now_ms: TimeSource) -> Self {
        metrics::describe();
        let Notes { gap, checked } = Notes::read(journal.root());
        let (backlog, changes) = (Mutex::new(Backlog::new(gap)), Mutex::new(Changes::new(checked)));
        let owes_lost = journal.ends().keys().any(|stream| *stream != journal.stream()).into();
        Self { shared: Arc::new(Shared { owes_lost, journal, now_ms, backlog, retention: Mutex::default(), changes }) }
    }

    /// Appends the record of something that happens only once [`Appended::durable`] has returned.
    pub fn append(&self, record: &Record) -> Result<Appended, Error> {
        let ticket = self.try_append(record, &record.to_json()?).map_err(|error| self.refuse(error))?;
        Ok(Appended { id: format!("{}/{}", self.stream(), ticket.seq), ticket, log: self.clone() })
    }

    /// Appends such a record and waits until it is durable.
    pub async fn append_durable(&self, record: &Record) -> Result<(), Error> {
        self.append(record)?.durable().await
    }

    /// Records something that has happened: now, or once the journal can be written again.
    pub fn note(&self, record: &Record) {
        let Some(body) = body_of(record) else { return };
        let ticket = self.journal().append_unhurried(self.now_ms(), &body).inspect(|_| count(record));
        let mut backlog = self.shared.backlog.lock();
        let ticket = ticket.inspect_err(|error| _ = backlog.failed(error, self.now_ms())).ok();
        backlog.push(body, ticket);
    }

    /// Records a change or an attempt, and waits until that is durable or has failed. In the second case, the record is
    /// written later: by any broker if the change is in the cluster's log, otherwise by this one.
    pub async fn note_change(&self, change: AdminChange) {
        let position = change.completes();
        let records: Vec<Record> = change.into_parts().into_iter().map(Record::AdminChange).collect();
        let written = self.append_all(&records).await;
        let mut bodies = records.iter().filter_map(body_of);
        match (position, written) {
            (Some(position), Ok(())) => self.shared.changes.lock().written(position),
            // Too large to hand to another broker, which records it from the log instead.
            (Some(_), Err(_)) if records.len() > 1 => {}
            (Some(position), Err(_)) => {
                let left = bodies.next().and_then(|body| self.shared.changes.lock().unwritten(position, body));
                self.write_later(left);
            }
            (None, Ok(())) => {}
            (None, Err(_)) => self.write_later(bodies),
        }
    }

    /// Appends the records of one change, a few at a time so that they leave room for others, and waits until they are durable.
    pub async fn append_all(&self, records: &[Record]) -> Result<(), selvedge_storage::Error> {
        const AT_ONCE: usize = 32;
        let written = async {
            for some in records.chunks(AT_ONCE) {
                let tickets = some.iter().filter_map(|record| Some(self.try_append(record, &body_of(record)?)));
                for ticket in tickets.collect::<Vec<_>>() {
                    ticket?.durable().await?;
                }
            }
            Ok(())
        };
        written.await.inspect_err(|error| _ = self.shared.backlog.lock().failed(error, self.now_ms()))
    }

    /// Keeps records that the journal has refused.
    pub(crate) fn write_later(&self, bodies: impl IntoIterator<Item = Vec<u8>>) {
        bodies.into_iter().for_each(|body| self.shared.backlog.lock().push(body, None));
    }

    /// Since when and why the journal cannot be written, while that lasts.
    pub fn failure(&self) -> Option<JournalGap> {
        self.shared.backlog.lock().gap.clone()
    }

    /// Returns true if a request must be turned away because it could not be recorded, and counts it.
    pub fn turns_away(&self) -> bool {
        self.shared.backlog.lock().gap.as_mut().map(|gap| gap.refused += 1).is_some()
    }

    /// Returns true until the sessions that earlier boots left open have been recorded as lost.
    pub fn owes_lost_sessions(&self) -> bool {
        self.shared.owes_lost.load(Ordering::Acquire)
    }

    /// The journal itself, for readers.
    pub fn journal(&self) -> &Arc<Journal> {
        &self.shared.journal
    }

    /// This boot's stream.
    pub fn stream(&self) -> StreamId {
        self.journal().stream()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.shared.now_ms)()
    }

    fn try_append(&self, record: &Record, body: &[u8]) -> Result<Ticket, selvedge_storage::Error> {
        self.journal().append(self.now_ms(), body).inspect(|_| count(record))
    }

    fn refuse(&self, error: selvedge_storage::Error) -> Error {
        match error {
            selvedge_storage::Error::AuditRecordTooLarge { .. } => {
                tracing::warn!(%error, "cannot write an audit record")
            }
            _ => self.shared.backlog.lock().failed(&error, self.now_ms()).refused += 1,
        }
        error.into()
    }
}

fn count(record: &Record) {
    ::metrics::counter!(metrics::RECORDS, "kind" => record.kind()).increment(1);
}

/// A record as it is stored; `None` if it never can be, which is a bug.
fn body_of(record: &Record) -> Option<Vec<u8>> {
    let body = record.to_json().ok().filter(|body| body.len() <= BODY_BYTES_MAX);
    if body.is_none() {
        tracing::error!(kind = record.kind(), "cannot encode an audit record");
    }
    body
}
