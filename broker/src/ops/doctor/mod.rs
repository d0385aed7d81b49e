//! Diagnoses a broker from its configuration, data directory, machine and peers.
//!
//! Works whether or not the broker is running: the files of a running one are only read, and nothing is locked. Each
//! finding has the code of a runbook.
//!
//! **Invariant:** nothing is changed; the only thing written is an unnamed file, to time the data disk.

mod cluster;
mod machine;
mod network;
mod node;
mod process;
mod service;

use std::fmt;

use serde::Serialize;

pub use self::service::Service;
use crate::config::{self, Config, Sources, Valid};

/// How severe a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// As it should be.
    Fine,
    /// Worth knowing.
    Note,
    /// It works, but will stop working if something else happens.
    Warning,
    /// It does not work.
    Error,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Fine => "fine",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Error => "error",
        })
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// How severe it is.
    pub level: Level,
    /// The code of the runbook.
    pub code: &'static str,
    /// What was checked.
    pub check: &'static str,
    /// What was found.
    pub message: String,
    /// What to do next; `None` if nothing needs to be done.
    pub next: Option<String>,
}

/// All findings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Process ID of the broker that uses the data directory; `None` if none does.
    pub running: Option<u32>,
    /// This broker's node ID, decimal.
    pub node: Option<String>,
    /// The findings, in the order of the checks.
    pub findings: Vec<Finding>,
}

impl Report {
    /// The most severe level of all findings.
    pub fn worst(&self) -> Level {
        self.findings.iter().map(|finding| finding.level).max().unwrap_or(Level::Fine)
    }

    /// Number of findings of a level.
    pub fn count(&self, level: Level) -> usize {
        self.findings.iter().filter(|finding| finding.level == level).count()
    }

    fn fine(&mut self, code: &'static str, check: &'static str, message: impl Into<String>) {
        let (level, message) = (Level::Fine, message.into());
        self.findings.push(Finding { level, code, check, message, next: None });
    }

    fn note(&mut self, code: &'static str, check: &'static str, message: impl Into<String>) {
        let (level, message) = (Level::Note, message.into());
        self.findings.push(Finding { level, code, check, message, next: None });
    }

    fn warn(&mut self, code: &'static str, check: &'static str, message: impl Into<String>, next: impl Into<String>) {
        let (level, message, next) = (Level::Warning, message.into(), Some(next.into()));
        self.findings.push(Finding { level, code, check, message, next });
    }

    fn error(&mut self, code: &'static str, check: &'static str, message: impl Into<String>, next: impl Into<String>) {
        let (level, message, next) = (Level::Error, message.into(), Some(next.into()));
        self.findings.push(Finding { level, code, check, message, next });
    }
}

/// Runs every check. `uid` is the user that the broker's service runs as, if known.
pub async fn examine(sources: &Sources, uid: Option<u32>) -> Report {
    let mut report = Report::default();
    let config = match Config::read(sources) {
        Ok(loaded) => loaded.config,
        Err(error) => {
            for problem in error.problems {
                report.error(config::Error::CODE, "configuration", problem.to_string(), "correct the file");
            }
            return report;
        }
    };
    report.fine(config::Error::CODE, "configuration", format!("{} is valid", sources.file.display()));
    service::owners("broker", &config.data_dir, uid, &mut report);
    // The other checks would mistake files that they cannot open for damage.
    if report.worst() < Level::Error || rustix::process::geteuid().is_root() {
        of_config(&config, &mut report).await;
    }
    report
}

async fn of_config(config: &Valid<Config>, report: &mut Report) {
    let Some(node) = node::examine(config, report) else {
        machine::examine(config, None, &[], report);
        return;
    };
    report.running = node.running;
    report.node = Some(node.id.to_string());
    if node.running.is_none() {
        process::stopped(&config.data_dir, node.boot, report);
    }
    let stored = cluster::stored(config, &node, report).await;
    node::web_without_files(config, &node, stored.as_ref(), report);
    network::listeners(config, &node, report).await;
    let offsets = network::peers(config, &node, stored.as_ref(), report).await;
    machine::examine(config, node.running, &offsets, report);
    cluster::shape(config, &node, stored.as_ref(), report);
    cluster::journal(config, report).await;
}

/// Formats a number of bytes for people.
fn bytes(bytes: u64) -> String {
    match bytes {
        0..=10_239 => format!("{bytes} B"),
        10_240..=10_485_759 => format!("{} KiB", bytes >> 10),
        10_485_760..=10_737_418_239 => format!("{} MiB", bytes >> 20),
        _ => format!("{} GiB", bytes >> 30),
    }
}
