//! Recorded decisions with the inputs that they were based on.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use selvedge_domain::name::Host;
use selvedge_domain::policy::Inputs;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::Endpoint;
use selvedge_storage::Error;
use selvedge_storage::audit::{Block, Journal, Record};
use serde::Deserialize;

use super::query::each_block;

/// Longest time to search for inputs that were recorded before the decisions that refer to them.
const TIME_MAX: Duration = Duration::from_secs(20);

/// An attempt to reach an application, and the hash of what was known about the caller.
#[derive(Debug)]
pub struct Decision {
    /// The session that was opened: 32 hexadecimal digits.
    pub session: Option<String>,
    /// Hash of the inputs.
    pub inputs: String,
    /// The application.
    pub endpoint: Endpoint,
    /// When it was decided.
    pub at_ms: u64,
    /// Names of the policies that decided.
    pub policies: Vec<String>,
}

/// What recorded decisions were based on.
#[derive(Debug, Default)]
pub struct Read {
    /// Inputs by their hash; some may be missing.
    pub inputs: HashMap<String, Inputs>,
    /// True if there are older decisions that were not read in time.
    pub more: bool,
}

impl Decision {
    /// The decision in a record; none if the record is about something else, or was written by an earlier version.
    pub fn of(record: &Record) -> Option<Self> {
        #[derive(Deserialize)]
        struct Line {
            session: Option<String>,
            inputs: String,
            host: String,
            port: u16,
            transport: String,
            decided_ms: u64,
            #[serde(default)]
            policies: Vec<String>,
            reason: Option<String>,
        }
        let kind = kind_of(record);
        if !["session.open", "session.denied"].contains(&kind) {
            return None;
        }
        let line: Line = serde_json::from_slice(record.body()).ok()?;
        if line.reason.as_deref() == Some(crate::Denied::NO_QUORUM) {
            return None;
        }
        let transport = if line.transport == "udp" { Transport::Udp } else { Transport::Tcp };
        let endpoint = Endpoint { host: Host::parse(&line.host).ok()?, port: line.port, transport };
        let session = line.session.filter(|_| kind == "session.open");
        Some(Self { session, inputs: line.inputs, endpoint, at_ms: line.decided_ms, policies: line.policies })
    }
}

/// Reads the decisions that this broker has recorded since a time, newest first, for at most `time_max`; then those about
/// earlier sessions that were still open then. `live` are the sessions that are open now. Blocks.
///
/// **Errors:** if the journal cannot be read.
pub fn each_decision(
    journal: &Journal,
    since_ms: u64,
    time_max: Duration,
    live: BTreeSet<String>,
    mut take: impl FnMut(Decision),
) -> Result<Read, Error> {
    let (begun, mut read, mut asked) = (Instant::now(), Read::default(), BTreeSet::new());
    let mut earlier = live;
    let mut note = |decision: &Decision| {
        if !asked.contains(&decision.inputs) {
            asked.insert(decision.inputs.clone());
        }
    };
    let is_recent = |block: &Block| block.last_ms >= since_ms;
    each_block(journal, is_recent, |records| {
        for record in records.iter().filter(|record| record.time_ms >= since_ms) {
            read.inputs.extend(inputs_in(record));
            earlier.extend(session_before(record, since_ms));
            if let Some(decision) = Decision::of(record) {
                decision.session.as_ref().map(|session| earlier.remove(session));
                note(&decision);
                take(decision);
            }
        }
        read.more = begun.elapsed() > time_max;
        if read.more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    let wanted = RefCell::new(earlier);
    let may_have = |block: &Block| wanted.borrow().iter().any(|session| block.may_have(session));
    if !read.more && !wanted.borrow().is_empty() {
        each_block(journal, may_have, |records| {
            for decision in records.iter().filter_map(Decision::of) {
                if decision.session.as_ref().is_some_and(|session| wanted.borrow_mut().remove(session)) {
                    note(&decision);
                    take(decision);
                }
            }
            let is_done = wanted.borrow().is_empty() || begun.elapsed() > time_max;
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
    }
    let missing = asked.into_iter().filter(|hash| !read.inputs.contains_key(hash)).collect();
    read.inputs.extend(inputs_of(journal, missing)?);
    Ok(read)
}

/// The session in a record about its traffic or its end, if it began before a time.
fn session_before(record: &Record, since_ms: u64) -> Option<String> {
    #[derive(Deserialize)]
    struct Line {
        session: String,
        #[serde(default)]
        started_ms: u64,
    }
    if !["session.move", "session.traffic", "session.close", "session.lost"].contains(&kind_of(record)) {
        return None;
    }
    let line: Line = serde_json::from_slice(record.body()).ok()?;
    (line.started_ms < since_ms).then_some(line.session)
}

/// The hash and the inputs in a record of them.
pub fn inputs_in(record: &Record) -> Option<(String, Inputs)> {
    #[derive(Deserialize)]
    struct Line {
        hash: String,
        inputs: Inputs,
    }
    if kind_of(record) != "decision.inputs" {
        return None;
    }
    let line: Line = serde_json::from_slice(record.body()).ok()?;
    Some((line.hash, line.inputs))
}

/// Finds inputs by their hashes in this broker's journal. Blocks.
///
/// **Errors:** if the journal cannot be read.
pub fn inputs_of(journal: &Journal, hashes: BTreeSet<String>) -> Result<HashMap<String, Inputs>, Error> {
    let (begun, wanted, mut found) = (Instant::now(), RefCell::new(hashes), HashMap::new());
    let may_have =
        |block: &Block| begun.elapsed() < TIME_MAX && wanted.borrow().iter().any(|hash| block.may_have(hash));
    each_block(journal, may_have, |records| {
        for (hash, inputs) in records.iter().filter_map(inputs_in) {
            if wanted.borrow_mut().remove(&hash) {
                found.insert(hash, inputs);
            }
        }
        if wanted.borrow().is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    Ok(found)
}

/// The kind of a record, without parsing all of it.
fn kind_of(record: &Record) -> &str {
    const KEY: &str = "\"kind\":\"";
    const START_BYTES: usize = 60;
    // Every record begins with its schema version and its kind.
    let start = record.body().get(..START_BYTES).unwrap_or(record.body());
    let start = std::str::from_utf8(start).unwrap_or_default();
    let kind = start.split_once(KEY).and_then(|(_, rest)| rest.split_once('"'));
    kind.map(|(kind, _)| kind).unwrap_or_default()
}
