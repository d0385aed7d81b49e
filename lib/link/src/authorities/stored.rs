//! `authorities.json` and `acknowledged.json`: the history of the authorities, and how much of it the certificate reflects.

use std::path::Path;

use selvedge_proto::identity::{AUTHORITIES_FILE, Anchors, Authorities, Phase};
use selvedge_proto::state_file;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::state::{Error, file_error, remove, write_private};

const ACKNOWLEDGED_FILE: &str = "acknowledged.json";

/// The part of a history whose change a machine acknowledges by renewing its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revision {
    newest: u64,
    revision_ms: u64,
}

impl Revision {
    /// The serial for a certificate request. Without a history, a machine knows only the first authority.
    pub(crate) fn known(revision: Option<Self>) -> u64 {
        revision.map_or(0, |revision| revision.newest)
    }

    fn of(history: &Authorities) -> Self {
        Self { newest: history.newest().serial, revision_ms: history.revision_ms }
    }
}

/// How far a running machine has followed the history.
pub(crate) struct Progress {
    /// The serial of the authority that signed its certificate.
    pub(crate) authority: u64,
    pub(super) stored: Option<Revision>,
    pub(super) acknowledged: Option<Revision>,
    /// The history in memory is newer than the one on disk.
    pub(super) is_unsaved: bool,
}

impl Progress {
    /// An unreadable acknowledgement only causes another renewal.
    pub(crate) fn open(dir: &Path, anchors: &Anchors, authority: u64) -> Self {
        let stored = anchors.authorities().as_ref().map(Revision::of);
        let read = |_| state_file::or_report(state_file::json(&dir.join(ACKNOWLEDGED_FILE), state_file::REBUILT));
        let acknowledged = stored.and_then(read);
        Self { authority, stored, acknowledged, is_unsaved: false }
    }

    /// Saves the history if that is due, and returns the revision on disk.
    pub(super) fn store(&mut self, dir: &Path, anchors: &Anchors) -> Option<Revision> {
        if let Some(history) = anchors.authorities().filter(|_| self.is_unsaved) {
            match history.save(dir) {
                Ok(()) => {
                    self.stored = Some(Revision::of(&history));
                    self.is_unsaved = false;
                }
                Err(error) => warn!(%error, "cannot save the certificate authorities; retrying"),
            }
        }
        self.stored
    }

    pub(super) fn acknowledge(&mut self, dir: &Path, revision: Option<Revision>) {
        if std::mem::replace(&mut self.acknowledged, revision) != revision
            && let Err(error) = save_acknowledged(dir, revision)
        {
            warn!(%error, "cannot record the renewal; it will be repeated at the next start");
        }
    }
}

/// Stores the history that came with an enrolment, in place of an earlier enrolment's.
pub(crate) fn settle(dir: &Path, history: Option<&Authorities>) -> Result<(), Error> {
    let path = dir.join(AUTHORITIES_FILE);
    match history {
        Some(history) => history.save(dir).map_err(|error| file_error(&path, error))?,
        None => remove(&path)?,
    }
    // The request was made without the history, so a rotation that waits for acknowledgements needs another one.
    let is_acknowledged = |history: &&Authorities| history.phase != Phase::TrustBoth;
    save_acknowledged(dir, history.filter(is_acknowledged).map(Revision::of))
}

fn save_acknowledged(dir: &Path, revision: Option<Revision>) -> Result<(), Error> {
    let path = dir.join(ACKNOWLEDGED_FILE);
    match revision {
        Some(revision) => write_private(&path, serde_json::json!(revision).to_string().as_bytes()),
        None => remove(&path),
    }
}
