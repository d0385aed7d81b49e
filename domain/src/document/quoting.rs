//! YAML that versions 1.1 and 1.2 read alike. The serializer follows 1.2, and leaves `NO` and `8:00` unquoted, which PyYAML,
//! Ansible and Helm read as `false` and 480.
//!
//! **Source** YAML 1.1's type repository (`bool`, `int`, `float`, `timestamp`, `merge`, `value`).

use serde_yaml_ng::{Error, Value};

/// Formats a document.
pub(super) fn to_string(document: Value) -> Result<String, Error> {
    let plain = serde_yaml_ng::to_string(&document)?;
    // The serializer cannot be told to quote, so it writes a placeholder that the text does not contain.
    let longest = plain.split(|c| c != 'Q').map(str::len).max().unwrap_or_default();
    let placeholder = format!("x{}x", "Q".repeat(longest + 1));
    let mut written = Vec::new();
    let document = replaced(document, &mut |text| {
        written.push(text);
        // Numbered, because the keys of a mapping must differ.
        format!("{placeholder}{}{placeholder}", written.len() - 1).into()
    });
    if written.is_empty() {
        return Ok(plain);
    }
    let text = serde_yaml_ng::to_string(&document)?;
    let mut written = written.iter().map(String::as_str);
    Ok(text.split(&placeholder).step_by(2).flat_map(|part| [part, written.next().unwrap_or_default()]).collect())
}

/// Replaces each ambiguous scalar, in the order of the text, by what `replace` returns for its unambiguous form.
fn replaced(value: Value, replace: &mut impl FnMut(String) -> Value) -> Value {
    match value {
        Value::String(text) if is_ambiguous(&text) => replace(format!("'{text}'")),
        // `1e-7` is text in 1.1.
        Value::Number(number) if number.to_string().contains('e') => {
            replace(number.as_f64().unwrap_or_default().to_string())
        }
        Value::Sequence(items) => Value::Sequence(items.into_iter().map(|item| replaced(item, replace)).collect()),
        Value::Mapping(fields) => Value::Mapping(
            fields.into_iter().map(|(name, value)| (replaced(name, replace), replaced(value, replace))).collect(),
        ),
        other => other,
    }
}

fn is_ambiguous(text: &str) -> bool {
    const WORDS: [&str; 11] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "=", "<<"];
    let lower = text.to_ascii_lowercase();
    WORDS.contains(&lower.as_str()) || is_number(&lower) || is_date(&lower) || is_symbol(&lower)
}

fn is_number(text: &str) -> bool {
    let text = text.strip_prefix(['+', '-']).unwrap_or(text);
    if let Some(digits) = ["0x", "0o", "0b"].iter().find_map(|base| text.strip_prefix(base)) {
        return digits.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'_');
    }
    let (digits, exponent) = text.split_once('e').unwrap_or((text, ""));
    // In base 60, the fraction comes last: an address with a port is no number.
    let (sixties, last) = digits.rsplit_once(':').unwrap_or(("", digits));
    text.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && has_digits_and(sixties, "_:")
        && has_digits_and(last, "_.,")
        && has_digits_and(exponent, "+-")
}

fn is_date(text: &str) -> bool {
    let mut parts = text.split('-');
    parts.next().is_some_and(|year| year.len() == 4 && has_digits_and(year, ""))
        && parts.next().is_some_and(|month| (1..=2).contains(&month.len()))
        && parts.next().is_some()
        && has_digits_and(text, "-+:.tz ")
}

/// Ruby reads `::1` as a symbol.
fn is_symbol(text: &str) -> bool {
    text.starts_with(':') && text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\'')
}

fn has_digits_and(text: &str, others: &str) -> bool {
    text.chars().all(|c| c.is_ascii_digit() || others.contains(c))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn both_sides(text: &str) -> Value {
        Value::Mapping([(text.into(), vec![text, "xQx"].into()), ("Off".into(), 1e-7.into())].into_iter().collect())
    }

    #[test]
    fn text_that_older_parsers_take_for_something_else_is_quoted() {
        let quoted = "NO y on 8:00 18:30:05 -1:30 1_000 1,000 0x_f 0b1_0 1_0.5 1.e+3 10.0.1 2026-05-31 \
                      2026-05-31T08:00:00Z 2026-5-1t8:00:00.5+02:00 = << ::1";
        for text in quoted.split_whitespace() {
            let expected = format!("'{text}':\n- '{text}'\n- xQx\n'Off': 0.0000001\n");
            assert_eq!(to_string(both_sides(text)).unwrap(), expected);
        }
        for text in ["DE", "north", "8000-8099", "10.0.0.0/8", "127.0.0.1:514", "12h", "1-43"] {
            assert_eq!(to_string(text.into()).unwrap(), format!("{text}\n"));
        }
    }

    proptest! {
        #[test]
        fn quoting_changes_no_value(text in "[-+:._,'xQenoy0-9 \n]{0,12}") {
            let written = to_string(both_sides(&text)).unwrap();
            prop_assert_eq!(serde_yaml_ng::from_str::<Value>(&written).unwrap(), both_sides(&text));
        }
    }
}
