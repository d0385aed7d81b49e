//! What an agent keeps in its state directory besides its identity.

use std::path::{Path, PathBuf};
use std::{fs, io};

use prost::Message as _;
use selvedge_domain::agent::{Report, Rules};

/// The files of one agent.
#[derive(Clone)]
pub(super) struct Stored(PathBuf);

impl Stored {
    pub(super) fn new(state: &Path) -> Self {
        Self(state.to_owned())
    }

    /// The last rules, with times on this host's clock.
    pub(super) fn rules(&self) -> Option<Rules> {
        let rules = Rules::decode(&*fs::read(self.0.join("rules")).ok()?);
        rules.inspect_err(|error| tracing::warn!(%error, "cannot read the stored rules; waiting for a broker")).ok()
    }

    pub(super) fn save_rules(&self, rules: &Rules) -> io::Result<()> {
        self.replace("rules", &rules.encode_to_vec())
    }

    /// The process that runs the agent, or did until it died.
    pub(super) fn pid(&self) -> Option<u32> {
        fs::read_to_string(self.0.join("agent.pid")).ok()?.trim().parse().ok()
    }

    pub(super) fn save_pid(&self) -> io::Result<()> {
        self.replace("agent.pid", format!("{}\n", std::process::id()).as_bytes())
    }

    pub(super) fn remove_pid(&self) -> io::Result<()> {
        let removed = fs::remove_file(self.0.join("agent.pid"));
        removed.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    /// Takes what an earlier run or its standby could not report.
    pub(super) fn take_unsent(&self) -> Report {
        let path = self.0.join("unsent.json");
        let bytes = fs::read(&path).ok().filter(|_| fs::remove_file(&path).is_ok());
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn save_unsent(&self, report: &Report) -> io::Result<()> {
        self.replace("unsent.json", &serde_json::to_vec(report)?)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        selvedge_proto::private_file::replace(&self.0.join(name), bytes)
    }
}
