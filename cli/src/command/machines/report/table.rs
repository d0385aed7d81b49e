//! The rows of an export, whether it is CSV or JSON.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use serde_json::{Map, Value};

/// Titles and comments that may precede the names of the columns, in lines.
const TITLE_LINES_MAX: usize = 20;
/// The fields in which APIs return their lists.
const LISTS: [&str; 6] = ["value", "results", "computers", "devices", "resources", "data"];

#[derive(Debug, Default)]
pub(super) struct Table {
    pub names: Vec<String>,
    pub rows: Vec<Row>,
}

#[derive(Debug)]
pub(super) struct Row {
    pub place: Place,
    /// The cells that are not empty, by the position of their column.
    cells: BTreeMap<usize, String>,
}

/// Where a row is, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Line(u64),
    Entry(usize),
}

impl Table {
    /// `is_header` recognises the names of the columns.
    pub fn parse(text: &str, is_header: impl Fn(&[String]) -> bool) -> anyhow::Result<Self> {
        if text.trim_start().starts_with(['[', '{']) { json(text) } else { csv(text, is_header) }
    }
}

impl Row {
    pub fn cell(&self, column: usize) -> &str {
        self.cells.get(&column).map_or("", String::as_str)
    }
}

impl Place {
    pub fn in_words(self) -> String {
        match self {
            Self::Line(line) => format!("line {line}"),
            Self::Entry(number) => format!("entry {number}"),
        }
    }
}

/// As it follows the name of a file and a colon.
impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Line(line) => write!(f, "{line}"),
            Self::Entry(number) => write!(f, " entry {number}"),
        }
    }
}

fn csv(text: &str, is_header: impl Fn(&[String]) -> bool) -> anyhow::Result<Table> {
    let lines = || text.split_inclusive('\n').take(TITLE_LINES_MAX).enumerate().filter(|(_, line)| !is_comment(line));
    let fields = |(skipped, line)| {
        let (separator, names) = split(line);
        (skipped, separator, names)
    };
    // Without a known column, the error about that lists those of the widest line.
    let header = lines().map(fields).find(|(_, _, names)| names.len() > 1 && is_header(names));
    let widest = || lines().map(fields).min_by_key(|(_, _, names)| std::cmp::Reverse(names.len()));
    let (skipped, separator, names) = header.or_else(widest).context("the file is empty")?;
    let body = text.splitn(skipped + 2, '\n').nth(skipped + 1).unwrap_or_default();
    let has_odd_quotes = body.matches('"').count() % 2 == 1;
    let mut rows = Vec::new();
    for record in reader(body, separator).records() {
        let record = record?;
        let (line, at) = record.position().map_or((1, 0), |position| (position.line(), position.byte() as usize));
        // The position of a record is that of the empty lines before it.
        let empty = body.bytes().skip(at).take_while(|byte| *byte == b'\n').count();
        let place = Place::Line(line + (skipped + 1 + empty) as u64);
        // Exports that were appended to each other repeat their first lines.
        if record.iter().all(str::is_empty) || record.iter().eq(&names) || record.get(0).is_some_and(is_comment) {
            continue;
        }
        let is_open = record.iter().any(|cell| cell.contains('\n')) && has_odd_quotes;
        ensure!(!is_open, "{}: a quotation mark is not closed", place.in_words());
        let (width, wanted) = (record.len(), names.len());
        let is_wider = record.iter().skip(wanted).any(|cell| !cell.is_empty());
        let is_narrower = names.iter().skip(width).any(|name| !name.is_empty());
        ensure!(!is_wider && !is_narrower, "{}: {width} fields, but there are {wanted} columns", place.in_words());
        let cells = record.iter().map(str::to_owned).enumerate().filter(|(_, cell)| !cell.is_empty()).collect();
        rows.push(Row { place, cells });
    }
    Ok(Table { names, rows })
}

/// PowerShell's `#TYPE`, and Excel's `sep=;`.
fn is_comment(line: &str) -> bool {
    line.starts_with("#TYPE ") || line.starts_with("sep=")
}

/// Splits a line at the separator that gives most fields: spreadsheets use what the language of the computer suggests.
fn split(line: &str) -> (u8, Vec<String>) {
    let fields = |separator: u8| {
        let record = reader(line, separator).records().next().and_then(Result::ok).unwrap_or_default();
        (separator, record.iter().map(str::to_owned).collect::<Vec<_>>())
    };
    b"|,\t;".iter().copied().map(fields).max_by_key(|(_, fields)| fields.len()).expect("not empty")
}

fn reader(text: &str, separator: u8) -> csv::Reader<&[u8]> {
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(separator).has_headers(false).flexible(true).trim(csv::Trim::All).from_reader(text.as_bytes())
}

/// Reads one document or several, such as the pages of an API.
fn json(text: &str) -> anyhow::Result<Table> {
    let mut table = Table::default();
    let mut columns = BTreeMap::new();
    for document in serde_json::Deserializer::from_str(text).into_iter::<Value>() {
        for entry in entries(document.context("not valid JSON")?) {
            let place = Place::Entry(table.rows.len() + 1);
            let Value::Object(fields) = entry else { bail!("{} is not an object", place.in_words()) };
            let mut cells = BTreeMap::new();
            flatten("", fields, &mut |name, cell| {
                let column = *columns.entry(name).or_insert_with_key(|name: &String| {
                    table.names.push(name.clone());
                    table.names.len() - 1
                });
                if !cell.is_empty() {
                    cells.insert(column, cell);
                }
            });
            table.rows.push(Row { place, cells });
        }
    }
    Ok(table)
}

fn entries(mut document: Value) -> Vec<Value> {
    if let Some(search) = document.get_mut("advanced_computer_search") {
        document = search.take();
    }
    if let Some(list) = LISTS.into_iter().find(|list| document[*list].is_array()) {
        document = document[list].take();
    }
    match document {
        Value::Array(entries) => entries,
        // PowerShell writes a list of one as that one.
        entry => vec![entry],
    }
}

/// Names nested fields as in `hardware.serialNumber`.
fn flatten(prefix: &str, fields: Map<String, Value>, put: &mut impl FnMut(String, String)) {
    for (name, value) in fields {
        let name = format!("{prefix}{name}");
        match value {
            Value::Object(fields) => flatten(&format!("{name}."), fields, put),
            // Jamf's extension attributes.
            Value::Array(items) => {
                for item in &items {
                    if let (Some(own), Some([value])) =
                        (item["name"].as_str(), item["values"].as_array().map(Vec::as_slice))
                    {
                        put(format!("{name}.{own}"), cell(value));
                    }
                }
            }
            value => put(name, cell(&value)),
        }
    }
}

fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.trim().to_owned(),
        other => other.to_string(),
    }
}
