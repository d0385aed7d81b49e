//! The report of `doctor`, on any kind of machine.

use std::fmt;

use serde::Serialize;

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

    /// Adds a check that has passed.
    pub fn fine(&mut self, code: &'static str, check: &'static str, message: impl Into<String>) {
        let (level, message) = (Level::Fine, message.into());
        self.findings.push(Finding { level, code, check, message, next: None });
    }

    /// Adds a note.
    pub fn note(&mut self, code: &'static str, check: &'static str, message: impl Into<String>) {
        let (level, message) = (Level::Note, message.into());
        self.findings.push(Finding { level, code, check, message, next: None });
    }

    /// Adds a warning.
    pub fn warn(
        &mut self,
        code: &'static str,
        check: &'static str,
        message: impl Into<String>,
        next: impl Into<String>,
    ) {
        let (level, message, next) = (Level::Warning, message.into(), Some(next.into()));
        self.findings.push(Finding { level, code, check, message, next });
    }

    /// Adds an error.
    pub fn error(
        &mut self,
        code: &'static str,
        check: &'static str,
        message: impl Into<String>,
        next: impl Into<String>,
    ) {
        let (level, message, next) = (Level::Error, message.into(), Some(next.into()));
        self.findings.push(Finding { level, code, check, message, next });
    }
}
