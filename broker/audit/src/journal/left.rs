//! What earlier boots of this broker have recorded, and the ends of sessions that they owe because they were killed.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_domain::Id;
use selvedge_storage::audit::StreamId;

use super::{About, Log, Record, SessionLost};

/// A boot whose records span more than this has already written what earlier boots owed.
const SETTLED_MS: u64 = 5 * 60_000;
/// Longest time between a change's commit and its record; the two timestamps come from different brokers.
const UNDER_WAY_MS: u64 = 60_000;

/// Contents of the streams of earlier boots, as far back as records may be missing.
#[derive(Default)]
pub(crate) struct Left {
    /// Sessions without a close record, with the stream that holds their open record.
    open: BTreeMap<String, (StreamId, About)>,
    /// Sessions already recorded as lost, each with the stream in which it was.
    lost: BTreeSet<(String, String)>,
    /// Positions of the changes that have a record.
    pub(crate) recorded: BTreeSet<Id>,
    /// Records from before this time were not read.
    pub(crate) since_ms: u64,
}

/// Counts a leg of a session.
fn begin(open: &mut BTreeMap<String, (i64, About)>, session: String, about: About) {
    let (legs, _) = open.entry(session).or_insert((0, about));
    *legs = (*legs).max(0) + 1;
}

impl Left {
    /// Reads the streams of earlier boots on this disk, newest first, and at least back to a time. Blocks.
    pub(crate) fn read(log: &Log, back_to_ms: u64) -> Self {
        let own = log.stream();
        let mut left = Self::default();
        let mut streams = selvedge_storage::audit::streams(log.journal().root()).unwrap_or_default();
        streams.retain(|stream| stream.broker == own.broker && stream.boot < own.boot);
        streams.sort();
        for stream in streams.into_iter().rev() {
            if let Some((first_ms, last_ms)) = left.take(log, stream)
                && last_ms.saturating_sub(first_ms) > SETTLED_MS
                && first_ms <= back_to_ms
            {
                left.since_ms = last_ms - UNDER_WAY_MS;
                break;
            }
        }
        left
    }

    /// Reads a stream; returns the times of its first and last records.
    fn take(&mut self, log: &Log, stream: StreamId) -> Option<(u64, u64)> {
        let mut span: Option<(u64, u64)> = None;
        let mut open = BTreeMap::new();
        let mut reader = log.journal().reader_of_kept(stream, 1).ok()?;
        while let Ok(Some(stored)) = reader.read_next() {
            span = Some((span.map_or(stored.time_ms, |(first_ms, _)| first_ms), stored.time_ms));
            match serde_json::from_slice(stored.body()) {
                Ok(Record::SessionOpen(record)) => begin(&mut open, record.session, record.about),
                Ok(Record::SessionMove(record)) if record.reason == super::SessionMove::CONNECTOR_FAILED => {
                    let decision = record.decision;
                    open.entry(decision.session).and_modify(|(_, about)| *about = decision.about);
                }
                Ok(Record::SessionMove(record)) => begin(&mut open, record.decision.session, record.decision.about),
                // A session that moves within one broker has its next leg before the last one is over.
                Ok(Record::SessionTraffic(record)) if record.left => {
                    open.entry(record.session).and_modify(|(legs, _)| *legs -= 1);
                }
                Ok(Record::SessionClose(record)) => drop(open.remove(&record.session)),
                Ok(Record::SessionLost(record)) => drop(self.lost.insert((record.session, record.stream))),
                Ok(Record::AdminChange(record)) => self.recorded.extend(record.completes()),
                _ => {}
            }
        }
        let open = open
            .into_iter()
            .filter(|(session, (legs, _))| *legs > 0 && !self.lost.contains(&(session.clone(), stream.to_string())));
        self.open.extend(open.map(|(session, (_, about))| (session, (stream, about))));
        span
    }

    /// Writes a `session.lost` record for each session without an end.
    pub(crate) fn record_sessions(&mut self, log: &Log) {
        for (session, (stream, about)) in std::mem::take(&mut self.open) {
            let lost = SessionLost { session, about: Some(about), stream: stream.to_string() };
            log.note(&Record::SessionLost(Box::new(lost)));
        }
        log.shared.owes_lost.store(false, std::sync::atomic::Ordering::Release);
    }
}
