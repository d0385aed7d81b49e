//! The judge of what the log receiver has got.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_storage::audit::StreamId;

use crate::lab::user_name;
use crate::observed::{AuditRecord, Observed, Session, seconds};
use crate::plan::{Deployment, Kind};

/// How far cluster time may be from the run's clock.
const SKEW_MS: u64 = 300;
/// The same on a busy machine, where brokers learn the time late.
const SKEW_MS_MAX: u64 = 3_000;

pub(crate) fn audit(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let mut found = Vec::new();
    let mut hashes = BTreeMap::new();
    for line in &observed.received {
        if *hashes.entry((&line.stream, line.seq)).or_insert(&line.hash) != &line.hash {
            found.push(format!("record {}/{} arrived with two different contents", line.stream, line.seq));
        }
    }
    let gaps: Vec<&AuditRecord> = of_kind(observed, "export.gap").collect();
    for (stream, seqs) in &observed.journals {
        let is_in_gap = |seq: u64| {
            gaps.iter().any(|gap| gap.stream == *stream && (gap.from..=gap.upto.unwrap_or(u64::MAX)).contains(&seq))
        };
        let missing: Vec<&u64> =
            seqs.iter().filter(|seq| !hashes.contains_key(&(stream, **seq)) && !is_in_gap(**seq)).collect();
        found.extend(missing.first().map(|first| {
            format!("the receiver is missing {} audit records, starting with {stream}/{first}", missing.len())
        }));
    }
    // A disaster destroys undelivered records, or gives them wrong times.
    if observed.faults.iter().any(|fault| fault.action.is_disaster()) {
        return found;
    }
    // Even after a gap, another broker must record a change.
    let recorded: BTreeSet<_> = of_kind(observed, "admin.change").filter_map(|record| record.position).collect();
    let acknowledged = observed.history.writes.iter().filter_map(|write| write.acknowledged);
    found.extend(
        acknowledged
            .filter(|(at, _)| !recorded.contains(at))
            .map(|(at, _)| format!("the change at {at} has no record")),
    );
    if gaps.is_empty() {
        let unrecorded = observed
            .sessions
            .iter()
            .filter(|it| it.at_laptop.frames > 0 && opens(deployment, observed, it, SKEW_MS_MAX).next().is_none());
        found.extend(unrecorded.map(|it| {
            format!("the session of {} at {} has no record", deployment.name(it.laptop), seconds(it.dialled_ms))
        }));
    }
    let mut closes: BTreeMap<&String, BTreeSet<_>> = BTreeMap::new();
    for line in observed.received.iter().filter(|line| line.record.kind == "session.close") {
        closes.entry(&line.record.session).or_default().insert((&line.stream, line.seq));
    }
    // A broker that cannot ask a connector records the end by itself, and the connector may then have another do so too.
    let connectors = deployment.of_kind(Kind::Connector);
    let is_excused = observed.faults.iter().any(|fault| !fault.hit.is_disjoint(&connectors));
    let twice = closes.iter().filter(|(_, records)| records.len() > 1 && !is_excused);
    found.extend(twice.map(|(session, _)| format!("the end of session {session} has several records")));
    if gaps.is_empty() && of_kind(observed, "journal.gap").next().is_none() {
        let ended: BTreeSet<&String> =
            of_kind(observed, "session.close").chain(of_kind(observed, "session.lost")).map(|it| &it.session).collect();
        let open = of_kind(observed, "session.open").filter(|record| !ended.contains(&record.session));
        found.extend(open.map(|record| format!("the end of session {} has no record", record.session)));
    }
    found
}

/// Notes which broker carried each long session. Of the sessions that began at its time, it is the one that lasted longest.
pub(crate) fn find_brokers(deployment: &Deployment, observed: &mut Observed) {
    let lasted: BTreeMap<&String, u64> =
        of_kind(observed, "session.close").map(|record| (&record.session, record.duration_ms)).collect();
    let brokers = |session: &Session| {
        let (stream, open) = opens(deployment, observed, session, SKEW_MS)
            .max_by_key(|(_, open)| lasted.get(&open.session).copied().unwrap_or(u64::MAX))?;
        let moves =
            observed.received.iter().filter(|it| it.record.kind == "session.move" && it.record.session == open.session);
        let moves: BTreeSet<_> =
            moves.filter_map(|it| Some((it.record.decided_ms, writer(observed, &it.stream)?))).collect();
        Some((writer(observed, stream), moves.into_iter().map(|(_, broker)| broker).collect()))
    };
    let brokers: Vec<_> = observed.sessions.iter().map(brokers).collect();
    for (session, brokers) in observed.sessions.iter_mut().zip(brokers) {
        (session.broker, session.moved_to) = brokers.unwrap_or_default();
    }
}

/// When a broker opened sessions, long or short.
pub(super) fn opened_at(observed: &Observed, broker: usize) -> Vec<u64> {
    let opens = observed.received.iter().filter(|line| line.record.kind == "session.open");
    let own = opens.filter(|line| writer(observed, &line.stream) == Some(broker));
    own.map(|line| line.record.started_ms.saturating_sub(observed.origin_unix_ms)).collect()
}

pub(super) fn writer(observed: &Observed, stream: &str) -> Option<usize> {
    observed.nodes.get(&stream.parse::<StreamId>().ok()?.broker).copied()
}

/// The records that may be this session's, each with its stream.
fn opens<'a>(
    deployment: &'a Deployment,
    observed: &'a Observed,
    session: &Session,
    skew_ms: u64,
) -> impl Iterator<Item = (&'a String, &'a AuditRecord)> {
    let (user, host) =
        (user_name(deployment, session.laptop, session.is_leaver), &deployment.applications[session.application].host);
    let times = (observed.origin_unix_ms + session.dialled_ms).saturating_sub(skew_ms)
        ..=observed.origin_unix_ms + session.at_laptop.first_ms + skew_ms;
    let is = move |it: &AuditRecord| {
        it.kind == "session.open" && times.contains(&it.started_ms) && it.party.name == user && it.host == *host
    };
    observed.received.iter().filter(move |line| is(&line.record)).map(|line| (&line.stream, &line.record))
}

pub(super) fn of_kind<'a>(observed: &'a Observed, kind: &'a str) -> impl Iterator<Item = &'a AuditRecord> {
    observed.received.iter().map(|line| &line.record).filter(move |record| record.kind == kind)
}
