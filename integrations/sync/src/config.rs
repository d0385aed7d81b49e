//! The configuration file of `selvedge directory sync`.
//!
//! **Invariant:** it names the files that contain secrets, and errors never quote its lines, where one may be pasted.

use std::io;
use std::path::{Path, PathBuf};

use reqwest::Url;
use selvedge_proto::identity::Pin;
use selvedge_proto::text_file;
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::{google, ldap};

const INTERVAL_S_DEFAULT: u32 = 60;
const INTERVAL_S_MAX: u32 = 86_400;

/// A validated configuration.
pub struct Config {
    /// The cluster's web address: `https://HOST` or `https://HOST:PORT`.
    pub url: String,
    /// The cluster fingerprint. Without it and `ca`, the machine's CAs verify the cluster.
    pub pin: Option<Pin>,
    /// A file with the CAs that verify the cluster.
    pub ca: Option<PathBuf>,
    /// The file with the directory's SCIM token.
    pub token_file: PathBuf,
    /// Time between the starts of two runs.
    pub interval_s: u32,
    /// Where users and groups come from.
    pub source: Source,
}

/// The directory to read.
#[allow(clippy::large_enum_variant, reason = "a process has only one")]
pub enum Source {
    /// Active Directory or another LDAP server.
    Ldap(ldap::Settings),
    /// Google Workspace.
    Google(google::Settings),
}

/// The configuration file is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[error("file `{}`: {problem}", .path.display())]
pub struct Error {
    path: PathBuf,
    problem: Box<Problem>,
}

/// A secret's file is unreadable or empty.
#[derive(Debug, thiserror::Error)]
#[error("cannot read `{}`: {cause}", .path.display())]
pub struct SecretError {
    path: PathBuf,
    cause: io::Error,
}

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error(transparent)]
    Unreadable(io::Error),
    #[error("line {line}: {message}")]
    Syntax { line: usize, message: String },
    #[error(
        "`{0}` contains a control character; write a value with a backslash in single quotes, as in 'CORP\\reader'"
    )]
    Escape(String),
    #[error("`url` must be the cluster's web address, such as `https://access.example.com`")]
    Url,
    #[error("set either `pin` or `ca`, not both")]
    Trust,
    #[error("`interval_s` must be between 1 and {INTERVAL_S_MAX}")]
    Interval,
    #[error("exactly one of the tables `[ldap]` and `[google]` is required")]
    Source,
    #[error("`[ldap]`: {0}")]
    Ldap(ldap::Error),
    #[error("`[google]`: {0}")]
    Google(google::Error),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    url: String,
    pin: Option<Pin>,
    ca: Option<PathBuf>,
    token_file: PathBuf,
    interval_s: Option<u32>,
    ldap: Option<ldap::Settings>,
    google: Option<google::Settings>,
}

impl Config {
    /// Reads and validates a file. Relative paths in it start at its folder.
    pub fn load(path: &Path) -> Result<Self, Error> {
        let failed = |problem| Error { path: path.to_owned(), problem: Box::new(problem) };
        let text = text_file::read(path).map_err(|error| failed(Problem::Unreadable(error)))?;
        Self::parse(&text, path.parent().unwrap_or(Path::new("."))).map_err(failed)
    }

    fn parse(text: &str, base: &Path) -> Result<Self, Problem> {
        let file = toml::from_str::<File>(text).map_err(|error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = 1 + before.filter(|byte| *byte == b'\n').count();
            let mut message = error.message().to_owned();
            if text.lines().nth(line - 1).is_some_and(|text| text.contains('\u{a0}')) {
                message.push_str("; the line contains a non-breaking space");
            }
            Problem::Syntax { line, message }
        })?;
        if let Some(key) = text.parse().ok().and_then(|table| key_with_control_character(&table)) {
            return Err(Problem::Escape(key));
        }
        if file.pin.is_some() && file.ca.is_some() {
            return Err(Problem::Trust);
        }
        let interval_s = file.interval_s.unwrap_or(INTERVAL_S_DEFAULT);
        if !(1..=INTERVAL_S_MAX).contains(&interval_s) {
            return Err(Problem::Interval);
        }
        let mut source = match (file.ldap, file.google) {
            (Some(settings), None) => Source::Ldap(settings),
            (None, Some(settings)) => Source::Google(settings),
            _ => return Err(Problem::Source),
        };
        match &mut source {
            Source::Ldap(settings) => settings.validate(base).map_err(Problem::Ldap)?,
            Source::Google(settings) => settings.validate(base).map_err(Problem::Google)?,
        }
        Ok(Self {
            url: origin(&file.url).ok_or(Problem::Url)?,
            pin: file.pin,
            ca: file.ca.map(|ca| base.join(ca)),
            token_file: base.join(file.token_file),
            interval_s,
            source,
        })
    }
}

