//! Compares a record with the fields that a SIEM extracted from it, since those are what people search and read.

use std::collections::BTreeMap;

use serde_json::Value;

/// The field of Elasticsearch's documents under which brokers repeat a record.
pub(super) const ELASTIC: &str = "selvedge";

/// Values beside a record, by path: `record.party.name`, without places in lists.
#[derive(Default)]
pub(super) struct Copies {
    fields: Vec<(String, String)>,
    /// Cells of a table, which programs format for people.
    cells: Vec<(String, String)>,
}

impl Copies {
    pub fn add(&mut self, name: &str, value: &Value) {
        walk(&path(name), value, &mut |path, value| {
            if !matches!(value, Value::Null | Value::Array(_) | Value::Object(_)) {
                self.fields.push((path.to_owned(), text(value)));
            }
        });
    }

    pub fn add_cell(&mut self, column: &str, cell: &str) {
        // Kibana writes `-` for a missing value.
        if !["", "-", "(empty)"].contains(&cell) {
            self.cells.push((path(column), cell.to_owned()));
        }
    }

    /// Returns true if these are the fields of a record in Elasticsearch.
    pub fn has_elastic_id(&self) -> bool {
        let is_id = |path: &str| matches!(path.strip_prefix(ELASTIC), Some(".id" | ".metadata.uid"));
        self.fields.iter().chain(&self.cells).any(|(path, _)| is_id(path))
    }

    /// Says which copy differs from the record, if one does.
    pub fn contradiction(&self, record: &Value) -> Option<String> {
        // Names without a dot, such as `status` or `time`, may be the SIEM's own.
        if !self.fields.iter().chain(&self.cells).any(|(path, _)| path.contains('.')) {
            return None;
        }
        let mut values = BTreeMap::<String, Vec<&Value>>::new();
        for (name, value) in record.as_object()? {
            walk(name, value, &mut |path, value| values.entry(path.to_owned()).or_default().push(value));
        }
        let originals = |path: &str| {
            let own = path.strip_prefix(ELASTIC).and_then(|path| path.strip_prefix('.'));
            values.get(own.or(path.contains('.').then_some(path))?)
        };
        // Brokers put nothing else there, except under another name.
        let is_invented = |path: &str| {
            path.strip_prefix(ELASTIC).is_some_and(|rest| rest.starts_with('.') && !rest.ends_with(".from_seq"))
        };
        let field = self.fields.iter().find(|(path, copy)| {
            originals(path).map_or(is_invented(path), |all| !all.iter().any(|original| is_same(original, copy)))
        });
        let is_wrong =
            |(path, cell): &&(String, String)| originals(path).map_or(is_invented(path), |all| !may_show(all, cell));
        let (path, _) = field.or_else(|| self.cells.iter().find(is_wrong))?;
        Some(format!("the extracted field `{path}` does not match the original record"))
    }
}

/// Removes what Splunk and Elasticsearch add to the name of a field.
fn path(name: &str) -> String {
    name.trim_start_matches("_source.").trim_end_matches(".keyword").replace("{}", "")
}

/// Visits a value and everything in it.
fn walk<'a>(path: &str, value: &'a Value, visit: &mut dyn FnMut(&str, &'a Value)) {
    visit(path, value);
    match value {
        Value::Array(items) => items.iter().for_each(|item| walk(path, item, visit)),
        Value::Object(fields) => fields.iter().for_each(|(name, item)| walk(&format!("{path}.{name}"), item, visit)),
        _ => {}
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn is_same(original: &Value, copy: &str) -> bool {
    match original {
        Value::String(original) => original.trim() == copy.trim(),
        // Many programs keep all numbers as floating-point numbers.
        Value::Number(original) => original.as_f64() == copy.parse().ok(),
        _ => serde_json::from_str::<Value>(copy).is_ok_and(|copy| copy == *original),
    }
}

/// Returns true if a cell can stand for the values of a field.
fn may_show(originals: &[&Value], cell: &str) -> bool {
    let is_numeric = |text: &str| !text.is_empty() && text.chars().all(|c| c == '-' || c.is_ascii_digit());
    let is_id = |text: &str| is_numeric(text) && text.matches('-').count() == 1 && !text.starts_with('0');
    // Spreadsheets reformat numbers and flags, and take an ID such as `1-12` for a date.
    let is_reformatted = |value: &&Value| match value {
        Value::String(text) => is_numeric(text) && !(is_id(text) && is_id(cell)),
        Value::Bool(flag) => cell.to_lowercase().parse::<bool>().ok().is_none_or(|shown| shown == *flag),
        Value::Array(_) => false,
        _ => true,
    };
    // An apostrophe keeps a spreadsheet from running a formula.
    let is_one = |text: &str| {
        [text, text.trim_start_matches('\'')].iter().any(|text| originals.iter().any(|value| is_same(value, text)))
    };
    // Splunk puts several values on lines of their own, and Kibana puts commas between them.
    originals.iter().any(is_reformatted)
        || is_one(cell)
        || is_one(&cell.replace("\r\n", "\n"))
        || cell.lines().all(is_one)
        || cell.split(", ").all(is_one)
        || cell == originals.iter().filter_map(|value| value.as_str()).collect::<Vec<_>>().join(", ")
}
