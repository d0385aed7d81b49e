//! The template language of Zscaler's Log Streaming Service (LSS).
//!
//! A template is text with fields such as `%s{Username}`, `%02d{LogTimestamp:hh}` and `%j(,){TrustedNetworks}`. This
//! module knows neither which fields exist nor where their values come from.
//!
//! **Invariant:** rendering never fails, and no value can start a new line or leave its place in the line.
//!
//! **Source** Zscaler, "Understanding the Log Stream Content Format".

use std::fmt;

use jiff::Timestamp;
use jiff::fmt::strtime;
use selvedge_domain::{printable, sha256};
use serde_json::Value;

use super::layout::{Layout, Line};
use super::lss::{LogType, TWO_COLUMNS};

/// Maximum length of a template.
const TEMPLATE_BYTES_MAX: usize = 16_384;
/// Maximum number of fields in a template.
const FIELDS_MAX: usize = 256;
/// Maximum width and precision of a field.
const WIDTH_MAX: usize = 1_000;

/// How templates write special characters. A backslash before anything else stands for itself.
const ESCAPES: [(&str, char); 6] =
    [("%%", '%'), (r"\n", '\n'), (r"\r", '\r'), (r"\t", '\t'), (r"\\", '\\'), (r"\", '\\')];

/// Time formats, and what `strftime` calls them.
const TIMES: [(&str, &str); 16] = [
    ("time", "%a %b %-d %H:%M:%S %Y"),
    ("iso8601", "%Y-%m-%dT%H:%M:%S%.3fZ"),
    ("epoch", "%s"),
    ("epoch_ms", "%s%3f"),
    ("epoch_us", "%s%6f"),
    ("us", "%6f"),
    ("ms", "%3f"),
    ("ss", "%S"),
    ("mm", "%M"),
    ("hh", "%H"),
    ("dd", "%d"),
    ("mth", "%m"),
    ("mon", "%b"),
    ("yyy", "%Y"),
    ("yyyy", "%Y"),
    ("day", "%a"),
];

/// A parsed template for one type of log.
#[derive(Clone, Debug)]
pub struct Template {
    log_type: LogType,
    /// Each field, with the text before it.
    fields: Vec<(String, Field)>,
    end: String,
    layout: Layout,
}

impl Template {
    /// Parses a template, up to the first mistake.
    pub fn parse(log_type: LogType, template: &str) -> Result<Self, Error> {
        let error = |rest: &str, cause: String| {
            let before = &template[..template.len() - rest.len()];
            Error { position: before.chars().count() + 1, cause }
        };
        if template.len() > TEMPLATE_BYTES_MAX {
            return Err(error("", format!("the template is longer than {TEMPLATE_BYTES_MAX} bytes")));
        }
        let (mut fields, mut text, mut rest) = (Vec::new(), String::new(), template);
        while let Some(start) = rest.find(['%', '\\']) {
            text.push_str(&rest[..start]);
            rest = &rest[start..];
            if let Some((written, meant)) = ESCAPES.iter().find(|(written, _)| rest.starts_with(written)) {
                text.push(*meant);
                rest = &rest[written.len()..];
                continue;
            }
            let (field, after) = Field::parse(&rest[1..]).map_err(|cause| error(rest, cause))?;
            if !log_type.fields().any(|known| known == field.name) {
                let nearest =
                    log_type.fields().min_by_key(|known| strsim::levenshtein(&field.name, known)).unwrap_or_default();
                let cause = format!("{log_type} logs have no field `{}`; the closest is `{nearest}`", field.name);
                return Err(error(rest, cause));
            }
            if fields.len() == FIELDS_MAX {
                return Err(error(rest, format!("the template has more than {FIELDS_MAX} fields")));
            }
            fields.push((std::mem::take(&mut text), field));
            rest = after;
        }
        let end = text + rest;
        let texts: Vec<&str> = fields.iter().map(|(before, _)| before.as_str()).chain([end.as_str()]).collect();
        let layout = Layout::of(&texts);
        Ok(Self { log_type, fields, end, layout })
    }

    /// The type of log that the template is for.
    pub fn log_type(&self) -> LogType {
        self.log_type
    }

    /// Fills in the values that `value` returns for the names of fields.
    ///
    /// **Shape** `Null` gives an empty string, or 0 where the template wants a number. **Units** times are numbers, in
    /// microseconds since 1970.
    pub fn render(&self, value: impl Fn(&str) -> Value) -> String {
        let mut line = Line::new(self.layout);
        for (at, (before, field)) in self.fields.iter().enumerate() {
            let after = self.fields.get(at + 1).map_or(&self.end, |(text, _)| text);
            line.literal(before);
            field.render(value(&field.name), after.chars().next(), &mut line);
        }
        line.literal(&self.end);
        line.finish()
    }
}

/// Why a template was rejected.
#[derive(Debug, PartialEq, Eq)]
pub struct Error {
    /// Where, in characters from 1.
    pub position: usize,
    /// What is wrong there.
    pub cause: String,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "character {}: {}", self.position, self.cause)
    }
}

