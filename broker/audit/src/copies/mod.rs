//! Copies of audit journals on other brokers. Each broker sends its journal to one other as it grows; if it is lost, that
//! one delivers the rest (see `export::orphans`).
//!
//! **Invariant:** a broker's copy has only what that broker itself sent: the peer listener knows its callers.

mod send;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_cluster::Caller;
use selvedge_domain::Id;
use selvedge_proto::relay::copies_server::{self, CopiesServer};
use selvedge_proto::relay::{
    HeldReply, HeldRequest, HeldStream, RecordedReply, RecordedRequest, StoreReply, StoreRequest,
};
use selvedge_proto::state_file;
use selvedge_storage::audit::{Copy, Options, Record as StoredRecord, Stored, StreamId, delete_copied_before, streams};
use serde::{Deserialize, Serialize};
use tonic::{Request, Response, Status};

use crate::{Log, Record};
pub(super) use send::held;
pub use send::run;

/// Directory of the copies, next to the journal.
const DIR: &str = "audit-copies";
/// What this broker remembers about them.
const NOTES: &str = "notes.json";
/// A record names its kind this near to its start.
const KIND_WITHIN_BYTES: usize = 256;

/// The copies that this broker holds.
#[derive(Default)]
pub struct Copies {
    root: PathBuf,
    open: Mutex<BTreeMap<StreamId, Copy>>,
    notes: Mutex<Notes>,
}

/// What is known about copies, besides their records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Notes {
    /// Streams that were copied to their end, or whose missing end was reported.
    complete: BTreeSet<String>,
    /// The next record that a receiver needs, by stream and receiver: what the original's cursor was, and what this broker
    /// has delivered since.
    next: BTreeMap<String, BTreeMap<String, u64>>,
}

impl Copies {
    /// Opens the copies next to a journal.
    pub fn open(journal: &Path) -> Arc<Self> {
        let root = journal.with_file_name(DIR);
        let notes = state_file::or_report(state_file::json(&root.join(NOTES), state_file::REBUILT));
        Arc::new(Self { root, open: Mutex::default(), notes: Mutex::new(notes.unwrap_or_default()) })
    }

    /// Where the copies are.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The copied streams of a broker, each with the number of the record after its last one.
    pub fn of(&self, broker: u64) -> BTreeMap<StreamId, u64> {
        let mut open = self.open.lock();
        let streams = streams(&self.root).unwrap_or_default().into_iter().filter(|stream| stream.broker == broker);
        streams.filter_map(|stream| Some((stream, self.copy(&mut open, stream).ok()?.next_seq()))).collect()
    }

    /// The brokers whose journals are copied here.
    pub fn brokers(&self) -> BTreeSet<u64> {
        streams(&self.root).unwrap_or_default().into_iter().map(|stream| stream.broker).collect()
    }

    /// Returns true if a stream has been copied to its end, or the missing end was reported.
    pub fn is_complete(&self, stream: StreamId) -> bool {
        self.notes.lock().complete.contains(&stream.to_string())
    }

    /// Notes that nothing more will come of a stream.
    pub fn complete(&self, stream: StreamId) {
        self.note(|notes| {
            notes.complete.insert(stream.to_string());
        });
    }

    /// The next record of a stream that a receiver needs.
    pub fn next(&self, receiver: Id, stream: StreamId) -> u64 {
        let notes = self.notes.lock();
        notes.next.get(&stream.to_string()).and_then(|next| next.get(&receiver.to_string())).copied().unwrap_or(1)
    }

    /// Notes how far a receiver has acknowledged streams.
    pub fn delivered(&self, receiver: Id, moves: &BTreeMap<StreamId, u64>) {
        self.note(|notes| {
            for (stream, next_seq) in moves {
                let next = notes.next.entry(stream.to_string()).or_default().entry(receiver.to_string()).or_default();
                *next = (*next).max(*next_seq);
            }
        });
    }

    /// Deletes what no receiver needs, and the oldest records beyond each broker's share of `bytes_max`. `is_gone` says whether a
    /// broker will not write any more.
    pub fn sweep(&self, receivers: &[Id], bytes_max: u64, is_gone: impl Fn(u64) -> bool) {
        let mut newest_first = streams(&self.root).unwrap_or_default();
        newest_first.sort_by(|one, other| other.cmp(one));
        let bytes_max = bytes_max / self.brokers().len().max(1) as u64;
        let mut kept_bytes: BTreeMap<u64, u64> = BTreeMap::new();
        for stream in newest_first {
            let mut needed = receivers.iter().map(|receiver| self.next(*receiver, stream)).min().unwrap_or(u64::MAX);
            // A broker copies its earlier boots before the current one.
            let is_earlier = kept_bytes.contains_key(&stream.broker);
            let bytes = kept_bytes.entry(stream.broker).or_default();
            for segment in Stored::of(&self.root, stream).unwrap_or_default().iter().rev() {
                *bytes += segment.bytes;
                if *bytes > bytes_max {
                    needed = needed.max(segment.last_seq.map_or(u64::MAX, |last_seq| last_seq + 1));
                }
            }
            let mut open = self.open.lock();
            let Ok(next_seq) = self.copy(&mut open, stream).map(|copy| copy.next_seq()) else { continue };
            let is_over = needed >= next_seq && (is_earlier || self.is_complete(stream) && is_gone(stream.broker));
            match delete_copied_before(&self.root, stream, needed, is_over) {
                Ok(0) if is_over => {
                    open.remove(&stream);
                    self.note(|notes| {
                        notes.complete.remove(&stream.to_string());
                        notes.next.remove(&stream.to_string());
                    });
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, %stream, "cannot delete copied audit records"),
            }
        }
    }

