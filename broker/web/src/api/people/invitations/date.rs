//! Reads end dates as spreadsheets save them, if they can mean only one day.

use selvedge_domain::end_date;

use super::list::Error;

pub(super) fn parse(cell: &str) -> Result<u64, Error> {
    // Spreadsheets add midnight to a plain day.
    let midnights = [" 00:00:00", "T00:00:00", " 0:00:00", " 00:00", " 0:00"];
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
