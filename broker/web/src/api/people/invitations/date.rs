//! Reads end dates as spreadsheets save them, if they can mean only one day.

use selvedge_domain::end_date;

use super::list::Error;

const DAY_MS: u64 = 24 * 3_600_000;
/// Active Directory's `accountExpires` counts intervals of 100 ns since 1601.
const WINDOWS_TICKS_PER_MS: u64 = 10_000;
const WINDOWS_EPOCH_MS: u64 = 11_644_473_600_000;
const WINDOWS_NEVER: [&str; 2] = ["0", "9223372036854775807"];

/// Reads the time at which an account expires. A local time counts as the start of its day.
pub(super) fn parse_expiry(cell: &str) -> Result<Option<u64>, Error> {
    if WINDOWS_NEVER.contains(&cell) {
        return Ok(None);
    }
    if let Some(ms) = cell.parse::<u64>().ok().and_then(|it| (it / WINDOWS_TICKS_PER_MS).checked_sub(WINDOWS_EPOCH_MS))
    {
        return Ok(Some(ms));
    }
    Ok(Some(parse(day_of(cell))?.saturating_sub(DAY_MS)))
}

/// Returns true if an account has expired, whether the day or the month comes first.
pub(super) fn has_begun(cell: &str, now_ms: u64) -> bool {
    let is_past = |text: &str| parse_expiry(text).is_ok_and(|at_ms| at_ms.is_some_and(|at_ms| at_ms <= now_ms));
    match day_of(cell).split(['/', '-']).collect::<Vec<_>>()[..] {
        _ if is_past(cell) => true,
        [first, second, year] => {
            is_past(&format!("{year}-{first}-{second}")) && is_past(&format!("{year}-{second}-{first}"))
        }
        _ => false,
    }
}

fn day_of(cell: &str) -> &str {
    cell.split([' ', 'T']).next().unwrap_or(cell)
}

pub(super) fn parse(cell: &str) -> Result<u64, Error> {
    // Spreadsheets add midnight to a plain day.
    let midnights = [" 00:00:00", "T00:00:00", " 0:00:00", " 00:00", " 0:00", " 12:00:00 AM"];
    let text = midnights.into_iter().find_map(|time| cell.strip_suffix(time)).unwrap_or(cell);
    let numbers: Option<Vec<u16>> = text.split(['-', '/', '.']).map(|part| part.parse().ok()).collect();
    let (year, month, day) = match numbers.as_deref() {
        Some(&[year @ 1000..=9999, month, day]) => (year, month, day),
        Some(&[day, month, year @ 1000..=9999]) if text.contains('.') || day > 12 || day == month => (year, month, day),
        Some(&[month, day @ 13..=31, year @ 1000..=9999]) => (year, month, day),
        Some(&[1..=12, 1..=12, 1000..=9999]) => return Err(Error::AmbiguousDate(selvedge_broker_audit::clipped(cell))),
        _ => return Ok(end_date::parse(cell)?),
    };
    // The second attempt fails too, and quotes the cell as it was written.
    Ok(end_date::parse(&format!("{year}-{month:02}-{day:02}")).or_else(|_| end_date::parse(cell))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unambiguous_end_dates_are_read() {
        for cell in
            ["3/31/2030", "31/3/2030", "31.03.2030", "2030/3/31", "2030-03-31 00:00:00", "2030-04-01T00:00:00.000Z"]
        {
            assert_eq!(end_date::text(parse(cell).unwrap()), "2030-04-01T00:00:00Z", "{cell}");
        }
        for cell in ["3/4/2030", "31/3/30", "30.02.2030", "2030-03-31 18:00", "47573"] {
            assert!(parse(cell).unwrap_err().to_string().contains(cell), "{cell}");
        }
    }
}
