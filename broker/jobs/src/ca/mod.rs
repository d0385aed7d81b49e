//! Operations on the certificate authority (CA), for the admin API and for a broker's local socket.
//!
//! **Invariant:** every change names the revision of the CA that it was based on, so any issuer can continue a rotation.
//! **Invariant:** repeating a request is harmless, so none needs an idempotency key.

mod driver;
pub mod emergency;
pub(crate) mod health;
mod import;
mod report;
mod rotation;

use std::sync::Arc;

use selvedge_api::ca::{CaExport, CaRequest, RenewedAuthority};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::{By, Wanted};
use selvedge_broker_core::issuer::{Error, Issuer, external, history as history_of};
use selvedge_cluster::ProposeError;
use selvedge_domain::command::{CaStep, ChangeCa};
use selvedge_domain::{Asker, Body, State};
use selvedge_proto::cause::describe;
use selvedge_proto::identity::{Authorities, Authority, Role, chain_pem};
use serde_json::{Value, json};

use crate::JobsContext;
pub use driver::{drive, measure_expiry};
pub use report::status;

/// Who changes the CA.
pub enum Operator {
    /// An owner, through the API.
    Api(Box<Caller>),
    /// A user of this broker's machine, through the local socket.
    Local {
        /// The user ID of the calling process.
        uid: u32,
    },
    /// This broker, as it continues a rotation.
    Driver,
}

impl Operator {
    /// Proposes a change, and records it in the audit log.
    pub(crate) async fn propose(
        &self,
        context: &Arc<JobsContext>,
        action: &str,
        target: &str,
        body: Body,
    ) -> Result<(), Problem> {
        let before = context.cluster.state();
        let node = context.cluster.node();
        let broker = before.broker(node).map_or_else(|| node.to_string(), |row| row.name);
        let name = match self {
            Self::Api(caller) => {
                let changed = context.change(caller, &Wanted::default(), action, target, body).await?;
                return changed.state(context).map(drop);
            }
            Self::Local { uid } => format!("uid {uid} on {broker}"),
            Self::Driver => broker,
        };
        let result = context.propose_checked(Asker::BROKER, body, None).await;
        // Issuers race to take each step, and all but one are refused.
        if result.is_ok() || !matches!(self, Self::Driver) {
            let actor = format!("broker/{node}");
            context.record(By { actor: &actor, name: &name, source: "" }, action, target, &before, &result).await;
        }
        result.map(drop).map_err(Problem::from)
    }
}

/// Answers a request on the local socket, which has checked the user `uid`.
pub async fn answer_local(context: &Arc<JobsContext>, uid: u32, request: CaRequest) -> Result<Value, Problem> {
    context.newest().await?;
    answer(context, &Operator::Local { uid }, request).await
}

/// Carries out an operator's request.
pub async fn answer(context: &Arc<JobsContext>, operator: &Operator, request: CaRequest) -> Result<Value, Problem> {
    match request {
        CaRequest::Status => {}
        CaRequest::Export => return export(context).await.map(|export| json!(export)),
        CaRequest::Csr => return import::csr(context).await.map(|requests| json!(requests)),
        CaRequest::Import(request) => import::import(context, operator, request).await?,
        CaRequest::Renew(request) => renew(context, operator, request).await?,
        CaRequest::Rotate(request) => rotation::start(context, operator, request).await?,
        CaRequest::Finish(request) => rotation::end(context, operator, &request, rotation::Keep::New).await?,
        CaRequest::RollBack(request) => rotation::end(context, operator, &request, rotation::Keep::Old).await?,
    }
    status(context).await.map(|status| json!(status))
}

async fn export(context: &JobsContext) -> Result<CaExport, Problem> {
    let (state, history) = published(context).await?;
    let ca = state.ca().ok_or_else(unpublished)?;
    let mut certificates = Vec::new();
    for authority in history.trusted() {
        let chains = match ca.authority(authority.serial).and_then(|row| row.imported.as_ref()) {
            Some(imported) => external::chains(&imported.certificates).map_err(refused)?,
            None => Role::ALL.map(|role| vec![authority.latest(role).clone(), authority.root.clone()]),
        };
        for certificate in chains.into_iter().flatten() {
            // A shared signer appears once, after everything that it has signed.
            certificates.retain(|earlier| *earlier != certificate);
            certificates.push(certificate);
        }
    }
    Ok(CaExport {
        fingerprint: ca.current.fingerprint,
        certificates: chain_pem(&certificates),
        history: Some(json!(history)),
    })
}

async fn renew(context: &Arc<JobsContext>, operator: &Operator, request: RenewedAuthority) -> Result<(), Problem> {
    let renewed: Authority = serde_json::from_value(request.authority)
        .map_err(|_| Problem::invalid("`authority` is malformed: use `selvedge ca renew`"))?;
    let issuer = issuer(context)?;
    let (state, history) = published(context).await?;
    let (row, history) = issuer.renew(&history, &renewed, context.cluster.now_ms()).map_err(refused)?;
    let fingerprint = row.fingerprint.clone();
    operator.propose(context, "ca.renew", &fingerprint, command(&state, &history, CaStep::Renew(row), false)).await
}

/// This broker's issuer. **Errors**: 503, which makes the CLI try its next endpoint.
pub(crate) fn issuer(context: &JobsContext) -> Result<&Arc<Issuer>, Problem> {
    let detail = "this broker does not have the CA's keys: use a broker with the role `issuer`";
    context.issuer.as_ref().ok_or_else(|| Problem::unavailable("no_issuer", detail))
}

/// A state with everything committed so far, and the history of the CA in it.
pub(crate) async fn published(context: &JobsContext) -> Result<(Arc<State>, Authorities), Problem> {
    let mut state = context.newest().await?;
    // Issuers publish the CA by themselves, but a request can follow a setup or an upgrade more quickly.
    if state.ca_revision() == 0 {
        let publish = issuer(context)?.upkeep(&state).map_err(refused)?.ok_or_else(unpublished)?;
        match context.cluster.propose(Asker::BROKER, publish, None).await {
            Ok(_) | Err(ProposeError::Refused(_)) => state = context.newest().await?,
            Err(error) => return Err(error.into()),
        }
    }
    let history = history_of(&state.ca().ok_or_else(unpublished)?).map_err(refused)?;
    Ok((state, history))
}

fn command(based_on: &State, history: &Authorities, step: CaStep, force: bool) -> Body {
    let expect_revision = based_on.ca_revision();
    Body::ChangeCa(ChangeCa { expect_revision, document: history.to_bytes(), force, step: Some(step) })
}

fn unpublished() -> Problem {
    Problem::unavailable("no_issuer", "no issuer has published the CA yet: try again")
}

fn refused(error: Error) -> Problem {
    match error {
        Error::NoKeys => Problem::unavailable("no_issuer", describe(&error)),
        Error::File { .. } | Error::Random => Problem::internal(&error),
        _ => Problem::invalid(describe(&error)),
    }
}
