//! The event journal as a stream: ordered, gap-free, in whole commands, with bookmarks.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use prost::Message as _;
use selvedge_domain::{Envelope, Id, State};
use selvedge_storage::state::JournalRow;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;

use crate::core::Core;
use crate::error::Error;
use crate::journal;
use crate::metrics::{WATCHERS, WATCHERS_CUT_TOTAL};

/// Bytes of events in one frame; a single larger event gets a frame of its own.
pub const FRAME_BYTES_MAX: usize = 1 << 20;
/// Bytes read from the journal at a time. All of them are decoded, even if the watcher wants only the first few.
const READ_BYTES: usize = 256 << 10;
/// Frames queued for a watcher. While the queue is full, the journal is read no further, and a watcher that takes none
/// for [`crate::Preset::watch_stall`] is disconnected and told where to resume.
pub const WATCH_QUEUE_FRAMES: usize = 4;

/// A piece of the event stream.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// Events of one command. A consumer applies them once it has received the `last` frame.
    Events {
        /// Position of the last event in the frame.
        position: Id,
        /// The events, in order.
        events: Vec<Envelope>,
        /// This is the last frame of its command.
        last: bool,
    },
    /// Everything up to a position was sent. Never falls between two frames of one command.
    Bookmark {
        /// The position.
        position: Id,
        /// Hash of the state there, against which a subscriber can check its own.
        state_hash: [u8; 32],
        /// Chained hash of all events up to there: `SHA-256(previous hash, bytes of the event)`.
        journal_hash: Vec<u8>,
    },
}

/// Returns the position of the first event at or after a time, or of the last event if all are older.
pub(crate) async fn first_since(core: &Arc<Core>, time_ms: u64) -> Result<Id, Error> {
    let forgotten = core.published.state().meta().journal_compacted;
    let store = core.store.clone();
    let find = move || journal::first_since(&store, time_ms).and_then(|seq| Ok((seq, store.journal_bounds()?)));
    let found = core.blocking.run(move || Ok(find()));
    let (seq, bounds) = found.await.map_err(Error::State)??;
    if seq == bounds.compacted + 1 && bounds.compacted > forgotten {
        // Events missing here may match as well.
        let brokers = journal::holders(core, bounds.compacted).await;
        return Err(Error::Elsewhere { upto: bounds.compacted, brokers });
    }
    Ok(Id::new(core.published.state().position().epoch, seq))
}

/// Streams events from a position on, then live ones without end, through a bounded queue. Epoch 0 stands for this
/// broker's epoch.
pub(crate) fn watch(core: Arc<Core>, from: Id) -> impl Stream<Item = Result<Frame, Error>> + Send + 'static {
    let (queue, queued) = mpsc::channel(WATCH_QUEUE_FRAMES);
    let (cut, was_cut) = oneshot::channel();
    let (tasks, stop) = (core.tasks.clone(), core.stop.clone());
    tasks.spawn(async move {
        let _counted = Counted::new();
        let stall_max = core.preset.watch_stall();
        let forwarded = forward(frames(core, from), from, queue, stall_max);
        let forwarded = stop.run_until_cancelled_owned(forwarded).await;
        if let Some(resume) = forwarded.flatten() {
            ::metrics::counter!(WATCHERS_CUT_TOTAL).increment(1);
            // The watcher may be gone.
            let _ = cut.send(Error::Slow { resume });
        }
    });
    let end = futures::stream::once(was_cut).filter_map(|cut| std::future::ready(cut.ok().map(Err)));
    ReceiverStream::new(queued).chain(end)
}

