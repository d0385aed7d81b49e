//! Keeps track of whether each directory's requests succeed.
//!
//! **Invariant:** every write of a known directory that fails is recorded with the reason that its caller got, whichever check
//! refused it. So this looks at responses, and handlers need not remember to report.

mod report;
mod status;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use selvedge_api::record::{AdminChange, Record};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::bearer;
use selvedge_broker_context::route::Source;
use selvedge_broker_context::shut_out::HELD_CODE;
use selvedge_cluster::ProposeError;
use selvedge_domain::provisioning::TEXT_BYTES_MAX;
use selvedge_domain::rows::{Directory, FailedRequest, ScimAction, User};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Credential, Id, State, printable};

use crate::error::Error;
use crate::{BASE, ScimContext};
pub(crate) use report::Unreported;
pub use report::{inherit, report};
pub use status::{findings, status};

const RATE_LIMITED: &str = "too_many";

/// A SCIM request whose response is yet to come. If it is dropped, the directory has stopped waiting.
pub struct Observed {
    context: Arc<ScimContext>,
    /// None once it has been answered.
    begun_ms: Option<u64>,
    token_sha256: [u8; 32],
    source: Option<SocketAddr>,
    /// None unless it writes a user or group.
    action: Option<ScimAction>,
    /// The part of the path that should be an ID.
    target: String,
}

impl Observed {
    /// None if the request has no bearer token.
    pub fn request(context: &Arc<ScimContext>, request: &Request) -> Option<Self> {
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
        let begun_ms = Some(context.cluster.state().time_after(context.cluster.now_ms()));
        Some(Self { context: context.clone(), begun_ms, token_sha256, source, action, target: target.to_owned() })
    }

    /// Notes a success, or records a failure.
    pub fn answered(mut self, response: &Response) -> impl Future<Output = ()> + use<> {
        self.begun_ms = None;
        let context = self.context.clone();
        let state = context.cluster.state();
        let at_ms = state.time_after(context.cluster.now_ms());
        let status = response.status();
        let mut record = None;
        if status.is_client_error() || status.is_server_error() {
            let plain =
                || Error { status, ..Error::value(status.canonical_reason().unwrap_or_default().to_lowercase()) };
            record = self.failed(&state, at_ms, response.extensions().get().cloned().unwrap_or_else(plain));
        } else if context.cluster.lease().open()
            && let Some(directory) = state.find::<Directory>(IndexKey::secret(&self.token_sha256))
        {
            context.unreported.succeeded(directory.id(), at_ms);
        }
        async move {
            if let Some(record) = record {
                context.audit.note_change(record).await;
            }
        }
    }

    /// Notes a failure, and returns its audit record unless it has one.
    fn failed(&self, state: &State, at_ms: u64, error: Error) -> Option<AdminChange> {
        let unreported = &self.context.unreported;
        let failure = FailedRequest {
            at_ms,
            status: error.status.as_u16().into(),
            reason: text(&error.detail),
            ..Default::default()
        };
        let directory = match state.find::<Directory>(IndexKey::secret(&self.token_sha256)) {
            Some(directory) => directory,
            // A former token may have been stolen, so it counts only within the rate limit for wrong credentials.
            None if error.code == RATE_LIMITED => return None,
            None => {
                let directory = state.rows::<Directory>().find(|directory| directory.had_token(&self.token_sha256))?;
                unreported.failed(directory.id(), failure.clone());
                directory
            }
        };
        let action = if error.disables { ScimAction::DisableUser } else { self.action? };
        let target = self.target.parse().ok();
        let name = match target {
            Some(id) => name_of(state, directory.id(), id).unwrap_or_default(),
            None if self.target.is_empty() => error.name,
            None => self.target.clone(),
        };
        let failure = FailedRequest { action: action as i32, target, name: text(&name), ..failure };
        let is_new = unreported.failed(directory.id(), failure.clone());
        let has_record = error.status == StatusCode::UNAUTHORIZED || error.code == HELD_CODE;
        // Nothing limits how often a request is rate limited.
        if has_record || (error.code == RATE_LIMITED && !is_new) {
            return None;
        }
        let source = self.source.map(|source| source.to_string()).unwrap_or_default();
        Some(AdminChange { source, ..record(&directory, failure, error.code) })
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        // Dated at its beginning, so that the write itself settles the failure if it has been applied.
        let (Some(begun_ms), Some(_)) = (self.begun_ms, self.action) else { return };
        let detail = "the directory closed the connection before the change was confirmed".to_owned();
        let error = Error { detail, ..Problem::from(ProposeError::Unknown).into() };
        if let Some(record) = self.failed(&self.context.cluster.state(), begun_ms, error) {
            self.context.audit.note(&Record::AdminChange(record));
        }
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
