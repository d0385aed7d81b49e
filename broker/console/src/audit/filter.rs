//! The audit page's form, and the search and command that it stands for.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde::Deserialize;

use crate::attention::HOUR_MS;
use crate::frame::{link, quoted};
use crate::target::Target;

/// Periods that can be searched: how the console and the command line call them, and their length.
pub(super) const PERIODS: [(&str, &str, u64); 4] = [
    ("hour", "1h", HOUR_MS),
    ("day", "1d", 24 * HOUR_MS),
    ("week", "7d", 168 * HOUR_MS),
    ("month", "30d", 720 * HOUR_MS),
];
/// Kinds of records to choose from: parameters of the search, and what they are called.
pub(super) const KINDS: [(&str, &str); 8] = [
    ("", "All events"),
    ("verdict=denied", "Denials"),
    ("verdict=failed", "Failed connections"),
    ("kind=session.open", "Sessions opened"),
    ("kind=session.close", "Sessions closed"),
    ("kind=admin.change", "Admin changes"),
    ("kind=access.change", "Access gained or lost"),
    ("kind=availability.change", "Outages and recoveries"),
];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    /// Name of a user, workload or token.
    pub user: String,
    /// Name of a segment, or a host.
    pub application: String,
    /// One of [`KINDS`].
    pub kind: String,
    /// One of [`PERIODS`]. Dates take precedence.
    period: String,
    /// First day.
    pub from: String,
    /// Last day, inclusive.
    pub to: String,
    /// IANA name of the days' time zone.
    zone: String,
    /// Where a page of older records starts.
    pub until_ms: Option<u64>,
}

pub(super) struct Search {
    parameters: Vec<(&'static str, String)>,
    pub command: String,
}

impl Search {
    pub fn query(&self) -> Vec<(&str, &str)> {
        self.parameters.iter().map(|(name, value)| (*name, value.as_str())).collect()
    }

    fn add(&mut self, parameter: &'static str, value: String, option: &str, argument: &str) {
        self.parameters.push((parameter, value));
        self.command.push_str(&format!(" --{option} {}", quoted(argument)));
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum RangeError {
    InvalidDate,
    Reversed,
}

impl RangeError {
    pub fn advice(self) -> &'static str {
        match self {
            Self::InvalidDate => "Enter dates as year, month and day, such as 2026-01-31.",
            Self::Reversed => "The From date is after the To date. Swap them and search again.",
        }
    }
}

impl Filter {
    pub(super) fn search(&self, now_ms: u64) -> Result<Search, RangeError> {
        let time = selvedge_api::review::time;
        let mut search = Search { parameters: Vec::new(), command: "selvedge audit query".to_owned() };
        let (since_ms, until_ms) = self.range()?;
        if self.has_dates() {
            search.add("since_ms", since_ms.to_string(), "since", &time(since_ms));
        } else {
            let (_, since, span_ms) = self.chosen_period();
            search.add("since_ms", now_ms.saturating_sub(span_ms).to_string(), "since", since);
        }
        if let Some(until_ms) = until_ms.into_iter().chain(self.until_ms).min() {
            search.add("until_ms", until_ms.to_string(), "until", &time(until_ms));
        }
        let kind = KINDS.into_iter().find(|(parameters, _)| *parameters == self.kind);
        let kind = kind.and_then(|(parameters, _)| parameters.split_once('='));
        // Records have the port in a field of its own.
        let target = Target::in_search(&self.application);
        let application = target.as_ref().map_or(self.application.trim(), |target| target.host.as_str());
        let given = [("user", self.user.trim()), ("application", application)];
        for (name, value) in given.into_iter().chain(kind).filter(|(_, value)| !value.is_empty()) {
            search.add(name, value.to_owned(), if name == "application" { "app" } else { name }, value);
        }
        Ok(search)
    }

    pub(super) fn has_dates(&self) -> bool {
        !self.from.is_empty() || !self.to.is_empty()
    }

    pub(super) fn has_period(&self, name: &str) -> bool {
        !self.has_dates() && self.chosen_period().0 == name
    }

    /// `in the last day`, or the dates with the time zone that was used.
    pub(super) fn range_in_words(&self) -> String {
        let days = match (self.from.as_str(), self.to.as_str()) {
            ("", "") => return format!("in the last {}", self.chosen_period().0),
            (from, "") => format!("since {from}"),
            ("", to) => format!("up to {to}"),
            (from, to) if from == to => format!("on {from}"),
            (from, to) => format!("from {from} to {to}"),
        };
        format!("{days} ({})", self.time_zone().iana_name().unwrap_or("UTC"))
    }

    /// A link with the same filter, from its newest record.
    pub(super) fn link(&self, path: &str) -> String {
        let Self { user, application, kind, period, from, to, zone, .. } = self;
        let all = [
            ("user", user),
            ("application", application),
            ("kind", kind),
            ("period", period),
            ("from", from),
            ("to", to),
            ("zone", zone),
        ];
        link(path, &all.map(|(name, value)| (name, value.as_str())))
    }

    fn chosen_period(&self) -> (&'static str, &'static str, u64) {
        PERIODS.into_iter().find(|(name, ..)| *name == self.period).unwrap_or(PERIODS[1])
    }

    /// A browser may not know its zone. The heading names the one that applies.
    fn time_zone(&self) -> TimeZone {
        TimeZone::get(&self.zone).unwrap_or(TimeZone::UTC)
    }

    /// The first and last millisecond of the dates.
    fn range(&self) -> Result<(u64, Option<u64>), RangeError> {
        let start_ms = |day: Date| {
            let start = day.to_zoned_datetime(self.time_zone()).map_err(|_| RangeError::InvalidDate)?;
            Ok::<u64, RangeError>(start.timestamp().as_millisecond().max(0).unsigned_abs())
        };
        let from = date(&self.from)?;
        let to = date(&self.to)?;
        if from.zip(to).is_some_and(|(from, to)| from > to) {
            return Err(RangeError::Reversed);
        }
        // The end of the calendar has no next day, and limits nothing.
        let end_ms = to.and_then(|day| start_ms(day.tomorrow().ok()?).ok());
        Ok((from.map_or(Ok(0), start_ms)?, end_ms.map(|ms| ms.saturating_sub(1))))
    }
}

fn date(text: &str) -> Result<Option<Date>, RangeError> {
    (!text.is_empty()).then(|| Date::strptime("%Y-%m-%d", text).map_err(|_| RangeError::InvalidDate)).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(from: &str, to: &str, zone: &str) -> Result<String, RangeError> {
        let filter = Filter { from: from.into(), to: to.into(), zone: zone.into(), ..Filter::default() };
        filter.search(0).map(|search| search.command.replace("selvedge audit query ", ""))
    }

    #[test]
    fn dates_are_whole_days_in_the_viewers_zone_also_when_clocks_change() {
        assert_eq!(
            command("2026-03-29", "2026-03-29", "Europe/Berlin").unwrap(),
            "--since 2026-03-28T23:00:00.000Z --until 2026-03-29T21:59:59.999Z"
        );
        assert_eq!(command("1900-01-01", "9999-12-31", "").unwrap(), "--since 1970-01-01T00:00:00.000Z");
        assert_eq!(command("", "", "Asia/Tokyo").unwrap(), "--since 1d");
        assert_eq!(command("2026-02-01", "2026-01-31", ""), Err(RangeError::Reversed));
        assert_eq!(command("01/02/2026", "", ""), Err(RangeError::InvalidDate));
    }
}