impl std::error::Error for Error {}

#[derive(Clone, Copy, Debug)]
enum Specifier {
    Text,
    Json,
    JsonUnquoted,
    Decimal,
    Hexadecimal,
    Float,
    Hash,
}

#[derive(Clone, Debug)]
struct Field {
    name: String,
    /// Format for `strftime`, if the value is a time.
    time: Option<&'static str>,
    specifier: Specifier,
    separator: Option<String>,
    align_left: bool,
    pad_zeros: bool,
    width: usize,
    precision: Option<usize>,
}

impl Field {
    /// Parses what follows a `%`; also returns the text after the field.
    fn parse(text: &str) -> Result<(Self, &str), String> {
        let (flags, text) = span(text, |c| c == '-' || c == '0');
        let (width, text) = number(text)?;
        let (precision, text) = match text.strip_prefix('.') {
            Some(text) => number(text).map(|(precision, text)| (Some(precision), text))?,
            None => (None, text),
        };
        let mut chars = text.chars();
        let specifier = match chars.next() {
            Some('s') => Specifier::Text,
            Some('j') => Specifier::Json,
            Some('J') => Specifier::JsonUnquoted,
            Some('d') => Specifier::Decimal,
            Some('x') => Specifier::Hexadecimal,
            Some('f') => Specifier::Float,
            Some('o') => Specifier::Hash,
            Some(other) => return Err(format!("unknown specifier `{other}`; use s, j, J, d, x, f, o or %")),
            None => return Err("nothing follows the `%`; write `%%` for `%`".to_owned()),
        };
        let text = chars.as_str();
        let (separator, text) = match text.strip_prefix('(') {
            Some(text) => text.split_once(')').map(|(list, text)| (Some(list), text)).ok_or("unclosed `(`")?,
            None => (None, text),
        };
        let text = text.strip_prefix('{').ok_or("the specifier must be followed by a field such as `{Username}`")?;
        let (name, text) = span(text, |c| c.is_alphanumeric() || c == '_' || c == ':');
        let text = text.strip_prefix('}').ok_or_else(|| format!("unclosed brace: expected `}}` after `{{{name}`"))?;
        let (name, time) = match name.split_once(':') {
            Some((name, time)) => {
                let known = TIMES.iter().find(|(known, _)| *known == time).map(|(_, format)| *format);
                let names = || TIMES.map(|(known, _)| known).join(", ");
                (name, Some(known.ok_or_else(|| format!("unknown time format `{time}`; use one of {}", names()))?))
            }
            None => (name, None),
        };
        let (align_left, pad_zeros) = (flags.contains('-'), flags.contains('0') && !flags.contains('-'));
        let (name, separator) = (name.to_owned(), separator.map(str::to_owned));
        Ok((Self { name, time, specifier, separator, align_left, pad_zeros, width, precision }, text))
    }

    /// `next` is the character after the field.
    fn render(&self, value: Value, next: Option<char>, line: &mut Line) {
        match (value, &self.separator) {
            (Value::Array(items), separator) => {
                for (at, item) in items.iter().enumerate() {
                    if at > 0 {
                        line.literal(separator.as_deref().unwrap_or(","));
                    }
                    self.render_one(item, next, line);
                }
            }
            // An empty list, not a list of one empty string.
            (Value::Null, Some(_)) => {}
            (value, _) => self.render_one(&value, next, line),
        }
    }

