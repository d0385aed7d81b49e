//! Logins, through identity providers or with the accounts of the local directory.
//!
//! A terminal asks for a login and gets a URL. In the browser, the user signs in at the identity provider, which sends
//! the browser back here. The terminal then gets the result: through its own loopback port, or by asking for the code
//! that the user confirmed.
//!
//! **Invariant:** brokers keep nothing between these steps: what they need is sealed and passed along by the browser and
//! the terminal, so any broker can continue what another began.
//! **Invariant:** a result is useless without the verifier, which only the terminal that began has.

mod account;
pub(crate) mod applications;
mod backchannel;
mod branding;
mod browser;
mod claims;
pub mod console_cookie;
mod cookies;
mod github;
mod local;
mod openid;
pub mod page;
mod pauses;
pub mod phones;
mod portal;
pub(crate) mod recheck;
mod restart;
mod saml;
mod sealed;
mod strength;
mod tabs;
mod terminal;
pub(crate) mod testing;
mod visits;
mod way_back;

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use selvedge_broker_context::Problem;
use selvedge_domain::command::LocalUser;
use selvedge_domain::rows::{Directory, User};
use selvedge_domain::{Id, Rejected, State};
use serde::{Deserialize, Serialize};

use crate::oidc::Providers;
use crate::{IdentityContext, Route};
pub use backchannel::PATH as LOGOUT_PATH;
pub use browser::for_console;
use claims::ForPolicies;
pub use cookies::cookie;
pub(crate) use local::HASHERS_MAX;
pub use recheck::{CHECK_INTERVAL, keep as recheck};
pub use restart::as_page;
use strength::Strength;
pub use terminal::end_login_with;

/// How long a user has to finish a login, in milliseconds.
const LOGIN_MS: u64 = 600_000;
/// How long a terminal has to use the result, in milliseconds.
const RESULT_MS: u64 = 300_000;
/// Longest path and query of the console that a login leads back to.
const PAGE_BYTES_MAX: usize = 1_024;

/// A broker's settings for logins.
pub struct Settings {
    /// The cluster's URL for logins, without a slash at the end.
    pub public_url: String,
    /// Identity providers with OpenID Connect.
    pub providers: Arc<Providers>,
    /// Identity providers with SAML.
    pub saml: Arc<crate::saml::Providers>,
    /// Networks from which administrators are served; all if empty.
    pub admin_from: Vec<IpNet>,
}

/// A path and query if it is one of the console, or else its first page.
pub fn console_page(wanted: &str) -> &str {
    let rest = wanted.strip_prefix("/console").filter(|rest| rest.starts_with(['/', '?']));
    // Browsers resolve dots, also encoded ones, and read a backslash as a slash.
    let is_plain =
        |rest: &str| rest.bytes().take_while(|c| *c != b'?').all(|c| c.is_ascii_lowercase() || b"/-".contains(&c));
    let is_page = rest.is_some_and(is_plain) && wanted.bytes().all(|c| c.is_ascii_graphic());
    if is_page && wanted.len() <= PAGE_BYTES_MAX { wanted } else { "/console" }
}

/// Pages for browsers.
pub fn pages() -> Vec<Route> {
    browser::routes().into_iter().chain(local::routes()).chain(account::routes()).chain(phones::routes()).collect()
}

/// Requests of terminals.
pub fn routes() -> Vec<Route> {
    terminal::routes()
}

/// What a user logs in to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Purpose {
    /// Applications, with the client on a device or through a portal.
    Client,
    /// The administrators' API.
    Admin,
}

/// What a terminal asked for.
#[derive(Clone, Serialize, Deserialize)]
struct Request {
    purpose: Purpose,
    /// SHA-256 of the verifier, in hexadecimal digits.
    challenge: String,
    /// Loopback port on which the terminal waits; none if it waits for a code.
    port: Option<u16>,
    /// SHA-256 of the code, in hexadecimal digits.
    code_sha256: Option<String>,
    /// Name of the machine, or the ID of a phone that signs in.
    machine: String,
    /// Address of the terminal.
    source: IpAddr,
    /// Ask for the password even if the provider remembers the user.
    anew: bool,
    /// The machine says that it has to be enrolled.
    is_new: bool,
    /// It is for a page in the browser itself, not for a terminal.
    #[serde(default)]
    console: bool,
    /// The page to continue at: see [`restart::own_page`].
    #[serde(default)]
    page: String,
    /// Set if it is for a portal.
    #[serde(default)]
    portal: Option<portal::ForPortal>,
    /// What the login must have.
    #[serde(default)]
    step_up: Strength,
    /// Optional scopes that the provider has refused.
    #[serde(default)]
    refused_scopes: Vec<String>,
    at_ms: u64,
}

impl Request {
    fn has_expired(&self, context: &IdentityContext) -> bool {
        context.cluster.now_ms() >= self.at_ms + LOGIN_MS
    }
}

/// What a browser carries while its user is at the identity provider.
struct Visit {
    request: Request,
    directory: Id,
    /// What the next three are derived from.
    seed: String,
    state: String,
    nonce: String,
    verifier: String,
    redirect_uri: String,
    hint: Option<String>,
    at_ms: u64,
}

/// A user whose identity was verified for a request.
#[derive(Clone, Serialize, Deserialize)]
struct Verified {
    request: Request,
    directory: Id,
    subject: String,
    /// Set, in place of the subject, if the user signed in with an account.
    #[serde(default)]
    local: Option<LocalUser>,
    /// The address that the provider has verified, if it has one.
    address: Option<String>,
    name: Option<String>,
    refresh_token: Option<String>,
    #[serde(default)]
    claims: ForPolicies,
    login_ms: u64,
    /// The provider did not say when the user signed in; `login_ms` is when it sent the user back.
    #[serde(default)]
    lacks_time: bool,
    #[serde(default)]
    provider_session: Option<selvedge_domain::rows::ProviderSession>,
    #[serde(default)]
    strength: Strength,
    at_ms: u64,
}

impl Verified {
    /// The user, unless this login is to create them.
    fn user(&self, state: &State, directory: &Directory) -> Result<Option<User>, Rejected> {
        match self.local {
            Some(local) => Ok(state.by_id(local.id)),
            None => state.user_of(directory, &self.subject),
        }
    }
}

/// A login that cannot go on, for the terminal to show.
#[derive(Serialize, Deserialize)]
struct Failed {
    request: Request,
    why: String,
    at_ms: u64,
}

/// A verified user who has yet to confirm the device.
#[derive(Serialize, Deserialize)]
struct Confirmation {
    verified: Verified,
    /// Must match the browser's cookie.
    nonce: String,
}

/// A directory with sign-in settings.
fn directory(context: &IdentityContext, id: Id) -> Result<Directory, Problem> {
    let row = context.cluster.state().by_id::<Directory>(id).filter(|row| row.login.is_some());
    row.ok_or_else(|| Problem::not_found("this directory has no identity provider any more"))
}

/// The client secret of a directory.
pub fn client_secret(context: &IdentityContext, directory: &Directory) -> Result<Option<String>, Problem> {
    use selvedge_domain::state::Table;

    use selvedge_broker_core::secrets::Field;
    let state = context.cluster.state();
    let field = "client_secret";
    let Some(secret) = state.secret(Table::Directory, directory.id(), field) else { return Ok(None) };
    let of = Field { kind: &Table::Directory.name(), name: &directory.name, field };
    let opened = context.secrets.open(&state, of, &secret.value).map_err(|error| Problem::internal(&error))?;
    Ok(String::from_utf8(opened.to_vec()).ok())
}
