//! Finds records in whatever a receiver has put around them: headers, arrays, objects, or JSON inside text.
//!
//! **Invariant:** what users wrote into a record is never taken for another record.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

use super::copies::{self, Copies};
use super::record::Record;

/// How many arrays, objects and strings may surround a record.
const DEPTH_MAX: usize = 32;

/// A record, and the line of the file where it begins.
pub(super) struct Found {
    pub line: usize,
    pub record: Record,
}

/// The fields of a JSON object, including repeated ones.
pub(super) struct Fields<'a>(pub Vec<(String, &'a RawValue)>);

#[derive(Default)]
pub(super) struct Search {
    /// Lines with what looks like a record, but is not JSON.
    unreadable: usize,
    /// Why the export cannot be verified.
    error: Option<String>,
}

impl Search {
    /// Searches text that begins in the given line.
    pub fn text(&mut self, line: usize, text: &str, take: &mut dyn FnMut(Found)) {
        self.scan(&mut Lines { number: line, rest: Some(text) }, text, 0, take);
    }

    /// Searches a row of a table.
    pub fn row(&mut self, line: usize, header: &[String], cells: &[String]) -> Vec<Found> {
        let mut groups = Vec::new();
        let mut copies = Copies::default();
        for (at, cell) in cells.iter().enumerate() {
            let found = self.inside(line, cell, 0);
            if let Some(name) = header.get(at) {
                copies.add_cell(name, cell);
            }
            groups.push(found);
        }
        self.gather(line, groups, &copies)
    }

    /// Returns the number of lines with a record that cannot be read.
    pub fn finish(self) -> anyhow::Result<usize> {
        self.error.map_or(Ok(self.unreadable), |error| Err(anyhow::Error::msg(error)))
    }

    fn scan<'a>(&mut self, lines: &mut Lines<'a>, mut rest: &'a str, depth: usize, take: &mut dyn FnMut(Found)) {
        let mut damaged = None;
        while let Some(start) = rest.find(['{', '"']) {
            rest = &rest[start..];
            let next = serde_json::Deserializer::from_str(rest).into_iter::<&RawValue>().next().and_then(Result::ok);
            // Other strings may begin at a stray quotation mark, and reach into a record.
            match next.filter(|value| rest.starts_with('{') || value.get().contains("\\\"")) {
                Some(value) => {
                    self.value(lines, value, depth).into_iter().for_each(&mut *take);
                    rest = &rest[value.get().len()..];
                }
                None => {
                    if depth == 0 && Record::may_begin(rest) {
                        let line = Some(lines.of(rest));
                        self.unreadable += usize::from(std::mem::replace(&mut damaged, line) != line);
                    }
                    rest = &rest[1..];
                }
            }
        }
    }

    /// Searches the content of a string or cell.
    fn inside(&mut self, line: usize, text: &str, depth: usize) -> Vec<Found> {
        let mut found = Vec::new();
        if text.contains('{') {
            self.scan(&mut Lines { number: line, rest: None }, text, depth + 1, &mut |one| found.push(one));
        }
        found
    }

    fn value<'a>(&mut self, lines: &mut Lines<'a>, value: &'a RawValue, depth: usize) -> Vec<Found> {
        let text = value.get();
        if depth > DEPTH_MAX || !text.contains('{') {
            return Vec::new();
        }
        let line = lines.of(text);
        let found = match text.as_bytes()[0] {
            b'{' => serde_json::from_str(text).map(|fields| self.object(lines, text, fields, depth)),
            b'[' => serde_json::from_str(text).map(|items: Vec<&RawValue>| {
                items.into_iter().flat_map(|item| self.value(lines, item, depth + 1)).collect()
            }),
            _ => serde_json::from_str(text).map(|text: String| self.inside(line, &text, depth)),
        };
        // Such as half of a surrogate pair.
        self.unreadable += usize::from(found.is_err());
        found.unwrap_or_default()
    }

    fn object<'a>(&mut self, lines: &mut Lines<'a>, text: &'a str, fields: Fields<'a>, depth: usize) -> Vec<Found> {
        let line = lines.of(text);
        let (record, others) = Record::take(text, fields);
        let mut groups = vec![Vec::from_iter(record.map(|record| Found { line, record }))];
        let mut copies = Copies::default();
        // In `highlight`, Elasticsearch repeats text with marks around what was searched for.
        for (name, value) in others.0.into_iter().filter(|(name, _)| name != "highlight") {
            let is_copy = name == copies::ELASTIC && value.get().starts_with('{');
            let found = if is_copy { Vec::new() } else { self.value(lines, value, depth + 1) };
            if found.is_empty() || name.contains('.') {
                copies.add(&name, &serde_json::from_str::<Value>(value.get()).unwrap_or_default());
            }
            groups.push(found);
        }
        self.gather(line, groups, &copies)
    }

    /// Joins what was found in the fields of one object or row, and compares it with the copies there.
    fn gather(&mut self, line: usize, mut groups: Vec<Vec<Found>>, copies: &Copies) -> Vec<Found> {
        groups.retain(|group| !group.is_empty());
        for at in 0..groups.len() {
            let mut group = std::mem::take(&mut groups[at]);
            group.retain(|one| !groups.iter().flatten().any(|other| other.record.quotes(&one.record)));
            groups[at] = group;
        }
        let mut found: Vec<Found> = groups.into_iter().flatten().collect();
        for Found { record, .. } in &mut found {
            record.doubt = record.doubt.take().or_else(|| copies.contradiction(&record.sealed));
        }
        if found.is_empty() && copies.has_elastic_id() {
            let why = "has a record's fields, but not the original signed line: export the field `message` too";
            self.error.get_or_insert_with(|| format!("line {line} {why}"));
        }
        found
    }
}

/// Counts lines while a text is searched from its start to its end.
struct Lines<'a> {
    number: usize,
    /// The text from the last position on. None inside a string or cell, all of which counts as one line.
    rest: Option<&'a str>,
}

impl<'a> Lines<'a> {
    /// The line where a part of the remaining text begins.
    fn of(&mut self, part: &'a str) -> usize {
        if let Some(rest) = &mut self.rest {
            let (before, after) = rest.split_at(part.as_ptr().addr() - rest.as_ptr().addr());
            self.number += before.matches('\n').count();
            *rest = after;
        }
        self.number
    }
}

impl<'de> Deserialize<'de> for Fields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct All;

        impl<'de> Visitor<'de> for All {
            type Value = Fields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                std::iter::from_fn(|| map.next_entry().transpose()).collect::<Result<_, _>>().map(Fields)
            }
        }

        deserializer.deserialize_map(All)
    }
}
