//! Whether an account is disabled or expired.
//!
//! A lockout after wrong passwords does not count: anybody could use it to cut another user's sessions.

use jiff::civil::DateTime;
use jiff::tz::Offset;

use super::entry::Entry;

/// The attributes that can disable an account.
pub(super) const ATTRIBUTES: [&str; 8] = [
    "userAccountControl",
    "accountExpires",
    "nsAccountLock",
    "pwdAccountLockedTime",
    "pwdStartTime",
    "pwdEndTime",
    "krbPrincipalExpiration",
    "shadowExpire",
];

const ACCOUNT_DISABLE: i64 = 0x2;
/// Windows counts intervals of 100 ns since 1601.
const WINDOWS_TICKS_PER_S: i64 = 10_000_000;
const WINDOWS_EPOCH_S: i64 = -11_644_473_600;
const DAY_S: i64 = 86_400;

/// Ordered so that the greatest state of all attributes is the account's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Enabled,
    Unreadable,
    Disabled,
}

pub(super) fn state(entry: &Entry, now_s: i64) -> State {
    let states = ATTRIBUTES.into_iter().filter_map(|name| {
        entry.text(name).map(|value| match disables(name, value, now_s) {
            Some(true) => State::Disabled,
            Some(false) => State::Enabled,
            None => State::Unreadable,
        })
    });
    states.fold(State::Enabled, Ord::max)
}

/// Converts a `GeneralizedTime` (RFC 4517, section 3.3.13) to Unix seconds, ignoring fractions.
pub(super) fn parse_time_s(value: &str) -> Option<i64> {
    let (time, zone) = value.split_at(value.find(['Z', '+', '-'])?);
    let digits = format!("{:0<14}", time.split(['.', ',']).next()?);
    let field = |at: usize| digits.get(at..at + 2)?.parse::<i8>().ok();
    // The last day of 9999, which is used for "never", is beyond the range of a timestamp.
    let year = digits.get(..4)?.parse::<i16>().ok()?.min(9_996);
    let time = DateTime::new(year, field(4)?, field(6)?, field(8)?, field(10)?, field(12)?, 0).ok()?;
    let offset = if zone == "Z" { 0 } else { i64::from(format!("{zone:0<5}").parse::<i16>().ok()?) };
    Some(Offset::UTC.to_timestamp(time).ok()?.as_second() - (offset / 100 * 60 + offset % 100) * 60)
}

fn disables(attribute: &str, value: &str, now_s: i64) -> Option<bool> {
    let number = value.parse::<i64>().ok();
    match attribute {
        "userAccountControl" => number.map(|flags| flags & ACCOUNT_DISABLE != 0),
        "accountExpires" => number.map(|ticks| ticks > 0 && WINDOWS_EPOCH_S + ticks / WINDOWS_TICKS_PER_S <= now_s),
        "nsAccountLock" => value.to_ascii_lowercase().parse().ok(),
        // The year 0 marks a lock set by an administrator.
        "pwdAccountLockedTime" => Some(value.starts_with("0000")),
        "pwdStartTime" => parse_time_s(value).map(|start_s| now_s < start_s),
        "pwdEndTime" | "krbPrincipalExpiration" => parse_time_s(value).map(|end_s| end_s <= now_s),
        "shadowExpire" => number.map(|day| (0..=now_s / DAY_S).contains(&day)),
        _ => None,
    }
}
