//! Durations on the command line: `90s`, `15m`, `24h`, `7d`, `250ms`. And times in the past.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

/// Parses a duration: a whole number followed by its unit.
pub fn parse(text: &str) -> Result<Duration, String> {
    let at = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(at);
    let wrong = || format!("`{text}` is not a valid duration: expected a whole number with `ms`, `s`, `m`, `h` or `d`");
    let number: u64 = number.parse().map_err(|_| wrong())?;
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        "d" => 86_400_000,
        _ => return Err(wrong()),
    };
    number.checked_mul(unit_ms).map(Duration::from_millis).ok_or_else(wrong)
}

/// Parses a time in the past, in milliseconds since 1970: how long ago it was, a date (its first moment in UTC), or a date
/// and time with its offset.
pub fn parse_past(text: &str) -> Result<u64, String> {
    if let Ok(ago) = parse(text) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        return Ok(u64::try_from(now.saturating_sub(ago).as_millis()).unwrap_or_default());
    }
    // `Date` ignores a time after it.
    let date = (text.len() == "2026-01-31".len()).then(|| text.parse::<Date>().ok()).flatten();
    let midnight = date.and_then(|date| Some(date.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp()));
    let time = text.parse::<Timestamp>().ok().or(midnight);
    time.and_then(|time| u64::try_from(time.as_millisecond()).ok()).ok_or_else(|| {
        format!("`{text}` is not a valid time: expected `7d`, `2026-01-31` or `2026-01-31T08:00:00Z`, for example")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_the_past_is_a_duration_a_date_or_a_time() {
        assert_eq!(parse_past("2026-01-31"), Ok(1_769_817_600_000));
        assert_eq!(parse_past("2026-01-31T08:00:00Z"), Ok(1_769_846_400_000));
        assert_eq!(parse_past("2026-01-31T08:00:00+08:00"), parse_past("2026-01-31"));
        assert!(parse_past("1h").is_ok_and(|hour| hour < parse_past("0s").unwrap()));
        for text in ["", "yesterday", "2026-13-01", "2026-01-31T08:00", "1959-01-01"] {
            assert!(parse_past(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_needs_its_unit() {
        assert_eq!(parse("24h"), Ok(Duration::from_secs(86_400)));
        assert_eq!(parse("250ms"), Ok(Duration::from_millis(250)));
        for text in ["", "5", "h", "-1s", "1.5h", "1w", "99999999999999999999d", "18446744073709551615d"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
