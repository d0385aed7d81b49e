//! Output for people (tables) and for scripts (JSON).

use std::io::IsTerminal as _;

use comfy_table::{ContentArrangement, Table, presets};
use selvedge_api::{List, Verbatim};
use selvedge_domain::{printable, words};
use serde::Serialize;

pub use selvedge_client::terminal::output::{chain, clean, clean_lines, json, line, moment, print};
pub use selvedge_domain::words::{some_of, with_names};

/// Formats a value from the API for a table or a sentence, on one line.
pub fn cell(value: &impl Serialize) -> String {
    clean(&words::cell(Some(&serde_json::json!(value))))
}

/// Formats values of any types as a row of a table, each like [`cell`].
macro_rules! cells {
    ($($value:expr),* $(,)?) => {
        vec![$($crate::output::cell(&$value)),*]
    };
}
pub(crate) use cells;

/// Prints JSON on one line.
pub fn json_line(value: &impl Serialize) -> anyhow::Result<()> {
    line(printable::json(&serde_json::to_string(value)?))
}

/// Prints a table, wrapped to the width of the terminal. In a pipe, every row is one line.
pub fn table(headers: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> anyhow::Result<()> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headers.iter().map(|header| header.to_uppercase()));
    let terminal = std::io::stdout().is_terminal();
    if let (true, Ok(size)) = (terminal, rustix::termios::tcgetwinsize(std::io::stdout())) {
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(size.ws_col.max(40));
    }
    for row in rows {
        table.add_row(row.iter().map(|cell| clean(cell)));
    }
    // Remove the padding before the first column.
    let flush = |line: String| format!("{}\n", line.strip_prefix(' ').unwrap_or(&line).trim_end());
    print(&table.lines().map(flush).collect::<String>())
}

/// Prints a list from the API: the whole response as JSON, or a table of its rows.
pub fn list<T: List>(
    answer: &Verbatim<T>,
    headers: &[&str],
    row: impl Fn(&T::Row) -> Vec<String>,
    as_json: bool,
) -> anyhow::Result<()> {
    if as_json { json(answer) } else { table(headers, answer.rows().iter().map(row)) }
}
