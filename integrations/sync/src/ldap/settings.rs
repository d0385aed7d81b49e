//! The `[ldap]` table of the configuration file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use super::lockout::WrongPassword;
use super::{Error, dn};
use crate::attributes::PATHS;

const TIMEOUT_S_DEFAULT: u32 = 30;
const TIMEOUT_S_MAX: u32 = 600;
/// Keys of `[ldap.attributes]` that decide whom a policy covers.
const IDENTITY_KEYS: [&str; 3] = ["id", "user_name", "group_name"];
/// Parts of the names of attributes that hold passwords, their hashes or keys.
const SECRET_NAMES: [&str; 6] = ["password", "pwd", "credential", "nthash", "principalkey", "krb5key"];

/// Which server to read, and which of its users and groups.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    url: Urls,
    pub(super) ca: Option<PathBuf>,
    pub(super) bind_dn: String,
    pub(super) password_file: PathBuf,
    pub(super) base: String,
    user_base: Option<String>,
    group_base: Option<String>,
    #[serde(default)]
    pub(super) user_filter: String,
    #[serde(default)]
    pub(super) group_filter: String,
    #[serde(default)]
    pub(super) ignore_referrals: bool,
    #[serde(default)]
    pub(super) base64_ids: bool,
    #[serde(default)]
    pub(super) attributes: BTreeMap<String, String>,
    timeout_s: Option<u32>,
    #[serde(skip)]
    pub(super) wrong_password: WrongPassword,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(untagged, expecting = "expected a URL or a list of URLs")]
enum Urls {
    One(String),
    Several(Vec<String>),
}

impl Settings {
    /// Checks the settings, and resolves relative paths against the directory `base`.
    pub fn validate(&mut self, base: &Path) -> Result<(), Error> {
        self.password_file = base.join(&self.password_file);
        self.ca = self.ca.take().map(|ca| base.join(ca));
        require(!self.urls().is_empty(), "url", "must name a server")?;
        self.urls().iter().try_for_each(|url| check_url(url))?;
        require(!self.bind_dn.trim().is_empty(), "bind_dn", "must name the service account")?;
        let is_timeout = self.timeout_s.is_none_or(|seconds| (1..=TIMEOUT_S_MAX).contains(&seconds));
        require(is_timeout, "timeout_s", "must be between 1 and 600")?;
        require(self.base.contains('='), "base", "must be a distinguished name, such as `dc=example,dc=com`")?;
        for (key, name) in [("user_base", self.user_base()), ("group_base", self.group_base())] {
            require(dn::is_within(name, &self.base), key, "must be a full distinguished name that ends with `base`")?;
        }
        for (key, filter) in [("user_filter", &mut self.user_filter), ("group_filter", &mut self.group_filter)] {
            *filter = filter.lines().map(str::trim).collect();
            let is_valid =
                filter.is_empty() || (filter.starts_with('(') && ldap3::parse_filter(filter.as_str()).is_ok());
            require(is_valid, key, "must be an LDAP filter in parentheses, such as `(department=Sales)`")?;
        }
        self.attributes.iter().try_for_each(|(key, attribute)| check_mapping(key, attribute))
    }

    /// Describes the settings that decide which users and groups are listed, and under which IDs and names.
    ///
    /// Clusters store a hash of this: a change of its format holds every sync until an administrator confirms it.
    pub fn scope(&self) -> String {
        let mut parts = vec!["ldap".to_owned(), self.user_filter.clone(), self.group_filter.clone()];
        parts.extend([self.base.as_str(), self.user_base(), self.group_base()].map(dn::normalise));
        parts.extend([self.ignore_referrals, self.base64_ids].map(|flag| flag.to_string()));
        parts.extend(IDENTITY_KEYS.map(|key| self.attribute(key, "").to_ascii_lowercase()));
        parts.join("\n")
    }

    /// The longest wait for one message.
    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_s.unwrap_or(TIMEOUT_S_DEFAULT).into())
    }

    pub(super) fn urls(&self) -> &[String] {
        match &self.url {
            Urls::One(url) => std::slice::from_ref(url),
            Urls::Several(urls) => urls,
        }
    }

    pub(super) fn user_base(&self) -> &str {
        self.user_base.as_deref().unwrap_or(&self.base)
    }

    pub(super) fn group_base(&self) -> &str {
        self.group_base.as_deref().unwrap_or(&self.base)
    }

    pub(super) fn attribute<'a>(&'a self, key: &str, default: &'a str) -> &'a str {
        self.attributes.get(key).map_or(default, String::as_str)
    }
}

fn check_url(text: &str) -> Result<(), Error> {
    let url = reqwest::Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "ldap" | "ldaps")
            && url.host_str().is_some_and(|host| !host.is_empty())
            && matches!(url.path(), "" | "/")
            && !text.contains(['@', '?'])
    });
    let url =
        url.ok_or_else(|| invalid("url", "must be `ldaps://HOST[:PORT]`, or `ldap://HOST[:PORT]` for StartTLS"))?;
    let is_catalogue = matches!(url.port(), Some(3268 | 3269));
    require(!is_catalogue, "url", "must not be a global catalogue, which omits members and expiry dates; use port 636")
}

fn check_mapping(field: &str, attribute: &str) -> Result<(), Error> {
    let key = format!("attributes.{field}");
    let is_optional = field == "display_name" || PATHS.contains(&field);
    let expected =
        "is unknown; use `id`, `user_name`, `display_name`, `group_name` or a SCIM attribute such as `title`";
    require(is_optional || IDENTITY_KEYS.contains(&field), &key, expected)?;
    let is_name = attribute.starts_with(|first: char| first.is_ascii_alphabetic())
        && attribute.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    require(is_name || (is_optional && attribute.is_empty()), &key, "must be the name of an LDAP attribute")?;
    let attribute = attribute.to_ascii_lowercase();
    require(!SECRET_NAMES.iter().any(|name| attribute.contains(name)), &key, "must not be a password attribute")
}

fn require(holds: bool, key: &str, requirement: &'static str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(invalid(key, requirement)) }
}

pub(super) fn invalid(key: &str, requirement: &'static str) -> Error {
    Error::Setting { key: key.to_owned(), requirement }
}
