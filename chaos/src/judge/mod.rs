//! The judges: functions of what was observed, each of which returns its violations.

mod audit;
mod cluster;
mod health;
mod offboarding;
mod offline;
mod routing;
mod sessions;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub(crate) use audit::{audit, find_brokers};
pub(crate) use routing::not_reused;
pub(crate) use sessions::paths;

use crate::check;
use crate::observed::{Asked, Failure, Injected, Observed, PAUSE_MS_MIN, Request, seconds};
use crate::plan::{Action, Deployment, Expect, Kind};

/// A broker exits once its disk has stalled for this long: the default of `disk_stall_limit`.
const DISK_STALL_LIMIT_MS: u64 = 60_000;

/// Each judge's name, what it claims, and its violations.
pub(crate) fn all(
    deployment: &Deployment,
    observed: &Observed,
    expect: Expect,
) -> [(&'static str, &'static str, Vec<String>); 11] {
    let history = &observed.history;
    let plain = |found: Vec<String>| {
        found.into_iter().map(|it| it.split_once(": ").map_or(it.clone(), |(_, what)| what.to_owned()))
    };
    let changes = plain(check::acknowledged_is_not_lost(history))
        .chain(plain(check::applied_once(history)))
        .chain(plain(history.violations.clone()));
    let reads = plain(check::reads_are_linearizable(history)).chain(stale_answers(observed));
    let hangs = [sessions::hangs(deployment, observed), hung_requests(deployment, observed)].concat();
    [
        ("changes", "No acknowledged change is lost or applied twice", changes.collect()),
        ("reads", "Reads are linearizable", reads.collect()),
        ("state", "All brokers end with the same state", states(deployment, observed)),
        (
            "revocation",
            "No data is forwarded after a revocation is enforced",
            [sessions::revocations(deployment, observed), offboarding::deactivations(deployment, observed)].concat(),
        ),
        ("identities", "No machine has to enrol again", identities(observed)),
        ("frames", "No data is lost, duplicated or reordered", sessions::frames(deployment, observed)),
        ("audit", "No audit record is missing without a reported gap", audit(deployment, observed)),
        ("hangs", "No request or session hangs", hangs),
        ("health", "Health reports are accurate", health::health(deployment, observed)),
        ("recovery", "The cluster recovers, and no process crashes", recovery(deployment, observed)),
        ("bounds", "User impact stays within the scenario's limits", bounds(deployment, observed, expect)),
    ]
}

/// What has not worked since a time.
pub(crate) fn troubles(deployment: &Deployment, observed: &Observed, since_ms: u64, now_ms: u64) -> Vec<String> {
    let has_worked = |what| {
        observed
            .requests
            .iter()
            .rev()
            .find(|it| it.what == what)
            .is_some_and(|it| it.begin_ms >= since_ms && it.outcome.is_ok())
    };
    let mut troubles: Vec<String> = asked(deployment)
        .filter(|what| !has_worked(*what))
        .map(|what| format!("{} fail", label(deployment, what)))
        .collect();
    for laptop in deployment.of_kind(Kind::Laptop) {
        for (application, is_leaver) in
            (0..deployment.applications.len()).map(|application| (application, false)).chain([(0, true)])
        {
            let own = observed
                .sessions
                .iter()
                .rev()
                .find(|it| (it.laptop, it.application, it.is_leaver) == (laptop, application, is_leaver));
            let flows = own.is_some_and(|it| {
                [&it.at_laptop, &it.at_application]
                    .iter()
                    .all(|end| end.ending.is_none() && end.last_ms > since_ms.max(now_ms.saturating_sub(PAUSE_MS_MIN)))
            });
            if !flows {
                let (user, host) =
                    (crate::lab::user_name(deployment, laptop, is_leaver), &deployment.applications[application].host);
                troubles.push(format!("{user} has no working session with {host}"));
            }
        }
    }
    match observed.health.last().filter(|health| health.begin_ms >= since_ms).map(|health| &health.findings) {
        Some(Ok(findings)) => {
            // Before the first fault, whatever is not about the run's own machines is the operator's configuration.
            let is_own = |finding: &&crate::observed::Finding| {
                deployment.machines.iter().any(|machine| finding.names(&machine.name))
            };
            troubles.extend(
                findings
                    .iter()
                    .filter(|it| it.is_failure())
                    .filter(is_own)
                    .map(|it| format!("`health` says: {}", it.message)),
            );
        }
        _ => troubles.push("`health` does not respond".to_owned()),
    }
    troubles
}

