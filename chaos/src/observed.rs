//! Everything that a run has observed. Times are milliseconds since the load began, on one clock.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_domain::Id;
use serde::Deserialize;

use crate::check::History;
use crate::plan::{Action, Machines};

/// A time between two frames that users would notice.
pub(crate) const PAUSE_MS_MIN: u64 = 500;
/// If the run's own process had to wait this long, times prove nothing.
const STALL_MS_MAX: u64 = 1_000;
const BUSY_MS_MAX: u64 = 10_000;

#[derive(Default)]
pub(crate) struct Observed {
    /// When the load began, in milliseconds of Unix time.
    pub(crate) origin_unix_ms: u64,

    pub(crate) faults: Vec<Injected>,
    pub(crate) sessions: Vec<Session>,
    /// Why transfers over ssh broke off or returned other bytes.
    pub(crate) failed_transfers: Vec<String>,
    pub(crate) requests: Vec<Request>,
    pub(crate) revocations: Vec<Revocation>,
    /// By laptop.
    pub(crate) deactivations: BTreeMap<usize, Deactivation>,
    /// SCIM changes and reads, with the journal that the brokers had at the end.
    pub(crate) history: History,
    /// The value that each acknowledged change wrote, and the value in its answer.
    pub(crate) answers: Vec<(String, String)>,
    /// The name and ID of each connector and device, before a disaster and after its cure.
    pub(crate) identities: Vec<BTreeSet<(String, String)>>,
    pub(crate) statuses: Vec<Sample>,
    pub(crate) health: Vec<Health>,
    /// Processes that ended by themselves: when, where, and the end of their log.
    pub(crate) exits: Vec<(u64, usize, String)>,
    /// Lines of logs that report a panic.
    pub(crate) panics: Vec<(usize, String)>,
    /// The brokers by their node IDs, including replaced ones.
    pub(crate) nodes: BTreeMap<u64, usize>,
    /// What receivers must get of the journals on the brokers' disks, by stream.
    pub(crate) journals: BTreeMap<String, BTreeSet<u64>>,
    pub(crate) received: Vec<Received>,
    /// When everything worked again after the last fault, or what did not.
    pub(crate) recovery: Option<Result<u64, Vec<String>>>,
    /// Each broker's position and state hash after the load had stopped.
    pub(crate) states: Vec<(usize, Id, String)>,
    /// When the load stopped.
    pub(crate) end_ms: u64,
    /// The longest time for which this process was not scheduled.
    pub(crate) stall_ms: u64,
    /// The longest time for which no processor of this machine was idle.
    pub(crate) busy_ms: u64,
    /// When each successful short session began, and its connector.
    pub(crate) served: Vec<(u64, usize)>,
}

/// A fault on these machines.
#[derive(Clone, Debug)]
pub(crate) struct Injected {
    pub(crate) action: Action,
    pub(crate) hit: Machines,
    /// The other side of a fault of links, without `hit` unless both sides are the same.
    pub(crate) from: Machines,
    pub(crate) begin_ms: u64,
    /// `u64::MAX` while it lasts.
    pub(crate) end_ms: u64,
    /// How it is known to have been in force, or why it was not.
    pub(crate) proof: Result<String, String>,
}

impl Injected {
    pub(crate) fn overlap_ms(&self, begin_ms: u64, end_ms: u64) -> u64 {
        self.end_ms.min(end_ms).saturating_sub(self.begin_ms.max(begin_ms))
    }

    /// Returns true if it affects the connections that one machine has opened to another.
    pub(crate) fn affects(&self, dialler: usize, listener: usize) -> bool {
        let between = |one, other| self.hit.contains(&one) && self.from.contains(&other);
        match self.action {
            Action::Block => between(dialler, listener),
            action if action.is_of_links() => between(dialler, listener) || between(listener, dialler),
            _ => self.hit.contains(&dialler) || self.hit.contains(&listener),
        }
    }
}

/// A long session, with numbered frames in both directions.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    pub(crate) laptop: usize,
    pub(crate) application: usize,
    /// True if its user is the one who is revoked now and then.
    pub(crate) is_leaver: bool,
    pub(crate) dialled_ms: u64,
    /// Known once the application has accepted it.
    pub(crate) connector: Option<usize>,
    /// Known from its audit record.
    pub(crate) broker: Option<usize>,
    /// The brokers that it has moved to, in order.
    pub(crate) moved_to: Vec<usize>,
    pub(crate) at_laptop: SessionEnd,
    pub(crate) at_application: SessionEnd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Laptop,
    Application,
}