    fn render_one(&self, value: &Value, next: Option<char>, line: &mut Line) {
        let time = self.time.map(|format| time_part(value, format));
        let value = time.as_ref().unwrap_or(value);
        let cut = |text: String| text.chars().take(self.precision.unwrap_or(usize::MAX)).collect::<String>();
        let zeros = if self.pad_zeros { self.width } else { 0 };
        let text = match self.specifier {
            Specifier::Text => cut(plain(value)).replace(printable::is_control, " "),
            // Escaped after the cut, which could otherwise split an escape sequence.
            Specifier::Json => printable::json(&Value::from(cut(plain(value))).to_string()),
            Specifier::JsonUnquoted => {
                unquoted(&printable::json(&Value::from(cut(plain(value))).to_string())).to_owned()
            }
            Specifier::Decimal => format!("{:0zeros$}", integer(value)),
            Specifier::Hexadecimal => format!("{:0zeros$x}", integer(value)),
            Specifier::Float => format!("{:0zeros$.*}", self.precision.unwrap_or(6), float(value)),
            Specifier::Hash => cut(hashed(&plain(value))),
        };
        let padding = " ".repeat(self.width.saturating_sub(text.chars().count()));
        let (before, after) = if self.align_left { ("", padding.as_str()) } else { (padding.as_str(), "") };
        // A field with a width ends there, not at a space.
        let next = next.filter(|next| *next != ' ' || self.width == 0);
        let is_own = self.time.is_some() || self.name == TWO_COLUMNS;
        line.literal(before);
        match self.specifier {
            Specifier::Text if !is_own => line.text(&text, next),
            Specifier::Json => line.json(unquoted(&text), true, next),
            Specifier::JsonUnquoted if !is_own => line.json(&text, false, next),
            _ => line.literal(&text),
        }
        line.literal(after);
    }
}

/// A JSON string without its quotation marks.
fn unquoted(json: &str) -> &str {
    &json[1..json.len() - 1]
}

/// Splits text after the characters that `belongs` accepts.
fn span(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()))
}

fn number(text: &str) -> Result<(usize, &str), String> {
    let (digits, text) = span(text, |c| c.is_ascii_digit());
    let number = if digits.is_empty() { Some(0) } else { digits.parse().ok().filter(|number| *number <= WIDTH_MAX) };
    number.map(|number| (number, text)).ok_or_else(|| format!("width or precision `{digits}` is above {WIDTH_MAX}"))
}

/// A part of a time, as a number if it is one, so that `%02d` can pad it.
fn time_part(time: &Value, format: &str) -> Value {
    let time = time.as_i64().and_then(|us| Timestamp::from_microsecond(us).ok());
    match time.and_then(|time| strtime::format(format, time).ok()) {
        Some(text) => text.parse::<i64>().map_or_else(|_| Value::from(text), Value::from),
        None => Value::Null,
    }
}

fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn integer(value: &Value) -> i64 {
    let exact = value.as_i64().or_else(|| value.as_str()?.parse().ok());
    exact.unwrap_or_else(|| float(value) as i64)
}

fn float(value: &Value) -> f64 {
    let number = value.as_f64().or_else(|| value.as_str()?.parse().ok());
    number.filter(|number| number.is_finite()).unwrap_or_default()
}

