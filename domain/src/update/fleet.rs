//! What the connected machines report. None of it is replicated.

use std::collections::BTreeMap;

use selvedge_types::Version;

use crate::command::Subject;
use crate::rows::UpdateMachine;

/// The machines that are connected now.
#[derive(Clone, Debug, Default)]
pub struct Fleet {
    /// Their reports, including those of brokers.
    pub machines: BTreeMap<Subject, Observed>,
    /// The leader's node ID.
    pub leader: Option<u64>,
    /// False just after an outage of all brokers, while healthy machines are still reconnecting.
    pub is_settled: bool,
    /// A healthy broker did not list its machines, so an absence proves nothing.
    pub is_partial: bool,
}

impl Fleet {
    pub(super) fn get(&self, machine: UpdateMachine) -> Option<&Observed> {
        self.machines.get(&machine.subject?)
    }
}

/// One connected machine.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// The version that it runs, if known.
    pub version: Option<Version>,
    /// Identifies its host, whose roles restart together.
    pub host: Option<String>,
    /// Why it cannot update itself.
    pub unsupported: Option<String>,
    /// The broker on its host updates it.
    pub follows_broker: bool,
    /// It reports no trouble. A healthy broker has a lease, so it has caught up.
    pub is_healthy: bool,
    /// It is a client with open sessions.
    pub has_sessions: bool,
    /// The last attempt on its host.
    pub report: Option<Report>,
    /// For a connector whose group watches canaries: whether it reaches each destination that it has checked.
    pub reaches: BTreeMap<String, bool>,
}

impl Observed {
    /// Returns true if it runs this version or a newer one, and will not switch back.
    pub fn has_reached(&self, target: &Version) -> bool {
        self.version.as_ref().is_some_and(|version| version >= target) && !self.is_in(Stage::Installing)
    }

    pub(super) fn is_in(&self, stage: Stage) -> bool {
        self.report.as_ref().is_some_and(|report| report.stage == stage)
    }

    pub(super) fn report_of(&self, attempt: u64) -> Option<&Report> {
        self.report.as_ref().filter(|report| report.attempt == attempt)
    }
}

/// A machine's account of an attempt.
#[derive(Clone, Debug)]
pub struct Report {
    /// The attempt's number.
    pub attempt: u64,
    /// How far it got.
    pub stage: Stage,
    /// Why it failed or was postponed.
    pub reason: String,
}

/// How far an attempt got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The machine is fetching the release.
    Downloading,
    /// The installer is at work. The new version may be running, and can still be switched back.
    Installing,
    /// The new version is installed.
    Updated,
    /// A temporary problem ended the attempt.
    Postponed,
    /// The machine refused the release, or switched back.
    Failed,
}
