//! The table `[google]`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use reqwest::Url;
use serde::Deserialize;

use super::Error;

const ATTRIBUTES_DEFAULT: [(&str, &str); 5] = [
    ("emails", "primaryEmail"),
    ("name.givenName", "name.givenName"),
    ("name.familyName", "name.familyName"),
    ("title", "organizations.title"),
    ("department", "organizations.department"),
];

/// How to read a Google Workspace account.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub(super) key_file: PathBuf,
    pub(super) admin: String,
    /// After validation, in lower case and with a final slash.
    #[serde(default = "all_org_units")]
    pub(super) org_units: BTreeSet<String>,
    /// After validation, in lower case.
    #[serde(default = "all_groups")]
    pub(super) groups: BTreeSet<String>,
    /// Google's fields by SCIM path.
    #[serde(default)]
    pub(super) attributes: BTreeMap<String, String>,
    #[serde(default = "public_api")]
    pub(super) api_url: String,
}

impl Settings {
    /// Checks and normalises the settings. A relative `key_file` starts at `base`.
    pub fn validate(&mut self, base: &Path) -> Result<(), Error> {
        let invalid = |name, expected| Err(Error::Setting { name, expected });
        if !self.admin.contains('@') || self.admin.ends_with(".gserviceaccount.com") {
            return invalid("admin", "the email address of a Google Workspace administrator");
        }
        if self.org_units.is_empty() || !self.org_units.iter().all(|unit| unit.starts_with('/')) {
            return invalid("org_units", "a list of paths such as `/Staff`");
        }
        if !self.groups.iter().all(|group| group.contains(['@', '*']) && group.matches('*').count() <= 1) {
            return invalid("groups", "a list of email addresses, each with at most one `*`");
        }
        endpoint("api_url", &self.api_url)?;
        if let Some(path) = self.attributes.keys().find(|path| !crate::attributes::PATHS.contains(&path.as_str())) {
            return Err(Error::Attribute(path.clone()));
        }
        for (path, field) in ATTRIBUTES_DEFAULT {
            self.attributes.entry(path.to_owned()).or_insert_with(|| field.to_owned());
        }
        self.attributes.retain(|_, field| !field.is_empty());
        self.key_file = base.join(&self.key_file);
        self.org_units = self.org_units.iter().map(|unit| unit_prefix(unit)).collect();
        self.groups = self.groups.iter().map(|group| group.trim().to_lowercase()).collect();
        Ok(())
    }

    /// The settings that decide who is listed, in a canonical form.
    pub fn scope(&self) -> String {
        serde_json::json!(["google", self.org_units, self.groups]).to_string()
    }
}

pub(super) fn unit_prefix(path: &str) -> String {
    format!("{}/", path.trim_end_matches('/').to_lowercase())
}

pub(super) fn matches_group(pattern: &str, email: &str) -> bool {
    let email = email.to_lowercase();
    match pattern.split_once('*') {
        Some((start, end)) => email.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => email == pattern,
    }
}

/// Parses a URL that will receive credentials, which never leave this machine unencrypted.
pub(super) fn endpoint(name: &'static str, text: &str) -> Result<Url, Error> {
    let is_safe = |url: &Url| matches!((url.scheme(), url.host_str()), ("https", _) | ("http", Some("127.0.0.1")));
    Url::parse(text).ok().filter(is_safe).ok_or(Error::Setting { name, expected: "an `https://` URL" })
}

fn all_org_units() -> BTreeSet<String> {
    BTreeSet::from(["/".to_owned()])
}

fn all_groups() -> BTreeSet<String> {
    BTreeSet::from(["*".to_owned()])
}

fn public_api() -> String {
    "https://admin.googleapis.com".to_owned()
}