/// Hexadecimal SHA-256; empty text stays empty.
fn hashed(text: &str) -> String {
    let hash = (!text.is_empty()).then(|| sha256(&[text.as_bytes()]));
    hash.iter().flatten().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rendered(template: &str, value: Value) -> String {
        Template::parse(LogType::UserActivity, template).unwrap().render(|_| value.clone())
    }

    #[test]
    fn fields_are_formatted_as_zscaler_documents() {
        // 2012-09-06 21:05:00.042007 UTC.
        let time = json!(1_346_965_500_042_007_u64);
        for (template, expected) in [
            ("%s{LogTimestamp:time}", "Thu Sep 6 21:05:00 2012"),
            ("%j{LogTimestamp:iso8601}", "\"2012-09-06T21:05:00.042Z\""),
            ("%d{LogTimestamp:hh}:%d{LogTimestamp:mm}:%d{LogTimestamp:ss}", "21:5:0"),
            ("%02d{LogTimestamp:hh}:%02d{LogTimestamp:mm}:%02d{LogTimestamp:ss}", "21:05:00"),
            ("%s{LogTimestamp:day} %d{LogTimestamp:dd} %s{LogTimestamp:mon} %d{LogTimestamp:yyyy}", "Thu 6 Sep 2012"),
            ("%d{LogTimestamp:mth} %d{LogTimestamp:ms} %d{LogTimestamp:us}", "9 42 42007"),
            ("%s{LogTimestamp:epoch} %d{LogTimestamp:epoch_ms}", "1346965500 1346965500042"),
            ("%d{LogTimestamp:epoch_us}", "1346965500042007"),
        ] {
            assert_eq!(rendered(template, time.clone()), expected, "{template}");
        }
        for (template, value, expected) in [
            ("%d{ServerPort} %x{ServerPort} %04x{ServerPort}", json!(443), "443 1bb 01bb"),
            ("%f{ClientLatitude} %.1f{ClientLatitude}", json!(-45), "-45.000000 -45.0"),
            ("[%8s{Host}] [%-8s{Host}] [%.2s{Host}]", json!("crm"), "[     crm] [crm     ] [cr]"),
            ("%j{Host} %J{Host} %.1j{Host}", json!("\"é\n"), r#""\"é\n" \"é\n "\"""#),
            ("[%j(,){Policy}] %s(;){Policy}", json!(["a", "b"]), r#"["a","b"] a;b"#),
            ("%.8o{Username}", json!("abc"), "ba7816bf"),
            (r"100%%\t%s{Host}\\\d\n", json!("crm"), "100%\tcrm\\\\d\n"),
        ] {
            assert_eq!(rendered(template, value), expected, "{template}");
        }
    }

    #[test]
    fn a_value_stays_in_its_place_in_every_kind_of_template() {
        for (template, value, expected) in [
            ("%s{Username},x", r#"a"b,c"#, r#""a""b,c",x"#),
            (r#""%s{Username}","x""#, r#"a"b,c"#, r#""a""b,c","x""#),
            (r"x;by %s{Username}!;y\n", "a;b,c", "x;\"by a;b,c!\";y\n"),
            (r"%s{Username}\tx", "{\"a\":1}\t\u{2028}", "{\"a\":1}  \tx"),
            (r"%s{Username}\tx", "\"a", "\"\"\"a\"\tx"),
            ("%j{Username},%J{Username}", r#"a",b"#, r#""a\u0022,b",a\u0022\u002cb"#),
            ("%s{Username}", "a,b", r#""a,b""#),
            ("%s{Username},%s{Host}", r"CORP\Ann Lee", r"CORP\Ann Lee,CORP\Ann Lee"),
            ("%s{ConnectionID},x", "1,1", "1,1,x"),
            (
                r#"{"a":"%s{Username}","b":%s{Username}}"#,
                r#"\","c":"d"#,
                r#"{"a":"\\\",\"c\":\"d","b":"\\\",\"c\":\"d"}"#,
            ),
            (r#"{"b":%s{Username}}"#, r#"{"c":1}"#, r#"{"b":{"c":1}}"#),
            (r#"a=%s{Username} b="%s{Username}""#, r#"x" c=d"#, r#"a="x\" c=d" b="x\" c=d""#),
            ("%s{Username} %-8s{Host} x", "Ann Lee", r#""Ann Lee" Ann Lee  x"#),
            ("CEF:0|%s{Username}|suser=%s{Username} x=1", r"a|b c=\", r"CEF:0|a\|b c\=\\|suser=a|b c\=\\ x=1"),
        ] {
            assert_eq!(rendered(template, value.into()), expected, "{template}");
        }
    }

    #[test]
    fn a_spreadsheet_runs_no_value_as_a_formula() {
        let row = |value: &str| rendered(r#"%s{Username},"%s{Username}",%j{Username},x %s{Username}"#, value.into());
        assert_eq!(row("=1+1"), r#"'=1+1,"'=1+1","\u003d1+1",x =1+1"#);
        assert!(row("\u{a0}=1").contains(r#""\u00a0=1""#));
        assert_eq!(row("@SUM(A1)"), r#"'@SUM(A1),"'@SUM(A1)","\u0040SUM(A1)",x @SUM(A1)"#);
        assert_eq!(row("-45.5"), r#"-45.5,"-45.5","-45.5",x -45.5"#);
    }

    #[test]
    fn a_missing_value_is_empty_text_or_zero() {
        let template =
            "%s{Host}|%j{Host}|%d{Host}|%f{Host}|%x{Host}|%o{Host}|[%j(,){Host}]|%s{Host:time}|%d{Host:epoch}";
        assert_eq!(rendered(template, Value::Null), "|\"\"|0|0.000000|0||[]||0");
    }

    #[test]
    fn mistakes_are_reported_with_their_position_and_cause() {
        for (template, expected) in [
            ("é %q{Host}", "character 3: unknown specifier `q`; use s, j, J, d, x, f, o or %"),
            ("%s{Host %s{Policy}", "character 1: unclosed brace: expected `}` after `{Host`"),
            ("%s{LogTimestamp:year}", "character 1: unknown time format `year`; use one of time, iso8601,"),
            ("a%s{UserName}", "character 2: user activity logs have no field `UserName`; the closest is `Username`"),
            ("%s Host", "character 1: the specifier must be followed by a field such as `{Username}`"),
            ("50%", "character 3: nothing follows the `%`; write `%%` for `%`"),
            ("%9999d{ServerPort}", "character 1: width or precision `9999` is above 1000"),
            (&"%s{Host}".repeat(257), "character 2049: the template has more than 256 fields"),
            (&"x".repeat(16_385), "character 16386: the template is longer than 16384 bytes"),
        ] {
            let error = Template::parse(LogType::UserActivity, template).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
