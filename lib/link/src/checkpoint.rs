//! The newest checkpoint of the cluster's history that this end has received. Brokers verify it, and detect a rollback.
//!
//! It has a file of its own.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use selvedge_proto::control::{Checkpoint, SignedCheckpoint};
use selvedge_proto::{private_file, state_file};

const FILE_NAME: &str = "checkpoint";
/// A longer one is ignored, so that a `Hello` always fits into a message.
const BYTES_MAX: usize = 1024;

pub(crate) struct Store {
    path: PathBuf,
    newest: Mutex<Vec<u8>>,
    /// Held while the file is written, so that an older checkpoint cannot overtake a newer one.
    writing: Mutex<()>,
}

impl Store {
    /// A damaged file does not stop this end: the next checkpoint replaces it.
    pub(crate) fn open(dir: &Path) -> Arc<Self> {
        let path = dir.join(FILE_NAME);
        let newest = state_file::or_report(read(&path)).unwrap_or_default();
        Arc::new(Self { path, newest: Mutex::new(newest), writing: Mutex::new(()) })
    }

    /// An encoded `SignedCheckpoint`; empty if there is none.
    pub(crate) fn newest(&self) -> Vec<u8> {
        self.newest.lock().clone()
    }

    /// Keeps a checkpoint if it is newer, or if its sender has examined the current one, as `shown`. Otherwise a false
    /// checkpoint far ahead would stay forever.
    pub(crate) fn keep(self: &Arc<Self>, signed: &SignedCheckpoint, shown: &[u8]) {
        let bytes = signed.encode_to_vec();
        let mut newest = self.newest.lock();
        let replaces = *newest == shown || position(&bytes) > position(&newest);
        if !replaces || *newest == bytes || bytes.len() > BYTES_MAX {
            return;
        }
        *newest = bytes;
        let store = self.clone();
        tokio::task::spawn_blocking(move || {
            let _writing = store.writing.lock();
            if let Err(error) = private_file::replace(&store.path, &store.newest()) {
                // It is still shown until this process ends, and a warning would repeat with every change.
                tracing::debug!(%error, "cannot save the checkpoint");
            }
        });
    }
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, state_file::Error> {
    state_file::read(path, state_file::REBUILT, |bytes| {
        let is_valid = bytes.len() <= BYTES_MAX && position(bytes).is_some_and(|(epoch, _)| epoch > 0);
        if is_valid { Ok(bytes.to_vec()) } else { Err("not a checkpoint") }
    })
}

fn position(bytes: &[u8]) -> Option<(u32, u64)> {
    let signed = SignedCheckpoint::decode(bytes).ok()?;
    let checkpoint = Checkpoint::decode(&*signed.checkpoint).ok()?;
    Some((checkpoint.epoch, checkpoint.seq))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_broker_that_has_examined_a_checkpoint_can_replace_it_with_an_older_one() {
        let at = |seq| SignedCheckpoint {
            checkpoint: Checkpoint { epoch: 1, seq, ..Checkpoint::default() }.encode_to_vec(),
            signature: Vec::new(),
        };
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path());
        for seq in [5, 9, 7] {
            store.keep(&at(seq), &[]);
        }
        assert_eq!(position(&store.newest()), Some((1, 9)));
        store.keep(&at(7), &store.newest());
        assert_eq!(position(&store.newest()), Some((1, 7)));
    }

    #[test]
    fn a_damaged_file_is_an_error_and_a_missing_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE_NAME);
        assert!(read(&path).unwrap().is_none());
        for length in [0, 9, BYTES_MAX + 1] {
            std::fs::write(&path, vec![0xff_u8; length]).unwrap();
            assert!(matches!(read(&path), Err(state_file::Error::Damaged { .. })));
        }
    }
}
