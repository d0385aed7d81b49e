//! What must outlive a broker whose disk is full: a small file next to the journal, which is overwritten in place and so
//! needs no new space.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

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
    /// Reads the notes of a journal. Without them, some changes may be recorded twice.
    pub(crate) fn read(journal: &Path) -> Self {
        std::fs::read(path(journal)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    pub(super) fn write(&self, journal: &Path) -> std::io::Result<()> {
        let mut text = serde_json::to_vec(self)?;
        text.resize(FILE_BYTES, b' ');
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path(journal))?;
        file.write_all_at(&text, 0)
    }
}

/// The gap that a journal has no record of, because it still cannot be written.
pub fn open_gap(journal: &Path) -> Option<JournalGap> {
    Notes::read(journal).gap
}

fn path(journal: &Path) -> PathBuf {
    journal.with_file_name(FILE)
}