/// Reads a secret without blank lines or a final line ending. Spaces stay, because a password may end with one.
pub fn read_secret(path: &Path) -> Result<Zeroizing<String>, SecretError> {
    let failed = |cause| SecretError { path: path.to_owned(), cause };
    let text = Zeroizing::new(text_file::read(path).map_err(failed)?);
    let lines: Vec<&str> = text.split(['\r', '\n']).filter(|line| !line.trim().is_empty()).collect();
    if lines.is_empty() {
        return Err(failed(io::Error::other("the file is empty")));
    }
    Ok(Zeroizing::new(lines.join("\n")))
}

/// In double quotes, `"CORP\reader"` has a carriage return. Only filters may span lines.
fn key_with_control_character(table: &toml::Table) -> Option<String> {
    table.iter().find_map(|(key, value)| match value {
        toml::Value::String(text) if text.contains(char::is_control) && !key.ends_with("_filter") => Some(key.clone()),
        toml::Value::Table(inner) => key_with_control_character(inner),
        _ => None,
    })
}

/// Also accepts the SCIM URL, which `directory create` prints.
fn origin(text: &str) -> Option<String> {
    let url = Url::parse(text).ok().filter(|url| url.scheme() == "https")?;
    let origin = url.origin().ascii_serialization();
    let rest = url.as_str().strip_prefix(origin.as_str())?;
    matches!(rest.trim_end_matches('/'), "" | "/scim/v2").then_some(origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "url = 'https://A.test:8443/scim/v2/'\ntoken_file = 'token'\n# more\n\
                        [google]\nkey_file = 'key.json'\nadmin = 'admin@a.test'\n";

    fn save_as_on_windows(path: &Path, text: &str) {
        let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        std::fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    }

    #[test]
    fn files_saved_on_windows_are_found_next_to_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        save_as_on_windows(&dir.path().join("sync.toml"), GOOD);
        save_as_on_windows(&dir.path().join("token"), "\n pässword \n  \n");
        let config = Config::load(&dir.path().join("sync.toml")).unwrap();
        assert_eq!(config.url, "https://a.test:8443");
        assert_eq!(config.interval_s, 60);
        assert_eq!(read_secret(&config.token_file).unwrap().as_str(), " pässword ");
        save_as_on_windows(&config.token_file, "\n");
        assert!(read_secret(&config.token_file).is_err());
    }

    #[test]
    fn mistakes_are_named_without_quoting_secrets() {
        let both = format!("ca = 'ca.pem'\npin = '{}'", "07".repeat(32));
        for (old, new, expected) in [
            ("https://", "http://", "`url`"),
            ("https://", "https://ann:hunter2@", "`url`"),
            ("scim/v2", "console", "`url`"),
            ("# more", "token = 'hunter2'", "line 3: unknown field `token`"),
            ("# more", "interval_s = 0", "`interval_s`"),
            ("url =", "url\u{a0}=", "non-breaking space"),
            ("# more", both.as_str(), "not both"),
            ("'key.json'", r#""C:\temp\reader.json""#, "`key_file` contains a control character"),
            ("admin@a.test", "admin", "`admin`"),
            ("[google]", "[google]\norg_units = ['Staff']", "`org_units`"),
            ("[google]", "[google]\ngroups = ['Sales']", "`groups`"),
            ("[google]", "[google]\napi_url = 'http://a.test'", "`api_url`"),
            ("[google]", "[google]\nattributes = { active = 'isAdmin' }", "`active`"),
        ] {
            let message = Config::parse(&GOOD.replace(old, new), Path::new("")).err().expect(new).to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }
}