impl Session {
    /// The brokers that have carried it.
    pub(crate) fn brokers(&self) -> impl Iterator<Item = usize> {
        self.broker.into_iter().chain(self.moved_to.iter().copied())
    }

    pub(crate) fn end(&self, side: Side) -> &SessionEnd {
        if side == Side::Laptop { &self.at_laptop } else { &self.at_application }
    }

    pub(crate) fn end_mut(&mut self, side: Side) -> &mut SessionEnd {
        if side == Side::Laptop { &mut self.at_laptop } else { &mut self.at_application }
    }
}

/// What one end of a session has received.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionEnd {
    pub(crate) frames: u64,
    /// When the first and the last frame arrived.
    pub(crate) first_ms: u64,
    pub(crate) last_ms: u64,
    /// From one frame to the next, if that took [`PAUSE_MS_MIN`] or more.
    pub(crate) pauses: Vec<(u64, u64)>,
    /// The first frame that had an unexpected number: the expected one, and its own.
    pub(crate) disorder: Option<(u64, u64)>,
    pub(crate) ending: Option<(u64, Ending)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Reset,
    /// Closed in order, which the other end never does.
    Closed,
    /// By the load.
    Stopped,
}

impl SessionEnd {
    /// Takes a frame.
    pub(crate) fn receive(&mut self, number: u64, now_ms: u64) {
        if self.frames == 0 {
            self.first_ms = now_ms;
        } else if now_ms - self.last_ms >= PAUSE_MS_MIN {
            self.pauses.push((self.last_ms, now_ms));
        }
        if number != self.frames {
            self.disorder.get_or_insert((self.frames, number));
        }
        self.frames += 1;
        self.last_ms = now_ms;
    }

    /// The pauses, and the wait from the last frame to the end of the session or of the run.
    pub(crate) fn silences(&self, run_end_ms: u64) -> impl Iterator<Item = (u64, u64)> {
        let end_ms = self.ending.map_or(run_end_ms, |(at_ms, _)| at_ms);
        self.pauses.iter().copied().chain((self.frames > 0).then_some((self.last_ms, end_ms.max(self.last_ms))))
    }
}

/// One question and its answer.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) what: Asked,
    pub(crate) begin_ms: u64,
    pub(crate) end_ms: u64,
    pub(crate) outcome: Result<(), Failure>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Asked {
    /// A short session of a laptop with an application.
    Session(usize, usize),
    /// A SCIM change at a broker.
    Write(usize),
    Read(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    Error(String),
    /// Neither an answer nor an error came within the time limit.
    Hung,
}

/// A user lost access, and got it back.
#[derive(Clone, Debug)]
pub(crate) struct Revocation {
    pub(crate) laptop: usize,
    pub(crate) asked_ms: u64,
    /// When a broker reported it as enforced.
    pub(crate) enforced_ms: u64,
    pub(crate) had_session: bool,
    /// False once access is being given back.
    pub(crate) is_in_force: bool,
    /// The last frame that each side received meanwhile: when it was sent, and when it arrived.
    pub(crate) at_laptop: Option<(u64, u64)>,
    pub(crate) at_application: Option<(u64, u64)>,
}

/// A directory's only attempt to deactivate a leaver, while there was no quorum.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deactivation {
    pub(crate) asked_ms: u64,
    /// The HTTP status, if there was a response.
    pub(crate) status: Option<u16>,
    /// `None` if the leaver's ssh session stayed open.
    pub(crate) ssh_ended_ms: Option<u64>,
    /// Whether the cluster listed the user as suspended after the last fault; `None` in an aborted run.
    pub(crate) is_suspended: Option<bool>,
    /// Access may be given back after this time.
    pub(crate) watched_until_ms: u64,
}

/// What a broker said about itself.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    pub(crate) at_ms: u64,
    pub(crate) broker: usize,
    pub(crate) term: u64,
    pub(crate) position: Id,
    pub(crate) leads: bool,
    pub(crate) has_lease: bool,
}

/// One run of `selvedge health`.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    pub(crate) begin_ms: u64,
    pub(crate) end_ms: u64,
    pub(crate) findings: Result<Vec<Finding>, Failure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Finding {
    pub(crate) kind: String,
    pub(crate) subject: String,
    pub(crate) message: String,
}

