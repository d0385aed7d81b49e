//! Times as exports and spreadsheets write them.

use anyhow::{Context as _, bail};
use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::{Offset, TimeZone};

/// Earlier times stand for never: .NET writes the year 1, Windows 1601, Jamf 0. In seconds since 1970.
const EARLIEST_S: i64 = 2 * 86_400;
/// Larger numbers since 1970 are milliseconds, not seconds.
const SECONDS_MAX: i64 = 100_000_000_000;

/// What a date with slashes begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Order {
    MonthFirst,
    DayFirst,
}

/// Reads the times of one column.
pub(super) struct Times {
    zone: TimeZone,
    order: Option<Order>,
    /// True once a time without a zone has been read.
    pub has_used_zone: bool,
}

impl Times {
    /// Without an `order`, takes the one that all of `texts` allow.
    pub fn new<'a>(zone: TimeZone, order: Option<Order>, texts: impl Iterator<Item = &'a str>) -> Self {
        let mut shown = texts.filter_map(|text| match numbers(text.split_whitespace().next()?)? {
            [13..=31, ..=12, _] => Some(Order::DayFirst),
            [..=12, 13..=31, _] => Some(Order::MonthFirst),
            _ => None,
        });
        let order = order.or_else(|| shown.next().filter(|first| shown.all(|other| other == *first)));
        Self { zone, order, has_used_zone: false }
    }

    /// Returns `None` for an empty cell, and for a time that stands for never.
    pub fn parse(&mut self, text: &str) -> anyhow::Result<Option<Timestamp>> {
        if ["", "0", "never", "n/a"].contains(&text.to_lowercase().as_str()) {
            return Ok(None);
        }
        let at = match text.parse().ok().or_else(|| since_1970(text)) {
            Some(at) => at,
            None => self.civil(text)?,
        };
        Ok(Some(at).filter(|at| at.as_second() >= EARLIEST_S))
    }

    fn civil(&mut self, text: &str) -> anyhow::Result<Timestamp> {
        let wrong = || format!("`{text}` is not a time such as `2026-05-31 08:00:00`");
        let lower = text.to_lowercase().replace(',', " ");
        let (date, rest) = lower.split_once(|c: char| c.is_whitespace() || c == 't').unwrap_or((&lower, ""));
        let rest: String = rest.split_whitespace().filter(|word| *word != "at").collect();
        let (clock, zone) = match (rest.strip_suffix("utc").or(rest.strip_suffix("gmt")), rest.find(['+', '-'])) {
            (Some(clock), _) => (clock, TimeZone::UTC),
            (None, Some(at)) => (&rest[..at], offset(&rest[at..]).with_context(wrong)?.to_time_zone()),
            (None, None) => {
                self.has_used_zone = true;
                (rest.as_str(), self.zone.clone())
            }
        };
        let [year, month, day] = match (numbers(date).with_context(wrong)?, self.order) {
            (date @ [(32..), ..], _) => date,
            (never @ [1, 1, 1], _) => never,
            ([day, month, year], None) if date.contains('.') || day == month => [year, month, day],
            ([day, month, year], Some(Order::DayFirst)) | ([month, day, year], Some(Order::MonthFirst)) => {
                [year, month, day]
            }
            (_, None) => {
                bail!("`{text}` is an ambiguous date: add `--dates month-first` or `--dates day-first`")
            }
        };
        let year = if (2..100).contains(&year) { year + if year < 70 { 2_000 } else { 1_900 } } else { year };
        let date = i8::try_from(month).ok().zip(i8::try_from(day).ok()).and_then(|(m, d)| Date::new(year, m, d).ok());
        let (date, time) = date.zip(time(clock)).with_context(wrong)?;
        // Where the clocks are put back, the earlier time makes facts look no fresher than they are.
        zone.to_ambiguous_timestamp(date.to_datetime(time)).earlier().with_context(wrong)
    }
}

/// Seconds or milliseconds, also in the form of Windows PowerShell: `/Date(1775309326000)/`.
fn since_1970(text: &str) -> Option<Timestamp> {
    if let Some(number) = text.strip_prefix("/Date(").and_then(|rest| rest.strip_suffix(")/")) {
        return Timestamp::from_millisecond(number.parse().ok()?).ok();
    }
    // Shorter numbers are days or dates, and longer ones dates with a time.
    match text.parse().ok().filter(|_| matches!(text.len(), 10 | 13))? {
        number @ SECONDS_MAX.. => Timestamp::from_millisecond(number).ok(),
        number => Timestamp::from_second(number).ok(),
    }
}

fn numbers(date: &str) -> Option<[i16; 3]> {
    date.split(['/', '.', '-']).map(|part| part.parse().ok()).collect::<Option<Vec<i16>>>()?.try_into().ok()
}

fn offset(text: &str) -> Option<Offset> {
    jiff::fmt::strtime::parse("%z", text.replace(':', "")).ok()?.offset()
}

fn time(text: &str) -> Option<Time> {
    let formats = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%p", "%I:%M%p"];
    if text.is_empty() { Some(Time::midnight()) } else { formats.iter().find_map(|one| Time::strptime(one, text).ok()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, others: &[&str]) -> Result<Option<String>, String> {
        let mut times = Times::new(TimeZone::UTC, None, others.iter().copied().chain([text]));
        times.parse(text).map(|at| at.map(|at| at.to_string())).map_err(|error| error.to_string())
    }

    #[test]
    fn every_spelling_gives_the_same_time() {
        for text in [
            "2026-04-05T13:28:00Z",
            "2026-04-05T15:28:00.000+0200",
            "2026-04-05T13:28:00",
            "2026-04-05 13:28:00.0000000",
            "2026-04-05 13:28:00 UTC",
            "2026/04/05 at 1:28 PM",
            "4/5/2026 1:28:00\u{202f}PM",
            "4/5/2026, 8:28:00 AM -05:00",
            "4/5/26 13:28",
            "1775395680",
            "1775395680000",
            "/Date(1775395680000)/",
        ] {
            assert_eq!(read(text, &["4/13/2026"]), Ok(Some("2026-04-05T13:28:00Z".to_owned())), "{text}");
        }
        assert_eq!(read("05.04.2026", &[]), Ok(Some("2026-04-05T00:00:00Z".to_owned())));
        assert_eq!(read("5/4/2026", &["13/4/2026"]), Ok(Some("2026-04-05T00:00:00Z".to_owned())));
    }

    #[test]
    fn no_time_is_guessed() {
        for text in ["", "0001-01-01T00:00:00Z", "0001-01-01 00:00:00", "1/1/0001 12:00:00 AM", "/Date(0)/", "1/1/1970"]
        {
            assert_eq!(read(text, &[]), Ok(None), "{text}");
        }
        for others in [&[][..], &["13/4/2026", "4/13/2026"]] {
            assert!(read("4/5/2026 13:28", others).unwrap_err().contains("--dates month-first"));
        }
        for text in ["yesterday", "46117.5", "20260405", "2026-02-30", "2026-04-05 13:28 CET", "2026-04-05 25:00"] {
            assert!(read(text, &[]).unwrap_err().contains("is not a time"), "{text}");
        }
    }
}
