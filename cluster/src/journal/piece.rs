//! Receives a piece of another broker's journal, and checks that its chain ends in a known hash.

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use selvedge_domain::Envelope;
use selvedge_domain::limits::JOURNAL_MARK_EVERY;
use selvedge_proto::peer as wire;
use selvedge_storage::state::JournalRow;
use tonic::{Status, Streaming};

use crate::core::Core;
use crate::error::Error;
use crate::peers::dial::Purpose;

/// Timeout for the next part of a piece.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// A piece that is arriving.
pub(crate) struct Piece {
    /// The last row before it.
    pub after_seq: u64,
    /// The journal's hash there.
    pub hash_before: Vec<u8>,
    node: u64,
    parts: Streaming<wire::JournalPart>,
    /// The last row so far, and the hash after it.
    reached: (u64, Vec<u8>),
    /// The same for the whole piece.
    end: (u64, Vec<u8>),
}

/// A row, and the journal's hash after it.
pub(crate) struct Chained {
    pub row: JournalRow,
    pub hash: [u8; 32],
}

impl Chained {
    /// The hash, if it is one of those that are stored.
    pub fn mark(&self) -> Option<(u64, [u8; 32])> {
        self.row.seq.is_multiple_of(JOURNAL_MARK_EVERY).then_some((self.row.seq, self.hash))
    }
}

impl Piece {
    /// Asks for the piece that ends at a row with a hash. `None` if that broker lacks the row.
    pub async fn ask(core: &Arc<Core>, node: u64, upto_seq: u64, hash: Vec<u8>) -> Result<Option<Self>, Error> {
        let mut client = core.peer_client(node, Purpose::Snapshot);
        let mut parts = in_time(node, client.journal(wire::JournalRequest { upto_seq })).await?.into_inner();
        let first = in_time(node, parts.message()).await?.filter(|first| (1..=upto_seq).contains(&first.from_seq));
        Ok(first.map(|wire::JournalPart { from_seq, hash_before, .. }| Self {
            after_seq: from_seq - 1,
            reached: (from_seq - 1, hash_before.clone()),
            hash_before,
            node,
            parts,
            end: (upto_seq, hash),
        }))
    }

    /// Returns the next rows. They count only once this has returned `None`.
    pub async fn next_part(&mut self) -> Result<Option<Vec<Chained>>, Error> {
        match in_time(self.node, self.parts.message()).await? {
            Some(part) => part.rows.into_iter().map(|bytes| self.chain(bytes)).collect::<Result<_, _>>().map(Some),
            None if self.reached == self.end => Ok(None),
            None => Err(Error::Journal { seq: self.end.0 }),
        }
    }

    fn chain(&mut self, bytes: Vec<u8>) -> Result<Chained, Error> {
        let seq = self.reached.0 + 1;
        let id = Envelope::decode(&*bytes).ok().and_then(|event| event.id);
        if id.is_none_or(|id| id.seq != seq) || seq > self.end.0 {
            return Err(Error::Journal { seq });
        }
        let hash = Envelope::chain(&self.reached.1, &bytes);
        self.reached = (seq, hash.to_vec());
        Ok(Chained { row: JournalRow { seq, bytes }, hash })
    }
}

async fn in_time<T>(node: u64, answer: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
    let answer = tokio::time::timeout(PART_TIMEOUT, answer).await.map_err(|_| Error::TimedOut)?;
    answer.map_err(|status| Error::Peer { node, status: Box::new(status) })
}