impl Finding {
    /// Returns true if it is about a failure, not about configuration or versions.
    pub(crate) fn is_failure(&self) -> bool {
        const KINDS: [&str; 8] = [
            "no_leader",
            "connector_offline",
            "connector_group_down",
            "application_unreachable",
            "disk_full",
            "disk_slow",
            "link_slow",
            "audit_unwritable",
        ];
        KINDS.contains(&&*self.kind) || self.kind.starts_with("broker_") || self.kind.starts_with("receiver_")
    }

    pub(crate) fn names(&self, machine: &str) -> bool {
        let words = self.message.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        words.into_iter().any(|word| word == machine)
    }
}

/// A line at the log receiver.
#[derive(Clone, Debug, Deserialize, PartialEq)]
pub(crate) struct Received {
    pub(crate) stream: String,
    pub(crate) seq: u64,
    pub(crate) hash: String,
    pub(crate) record: AuditRecord,
}

/// The fields of an audit record that judges read.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct AuditRecord {
    pub(crate) kind: String,
    pub(crate) session: String,
    pub(crate) party: Party,
    pub(crate) host: String,
    pub(crate) connector_name: Option<String>,
    /// Of a session's end.
    pub(crate) why: String,
    pub(crate) started_ms: u64,
    pub(crate) duration_ms: u64,
    /// Of a move.
    pub(crate) decided_ms: u64,
    pub(crate) offline: bool,
    pub(crate) position: Option<Id>,
    /// Of a gap: the stream, and the first and last record that are missing.
    pub(crate) stream: String,
    pub(crate) from: u64,
    pub(crate) upto: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
pub(crate) struct Party {
    pub(crate) name: String,
}

impl Observed {
    /// Forgets what a new epoch may lose: answers from `saved` on, when the backup or snapshot began, and events after
    /// `kept`, whose numbers it uses again. To be called before that epoch serves.
    pub(crate) fn forget_lost(&mut self, saved: Id, kept: Id) {
        self.history.journal.retain(|seq, _| *seq <= kept.seq);
        self.history.reads.retain(|read| read.position < saved);
        for write in &mut self.history.writes {
            if write.acknowledged.take_if(|(position, _)| *position > saved).is_some() {
                write.unknown = true;
                self.answers.retain(|(written, shown)| *written != write.value && *shown != write.value);
            }
        }
    }

    /// Why times that were measured in this run mean nothing, if that is so.
    pub(crate) fn overload(&self) -> Option<String> {
        let why = match (self.stall_ms > STALL_MS_MAX, self.busy_ms > BUSY_MS_MAX) {
            (true, _) => format!("the test runner stalled for {}", seconds(self.stall_ms)),
            (_, true) => format!("its CPUs were saturated for {}", seconds(self.busy_ms)),
            _ => return None,
        };
        Some(format!("this machine was too busy to measure timing: {why}; stop other work, or lower `--jobs`"))
    }

    pub(crate) fn first_fault_ms(&self) -> u64 {
        self.faults.iter().map(|fault| fault.begin_ms).min().unwrap_or(u64::MAX)
    }

    /// When the last fault ended; `u64::MAX` while one lasts.
    pub(crate) fn healed_ms(&self) -> u64 {
        self.faults.iter().map(|fault| fault.end_ms).max().unwrap_or(0)
    }

    /// The broker that claims the highest term among those that have recently claimed to lead.
    pub(crate) fn leader(&self, now_ms: u64) -> Option<usize> {
        let recent = self.statuses.iter().rev().take_while(|sample| sample.at_ms + 1_000 > now_ms);
        recent.filter(|sample| sample.leads).max_by_key(|sample| sample.term).map(|sample| sample.broker)
    }

    /// The failures in a report that the deployment did not have before the first fault.
    pub(crate) fn news<'a>(&'a self, findings: &'a [Finding]) -> impl Iterator<Item = &'a Finding> {
        let first_ms = self.first_fault_ms();
        let before = self
            .health
            .iter()
            .rev()
            .filter(|health| health.end_ms < first_ms)
            .find_map(|health| health.findings.as_ref().ok());
        let is_old = move |new: &Finding| {
            before.into_iter().flatten().any(|old| (&old.kind, &old.subject) == (&new.kind, &new.subject))
        };
        findings.iter().filter(move |finding| finding.is_failure() && !is_old(finding))
    }
}

/// Milliseconds, for a sentence.
pub(crate) fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1_000.0)
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if let Self::Error(why) = self { why } else { "no response and no error" })
    }
}
