//! Reads the days that a visitor enters in the visitor's time zone. The admin API would read them in UTC.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use selvedge_domain::end_date;

/// The first moment of a day. Other text, and any text without a known zone, is returned as it is.
pub(super) fn start_of(text: &str, zone: &str) -> String {
    bounds_ms(text, zone).map_or_else(|| text.to_owned(), |(start_ms, _)| end_date::text(start_ms))
}

/// The same for its last moment, or the present one if the day is not over.
pub(super) fn end_of(text: &str, zone: &str, now_ms: u64) -> String {
    let last = |(start_ms, end_ms): (u64, u64)| end_date::text(now_ms.clamp(start_ms, end_ms - 1));
    bounds_ms(text, zone).map_or_else(|| text.to_owned(), last)
}

fn bounds_ms(text: &str, zone: &str) -> Option<(u64, u64)> {
    let day = text.parse::<Date>().ok().filter(|day| day.to_string() == text)?;
    let zone = TimeZone::get(zone).ok()?;
    let start_ms =
        |day: Date| u64::try_from(day.to_zoned_datetime(zone.clone()).ok()?.timestamp().as_millisecond()).ok();
    Some((start_ms(day)?, start_ms(day.tomorrow().ok()?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_begins_and_ends_in_the_visitors_zone() {
        assert_eq!(start_of("2026-03-29", "Europe/Berlin"), "2026-03-28T23:00:00Z");
        assert_eq!(end_of("2026-03-29", "Europe/Berlin", u64::MAX), "2026-03-29T21:59:59.999Z");
        let noon_ms = end_date::parse("2026-03-29T12:00:00Z").unwrap();
        assert_eq!(end_of("2026-03-29", "Europe/Berlin", noon_ms), "2026-03-29T12:00:00Z");
        for (text, zone) in [("2026-03-29", ""), ("2026-03-29T12:00:00Z", "Europe/Berlin"), ("", "Europe/Berlin")] {
            assert_eq!(start_of(text, zone), text);
        }
    }
}
