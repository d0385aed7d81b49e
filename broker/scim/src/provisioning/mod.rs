//! Keeps track of whether each directory's requests succeed.
//!
//! **Invariant:** every write of a known directory that fails is recorded with the reason that its caller got, whichever check
//! refused it. So this looks at responses, and handlers need not remember to report.

mod attempt;
mod report;
mod status;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::record::AdminChange;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::bearer;
use selvedge_broker_context::route::Source;
use selvedge_broker_context::shut_out::HELD_CODE;
use selvedge_cluster::ProposeError;
use selvedge_domain::provisioning::TEXT_BYTES_MAX;
use selvedge_domain::rows::{Directory, FailedRequest, ScimAction};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Credential, printable};

use crate::ScimContext;
use crate::error::Error;
use attempt::Attempt;
pub(crate) use report::Unreported;
pub use report::{inherit, report};
pub use status::{findings, status};

const RATE_LIMITED: &str = "too_many";

/// A SCIM request whose response is yet to come. If it is dropped, the directory has stopped waiting.
pub struct Observed {
    sender: Sender,
    begun_ms: u64,
    attempt: Option<Attempt>,
}

/// Who has sent a request, and to which broker.
#[derive(Clone)]
struct Sender {
    context: Arc<ScimContext>,
    token_sha256: [u8; 32],
    source: Option<SocketAddr>,
}

impl Observed {
    /// None if the request has no bearer token.
    pub fn request(context: &Arc<ScimContext>, request: &mut Request) -> Option<Self> {
        let token_sha256 = Credential::new(bearer(request.headers())?).sha256();
        let source = request.extensions().get::<Source>().map(|source| source.0);
        let sender = Sender { context: context.clone(), token_sha256, source };
        Some(Self { begun_ms: sender.now_ms(), sender, attempt: Attempt::of(request) })
    }

    /// Notes a success, or records a failure.
    pub fn answered(mut self, response: &Response) -> impl Future<Output = ()> + use<> {
        let (sender, attempt, status) = (self.sender.clone(), self.attempt.take(), response.status());
        let plain = || Error { status, ..Error::value(status.canonical_reason().unwrap_or_default().to_lowercase()) };
        let error = (status.as_u16() >= 400).then(|| response.extensions().get().cloned().unwrap_or_else(plain));
        async move {
            let at_ms = sender.now_ms();
            match error {
                // In a task of its own, because the directory may stop waiting. It fails only while the broker stops.
                Some(error) => drop(selvedge_proto::spawn(sender.failed(at_ms, attempt, error)).await),
                None => sender.succeeded(at_ms),
            }
        }
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        if let (Some(attempt), Ok(runtime)) = (self.attempt.take(), tokio::runtime::Handle::try_current()) {
            let detail = "the directory closed the connection before the change was confirmed".to_owned();
            let error = Error { detail, ..Problem::from(ProposeError::Unknown).into() };
            // Dated at its beginning, so that the write itself settles the failure if it has been applied.
            runtime.spawn(self.sender.clone().failed(self.begun_ms, Some(attempt), error));
        }
    }
}

impl Sender {
    fn now_ms(&self) -> u64 {
        self.context.cluster.state().time_after(self.context.cluster.now_ms())
    }

    fn directory(&self) -> Option<Directory> {
        self.context.cluster.state().find(IndexKey::secret(&self.token_sha256))
    }

    /// Without a lease, the token may have been replaced.
    fn succeeded(&self, at_ms: u64) {
        if self.context.cluster.lease().open()
            && let Some(directory) = self.directory()
        {
            self.context.unreported.succeeded(directory.id(), at_ms);
        }
    }

    async fn failed(self, at_ms: u64, attempt: Option<Attempt>, error: Error) {
        let (state, unreported) = (self.context.cluster.state(), &self.context.unreported);
        let status = error.status.as_u16().into();
        let failure = FailedRequest { at_ms, status, reason: text(&error.detail), ..FailedRequest::default() };
        let former = || {
            // It may have been stolen, so it counts only within the rate limit for wrong credentials.
            let is_former =
                |directory: &Directory| error.code != RATE_LIMITED && directory.had_token(&self.token_sha256);
            let directory = state.rows().find(is_former)?;
            unreported.failed(directory.id(), failure.clone());
            Some(directory)
        };
        let (Some(directory), Some(attempt)) = (self.directory().or_else(former), attempt) else { return };
        let Some(failure) = attempt.describe(state, directory.id(), failure).await else { return };
        let failure = FailedRequest { name: text(&failure.name), ..failure };
        let is_new = unreported.failed(directory.id(), failure.clone());
        if error.code != RATE_LIMITED {
            unreported.save().await;
        }
        let has_record = error.status == StatusCode::UNAUTHORIZED
            || (error.code == HELD_CODE && failure.action() == ScimAction::DisableUser);
        // Nothing limits how often a request is rate limited.
        if !has_record && (is_new || error.code != RATE_LIMITED) {
            let source = self.source.map(|source| source.to_string()).unwrap_or_default();
            self.context.audit.note_change(AdminChange { source, ..record(&directory, failure, error.code) }).await;
        }
    }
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
