//! What `run` tells its user, on the standard error that it shares with the command.

use std::collections::HashSet;
use std::io::Write as _;

use parking_lot::Mutex;

use crate::Report;
use crate::terminal::output;

/// Messages that are remembered; beyond that, they may be repeated.
const REMEMBERED_MAX: usize = 1_024;

/// Prints each report once: programs retry, and ask about a name several times.
#[derive(Default)]
pub(super) struct Messages(Mutex<HashSet<String>>);

impl Messages {
    pub(super) fn report(&self, report: Report) {
        let text = crate::command::describe(report);
        let mut said = self.0.lock();
        if said.len() >= REMEMBERED_MAX {
            said.clear();
        }
        if said.insert(text.clone()) {
            drop(said);
            say(&text);
        }
    }
}

pub(crate) fn say(text: &str) {
    // In one write, so that the command's output cannot split the line. Ignored: the terminal may be closed.
    let _ = std::io::stderr().write_all(format!("selvedge: {}\n", output::clean_lines(text)).as_bytes());
}