/// Every kind of request that the load makes.
pub(crate) fn asked(deployment: &Deployment) -> impl Iterator<Item = Asked> {
    let applications = 0..deployment.applications.len();
    let sessions = deployment
        .of_kind(Kind::Laptop)
        .into_iter()
        .flat_map(move |laptop| applications.clone().map(move |it| Asked::Session(laptop, it)));
    sessions.chain(
        deployment.of_kind(Kind::Broker).into_iter().flat_map(|broker| [Asked::Write(broker), Asked::Read(broker)]),
    )
}

pub(crate) fn label(deployment: &Deployment, what: Asked) -> String {
    match what {
        Asked::Session(laptop, application) => {
            format!("new sessions from {} to {}", deployment.name(laptop), deployment.applications[application].host)
        }
        Asked::Write(broker) => format!("changes at {}", deployment.name(broker)),
        Asked::Read(broker) => format!("reads at {}", deployment.name(broker)),
    }
}

pub(crate) fn states(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let differs = |broker: usize| match (observed.states.iter().find(|(it, ..)| *it == broker), observed.states.first())
    {
        (Some((_, position, hash)), Some((first, at, other))) => (hash != other || position != at).then(|| {
            format!(
                "{} has the state {hash:.12} at {position}, {} has {other:.12} at {at}",
                deployment.name(broker),
                deployment.name(*first)
            )
        }),
        _ => Some(format!("{} does not report its state", deployment.name(broker))),
    };
    deployment.of_kind(Kind::Broker).into_iter().filter_map(differs).collect()
}

fn identities(observed: &Observed) -> Vec<String> {
    let [before, .., after] = observed.identities.as_slice() else { return Vec::new() };
    let lost = before.difference(after).map(|(name, id)| format!("{name} lost its identity {id}"));
    lost.chain(after.difference(before).map(|(name, id)| format!("{name} enrolled again as {id}"))).collect()
}

/// The answer to a change must show that change, or a later one.
fn stale_answers(observed: &Observed) -> Vec<String> {
    let at: BTreeMap<&str, u64> = observed.history.written().map(|(seq, _, value)| (value, seq)).collect();
    let stale = observed.answers.iter().filter(|(written, shown)| at.get(&**shown) < at.get(&**written));
    stale.map(|(written, shown)| format!("the response to `{written}` showed the earlier value `{shown}`")).collect()
}

fn hung_requests(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let requests = observed
        .requests
        .iter()
        .filter(|it| it.outcome == Err(Failure::Hung))
        .map(|it| (label(deployment, it.what), it.begin_ms));
    let health = observed
        .health
        .iter()
        .filter(|it| it.findings == Err(Failure::Hung))
        .map(|it| ("`health`".to_owned(), it.begin_ms));
    requests
        .chain(health)
        .map(|(what, begin_ms)| format!("{what}: no response or error for the request at {}", seconds(begin_ms)))
        .collect()
}

fn recovery(deployment: &Deployment, observed: &Observed) -> Vec<String> {
    let troubles = observed.recovery.iter().filter_map(|recovery| recovery.as_ref().err()).flatten();
    let mut found: Vec<String> = troubles.map(|trouble| format!("a minute after the last fault, {trouble}")).collect();
    found.extend(observed.panics.iter().map(|(machine, line)| format!("{}: {line}", deployment.name(*machine))));
    // A broker stops by design if its disk fails, but not if it is slow or stalls briefly.
    let excuses = |fault: &Injected| match fault.action {
        Action::SlowDisk(_) | Action::FreezeApp | Action::DegradeApp(_) => false,
        Action::StallDisk => fault.end_ms - fault.begin_ms >= DISK_STALL_LIMIT_MS,
        action => !action.is_of_links(),
    };
    let is_excused = |machine| observed.faults.iter().any(|fault| excuses(fault) && fault.hit.contains(machine));
    let exits = observed.exits.iter().filter(|(_, machine, _)| !is_excused(machine));
    found.extend(
        exits.map(|(at_ms, machine, said)| {
            format!("{} exited at {}: {said}", deployment.name(*machine), seconds(*at_ms))
        }),
    );
    found
}

