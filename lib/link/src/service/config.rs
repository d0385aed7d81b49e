//! What the configuration files of all services have in common.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::Path;

use ipnet::IpNet;
use selvedge_proto::text_file;
use serde::de::DeserializeOwned;

use crate::join;

/// Reads a file and hands its text to `parse`.
///
/// **Errors**: the reason, with the file's name.
pub fn load<C>(path: &Path, parse: impl FnOnce(&str) -> Result<C, String>) -> Result<C, String> {
    let text = text_file::read(path).map_err(|error| error.to_string());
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

/// Parses a setting that lists networks or single addresses.
pub fn networks(name: &str, texts: &[String]) -> Result<Vec<IpNet>, String> {
    let network = |text: &String| {
        let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        parsed.map_err(|_| format!("`{name}`: `{text}` is not a network such as `10.0.0.0/8`"))
    };
    texts.iter().map(network).collect()
}

/// Checks the table `[join]`.
pub fn join(settings: Option<join::Settings>) -> Result<Option<join::Settings>, String> {
    settings.iter().try_for_each(|settings| settings.server().map(drop).map_err(|error| format!("`join`: {error}")))?;
    Ok(settings)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_be_saved_as_utf_16() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let bytes: Vec<u8> = "\u{feff}name = 'büro'\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, bytes).unwrap();
        let table: toml::Table = load(file.path(), from_toml).unwrap();
        assert_eq!(table["name"].as_str(), Some("büro"));
    }
}
