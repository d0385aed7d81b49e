//! Keeps track of whether each directory's requests succeed.
//!
//! **Invariant:** every write of a known directory that fails is recorded with the reason that its caller got, whichever check
//! refused it. So this looks at responses, and handlers need not remember to report.

mod report;
mod status;

use std::net::SocketAddr;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use selvedge_api::record::AdminChange;
use selvedge_broker_context::auth::bearer;
use selvedge_broker_context::route::Source;
use selvedge_broker_context::shut_out::HELD_CODE;
use selvedge_domain::provisioning::TEXT_BYTES_MAX;
use selvedge_domain::rows::{Directory, FailedRequest, ScimAction, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Credential, Id, State, printable};

use crate::error::Error;
use crate::{BASE, ScimContext};
pub(crate) use report::Unreported;
pub use report::report;
pub use status::{findings, status};

/// A SCIM request whose response is yet to come.
pub struct Observed {
    token_sha256: [u8; 32],
    source: Option<SocketAddr>,
    /// None unless it writes a user or group.
    action: Option<ScimAction>,
    /// The part of the path that should be an ID.
    target: String,
}

impl Observed {
    /// None if the request has no bearer token.
    pub fn request(request: &Request) -> Option<Self> {
        let token_sha256 = Credential::new(bearer(request.headers())?).sha256();
        let path = request.uri().path().strip_prefix(BASE)?.trim_start_matches('/');
        let (kind, target) = path.split_once('/').unwrap_or((path, ""));
        let action = match (kind, request.method()) {
            _ if target == ".search" => None,
            ("Users", &Method::POST) => Some(ScimAction::CreateUser),
            ("Users", &Method::PUT | &Method::PATCH) => Some(ScimAction::ChangeUser),
            ("Users", &Method::DELETE) => Some(ScimAction::DeleteUser),
            ("Groups", &Method::POST) => Some(ScimAction::CreateGroup),
            ("Groups", &Method::PUT | &Method::PATCH) => Some(ScimAction::ChangeGroup),
            ("Groups", &Method::DELETE) => Some(ScimAction::DeleteGroup),
            _ => None,
        };
        let source = request.extensions().get::<Source>().map(|source| source.0);
        Some(Self { token_sha256, source, action, target: target.to_owned() })
    }

    /// Notes a success, or records a failure.
    pub async fn answered(self, context: &ScimContext, status: StatusCode, failure: Option<Failure>) {
        let state = context.cluster.state();
        let at_ms = state.time_after(context.cluster.now_ms());
        let current = state.find::<Directory>(IndexKey::secret(&self.token_sha256));
        let Some(Failure(error)) = failure else {
            current.iter().for_each(|directory| context.unreported.succeeded(directory.id(), at_ms));
            return;
        };
        let is_rejected = status == StatusCode::UNAUTHORIZED;
        // Only the 401s of a former token count: their rate is limited, and it may have been stolen.
        let former =
            || state.rows::<Directory>().find(|directory| is_rejected && directory.had_token(&self.token_sha256));
        let Some(directory) = current.or_else(former) else { return };
        let failure =
            FailedRequest { at_ms, status: status.as_u16().into(), reason: text(&error.detail), ..Default::default() };
        if is_rejected {
            context.unreported.failed(directory.id(), failure.clone());
        }
        let Some(action) = self.action else { return };
        let action = if error.disables { ScimAction::DisableUser } else { action };
        let target = self.target.parse().ok();
        let name = match target {
            Some(id) => name_of(&state, directory.id(), id).unwrap_or_default(),
            None if self.target.is_empty() => error.name,
            None => self.target,
        };
        let failure = FailedRequest { action: action as i32, target, name: text(&name), ..failure };
        let is_new = context.unreported.failed(directory.id(), failure.clone());
        // Those two have a record already, and nothing limits how often a request is rate limited.
        if !is_rejected && error.code != HELD_CODE && (is_new || error.code != "too_many") {
            let source = self.source.map(|source| source.to_string()).unwrap_or_default();
            context.audit.note_change(AdminChange { source, ..record(&directory, failure, error.code) }).await;
        }
    }
}

/// Why a request has failed.
pub struct Failure(Error);

impl Failure {
    /// None if the response is a success.
    pub fn of(response: &Response) -> Option<Self> {
        let status = response.status();
        let plain = || Error::value(status.canonical_reason().unwrap_or_default().to_lowercase());
        (status.as_u16() >= 400).then(|| Self(response.extensions().get().cloned().unwrap_or_else(plain)))
    }
}

fn name_of(state: &State, directory: Id, id: Id) -> Option<String> {
    let user = state.by_id::<User>(id).map(|user| (user.directory, user.user_name));
    let (owner, name) = user.or_else(|| state.group_head(id).map(|group| (group.directory, group.display_name)))?;
    (owner == Some(directory)).then_some(name)
}

/// A directory's text ends up in terminals and alerts.
fn text(text: &str) -> String {
    let mut line = printable::line(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]).to_string();
    line.truncate(line.floor_char_boundary(TEXT_BYTES_MAX));
    line
}

fn record(directory: &Directory, failure: FailedRequest, code: &str) -> AdminChange {
    let (kind, verb) = match failure.action() {
        ScimAction::CreateUser => ("user", "create"),
        ScimAction::ChangeUser | ScimAction::Authenticate => ("user", "patch"),
        ScimAction::DisableUser => ("user", "disable"),
        ScimAction::DeleteUser => ("user", "delete"),
        ScimAction::CreateGroup => ("group", "create"),
        ScimAction::ChangeGroup => ("group", "patch"),
        ScimAction::DeleteGroup => ("group", "delete"),
    };
    AdminChange {
        actor: format!("directory/{}", directory.id()),
        actor_name: directory.name.clone(),
        action: format!("{kind}.{verb}"),
        target: failure.target.map_or(failure.name, |id| format!("{kind}/{id}")),
        outcome: if code == "outcome_unknown" { "unknown" } else { code }.to_owned(),
        reason: failure.reason,
        ..AdminChange::default()
    }
}