/// The longest time after the first fault began in which no broker acknowledged a change.
pub(crate) fn writes_pause_ms(observed: &Observed) -> u64 {
    let done = observed.requests.iter().filter(|it| matches!(it.what, Asked::Write(_)) && it.outcome.is_ok());
    let mut times: Vec<u64> = done.map(|it| it.end_ms).chain([observed.first_fault_ms(), observed.end_ms]).collect();
    times.retain(|ms| (observed.first_fault_ms()..=observed.end_ms).contains(ms));
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
}

/// How long such a request took without faults: the median.
pub(crate) fn usual_ms(observed: &Observed, what: Asked) -> u64 {
    let first_ms = observed.first_fault_ms();
    let before = observed.requests.iter().filter(|it| it.what == what && it.outcome.is_ok() && it.end_ms < first_ms);
    let mut times: Vec<u64> = before.map(|it| it.end_ms - it.begin_ms).collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied().unwrap_or(0)
}

/// The longest time from a request to the first success of that or a later one, beyond the usual.
fn wait_ms(observed: &Observed, what: Asked) -> u64 {
    let first_ms = observed.first_fault_ms();
    let own: Vec<&Request> = observed.requests.iter().filter(|it| it.what == what && it.begin_ms >= first_ms).collect();
    let success_ms =
        |since_ms| own.iter().filter(|it| it.begin_ms >= since_ms && it.outcome.is_ok()).map(|it| it.end_ms).min();
    let waits = own.iter().map(|it| success_ms(it.begin_ms).unwrap_or(observed.end_ms).saturating_sub(it.begin_ms));
    waits.max().unwrap_or(0).saturating_sub(usual_ms(observed, what))
}

fn bounds(deployment: &Deployment, observed: &Observed, expect: Expect) -> Vec<String> {
    let mut measured = vec![("writes".to_owned(), writes_pause_ms(observed), expect.writes_pause)];
    let sessions = asked(deployment).filter(|what| matches!(what, Asked::Session(..)));
    measured.extend(sessions.map(|what| (label(deployment, what), wait_ms(observed, what), expect.new_sessions_pause)));
    let over = measured.into_iter().filter_map(|(what, ms, bound)| {
        bound
            .filter(|bound| ms > bound.ms())
            .map(|bound| format!("{what} paused for {}, more than {}", seconds(ms), seconds(bound.ms())))
    });
    let survivors =
        expect.sessions_pause.into_iter().flat_map(|bound| sessions::survivors(deployment, observed, bound.ms()));
    over.chain(survivors)
        .chain(
            expect
                .other_sessions_pause
                .into_iter()
                .flat_map(|bound| sessions::bystanders(deployment, observed, bound.ms())),
        )
        .chain(expect.elections.and_then(|count_max| cluster::elections(observed, count_max)))
        .chain(expect.lag.into_iter().flat_map(|bound| cluster::laggards(deployment, observed, bound.ms())))
        .chain(expect.avoided_within.into_iter().flat_map(|it| cluster::not_avoided(deployment, observed, it.ms())))
        .chain(expect.misrouted.into_iter().flat_map(|most| routing::misrouted(deployment, observed, most)))
        .chain(expect.offline_within.into_iter().flat_map(|it| offline::offline_access(deployment, observed, it.ms())))
        .chain(expect.reused_within.into_iter().flat_map(|it| not_reused(deployment, observed, it.ms())))
        .collect()
}