    fn store(&self, stream: StreamId, records: Vec<Vec<u8>>, quota_bytes: u64) -> Result<u64, selvedge_storage::Error> {
        let mut open = self.open.lock();
        let copy = self.copy(&mut open, stream)?;
        copy.append(records, Options { quota_bytes, ..Options::default() })?;
        Ok(copy.next_seq())
    }

    fn copy<'a>(
        &self,
        open: &'a mut BTreeMap<StreamId, Copy>,
        stream: StreamId,
    ) -> Result<&'a mut Copy, selvedge_storage::Error> {
        use std::collections::btree_map::Entry;
        match open.entry(stream) {
            Entry::Occupied(copy) => Ok(copy.into_mut()),
            Entry::Vacant(place) => {
                let copy = Copy::open(&self.root, stream).or_else(|error| {
                    tracing::warn!(%error, %stream, "a copy of an audit stream is damaged; copying it again");
                    // Ignored: opening fails again.
                    let _ = std::fs::remove_dir_all(self.root.join(stream.to_string()));
                    Copy::open(&self.root, stream)
                })?;
                Ok(place.insert(copy))
            }
        }
    }

    /// Changes the notes, and stores them if they differ. Losing them only causes records to be delivered again.
    fn note(&self, change: impl FnOnce(&mut Notes)) {
        let mut notes = self.notes.lock();
        let before = notes.clone();
        change(&mut notes);
        if *notes == before {
            return;
        }
        let written = std::fs::create_dir_all(&self.root)
            .and_then(|()| std::fs::write(self.root.join(".notes"), serde_json::json!(*notes).to_string()))
            .and_then(|()| std::fs::rename(self.root.join(".notes"), self.root.join(NOTES)));
        if let Err(error) = written {
            tracing::warn!(%error, "cannot save the delivery position of copied audit records");
        }
    }
}

/// The copies' service on the peer listener.
pub struct CopiesService {
    copies: Arc<Copies>,
    log: Log,
}

impl CopiesService {
    /// Creates the service.
    pub fn new(copies: Arc<Copies>, log: Log) -> CopiesServer<Self> {
        CopiesServer::new(Self { copies, log }).max_decoding_message_size(2 * send::BATCH_BYTES)
    }
}

/// The position of the change that a copied record is about.
fn change_in(record: &[u8]) -> Option<Id> {
    // Most records are about sessions, and need not be parsed.
    const KIND: &[u8] = br#""kind":"admin.change""#;
    record.windows(KIND.len()).take(KIND_WITHIN_BYTES).find(|window| *window == KIND)?;
    match serde_json::from_slice(StoredRecord::parse(record.to_vec()).ok()?.body()).ok()? {
        Record::AdminChange(change) => change.completes(),
        _ => None,
    }
}

#[tonic::async_trait]
impl copies_server::Copies for CopiesService {
    async fn store(&self, request: Request<StoreRequest>) -> Result<Response<StoreReply>, Status> {
        let (copies, log, caller) = (self.copies.clone(), self.log.clone(), Caller::of(&request)?.node);
        let StoreRequest { boot, records, complete } = request.into_inner();
        let stream = StreamId { broker: caller, boot };
        let store = move || {
            let changes: Vec<Id> = records.iter().filter_map(|record| change_in(record)).collect();
            let next_seq = copies.store(stream, records, log.journal().quota_bytes())?;
            log.shared.changes.lock().safe(changes);
            if complete {
                copies.complete(stream);
            }
            Ok::<_, selvedge_storage::Error>(next_seq)
        };
        let stored = tokio::task::spawn_blocking(store).await.map_err(|error| Status::internal(error.to_string()))?;
        let next_seq = stored.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(StoreReply { next_seq }))
    }

    async fn recorded(&self, request: Request<RecordedRequest>) -> Result<Response<RecordedReply>, Status> {
        Caller::of(&request)?;
        let RecordedRequest { epoch, seqs } = request.into_inner();
        Ok(Response::new(self.log.shared.changes.lock().reply(epoch, &seqs)))
    }

    async fn held(&self, request: Request<HeldRequest>) -> Result<Response<HeldReply>, Status> {
        let copies = self.copies.clone();
        Caller::of(&request)?;
        let broker = request.into_inner().broker;
        let held = tokio::task::spawn_blocking(move || copies.of(broker)).await;
        let held = held.map_err(|error| Status::internal(error.to_string()))?;
        let streams = held.into_iter().map(|(stream, next_seq)| HeldStream { boot: stream.boot, next_seq }).collect();
        Ok(Response::new(HeldReply { streams }))
    }
}
