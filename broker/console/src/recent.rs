//! A search of all journals that is repeated for open pages, and then fetches only the records that are new.

use std::collections::BTreeSet;

use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_broker_web::ask::{Answers, Ask, Refused};

use super::frame::link;

/// Most records from each broker.
const RECORDS_MAX: usize = 1_000;
/// Records get their time before their place in the journal.
const OVERLAP_MS: u64 = 1_000;

/// The latest records that match a search.
#[derive(Default)]
pub(super) struct Recent {
    pub found: Answers<FoundList>,
}

impl Recent {
    /// Brings it up to date for the last `span_ms`. The filter must be the same each time.
    pub(super) async fn update(&mut self, ask: &Ask, filter: (&str, &str), span_ms: u64) -> Result<(), Refused> {
        let oldest_ms = ask.context.cluster.now_ms().saturating_sub(span_ms);
        let path = |broker: &str| {
            let (since, limit) = (self.since_ms(broker, oldest_ms).to_string(), RECORDS_MAX.to_string());
            // Without `first_parts`, one import would displace every other change.
            let query = [filter, ("since_ms", since.as_str()), ("limit", limit.as_str()), ("first_parts", "true")];
            link("/api/v1/audit/search", &query)
        };
        let new = ask.search(&path).await?;
        self.add(new, oldest_ms);
        Ok(())
    }

    /// Goes by the broker's own records, because its clock or its disk may lag.
    fn since_ms(&self, broker: &str, oldest_ms: u64) -> u64 {
        let has_timed_out = |list: &FoundList| list.more && list.records.len() < RECORDS_MAX;
        let known = self.found.given.iter().find(|(name, list)| name == broker && !has_timed_out(list));
        let newest = known.and_then(|(_, list)| list.records.first());
        newest.map_or(0, |line| line.time_ms.saturating_sub(OVERLAP_MS)).max(oldest_ms)
    }

    fn add(&mut self, new: Answers<FoundList>, oldest_ms: u64) {
        for (broker, old) in std::mem::replace(&mut self.found, new).given {
            let Some((_, list)) = self.found.given.iter_mut().find(|(name, _)| *name == broker) else { continue };
            let fetched: BTreeSet<String> = list.records.iter().map(|line| line.hash.clone()).collect();
            let is_kept = |line: &AuditLine| line.time_ms >= oldest_ms && !fetched.contains(&line.hash);
            list.more |= old.more && old.records.get(RECORDS_MAX - 1).is_some_and(is_kept);
            list.records.extend(old.records.into_iter().filter(is_kept));
            list.more |= list.records.len() > RECORDS_MAX;
            list.records.truncate(RECORDS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// What a broker answers that has written a record every 10 ms until `last_ms`.
    fn search(since_ms: u64, last_ms: u64) -> Answers<FoundList> {
        let line = |ms: u64| json!({ "stream": "1-1", "seq": ms, "time_ms": ms, "prev_hash": "", "hash": ms.to_string(), "record": {} });
        let mut times = (since_ms..=last_ms).rev().filter(|ms| ms % 10 == 0);
        let records = times.by_ref().take(RECORDS_MAX).map(|ms| serde_json::from_value(line(ms)).unwrap()).collect();
        Answers {
            given: vec![(
                "b1".into(),
                FoundList { records, more: times.next().is_some(), next: None, damaged: Vec::new() },
            )],
            missing: vec!["b2".into()],
        }
    }

    #[test]
    fn updates_find_what_a_whole_search_would_also_after_a_broker_did_not_answer() {
        let mut recent = Recent::default();
        for now_ms in (4_000..80_000_u64).step_by(4_000) {
            // Records take 4 s to be found, and none is written after 40 s.
            let (oldest_ms, last_ms) = (now_ms.saturating_sub(25_000), (now_ms - 4_000).min(40_000));
            if now_ms == 24_000 {
                recent.add(Answers { given: Vec::new(), missing: vec!["b1".into()] }, oldest_ms);
                continue;
            }
            let new = search(recent.since_ms("b1", oldest_ms), last_ms);
            assert_eq!(new.rows().count() == RECORDS_MAX, now_ms == 28_000);
            recent.add(new, oldest_ms);
            assert!(json!(recent.found.given) == json!(search(oldest_ms, last_ms).given), "at {now_ms}");
        }
    }
}
