//! Contexts: the clusters that administrators' commands connect to, with endpoints, the pin of the issuer and a token.
//!
//! Stored in `contexts.json` in [`home`], readable only by its owner.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use selvedge_link::login::Server;
use selvedge_proto::identity::Pin;
use selvedge_proto::os::{Exposure, create_private_dir, exposure};
use selvedge_proto::{private_file, state_file, text_file};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

const FILE: &str = "contexts.json";
const VERSION: u32 = 1;
/// Prefix of the credentials that `selvedge login` stores.
const LOGIN_PREFIX: &str = "svl_";

/// All contexts.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    version: u32,
    /// Name of the context used by default.
    pub current: Option<String>,
    /// Contexts by name.
    pub contexts: BTreeMap<String, Context>,
}

/// One cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// Web listeners as `https://host:port`, tried in order.
    pub endpoints: Vec<String>,
    /// Pin of the cluster's issuer.
    pub pin: Pin,
    /// The administrator's token.
    pub token: Token,
}

/// An administrator token. `Debug` prints it as `***`.
#[derive(Clone)]
pub struct Token(Zeroizing<String>);

impl Token {
    /// Wraps a token.
    pub fn new(text: impl Into<String>) -> Self {
        Self(Zeroizing::new(text.into()))
    }

    /// Returns the token in plain text.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Returns true if it is from `selvedge login`.
    pub fn is_login(&self) -> bool {
        self.0.starts_with(LOGIN_PREFIX)
    }
}

impl Serialize for Token {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Token {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::new)
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// Returns the directory of this user's settings.
pub fn home() -> anyhow::Result<PathBuf> {
    if let Some(home) = std::env::var_os("SELVEDGE_HOME").filter(|home| !home.is_empty()) {
        return Ok(home.into());
    }
    crate::os::settings_dir()
}

impl Contexts {
    /// Loads the stored contexts; empty if the file does not exist.
    pub fn load() -> anyhow::Result<Self> {
        let path = home()?.join(FILE);
        let cure = "correct it, or delete it and run `selvedge context create`";
        let parse =
            |bytes: &[u8]| anyhow::Ok(serde_json::from_str::<Self>(&Zeroizing::new(text_file::decode(bytes)?))?);
        let Some(contexts) = state_file::read(&path, cure, parse)? else {
            return Ok(Self { version: VERSION, current: None, contexts: BTreeMap::new() });
        };
        if let Some(exposure) = exposure(&path)? {
            bail!("`{}` is accessible to other users ({exposure}); {}", path.display(), Exposure::FILE_CURE);
        }
        if contexts.version != VERSION {
            bail!("`{}` has version {}, which this build does not support", path.display(), contexts.version);
        }
        Ok(contexts)
    }

    /// Replaces the stored contexts atomically.
    pub fn store(&self) -> anyhow::Result<()> {
        let dir = home()?;
        create_private_dir(&dir).with_context(|| format!("cannot create `{}`", dir.display()))?;
        let text = Zeroizing::new(serde_json::to_string_pretty(self)?);
        let path = dir.join(FILE);
        private_file::replace(&path, text.as_bytes()).with_context(|| format!("cannot write `{}`", path.display()))
    }

    /// Returns the cluster of the named context, or else of the current one.
    pub fn server(&self, name: Option<&str>) -> anyhow::Result<Option<Server>> {
        let context = name.or(self.current.as_deref()).and_then(|name| self.contexts.get(name));
        let endpoint = context.and_then(|context| Some((context.endpoints.first()?, context.pin)));
        Ok(endpoint.map(|(endpoint, pin)| Server::parse(endpoint, Some(pin))).transpose()?)
    }
}
