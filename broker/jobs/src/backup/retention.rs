//! When a backup is due, and which ones to delete. Times are in ascending order.
//!
//! Backups dated in the future were written under a wrong clock: they count for nothing, and are not deleted.

const DAY_MS: u64 = 86_400_000;

pub(super) fn is_due(times_ms: &[u64], now_ms: u64, interval_ms: u64) -> bool {
    past(times_ms, now_ms).last().is_none_or(|last_ms| now_ms - last_ms >= interval_ms)
}

/// Which earlier backups to delete once a new one is stored. Those of the last `keep` intervals that have a backup
/// stay, so that manual backups, downtime and a clock that is ahead do not displace the history.
pub(super) fn expired(times_ms: &[u64], now_ms: u64, interval_ms: u64, keep: u32) -> &[u64] {
    let has_clock_jumped = is_due(times_ms, now_ms, interval_ms.saturating_add(DAY_MS));
    if has_clock_jumped {
        return &[];
    }
    let before_interval_of = |time_ms: u64| {
        let start_ms = time_ms - time_ms % interval_ms.max(1);
        &times_ms[..times_ms.partition_point(|other_ms| *other_ms < start_ms)]
    };
    let mut surplus = before_interval_of(now_ms);
    for _ in 1..keep {
        let Some(newest_ms) = surplus.last() else { break };
        surplus = before_interval_of(*newest_ms);
    }
    surplus
}

fn past(times_ms: &[u64], now_ms: u64) -> &[u64] {
    &times_ms[..times_ms.partition_point(|time_ms| *time_ms <= now_ms)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deleted(days: &[u64], today: u64) -> usize {
        let times_ms: Vec<u64> = days.iter().map(|day| day * DAY_MS).collect();
        expired(&times_ms, today * DAY_MS, DAY_MS, 3).len()
    }

    #[test]
    fn only_old_surplus_backups_are_deleted() {
        assert_eq!(deleted(&[], 5), 0);
        assert_eq!(deleted(&[1, 2, 3, 4], 5), 2);
        assert_eq!(deleted(&[3, 4, 5, 5, 5, 5], 5), 0);
    }

    #[test]
    fn days_without_a_backup_do_not_count() {
        assert_eq!(deleted(&[3, 4, 45, 45, 45], 45), 0);
        assert_eq!(deleted(&[3, 4, 4, 45], 46), 1);
    }

    #[test]
    fn a_wrong_clock_neither_deletes_nor_stops_backups() {
        assert_eq!(deleted(&[1, 2, 3, 4], 45), 0);
        assert_eq!(deleted(&[1, 4, 45, 46, 47], 5), 0);
        assert!(is_due(&[4, 45], 6, 2));
        assert!(!is_due(&[4, 45], 5, 2));
    }
}
