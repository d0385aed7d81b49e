//! Output for people (tables) and for scripts (JSON).

use std::io::IsTerminal as _;

use comfy_table::{ContentArrangement, Table, presets};
use selvedge_api::{List, Verbatim};
use selvedge_domain::{printable, words};
use serde::Serialize;
use serde_json::Value;

pub use selvedge_client::terminal::output::{
    Hinted, chain, clean, clean_lines, is_json, json, json_flag, line, moment, print, result,
};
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
) -> anyhow::Result<()> {
    if is_json() { json(answer) } else { table(headers, answer.rows().iter().map(row)) }
}

/// Prints one object from the API: as JSON, or with a line for each field that has a value.
pub fn details(object: &impl Serialize) -> anyhow::Result<()> {
    if is_json() {
        return json(object);
    }
    let fields = labelled(&serde_json::json!(object));
    let width = fields.iter().map(|(label, _)| label.len()).max().unwrap_or(0);
    fields.iter().try_for_each(|(label, value)| line(clean(&format!("{label:<width$}  {value}"))))
}

/// The fields of an object with their labels, name first. Each nested object is one entry.
fn labelled(object: &Value) -> Vec<(String, String)> {
    /// Larger numbers of milliseconds are times, and smaller ones durations.
    const YEAR_2001_MS: u64 = 1_000_000_000_000;
    let inline =
        |object| Vec::from_iter(labelled(object).iter().map(|(label, value)| format!("{label}: {value}"))).join(", ");
    let mut fields = Vec::new();
    for (name, value) in object.as_object().into_iter().flatten() {
        let label = match name.as_str() {
            "this" | "own" | "generation" => continue,
            "pin" => "fingerprint".to_owned(),
            "in_force" => "active".to_owned(),
            "life_ms" => "duration".to_owned(),
            "created_here" => "local".to_owned(),
            "copied" => "cloned".to_owned(),
            name if name.ends_with("_s") && value == 0 => continue,
            "held" => "quarantined".to_owned(),
            "answer" => "status".to_owned(),
            name => name
                .trim_end_matches("_ms")
                .replace('_', " ")
                .replace("made", "created")
                .replace("segment", "application")
                .replace("presenter", "device"),
        };
        match (value, value.as_u64().filter(|_| name.ends_with("_ms"))) {
            (Value::Null, _) | (_, Some(0)) => {}
            (Value::String(text), _) if text.is_empty() => {}
            (_, Some(ms @ YEAR_2001_MS..)) => fields.push((label, moment(ms / 1_000 * 1_000))),
            (_, Some(ms)) => fields.push((label, format!("{:#}", jiff::SignedDuration::from_millis(ms as i64)))),
            (Value::Object(_), _) => fields.push((label, inline(value))),
            (Value::Array(rows), _) if rows.iter().all(Value::is_object) => {
                fields.extend(rows.iter().map(|row| (label.clone(), inline(row))));
            }
            _ => fields.push((label, cell(value))),
        }
    }
    fields.sort_by_key(|(label, _)| (!label.ends_with("name"), label != "id"));
    fields
}
