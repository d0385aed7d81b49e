//! A search of all journals that is repeated for open pages, and then fetches only the records that are new.

use std::collections::BTreeSet;

use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_broker_web::ask::{Answers, Ask, Refused};

use super::frame::link;

/// Most records from each broker.
const RECORDS_MAX: usize = 1_000;
/// A record gets its time before it can be found, and from another broker's clock.
const OVERLAP_MS: u64 = 3_000;

/// The latest records that match a search.
#[derive(Default)]
pub(super) struct Recent {
    pub found: Answers<FoundList>,
    /// When all brokers were last asked; 0 if one did not answer.
    asked_ms: u64,
}

impl Recent {
    /// Brings it up to date for the last `span_ms`. The filter must be the same each time.
    pub(super) async fn update(&mut self, ask: &Ask, filter: (&str, &str), span_ms: u64) -> Result<(), Refused> {
        let now_ms = ask.context.cluster.now_ms();
        let oldest_ms = now_ms.saturating_sub(span_ms);
        let (since, limit) = (self.since_ms(oldest_ms).to_string(), RECORDS_MAX.to_string());
        let path = link("/api/v1/audit/search", &[filter, ("since_ms", &since), ("limit", &limit)]);
        self.add(ask.all(&path).await?, oldest_ms, now_ms);
        Ok(())
    }

    fn since_ms(&self, oldest_ms: u64) -> u64 {
        self.asked_ms.saturating_sub(OVERLAP_MS).max(oldest_ms)
    }

    fn add(&mut self, new: Answers<FoundList>, oldest_ms: u64, asked_ms: u64) {
        self.asked_ms = if new.missing.is_empty() { asked_ms } else { 0 };
        for (broker, old) in std::mem::replace(&mut self.found, new).given {
            let Some((_, list)) = self.found.given.iter_mut().find(|(name, _)| *name == broker) else { continue };
            let fetched: BTreeSet<String> = list.records.iter().map(|line| line.hash.clone()).collect();
            let is_kept = |line: &AuditLine| line.time_ms >= oldest_ms && !fetched.contains(&line.hash);
            list.more |= old.more && old.records.last().is_none_or(is_kept);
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
        Answers { given: vec![("b1".into(), FoundList { records, more: times.next().is_some() })], missing: Vec::new() }
    }

    #[test]
    fn updates_find_what_a_whole_search_would_also_after_a_broker_did_not_answer() {
        let mut recent = Recent::default();
        for now_ms in (4_000..80_000_u64).step_by(4_000) {
            // Records take a second to be found, and none is written after 40 s.
            let (oldest_ms, last_ms) = (now_ms.saturating_sub(25_000), (now_ms - 1_000).min(40_000));
            if now_ms == 24_000 {
                recent.add(Answers { given: Vec::new(), missing: vec!["b1".into()] }, oldest_ms, now_ms);
                continue;
            }
            let new = search(recent.since_ms(oldest_ms), last_ms);
            assert_eq!(new.rows().count() == RECORDS_MAX, now_ms == 28_000);
            recent.add(new, oldest_ms, now_ms);
            assert!(json!(recent.found.given) == json!(search(oldest_ms, last_ms).given), "at {now_ms}");
        }
    }
}