/// Forwards frames to the queue. Returns where to resume if the watcher is too slow.
async fn forward(
    frames: impl Stream<Item = Result<Frame, Error>>,
    from: Id,
    queue: mpsc::Sender<Result<Frame, Error>>,
    stall_max: Duration,
) -> Option<Id> {
    let (mut frames, mut resume) = (pin!(frames), from);
    loop {
        let frame = tokio::select! {
            () = queue.closed() => return None,
            frame = frames.next() => frame?,
        };
        // A consumer that applies whole commands discards one that it received in part.
        let whole = match &frame {
            Ok(Frame::Events { position, last: true, .. }) => Some(*position),
            _ => None,
        };
        match queue.send_timeout(frame, stall_max).await {
            Ok(()) => resume = whole.map_or(resume, |position| Id::new(position.epoch, position.seq + 1)),
            Err(mpsc::error::SendTimeoutError::Closed(_)) => return None,
            Err(mpsc::error::SendTimeoutError::Timeout(_)) => return Some(resume),
        }
    }
}

/// Counts one watcher while it exists.
struct Counted;

impl Counted {
    fn new() -> Self {
        ::metrics::gauge!(WATCHERS).increment(1.0);
        Self
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        ::metrics::gauge!(WATCHERS).decrement(1.0);
    }
}

/// How far a stream has got.
struct Cursor {
    core: Arc<Core>,
    states: watch::Receiver<Arc<State>>,
    /// `None` until the cluster is initialised.
    epoch: Option<u32>,
    next_seq: u64,
    ready: VecDeque<Frame>,
    /// The last frame sent, if any, completed its command.
    between_commands: bool,
    bookmarked: Option<Id>,
    ended: bool,
}

/// Streams events as the caller asks for them.
pub(crate) fn frames(core: Arc<Core>, from: Id) -> impl Stream<Item = Result<Frame, Error>> + Send + 'static {
    let cursor = Cursor {
        states: core.published.subscribe(),
        core,
        epoch: (from.epoch != 0).then_some(from.epoch),
        next_seq: from.seq.max(1),
        ready: VecDeque::new(),
        between_commands: true,
        bookmarked: None,
        ended: false,
    };
    futures::stream::unfold(cursor, |mut cursor| async {
        if cursor.ended {
            return None;
        }
        let next = cursor.next().await;
        match next {
            Ok(Some(frame)) => Some((Ok(frame), cursor)),
            Ok(None) => None,
            Err(error) => {
                cursor.ended = true;
                Some((Err(error), cursor))
            }
        }
    })
}

impl Cursor {
    async fn next(&mut self) -> Result<Option<Frame>, Error> {
        loop {
            let state = self.states.borrow_and_update().clone();
            let position = state.position();
            if state.is_initialised() && *self.epoch.get_or_insert(position.epoch) != position.epoch {
                return Err(Error::Reset { position });
            }
            if let Some(frame) = self.ready.pop_front() {
                if let Frame::Events { last, .. } = &frame {
                    self.between_commands = *last;
                }
                return Ok(Some(frame));
            }
            if self.next_seq <= position.seq {
                match self.read(&state).await {
                    // The disk is gone, and this broker will stop soon; the watcher continues at another one.
                    Err(Error::Storage(selvedge_storage::Error::Closed)) => return Ok(None),
                    read => read?,
                }
                continue;
            }
            if self.between_commands && self.next_seq == position.seq + 1 && self.bookmarked != Some(position) {
                self.bookmarked = Some(position);
                let (state_hash, journal_hash) = (state.state_hash(), state.meta().journal_hash);
                return Ok(Some(Frame::Bookmark { position, state_hash, journal_hash }));
            }
            tokio::select! {
                changed = self.states.changed() => if changed.is_err() { return Ok(None) },
                () = self.core.stop.cancelled() => return Ok(None),
            }
        }
    }

