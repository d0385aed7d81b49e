//! Keeps each log event on one line, whatever names and messages of other parties are in it.

use std::io::{self, Write};

use selvedge_types::printable;

use super::telemetry::Format;

/// Takes a whole event with each write, as `tracing_subscriber` gives it.
pub(super) struct LogLine<W> {
    format: Format,
    out: W,
}

impl<W> LogLine<W> {
    pub(super) fn new(format: Format, out: W) -> Self {
        Self { format, out }
    }
}

impl<W: Write> Write for LogLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        let text = text.trim_end_matches('\n');
        let line = match self.format {
            Format::Text => printable::line(text),
            Format::Json => printable::json(text),
        };
        self.out.write_all((line + "\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_start_a_line_of_the_log() {
        let mut out = Vec::new();
        LogLine::new(Format::Text, &mut out).write_all(b"WARN refused why=a\nINFO admitted\n").unwrap();
        assert_eq!(out, b"WARN refused why=a\\nINFO admitted\n");
    }
}
