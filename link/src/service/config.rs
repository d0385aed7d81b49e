//! What the configuration files of all services have in common.

use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::Path;

use serde::de::DeserializeOwned;

/// Reads a file and hands its text to `parse`.
///
/// **Errors**: the reason, with the file's name.
pub fn load<C>(path: &Path, parse: impl FnOnce(&str) -> Result<C, String>) -> Result<C, String> {
    let text = std::fs::read_to_string(path).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => "it is not UTF-8 text; save it as UTF-8".to_owned(),
        _ => error.to_string(),
    });
    text.and_then(|text| parse(&text)).map_err(|reason| format!("file `{}`: {reason}", path.display()))
}

/// Parses TOML.
pub fn from_toml<F: DeserializeOwned>(text: &str) -> Result<F, String> {
    toml::from_str(text).map_err(|error| error.to_string())
}

/// Checks that a setting is in its range.
pub fn within(name: &str, value: usize, range: RangeInclusive<usize>) -> Result<usize, String> {
    if range.contains(&value) {
        return Ok(value);
    }
    Err(format!("`{name}` is {value}, must be between {} and {}", range.start(), range.end()))
}

/// The settings of a reloaded file that change only with a restart.
#[derive(Default)]
pub struct NeedsRestart(pub Vec<&'static str>);

impl NeedsRestart {
    /// Sets `new` back to the value in use, and notes its name if it differed.
    pub fn keep<T: Clone + PartialEq>(&mut self, name: &'static str, new: &mut T, in_use: &T) {
        if new != in_use {
            new.clone_from(in_use);
            self.0.push(name);
        }
    }
}