    /// Reads further events, up to the published position.
    async fn read(&mut self, state: &State) -> Result<(), Error> {
        let (store, from_seq) = (self.core.store.clone(), self.next_seq);
        let (upto_seq, forgotten) = (state.position().seq, state.meta().journal_compacted);
        if from_seq <= forgotten {
            return Err(Error::Compacted { upto: forgotten });
        }
        let rows = self.core.blocking.run(move || Ok(store.journal(from_seq, READ_BYTES)));
        let mut rows = match rows.await.map_err(Error::State)? {
            Err(selvedge_storage::Error::Compacted { upto }) => return Err(self.elsewhere(upto).await),
            rows => rows.map_err(Error::Storage)?,
        };
        rows.retain(|row| row.seq <= upto_seq);
        if rows.first().is_none_or(|row| row.seq != from_seq) {
            let upto = rows.first().map_or(upto_seq, |row| row.seq - 1);
            return Err(self.elsewhere(upto).await);
        }
        self.frame(rows)
    }

    /// Why rows are missing: either every broker has compacted them, or this one installed a snapshot, which has none.
    async fn elsewhere(&self, upto: u64) -> Error {
        let forgotten = self.core.published.state().meta().journal_compacted;
        if self.next_seq <= forgotten {
            return Error::Compacted { upto: forgotten };
        }
        Error::Elsewhere { upto, brokers: journal::holders(&self.core, self.next_seq).await }
    }

    fn frame(&mut self, rows: Vec<JournalRow>) -> Result<(), Error> {
        let mut events = Vec::new();
        let mut bytes = 0;
        for row in rows {
            let damaged = Error::Journal { seq: row.seq };
            if row.seq != self.next_seq {
                return Err(damaged);
            }
            let Ok(event) = Envelope::decode(&*row.bytes) else { return Err(damaged) };
            if !events.is_empty() && bytes + row.bytes.len() > FRAME_BYTES_MAX {
                self.push(std::mem::take(&mut events), false);
                bytes = 0;
            }
            bytes += row.bytes.len();
            let last = event.last;
            events.push(event);
            self.next_seq += 1;
            if last {
                self.push(std::mem::take(&mut events), true);
                bytes = 0;
            }
        }
        self.push(events, false);
        Ok(())
    }

    fn push(&mut self, events: Vec<Envelope>, last: bool) {
        if let Some(position) = events.last().and_then(|event| event.id) {
            self.ready.push_back(Frame::Events { position, events, last });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL_MAX: Duration = Duration::from_secs(30);

    /// Each command has three events.
    fn frames() -> impl Stream<Item = Result<Frame, Error>> {
        let frame = |seq| Ok(Frame::Events { position: Id::new(1, seq), events: Vec::new(), last: seq % 3 == 0 });
        futures::stream::iter((1..=20).map(frame))
    }

    #[tokio::test(start_paused = true)]
    async fn a_watcher_that_takes_nothing_is_disconnected_and_told_where_to_resume() {
        let (queue, mut queued) = mpsc::channel(WATCH_QUEUE_FRAMES);
        let resume = forward(frames(), Id::new(1, 1), queue, STALL_MAX).await;
        let mut last = 0;
        while let Some(frame) = queued.recv().await {
            let Ok(Frame::Events { position, .. }) = frame else { panic!("{frame:?}") };
            last = position.seq;
        }
        assert_eq!(last, WATCH_QUEUE_FRAMES as u64, "the queue is bounded, and what is in it is still delivered");
        assert_eq!(resume, Some(Id::new(1, 4)), "the first event of the partly delivered command");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_watcher_gets_everything_and_one_that_leaves_ends_its_stream() {
        let (queue, mut queued) = mpsc::channel(WATCH_QUEUE_FRAMES);
        let slowly = async {
            for _ in 0..20 {
                tokio::time::sleep(STALL_MAX - Duration::from_millis(1)).await;
                assert!(queued.recv().await.is_some());
            }
        };
        let (resume, ()) = tokio::join!(forward(frames(), Id::new(1, 1), queue, STALL_MAX), slowly);
        assert_eq!(resume, None);

        let (queue, queued) = mpsc::channel(WATCH_QUEUE_FRAMES);
        drop(queued);
        assert_eq!(forward(futures::stream::pending(), Id::new(1, 1), queue, STALL_MAX).await, None);
    }
}
