//! Reads YAML so that every mistake has a line.

use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Size limit of a file, in bytes.
const BYTES_MAX: usize = 64 << 10;
/// The longest duration that a file may state.
const DURATION_MAX: Duration = Duration::from_secs(3_600);

/// A mistake in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mistake {
    file: String,
    line: usize,
    what: String,
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.file, self.line, self.what)
    }
}

impl std::error::Error for Mistake {}

/// A file's name and text.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) file: &'a str,
    pub(super) text: &'a str,
}

impl Source<'_> {
    pub(super) fn parse<T: DeserializeOwned>(self) -> Result<T, Mistake> {
        if self.text.len() > BYTES_MAX {
            return Err(self.mistake("", format!("the file is larger than {} KiB", BYTES_MAX >> 10)));
        }
        if let Some((line, what)) = selvedge_domain::document::brackets(self.text) {
            return Err(Mistake { file: self.file.to_owned(), line: line + 1, what });
        }
        serde_yaml_ng::from_str(self.text).map_err(|error| {
            let text = error.to_string();
            let what = text.split_once(" at line ").map_or(&*text, |(what, _)| what);
            // The path of the field, such as `faults[0].for`, says less than the line.
            let what = what.split_once(": ").filter(|(path, _)| !path.contains(' ')).map_or(what, |(_, what)| what);
            let line = error.location().map_or(1, |location| location.line());
            Mistake { file: self.file.to_owned(), line, what: what.to_owned() }
        })
    }

    /// A mistake in the last line that has `word` outside comments and descriptions, or else in the first line.
    pub(super) fn mistake(self, word: &str, what: String) -> Mistake {
        let has = |line: &str| {
            let code = line.split('#').next().filter(|code| !code.starts_with("about:")).unwrap_or_default();
            !word.is_empty()
                && code.split(|c: char| " \t,[]{}'\"".contains(c)).any(|one| one.trim_end_matches(':') == word)
        };
        let line = (1..).zip(self.text.lines()).filter(|(_, line)| has(line)).last().map_or(1, |(number, _)| number);
        Mistake { file: self.file.to_owned(), line, what }
    }
}

/// Reads a mapping and converts it while the parser is still there, so that a refusal gets the mapping's line.
pub(super) fn mapping<'de, D, Raw, T>(deserializer: D, expected: &'static str) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    Raw: Deserialize<'de>,
    T: TryFrom<Raw, Error = String>,
{
    struct Converting<Raw, T>(&'static str, PhantomData<(Raw, T)>);
    impl<'de, Raw: Deserialize<'de>, T: TryFrom<Raw, Error = String>> Visitor<'de> for Converting<Raw, T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }

        fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
            Raw::deserialize(MapAccessDeserializer::new(map))?.try_into().map_err(de::Error::custom)
        }
    }
    deserializer.deserialize_map(Converting(expected, PhantomData))
}

/// The same for a single value.
pub(super) fn scalar<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    parse: fn(&str) -> Result<T, String>,
) -> Result<T, D::Error> {
    struct Parsing<T>(fn(&str) -> Result<T, String>);
    impl<T> Visitor<'_> for Parsing<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a single value")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
            self.0(text).map_err(E::custom)
        }
    }
    deserializer.deserialize_str(Parsing(parse))
}

/// A whole number times the value of the unit that follows it.
pub(super) fn quantity(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let (_, value) = units.iter().find(|(name, _)| *name == unit)?;
    Some(number.parse::<u64>().ok()?.saturating_mul(*value))
}

/// A duration with its unit: `250ms`, `20s`, `2m`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Time(pub(crate) Duration);

impl Time {
    pub(crate) fn ms(self) -> u64 {
        self.0.as_millis() as u64
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        scalar(deserializer, |text| {
            let Some(ms) = quantity(text, &[("ms", 1), ("s", 1_000), ("m", 60_000)]) else {
                return Err(format!("`{text}` is not a valid duration: expected a whole number with `ms`, `s` or `m`"));
            };
            let time = Duration::from_millis(ms);
            if time > DURATION_MAX { Err(format!("`{text}` is longer than an hour")) } else { Ok(Self(time)) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_brackets_are_refused_before_parsing() {
        let mistake = Source { file: "f", text: &"[".repeat(60_000) }.parse::<Vec<u8>>().unwrap_err();
        assert_eq!(mistake.to_string(), "f:1: more than 100 brackets are open here");
    }
}
