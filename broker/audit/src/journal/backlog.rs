//! Records of what has happened already wait in memory while the journal cannot be written. Once it can, a
//! `journal.gap` says for how long it could not, and what is lost.

use std::collections::VecDeque;
use std::time::Duration;

use selvedge_proto::jobs;
use selvedge_storage::audit::Ticket;
use tokio_util::sync::CancellationToken;

use super::{JournalGap, Log, Notes, Record, clipped, metrics};

/// Bytes of records that may wait.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// How often waiting records are tried again.
const INTERVAL: Duration = Duration::from_millis(250);
/// Records that are written at a time, which must fit into the journal's queue.
const BATCH_RECORDS: usize = 2_048;

/// Records that are not known to be durable.
#[derive(Default)]
pub(super) struct Backlog {
    /// Oldest first.
    waiting: VecDeque<Waiting>,
    bytes: usize,
    /// Set from the first failure until the journal has a record of it.
    pub(super) gap: Option<JournalGap>,
}

struct Waiting {
    body: Vec<u8>,
    /// `None` if the journal has refused it.
    ticket: Option<Ticket>,
}

impl Backlog {
    pub(super) fn new(gap: Option<JournalGap>) -> Self {
        gap.iter().for_each(announce);
        Self { gap, ..Self::default() }
    }

    /// Notes that the journal did not take a record.
    pub(super) fn failed(&mut self, error: &selvedge_storage::Error, now_ms: u64) -> &mut JournalGap {
        self.gap.get_or_insert_with(|| {
            let cause = std::error::Error::source(error).map(|cause| format!(": {cause}")).unwrap_or_default();
            let gap =
                JournalGap { since_ms: now_ms, error: clipped(&format!("{error}{cause}")), ..JournalGap::default() };
            announce(&gap);
            gap
        })
    }

    /// Keeps a record until it is durable.
    pub(super) fn push(&mut self, body: Vec<u8>, ticket: Option<Ticket>) {
        if self.bytes + body.len() <= WAITING_BYTES_MAX {
            self.bytes += body.len();
            self.waiting.push_back(Waiting { body, ticket });
        } else if let (None, Some(gap)) = (ticket, &mut self.gap) {
            gap.lost += 1;
        }
    }
}

fn announce(gap: &JournalGap) {
    tracing::warn!(code = "SE0201", error = gap.error, "cannot write an audit record; refusing new sessions");
    ::metrics::gauge!(metrics::UNWRITABLE).set(1.0);
}

impl Log {
    /// Writes the records that wait, and keeps the notes up to date, until `stop`.
    pub async fn catch_up(self, stop: CancellationToken) {
        let mut written = None;
        loop {
            let is_last = stop.run_until_cancelled(jobs::pause(INTERVAL)).await.is_none();
            while self.close_gap().await && self.write_waiting().await && is_last {}
            let notes = self.notes();
            if written.as_ref() != Some(&notes) {
                let root = self.journal().root().to_owned();
                let write = move || notes.write(&root).ok().map(|()| notes);
                written = tokio::task::spawn_blocking(write).await.ok().flatten();
            }
            if is_last {
                return;
            }
        }
    }

    /// What the next boot needs to know. To that, the records that wait are lost.
    fn notes(&self) -> Notes {
        let backlog = self.shared.backlog.lock();
        let refused = backlog.waiting.iter().filter(|waiting| waiting.ticket.is_none()).count() as u64;
        let error = "the broker stopped before it had written its queued records".to_owned();
        let unfinished = (refused > 0).then(|| JournalGap { since_ms: self.now_ms(), error, ..JournalGap::default() });
        let gap = backlog.gap.clone().or(unfinished).map(|gap| JournalGap { lost: gap.lost + refused, ..gap });
        drop(backlog);
        Notes { gap, checked: self.shared.changes.lock().checked }
    }

    /// Tries to record the gap, if there is one. Returns true if the journal can be written.
    async fn close_gap(&self) -> bool {
        let Some(gap) = self.failure() else { return true };
        let record = Record::JournalGap(JournalGap { until_ms: self.now_ms(), ..gap.clone() });
        // Otherwise, gaps would take the last bytes in which nothing else fits.
        if !self.has_room() {
            return false;
        }
        let Ok(Ok(ticket)) = record.to_json().map(|body| self.journal().append(self.now_ms(), &body)) else {
            return false;
        };
        if ticket.durable().await.is_err() {
            return false;
        }
        tracing::info!(lost = gap.lost, refused = gap.refused, "audit records can be written again");
        ::metrics::counter!(metrics::RECORDS, "kind" => record.kind()).increment(1);
        let mut backlog = self.shared.backlog.lock();
        // What was lost meanwhile gets a gap of its own.
        let rest = backlog.gap.take().map(|now| JournalGap { lost: now.lost - gap.lost, refused: 0, ..now });
        backlog.gap = rest.filter(|rest| rest.lost > 0);
        ::metrics::gauge!(metrics::UNWRITABLE).set(f64::from(u8::from(backlog.gap.is_some())));
        backlog.gap.is_none()
    }

    fn has_room(&self) -> bool {
        let journal = self.journal();
        journal.disk_bytes() < journal.quota_bytes() / 100 * 98
    }

    /// Forgets the records that are durable, and appends the others again. Returns true if there were others.
    async fn write_waiting(&self) -> bool {
        let mut taken = std::mem::take(&mut self.shared.backlog.lock().waiting);
        let (mut left, mut freed, mut appended) = (VecDeque::new(), 0, 0);
        while let Some(Waiting { body, ticket }) = taken.pop_front() {
            let outcome = match ticket {
                Some(ticket) => ticket.durable().await.map(|()| None),
                None if appended < BATCH_RECORDS => {
                    appended += 1;
                    self.journal().append(self.now_ms(), &body).map(Some)
                }
                None => {
                    left.push_back(Waiting { body, ticket: None });
                    continue;
                }
            };
            match outcome {
                Ok(None) => freed += body.len(),
                Ok(ticket) => left.push_back(Waiting { body, ticket }),
                Err(error) => {
                    self.shared.backlog.lock().failed(&error, self.now_ms());
                    left.push_back(Waiting { body, ticket: None });
                }
            }
        }
        let mut backlog = self.shared.backlog.lock();
        left.append(&mut backlog.waiting);
        backlog.waiting = left;
        backlog.bytes -= freed;
        appended > 0
    }
}
