//! Text and JSON on standard output.

use std::fmt;
use std::io::Write as _;

use selvedge_types::printable;
use serde::Serialize;

pub use printable::{line as clean, lines as clean_lines};

/// Standard output cannot be written to. Not a failure if its reader closed the pipe.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to standard output")]
pub struct Unwritable(#[from] std::io::Error);

/// Prints text unchanged.
pub fn print(text: &str) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(Unwritable)?;
    Ok(())
}

/// Prints text and a newline. No control character reaches the terminal; to keep other people's text from starting a line
/// of its own, [`clean`] it.
pub fn line(text: impl fmt::Display) -> anyhow::Result<()> {
    print(&clean_lines(&format!("{text}\n")))
}

/// Prints JSON over several lines, indented.
pub fn json(value: &impl Serialize) -> anyhow::Result<()> {
    line(printable::json(&serde_json::to_string_pretty(value)?))
}

/// Formats cluster time as a UTC timestamp.
pub fn moment(ms: u64) -> String {
    let timestamp = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    timestamp.map_or_else(|| ms.to_string(), |timestamp| timestamp.to_string())
}

/// Formats an error with its causes, except those that the preceding text already contains.
pub fn chain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain() {
        let cause = cause.to_string();
        if text.is_empty() {
            text = cause;
        } else if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    clean_lines(&text)
}
