//! What must outlive a broker whose disk is full: a small file next to the journal, which is overwritten in place and so
//! needs no new space.

use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};

use super::JournalGap;

const FILE: &str = "audit-notes.json";
const FILE_BYTES: usize = 4_096;

/// The file's content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notes {
    /// The gap that the journal has no record of yet.
    pub(crate) gap: Option<JournalGap>,
    pub(crate) checked: Option<Checked>,
}

/// A part of the cluster's log in which every change is known to have a record on some broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checked {
    /// The position before it.
    pub(crate) after: Id,
    /// Its last position.
    pub(crate) upto: Id,
    /// Later changes were made from this time on: cluster time in milliseconds.
    pub(crate) time_ms: u64,
}

impl Checked {
    pub(crate) fn contains(&self, position: Id) -> bool {
        self.after < position && position <= self.upto
    }
}

impl Notes {
    /// Reads the notes of a journal. Without them, some changes may be recorded twice. Damaged notes count as a gap, because
    /// they may have described one.
    pub(crate) fn read(journal: &Path) -> Self {
        let path = path(journal);
        let error = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Self::default(),
            // A crash between creating and writing the file leaves it empty.
            Ok(text) if text.is_empty() => return Self::default(),
            Ok(text) => match serde_json::from_slice(&text) {
                Ok(notes) => return notes,
                Err(error) => error.to_string(),
            },
            Err(error) => error.to_string(),
        };
        let modified =
            path.metadata().and_then(|file| file.modified()).ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let since_ms = modified.map_or(0, |since| since.as_millis() as u64);
        let error = format!("`{FILE}` is damaged ({error}), so it is unknown whether records were lost");
        Self { gap: Some(JournalGap { since_ms, until_ms: 0, lost: 0, refused: 0, error }), checked: None }
    }

    pub(super) fn write(&self, journal: &Path) -> std::io::Result<()> {
        let mut text = serde_json::to_vec(self)?;
        text.resize(FILE_BYTES, b' ');
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path(journal))?;
        file.write_all_at(&text, 0)?;
        file.set_len(FILE_BYTES as u64)
    }
}

/// The gap that a journal has no record of, because it still cannot be written.
pub fn open_gap(journal: &Path) -> Option<JournalGap> {
    Notes::read(journal).gap
}

fn path(journal: &Path) -> PathBuf {
    journal.with_file_name(FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_notes_are_reported_as_a_gap_until_they_are_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        let journal = dir.path().join("audit");
        assert!(open_gap(&journal).is_none());
        std::fs::write(path(&journal), "{\"gap\": {".repeat(1_000)).unwrap();
        assert!(open_gap(&journal).unwrap().error.contains("`audit-notes.json` is damaged"));
        Notes::default().write(&journal).unwrap();
        assert!(open_gap(&journal).is_none());
    }
}
