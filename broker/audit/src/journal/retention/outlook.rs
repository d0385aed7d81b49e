//! Predicts from the last day's growth when the journal will be full, and what that will mean.

use std::time::{Duration, SystemTime};

use selvedge_storage::audit::SEGMENT_AGE_MS;

use super::shelf::{Segment, Shelf};
use super::{Settings, WhenFull};

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Nothing is said about what is further away.
const AHEAD: Duration = Duration::from_secs(7 * DAY.as_secs());
/// A receiver is behind if it lacks a segment that was finished this long ago.
const BEHIND: Duration = Duration::from_secs(60);

/// Something that an operator should prevent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// What is going to happen.
    pub consequence: Consequence,
    /// When; zero if there is no room left.
    pub within: Duration,
    /// How much the journal grows in a day.
    pub bytes_per_day: u64,
}

/// What a full journal means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consequence {
    /// Sessions are refused, because a receiver has yet to get the records.
    RefusesForReceiver,
    /// Records are deleted that a receiver has yet to get.
    DeletesUndelivered,
    /// Sessions are refused, because no receiver has the records.
    RefusesForAge,
    /// Records that no receiver has are deleted before their time.
    DeletesEarly,
    /// The disk is full before the journal is.
    FillsDisk,
}

/// `free_bytes` is what the disk can still take.
pub(super) fn of(shelf: &Shelf, settings: Settings, free_bytes: u64, now: SystemTime) -> Option<Outlook> {
    let age = |segment: &Segment| now.duration_since(segment.stored.modified).unwrap_or_default();
    let bytes = |is: &dyn Fn(&Segment) -> bool| -> u64 {
        shelf.segments.iter().filter(|segment| is(segment)).map(|segment| segment.stored.bytes).sum()
    };
    let oldest = shelf.segments.iter().map(age).max()?;
    let observed = oldest.min(DAY) + Duration::from_millis(SEGMENT_AGE_MS);
    let bytes_per_s = bytes(&|segment| age(segment) <= DAY) as f64 / observed.as_secs_f64();
    let (used, awaited, full_at) = (bytes(&|_| true), bytes(&|segment| segment.is_awaited), settings.full_at_bytes());
    let is_late = |segment: &Segment| segment.is_awaited && segment.stored.last_seq.is_some() && age(segment) > BEHIND;
    let is_behind = awaited > settings.max_bytes / 4 || shelf.segments.iter().any(is_late);
    // What the journal would grow to if only age limited it.
    let wanted = ((bytes_per_s * settings.max_age.as_secs_f64()) as u64).max(used);
    let is_only_copy = !shelf.has_complete_receiver && wanted > full_at;
    let room = match settings.when_full {
        WhenFull::Refuse if is_only_copy => Some((Consequence::RefusesForAge, settings.max_bytes.saturating_sub(used))),
        WhenFull::DeleteOldest if is_behind => Some((Consequence::DeletesUndelivered, full_at.saturating_sub(awaited))),
        _ if is_behind => Some((Consequence::RefusesForReceiver, settings.max_bytes.saturating_sub(awaited))),
        WhenFull::DeleteUnlessWaiting if is_only_copy => {
            Some((Consequence::DeletesEarly, full_at.saturating_sub(used)))
        }
        _ => None,
    };
    let disk = (wanted.min(full_at) > used + free_bytes).then_some((Consequence::FillsDisk, free_bytes));
    let (consequence, left_bytes) = room.into_iter().chain(disk).min_by_key(|(_, left_bytes)| *left_bytes)?;
    let within = Duration::try_from_secs_f64(left_bytes as f64 / bytes_per_s).ok().filter(|within| *within < AHEAD)?;
    Some(Outlook { consequence, within, bytes_per_day: (bytes_per_s * DAY.as_secs_f64()) as u64 })
}

#[cfg(test)]
mod tests {
    use selvedge_storage::audit::{Stored, StreamId};

    use super::Consequence::*;
    use super::*;

    const GB: u64 = 1_000_000_000;

    /// The consequence and the days until then, for a journal of 10 GB that has grown by 1 GB a day for some days, the
    /// last of which a receiver lacks.
    fn after(days: u64, awaited: u64, complete: bool, when_full: WhenFull, free: u64) -> Option<(Consequence, u64)> {
        let now = SystemTime::UNIX_EPOCH + 1_000 * DAY;
        let segment = |hours: u64| Segment {
            stored: Stored {
                stream: StreamId { broker: 1, boot: 1 },
                first_seq: 1,
                last_seq: (hours > 0).then_some(1),
                bytes: GB / 24,
                modified: now - Duration::from_secs(hours * 3_600),
            },
            is_awaited: hours <= awaited * 24,
        };
        let shelf = Shelf { segments: (0..days * 24).rev().map(segment).collect(), has_complete_receiver: complete };
        let outlook = of(&shelf, Settings { max_bytes: 10 * GB, when_full, ..Settings::default() }, free * GB, now)?;
        assert!(outlook.bytes_per_day.abs_diff(GB) < GB / 100, "{outlook:?}");
        Some((outlook.consequence, outlook.within.div_duration_f64(DAY).round() as u64))
    }

    #[test]
    fn operators_hear_days_ahead_what_a_full_journal_will_cost_and_nothing_if_it_costs_nothing() {
        let (usual, oldest, refuse) = (WhenFull::default(), WhenFull::DeleteOldest, WhenFull::Refuse);
        for mode in [usual, oldest, refuse] {
            assert_eq!(after(9, 0, true, mode, 100), None, "a receiver has everything");
            assert_eq!(after(1, 0, false, mode, 100), None, "more than a week away");
            assert_eq!(after(1, 0, true, mode, 3), Some((FillsDisk, 3)));
        }
        assert_eq!(after(9, 5, true, usual, 100), Some((RefusesForReceiver, 5)));
        assert_eq!(after(9, 5, true, oldest, 100), Some((DeletesUndelivered, 4)));
        assert_eq!(after(4, 0, false, usual, 100), Some((DeletesEarly, 5)));
        assert_eq!(after(4, 0, false, refuse, 100), Some((RefusesForAge, 6)));
        assert_eq!(after(9, 0, false, oldest, 100), None, "the operator has chosen that");
    }
}
