//! The time of day in named time zones, with their daylight saving.

use cedar_policy::RestrictedExpression;
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// Days as users write them, Monday first.
pub(crate) const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// Returns true if there is a time zone of this name.
pub(super) fn is_zone(name: &str) -> bool {
    TimeZone::get(name).is_ok()
}

/// `time` (8:30 is 830) and `weekday` (1 is Monday) in a time zone; `None` if there is no such zone.
pub(super) fn local(now_ms: u64, zone: &str) -> Option<RestrictedExpression> {
    let now =
        Timestamp::from_millisecond(i64::try_from(now_ms).ok()?).ok()?.to_zoned_datetime(TimeZone::get(zone).ok()?);
    let time = i64::from(now.hour()) * 100 + i64::from(now.minute());
    let weekday = i64::from(now.weekday().to_monday_one_offset());
    let fields = [("time", time), ("weekday", weekday)];
    let fields = fields.map(|(name, value)| (name.to_owned(), RestrictedExpression::new_long(value)));
    RestrictedExpression::new_record(fields).ok()
}
