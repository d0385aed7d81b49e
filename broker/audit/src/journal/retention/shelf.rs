//! The journal's segments, and who still needs them.

use selvedge_domain::State;
use selvedge_domain::rows::Receiver;
use selvedge_storage::Error;
use selvedge_storage::audit::{Journal, Stored, StreamId, streams};

use crate::encode::is_complete;
use crate::export::cursor;

pub(super) struct Shelf {
    /// Oldest first.
    pub(super) segments: Vec<Segment>,
    /// A receiver gets everything, so the journal is not the only place where a delivered record is.
    pub(super) has_complete_receiver: bool,
}

pub(super) struct Segment {
    pub(super) stored: Stored,
    /// A receiver lacks one of its records.
    pub(super) is_awaited: bool,
}

impl Shelf {
    pub(super) fn of(state: &State, journal: &Journal) -> Result<Self, Error> {
        let (receivers, ends) = (receivers(state), journal.ends());
        let mut streams = streams(journal.root())?;
        // Streams under another node ID are from before a restore.
        streams.sort_by_key(|stream| (stream.broker == journal.stream().broker, *stream));
        let mut segments = Vec::new();
        for stream in streams {
            let needed_from = needed_from(state, &receivers, journal, stream);
            segments.extend(Stored::of(journal.root(), stream)?.into_iter().map(|stored| {
                let last_seq = stored.last_seq.or(ends.get(&stream).copied()).unwrap_or(u64::MAX);
                Segment { is_awaited: needed_from.is_some_and(|from| from <= last_seq), stored }
            }));
        }
        Ok(Self { segments, has_complete_receiver: receivers.iter().any(|receiver| is_complete(&receiver.spec())) })
    }
}

/// The first record of a stream that a receiver waits for. A broker delivers only its own streams, not restored ones.
pub(super) fn needed_from(state: &State, receivers: &[Receiver], journal: &Journal, stream: StreamId) -> Option<u64> {
    if stream.broker != journal.stream().broker {
        return None;
    }
    receivers.iter().map(|receiver| cursor(state, receiver.id(), stream)).min()
}

/// The receivers that records are kept for. Messages to people are of no use late.
pub(crate) fn receivers(state: &State) -> Vec<Receiver> {
    state.rows::<Receiver>().filter(|receiver| !receiver.spec().format().is_for_people()).collect()
}
