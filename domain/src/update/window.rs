//! Weekly maintenance windows.

use std::str::FromStr;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use crate::policy::DAYS;

const DAY_MINUTES: i32 = 24 * 60;
const DAY_MS: u64 = 24 * 3_600_000;
const TEXT_BYTES_MAX: usize = 128;

/// When updates may start: `[DAYS] HH:MM-HH:MM [ZONE]`, by default daily and in UTC.
///
/// A window that passes midnight belongs to the day on which it opens.
#[derive(Clone, Debug)]
pub struct Window {
    /// Monday first.
    days: [bool; 7],
    from_minute: i32,
    to_minute: i32,
    zone: TimeZone,
}

/// The text is not a [`Window`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidWindow {
    /// The days or times are malformed.
    #[error(
        "invalid window: write it like `02:00-04:00`, `mon-fri 22:00-02:00` or `sat,sun 00:00-24:00 Europe/Berlin`"
    )]
    Syntax,
    /// The time zone is unknown.
    #[error("unknown time zone `{0}`: use a name such as `Europe/Berlin` or `UTC`")]
    Zone(String),
}

impl Window {
    /// Returns true if the window is open at this time.
    pub fn contains(&self, now_ms: u64) -> bool {
        let Some(now) = i64::try_from(now_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()) else {
            return false;
        };
        let now = self.zone.to_datetime(now);
        let minute = i32::from(now.hour()) * 60 + i32::from(now.minute());
        let day = usize::from(now.weekday().to_monday_zero_offset().unsigned_abs());
        if self.from_minute < self.to_minute {
            return self.days[day] && (self.from_minute..self.to_minute).contains(&minute);
        }
        (self.days[day] && minute >= self.from_minute) || (self.days[(day + 6) % 7] && minute < self.to_minute)
    }

    /// Returns true if all are open at once within the next two weeks. If so, they are when the last of them opens.
    pub(super) fn overlap(windows: &[Self], now_ms: u64) -> bool {
        let mut openings =
            windows.iter().flat_map(|window| (0..14).filter_map(|day| window.opening_ms(now_ms + day * DAY_MS)));
        windows.len() < 2 || openings.any(|at_ms| windows.iter().all(|window| window.contains(at_ms)))
    }

    /// Its opening time on the day of `at_ms`, whether or not it opens on that day.
    fn opening_ms(&self, at_ms: u64) -> Option<u64> {
        let date = self.zone.to_datetime(Timestamp::from_millisecond(i64::try_from(at_ms).ok()?).ok()?).date();
        let opening = date.at(0, 0, 0, 0).checked_add(SignedDuration::from_mins(self.from_minute.into())).ok()?;
        u64::try_from(self.zone.to_timestamp(opening).ok()?.as_millisecond()).ok()
    }
}

impl FromStr for Window {
    type Err = InvalidWindow;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.len() > TEXT_BYTES_MAX || text.contains(crate::printable::is_control) {
            return Err(InvalidWindow::Syntax);
        }
        let mut words = text.split_whitespace().peekable();
        let days = words.next_if(|word| !word.contains(':')).map_or(Some([true; 7]), parse_days);
        let days = days.ok_or(InvalidWindow::Syntax)?;
        let (from, to) = words.next().and_then(|times| times.split_once('-')).ok_or(InvalidWindow::Syntax)?;
        let from_minute = parse_minute(from).filter(|it| *it < DAY_MINUTES).ok_or(InvalidWindow::Syntax)?;
        let to_minute = parse_minute(to).filter(|it| *it != from_minute).ok_or(InvalidWindow::Syntax)?;
        let zone = match words.next() {
            Some(name) => TimeZone::get(name).map_err(|_| InvalidWindow::Zone(name.to_owned()))?,
            None => TimeZone::UTC,
        };
        if words.next().is_some() {
            return Err(InvalidWindow::Syntax);
        }
        Ok(Self { days, from_minute, to_minute, zone })
    }
}

fn parse_days(list: &str) -> Option<[bool; 7]> {
    let number = |name: &str| DAYS.iter().position(|day| day.eq_ignore_ascii_case(name));
    let mut days = [false; 7];
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first = number(first)?;
        for offset in 0..=(number(last)? + 7 - first) % 7 {
            days[(first + offset) % 7] = true;
        }
    }
    Some(days)
}

fn parse_minute(time: &str) -> Option<i32> {
    let (hour, minute) = time.split_once(':').filter(|(_, minute)| minute.len() == 2)?;
    let minute = minute.parse::<u8>().ok().filter(|minute| *minute < 60)?;
    Some(i32::from(hour.parse::<u8>().ok()?) * 60 + i32::from(minute)).filter(|total| *total <= DAY_MINUTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_follows_its_time_zone_and_belongs_to_the_day_on_which_it_opens() {
        // 3 January and 4 July 2026 are Saturdays.
        for (window, time, is_open) in [
            ("02:00-04:00", "2026-01-03T02:00:00Z", true),
            ("02:00-04:00", "2026-01-03T04:00:00Z", false),
            ("mon-fri 22:00-02:00", "2026-01-03T01:59:00Z", true),
            ("mon-fri 22:00-02:00", "2026-01-03T22:00:00Z", false),
            ("mon-fri 22:00-02:00", "2026-01-05T01:00:00Z", false),
            ("Fri-Mon 0:00-24:00", "2026-01-04T23:59:00Z", true),
            ("wed,sat 02:00-03:00 Europe/Berlin", "2026-01-03T01:30:00Z", true),
            ("wed,sat 02:00-03:00 Europe/Berlin", "2026-07-04T01:30:00Z", false),
        ] {
            let now_ms = time.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs();
            assert_eq!(window.parse::<Window>().unwrap().contains(now_ms), is_open, "{window} at {time}");
        }
    }

    #[test]
    fn windows_overlap_only_if_all_are_open_at_once() {
        for (windows, expected) in [
            (&["02:00-04:00", "04:00-06:00"][..], false),
            (&["fri 22:00-02:00", "sat 01:00-03:00"], true),
            (&["sat 02:00-04:00", "sun 02:00-04:00"], false),
            (&["01:00-02:00", "10:30-11:00 Asia/Tokyo"], true),
            (&["sat,sun 02:00-04:00", "sun,mon 02:00-04:00", "mon,sat 02:00-04:00"], false),
        ] {
            let parsed = Vec::from_iter(windows.iter().map(|text| text.parse().unwrap()));
            assert_eq!(Window::overlap(&parsed, 1_767_225_600_000), expected, "{windows:?}");
        }
    }

    #[test]
    fn malformed_windows_are_refused() {
        for text in [" ", "sat", "2-4", "2:00-2:00", "2:60-4:00", "2:00-24:01", "sa 2:00-4:00", "2:00-4:00 UTC sat"] {
            assert_eq!(text.parse::<Window>().unwrap_err(), InvalidWindow::Syntax, "{text}");
        }
        assert_eq!("2:00-4:00 Berlin".parse::<Window>().unwrap_err(), InvalidWindow::Zone("Berlin".into()));
    }
}
