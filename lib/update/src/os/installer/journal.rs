//! What the installer stores: its intent, for recovery, and its results, for the services.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Installer;
use super::files::{self, Stamp};
use super::readiness::Service;
use crate::installation::RESULTS;
use crate::status::Results;
use crate::{Error, Offer, Progress};

const EARLIER_RESULTS_MAX: usize = 16;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) offer: Offer,
    pub(super) is_client: bool,
    /// Why the switch back began, if the release was at fault.
    pub(super) failure: Option<String>,
    pub(super) recoveries: u32,
    #[serde(flatten)]
    pub(super) phase: Phase,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "phase", rename_all = "snake_case")]
pub(super) enum Phase {
    Verify,
    Trial(Trial),
    Commit(Trial),
    Back(Trial),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) old: Stamp,
    pub(super) new: Stamp,
    pub(super) services: Vec<Service>,
    /// The unit files that the trial puts in `/run`.
    pub(super) units: Vec<String>,
}

impl Journal {
    pub(super) fn at(&self, phase: Phase) -> Self {
        Self { phase, ..self.clone() }
    }
}

impl Installer<'_> {
    pub(super) fn load_journal(&self) -> Result<Option<Journal>, Error> {
        let path = self.journal();
        let json = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            json => json.map_err(Error::io("read", &path))?,
        };
        serde_json::from_slice(&json).map(Some).map_err(Error::io("read", &path))
    }

    pub(super) fn save_journal(&self, journal: &Journal) -> Result<(), Error> {
        files::write_json(&self.journal(), journal)
    }

    pub(super) fn record(&self, latest: Progress) -> Result<(), Error> {
        let mut earlier = self.installation.results();
        earlier.retain(|it| it.attempt != latest.attempt || it.version != latest.version);
        earlier.truncate(EARLIER_RESULTS_MAX);
        let results = Results { latest, earlier };
        let [volatile, durable] = RESULTS.map(|path| self.installation.root.join(path));
        // A copy that cannot be updated is removed, or it would say "installing" for ever.
        let [first, second] = [durable, volatile]
            .map(|path| files::write_json(&path, &results).inspect_err(|_| self.tolerate(files::remove(&path))));
        first.or(second)
    }

    /// `selvedge-update.path` starts the installer while this file exists.
    pub(super) fn journal(&self) -> PathBuf {
        self.work().join("journal")
    }
}
