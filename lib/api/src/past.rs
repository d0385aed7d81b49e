//! Times in questions about the past.

use selvedge_domain::end_date;

const DAY_MS: u64 = 86_400_000;

/// Reads a time with an offset, or a day, which stands for its last millisecond in UTC.
pub fn end_of(text: &str) -> Result<u64, String> {
    parse(text).map(|at_ms| at_ms - u64::from(is_day(text)))
}

/// Like [`end_of`], but a day stands for its start.
pub fn start_of(text: &str) -> Result<u64, String> {
    parse(text).map(|at_ms| if is_day(text) { at_ms - DAY_MS } else { at_ms })
}

/// Returns the text if it is a time or a day.
pub fn checked(text: &str) -> Result<String, String> {
    parse(text).map(|_| text.to_owned())
}

fn parse(text: &str) -> Result<u64, String> {
    end_date::parse(text).map_err(|_| {
        format!("`{text:.64}` is not a day or a time with an offset, such as `2030-03-31` or `2030-03-31T18:00:00Z`")
    })
}

fn is_day(text: &str) -> bool {
    text.len() == "2030-03-31".len()
}
