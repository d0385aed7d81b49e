//! Puts values into the line of a template so that each stays in its place, whatever it contains.
//!
//! **Invariant:** a value without quotation marks, backslashes or the characters that structure the line is written as it
//! is, unless a spreadsheet would run it.

use serde::de::IgnoredAny;
use serde_json::Value;

const DELIMITERS: [char; 4] = [',', '\t', ';', '|'];

/// The syntax of a template's lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    Json,
    /// CSV (RFC 4180) with this delimiter.
    Columns(char),
    /// ArcSight's CEF and QRadar's LEEF: `header|header|name=value`.
    Event,
    /// Words, or `name=value`.
    Words,
}

impl Layout {
    /// Tells the layout from the texts between a template's fields.
    pub(super) fn of(texts: &[&str]) -> Self {
        let all = texts.concat();
        let count = |delimiter: &char| all.matches(*delimiter).count();
        if all.split('{').skip(1).any(|rest| rest.trim_start().starts_with('"')) {
            Self::Json
        } else if all.contains("CEF:") || all.contains("LEEF:") {
            Self::Event
        } else if texts.iter().any(|text| text.trim_end_matches('"').ends_with('=')) {
            Self::Words
        } else if all.contains(DELIMITERS) || all.chars().all(|c| "\"\r\n".contains(c)) {
            Self::Columns(DELIMITERS.into_iter().rev().max_by_key(count).unwrap_or(','))
        } else {
            Self::Words
        }
    }
}

/// A line that is being written.
pub(super) struct Line {
    layout: Layout,
    text: String,
    /// The template has opened a quotation.
    is_quoted: bool,
    /// The template has come to a `name=`.
    has_names: bool,
    /// Where the current column begins.
    column: usize,
    /// The current column has a value that needs quotation marks around the column.
    needs_quotes: bool,
}

impl Line {
    pub(super) fn new(layout: Layout) -> Self {
        Self { layout, text: String::new(), is_quoted: false, has_names: false, column: 0, needs_quotes: false }
    }

    /// Adds text that no user has chosen.
    pub(super) fn literal(&mut self, text: &str) {
        let mut is_escaped = false;
        for c in text.chars() {
            match self.layout {
                Layout::Columns(delimiter) if !self.is_quoted && [delimiter, '\r', '\n'].contains(&c) => {
                    self.end_column();
                    self.column = self.text.len() + 1;
                }
                _ => self.is_quoted ^= c == '"' && !is_escaped,
            }
            self.has_names |= c == '=';
            is_escaped = c == '\\' && !is_escaped;
            self.text.push(c);
        }
    }

    /// Adds a value without control characters; `next` is the character that follows it in the template.
    pub(super) fn text(&mut self, value: &str, next: Option<char>) {
        let escaped = |special: &[char]| {
            let escape = |c: char| (c == '\\' || special.contains(&c)).then_some('\\').into_iter().chain([c]);
            value.chars().flat_map(escape).collect::<String>()
        };
        let written = match self.layout {
            Layout::Json if self.is_quoted => escaped(&['"']),
            Layout::Json if serde_json::from_str::<IgnoredAny>(value).is_ok() => value.to_owned(),
            Layout::Json => Value::from(value).to_string(),
            Layout::Columns(delimiter) => return self.cell(value, delimiter),
            Layout::Event if self.has_names => escaped(&['=']),
            Layout::Event => escaped(&['|', '=']),
            Layout::Words if self.is_quoted => escaped(&['"']),
            Layout::Words if value.contains(['"', '=']) || runs_into(value, next) => format!("\"{}\"", escaped(&['"'])),
            Layout::Words => value.to_owned(),
        };
        self.text.push_str(&written);
    }

    /// Adds the content of a JSON string, with or without its quotation marks.
    pub(super) fn json(&mut self, content: &str, has_quotes: bool, next: Option<char>) {
        let mut content = content.to_owned();
        let mut code = |c: char| content = content.replace(c, &format!("\\u{:04x}", u32::from(c)));
        match self.layout {
            Layout::Columns(delimiter) => {
                let is_first = self.text.len() == self.column;
                let is_protected = self.is_quoted != (has_quotes && is_first);
                if !is_protected {
                    code(delimiter);
                }
                // CSV does not know `\"`.
                content = content.replace("\\\"", "\\u0022");
                if let Some(first) = content.chars().next().filter(|_| self.is_at_start() && is_formula(&content)) {
                    content = format!("\\u{:04x}{}", u32::from(first), &content[first.len_utf8()..]);
                }
            }
            Layout::Event => ['=', '|'].into_iter().for_each(code),
            Layout::Words if !has_quotes && !self.is_quoted => {
                next.filter(is_separator).into_iter().chain(['=']).for_each(code);
            }
            Layout::Json | Layout::Words => {}
        }
        let quote = if has_quotes { "\"" } else { "" };
        self.text.extend([quote, &content, quote]);
    }

    pub(super) fn finish(mut self) -> String {
        self.end_column();
        self.text
    }

    fn cell(&mut self, value: &str, delimiter: char) {
        let is_at_start = self.is_at_start();
        if is_at_start && is_formula(value) {
            self.text.push('\'');
        }
        if self.is_quoted {
            return self.text.push_str(&value.replace('"', "\"\""));
        }
        // Many readers of tab-separated text know no quoting, and the others look for it only at the start.
        let has_quote = if delimiter == '\t' { is_at_start && value.starts_with('"') } else { value.contains('"') };
        self.needs_quotes |= has_quote || value.contains(delimiter);
        self.text.push_str(value);
    }

    fn is_at_start(&self) -> bool {
        matches!(self.text[self.column..].trim(), "" | "\"")
    }

    fn end_column(&mut self) {
        if std::mem::take(&mut self.needs_quotes) {
            let column = self.text.split_off(self.column);
            self.text.extend(["\"", &column.replace('"', "\"\""), "\""]);
        }
    }
}

fn is_separator(c: &char) -> bool {
    *c == ' ' || DELIMITERS.contains(c)
}

/// Returns true if a value contains the separator that ends it.
fn runs_into(value: &str, next: Option<char>) -> bool {
    next.filter(is_separator).is_some_and(|next| value.contains(next))
}

/// Returns true if a spreadsheet would compute a cell with this text.
fn is_formula(text: &str) -> bool {
    let text = text.trim();
    text.len() > 1 && text.starts_with(['=', '+', '-', '@']) && text.parse::<f64>().is_err()
}
