//! What goes wrong at the ends of one load generator.

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use selvedge_link::stream::Error;
use tracing_subscriber::filter::LevelFilter;

const LINES_MAX: u32 = 5;

static LINES: AtomicU32 = AtomicU32::new(0);
static TIMED_OUT: AtomicU32 = AtomicU32::new(0);

/// Starts reading the warnings of the ends.
pub fn listen() {
    tracing_subscriber::fmt().with_max_level(LevelFilter::WARN).with_writer(|| Warnings).init();
}

/// How many control streams their ends have given up for silent.
pub fn timed_out() -> u32 {
    TIMED_OUT.load(Ordering::Relaxed)
}

/// Prints only the first few lines: thousands of ends say the same.
pub fn print(line: &str) {
    if LINES.fetch_add(1, Ordering::Relaxed) < LINES_MAX {
        eprintln!("{line}");
    }
}

struct Warnings;

impl io::Write for Warnings {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if String::from_utf8_lossy(line).contains(&Error::Silent.to_string()) {
            TIMED_OUT.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
