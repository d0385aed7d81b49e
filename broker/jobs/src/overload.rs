//! Turns the counts of shed requests into audit records, log lines and a health finding.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_api::record::{BrokerOverload, Record, ShedCaller};
use selvedge_broker_context::names::name_of;
use selvedge_broker_core::overload::{Caller, Work};
use selvedge_domain::State;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{Directory, Login, Token};
use selvedge_proto::jobs;
use tokio_util::sync::CancellationToken;

use crate::JobsContext;

const TICK: Duration = Duration::from_secs(1);
/// A record covers this many ticks.
const RECORD_TICKS: u32 = 10;
/// An overload is a finding once requests were shed in this many ticks, so that a single burst is none.
const FINDING_TICKS_MIN: u32 = 3;
/// An overload is over after this many ticks without shedding.
const CALM_TICKS: u32 = 15;

/// Records what this broker sheds, until `stop`.
pub async fn record_overload(context: Arc<JobsContext>, stop: CancellationToken) {
    loop {
        let is_last = stop.run_until_cancelled(jobs::pause(TICK)).await.is_none();
        let due = context.shed.lock().tick(context.limits.overload.shed_totals(), context.cluster.now_ms(), is_last);
        if let Some(mut record) = due {
            let state = context.cluster.state();
            let callers = context.limits.overload.take_most_shed().into_iter();
            record.callers = callers.filter_map(|(caller, count)| describe(&state, caller, count)).collect();
            context.audit.note(&Record::BrokerOverload(record));
        }
        if is_last {
            return;
        }
    }
}

/// Names a caller, unless it is unknown or its credential is gone.
fn describe(state: &State, caller: Caller, count: u64) -> Option<ShedCaller> {
    let (principal, id) = match caller {
        Caller::Principal(principal) => (principal.to_string(), principal.id()),
        Caller::Credential(id) if state.by_id::<Token>(id).is_some() => (format!("token/{id}"), id),
        Caller::Credential(id) if state.by_id::<Directory>(id).is_some() => (format!("directory/{id}"), id),
        Caller::Credential(id) => {
            let user = state.user_in(&state.by_id::<Login>(id)?)?.id();
            (Principal::User(user).to_string(), user)
        }
        Caller::Address(address) => {
            return Some(ShedCaller { source: Some(address.to_string()), count, ..Default::default() });
        }
        Caller::Unknown => return None,
    };
    Some(ShedCaller { principal: Some(principal), name: name_of(state, id), source: None, count })
}

/// What was shed recently.
#[derive(Default)]
pub(crate) struct Summary {
    totals: BTreeMap<Work, u64>,
    /// The next record, and its age in ticks.
    unrecorded: Option<(BrokerOverload, u32)>,
    episode: Option<Episode>,
}

/// A period in which more than optional work is shed.
#[derive(Default)]
struct Episode {
    since_ms: u64,
    count: u64,
    shedding_ticks: u32,
    calm_ticks: u32,
}

impl Summary {
    /// The finding about this broker, while it is overloaded.
    pub(crate) fn finding(&self, broker: &str) -> Option<Finding> {
        let episode = self.episode.as_ref().filter(|episode| episode.shedding_ticks >= FINDING_TICKS_MIN)?;
        let message = format!("broker `{broker}` is overloaded and has shed {} requests", episode.count);
        let next = "give it more CPU cores or add a broker to its region, so that the region can carry its peak load \
             with one broker down; see the runbook SE0424";
        Some(
            Finding::new(FindingKind::BrokerOverloaded, Subject::Broker(broker), message, next)
                .since(Some(episode.since_ms)),
        )
    }

    /// Takes the counts since the broker started, and returns a record if one is due.
    fn tick(&mut self, totals: BTreeMap<Work, u64>, now_ms: u64, is_last: bool) -> Option<BrokerOverload> {
        let since_ms = now_ms.saturating_sub(TICK.as_millis() as u64);
        let mut noticeable = 0;
        for (work, total) in totals {
            let count = total - self.totals.insert(work, total).unwrap_or(0);
            if count == 0 {
                continue;
            }
            let (record, _) = self.unrecorded.get_or_insert((BrokerOverload { since_ms, ..Default::default() }, 0));
            record.count += count;
            *record.shed.entry(work.as_str().to_owned()).or_default() += count;
            if work > Work::Scan {
                noticeable += count;
            }
        }
        if noticeable > 0 {
            let episode = self.episode.get_or_insert(Episode { since_ms, ..Episode::default() });
            episode.count += noticeable;
            episode.shedding_ticks += 1;
            episode.calm_ticks = 0;
            if episode.shedding_ticks == FINDING_TICKS_MIN {
                tracing::warn!("the broker is overloaded and is shedding requests; see the runbook SE0424");
            }
        } else if let Some(episode) = &mut self.episode {
            episode.calm_ticks += 1;
        }
        if let Some(ended) = self.episode.take_if(|episode| episode.calm_ticks >= CALM_TICKS)
            && ended.shedding_ticks >= FINDING_TICKS_MIN
        {
            tracing::info!(shed = ended.count, "the broker is no longer overloaded");
        }
        self.unrecorded.as_mut()?.1 += 1;
        self.unrecorded.take_if(|(_, ticks)| is_last || *ticks >= RECORD_TICKS).map(|(record, _)| record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_shed_request_is_recorded_once_even_if_the_broker_stops() {
        let mut summary = Summary::default();
        assert_eq!(summary.tick([(Work::Api, 0)].into(), 0, true), None);
        let tick = |n: u64| summary.tick([(Work::Scan, n), (Work::Session, 2 * n)].into(), n * 1_000, n == 25);
        let records = (1..=25).filter_map(tick).map(|record| (record.since_ms, record.count, record.shed["session"]));
        assert_eq!(Vec::from_iter(records), [(0, 30, 20), (10_000, 30, 20), (20_000, 15, 10)]);
    }

    #[test]
    fn only_lasting_overload_is_a_finding_and_it_clears() {
        let mut summary = Summary::default();
        let mut is_found = |work: Work, total: u64| {
            summary.tick([(work, total)].into(), 0, false);
            summary.finding("b1").is_some()
        };
        assert!(!(1..10).any(|total| is_found(Work::Spare, total)));
        assert_eq!([1, 2, 3].map(|total| is_found(Work::Session, total)), [false, false, true]);
        assert!((1..CALM_TICKS).all(|_| is_found(Work::Session, 3)));
        assert!(!is_found(Work::Session, 3));
    }
}
