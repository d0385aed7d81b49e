//! The user's sign-in, as stored in a state directory.

use std::fmt;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use selvedge_link::clock;
use selvedge_link::enrol::EnrolKind;
use selvedge_link::state::State;
use selvedge_proto::control::{LoginGrant, LoginStatus, SignedGrant};
use selvedge_types::span;
use serde::{Deserialize, Serialize};

use crate::Platform;

/// A user's login on this device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Who is logged in; empty until a broker has said so.
    #[serde(default)]
    pub user: String,
    /// The user's directory; empty until a broker has said so.
    #[serde(default)]
    pub directory: String,
    /// When it ends, in milliseconds of Unix time; 0 if nobody is logged in.
    pub expires_ms: u64,
    /// The command that logs in again. `CODE` stands for a code from an administrator.
    pub again: String,
}

impl Login {
    /// Reads the login from a state directory; `None` for workloads, which need none.
    pub(super) fn of(dir: &Path, platform: Platform) -> Option<Self> {
        let state = State::load(dir).ok().filter(|state| state.kind == EnrolKind::Device.as_str())?;
        let grant = latest_grant(&state);
        let needs_code = grant.as_ref().is_some_and(|grant| grant.method == "code");
        let again = (platform.sign_in_command)(dir, &state.web, needs_code);
        let expires_ms = grant.map_or(0, |grant| grant.expires_ms);
        Some(Self { user: String::new(), directory: String::new(), expires_ms, again })
    }

    /// The login as a broker sees it: it may have ended early.
    pub(super) fn updated(self, told: Option<&LoginStatus>) -> Self {
        let Some(LoginStatus { user_name, directory, expires_ms }) = told.cloned() else { return self };
        Self { user: user_name, directory, expires_ms, ..self }
    }

    /// Returns true if it has not expired.
    pub fn is_valid(&self) -> bool {
        self.expires_ms > clock::unix_ms()
    }
}

/// The ID of the user whose login is in a state directory, even if it has expired.
pub fn user_in(dir: &Path) -> Option<String> {
    Some(latest_grant(&State::load(dir).ok()?)?.user)
}

fn latest_grant(state: &State) -> Option<LoginGrant> {
    let grant = |text: &String| {
        let signed = SignedGrant::decode(&*STANDARD.decode(text).ok()?).ok()?;
        LoginGrant::decode(&*signed.grant).ok()
    };
    state.grants.iter().filter_map(grant).max_by_key(|grant| grant.expires_ms)
}

impl fmt::Display for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_valid() {
            if !self.user.is_empty() {
                write!(f, "{} ({}), ", self.user, self.directory)?;
            }
            return write!(f, "expires in {}", span(self.expires_ms.saturating_sub(clock::unix_ms())));
        }
        let what = if self.expires_ms == 0 { "not signed in" } else { "expired" };
        if self.again.ends_with("CODE") {
            write!(f, "{what}: get a code from an administrator and run `{}`", self.again)
        } else {
            write!(f, "{what}: run `{}`", self.again)
        }
    }
}
