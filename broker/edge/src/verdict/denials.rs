//! Limits how many refusals of one caller get a record of their own, so that a program that retries all day cannot fill
//! the journals. Further ones within the minute are counted and share one record.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_broker_audit::{Denials, Record};
use selvedge_domain::policy::Principal;

use crate::Edge;

/// Refusals of one caller within [`INTERVAL`] that get a record of their own.
pub const DENIALS_RECORDED_MAX: u32 = 60;
/// How long the count lasts.
const INTERVAL: Duration = Duration::from_secs(60);
/// Targets listed in the shared record.
const TARGETS_MAX: usize = 20;

/// What to record about a refusal.
#[derive(Debug, PartialEq)]
pub(crate) enum Turn {
    /// The refusal itself.
    Own,
    /// The beginning of the shared record.
    First(Box<Denials>),
    /// Nothing: it is counted in the shared record with this denial ID.
    Counted(String),
}

struct Minute {
    since: Instant,
    recorded: u32,
    more: Option<Denials>,
}

/// The recent refusals of each caller.
#[derive(Default)]
pub(crate) struct Recent(Mutex<BTreeMap<Principal, Minute>>);

impl Recent {
    /// Counts a refusal. `begin` creates the shared record, should this be the first refusal in it.
    pub(crate) fn take(
        &self,
        principal: Principal,
        target: &str,
        now: Instant,
        begin: impl FnOnce() -> Denials,
    ) -> Turn {
        let mut recent = self.0.lock();
        let minute = recent.entry(principal).or_insert(Minute { since: now, recorded: 0, more: None });
        if minute.recorded < DENIALS_RECORDED_MAX {
            minute.recorded += 1;
            return Turn::Own;
        }
        let is_first = minute.more.is_none();
        let more = minute.more.get_or_insert_with(begin);
        more.count += 1;
        if more.targets.len() < TARGETS_MAX && !more.targets.iter().any(|known| known == target) {
            more.targets.push(target.to_owned());
        }
        if is_first { Turn::First(Box::new(more.clone())) } else { Turn::Counted(more.denial.clone()) }
    }

    /// Forgets minutes that have passed, and returns the shared records that grew since they were begun.
    fn over(&self, now: Instant) -> Vec<Denials> {
        let mut recent = self.0.lock();
        let is_over = |minute: &Minute| now.saturating_duration_since(minute.since) >= INTERVAL;
        let over: Vec<Principal> = recent.iter().filter(|(_, minute)| is_over(minute)).map(|(who, _)| *who).collect();
        let more = over.iter().filter_map(|who| recent.remove(who)?.more);
        more.filter(|more| more.count > 1).collect()
    }
}

/// Writes the shared records.
pub(crate) async fn report(edge: Arc<Edge>) {
    let mut tick = tokio::time::interval(INTERVAL / 6);
    loop {
        tick.tick().await;
        // A shared record has no reason, and would count as denials by policy.
        edge.outage_refusals.over(Instant::now());
        for more in edge.denials.over(Instant::now()) {
            edge.audit.note(&Record::SessionDenials(Box::new(more)));
        }
    }
}

#[cfg(test)]
mod tests {
    use selvedge_broker_audit::{Initiator, Party};
    use selvedge_domain::Id;

    use super::*;

    fn begin() -> Denials {
        let party = Party {
            forwarded: None,
            site: String::new(),
            address: String::new(),
            initiator: Initiator::Person,
            principal: "user/1-1".to_owned(),
            name: "ann".to_owned(),
            presenter: String::new(),
            presenter_name: String::new(),
            source: String::new(),
            platform: String::new(),
            country: String::new(),
            directory: String::new(),
            token: String::new(),
            open_path: String::new(),
            portal: String::new(),
            join_rule: String::new(),
            claims: Default::default(),
        };
        Denials { denial: "5f".to_owned(), party, count: 0, since_ms: 1, targets: Vec::new() }
    }

    #[test]
    fn a_caller_who_is_refused_all_the_time_gets_one_record_for_the_rest_of_the_minute() {
        let (recent, now) = (Recent::default(), Instant::now());
        let (ann, bob) = (Principal::User(Id::new(1, 1)), Principal::User(Id::new(1, 2)));
        for _ in 0..DENIALS_RECORDED_MAX {
            assert_eq!(recent.take(ann, "a:1", now, begin), Turn::Own);
        }
        assert!(matches!(recent.take(ann, "a:1", now, begin), Turn::First(more) if more.count == 1));
        for n in 0..1_000 {
            assert_eq!(recent.take(ann, &format!("a:{n}"), now, begin), Turn::Counted("5f".to_owned()));
        }
        assert_eq!(recent.take(bob, "a:1", now, begin), Turn::Own);
        assert_eq!(recent.over(now), []);
        let over = recent.over(now + INTERVAL);
        assert_eq!((over.len(), over[0].count, over[0].targets.len()), (1, 1_001, TARGETS_MAX));
        assert_eq!(recent.take(ann, "a:1", now + INTERVAL, begin), Turn::Own);
    }
}
