//! Seals the lines that a receiver got: after at most [`SEAL_LINES_MAX`] lines or [`SEAL_INTERVAL`], one more line
//! signs those before it.

use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::identity::Anchors;
use selvedge_proto::seal::{Digester, Seal, Signed};
use selvedge_proto::tls::Renewable;
use selvedge_storage::audit::{Journal, StreamId};
use serde_json::json;
use tokio::time::Instant;

use super::stream::BATCH_RECORDS;
use crate::encode::{Encoder, Entry, Message};
use crate::journal::SCHEMA_VERSION;

/// Most lines under one seal.
pub const SEAL_LINES_MAX: usize = 1_000;
/// Longest time until a line is sealed.
pub const SEAL_INTERVAL: Duration = Duration::from_secs(10);

/// Signs seals as this broker.
#[derive(Clone)]
pub struct Sealer {
    /// The broker's certificate and key.
    pub own: Renewable,
    /// Where its certificate comes from.
    pub anchors: Arc<Anchors>,
}

/// The lines of one stream that are not sealed yet.
pub(super) struct Open {
    stream: StreamId,
    from: u64,
    upto: u64,
    digests: Vec<[u8; 32]>,
    /// When the first line must be sealed.
    pub(super) due: Instant,
}

impl Open {
    pub(super) fn new(stream: StreamId, from: u64) -> Self {
        let upto = from.saturating_sub(1);
        Self { stream, from, upto, digests: Vec::new(), due: Instant::now() + SEAL_INTERVAL }
    }

    pub(super) fn stream(&self) -> StreamId {
        self.stream
    }

    /// Adds the lines that were sent of the records up to `upto`.
    pub(super) fn add<'a>(&mut self, upto: u64, lines: impl Iterator<Item = &'a Message>) {
        self.upto = upto;
        let mut digester = Digester::default();
        self.digests.extend(lines.map(|line| digester.digest(&line.text).unwrap_or_default()));
    }

    /// Returns true if another batch might not fit.
    pub(super) fn is_full(&self) -> bool {
        self.digests.len() + BATCH_RECORDS > SEAL_LINES_MAX
    }

    /// The last record; none if there were no lines, which need no seal.
    pub(super) fn covers(&self) -> (u64, bool) {
        (self.upto, !self.digests.is_empty())
    }

    /// Signs the lines. None if this broker's key cannot sign, which has been logged.
    pub(super) fn seal(self, by: &Sealer, journal: &Journal, encoder: &Encoder, now_ms: u64) -> Option<Message> {
        let Self { stream, from, upto, digests, .. } = self;
        let earlier = journal.ends().into_iter().rfind(|(other, _)| other.broker == stream.broker && *other < stream);
        let seal = Seal {
            stream: stream.to_string(),
            from,
            upto,
            count: 0,
            digest: String::new(),
            marks: String::new(),
            previous: earlier.map(|(stream, end)| format!("{stream}/{end}")),
            time_ms: now_ms,
        };
        let signed = Signed::new(&seal.of_lines(&digests), &by.own.now(), &by.anchors)
            .inspect_err(|error| tracing::error!(%error, "cannot sign the seal of an audit stream"))
            .ok()?;
        let mut record = json!({ "schema_version": SCHEMA_VERSION, "kind": "seal" });
        if let (Some(record), Ok(serde_json::Value::Object(signed))) =
            (record.as_object_mut(), serde_json::to_value(signed))
        {
            record.extend(signed);
        }
        encoder.encode_seal(Entry {
            id: format!("{stream}/{from}-{upto}"),
            stream: stream.to_string(),
            seq: upto,
            time_ms: now_ms,
            prev: String::new(),
            hash: String::new(),
            body: record.to_string().into(),
        })
    }
}
