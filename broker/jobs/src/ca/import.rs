//! Signing requests for an external CA, and the import of its certificates.

use std::sync::Arc;

use selvedge_api::ca_import::{CaCsrs, CaImport};
use selvedge_broker_context::Problem;
use selvedge_broker_core::issuer::external::{self, Import, Requirements};
use selvedge_domain::State;
use selvedge_domain::command::CaStep;
use selvedge_domain::rows::{Broker, CaAuthority, CaImported};
use selvedge_proto::certificate_file;
use selvedge_proto::identity::{Authority, History, Phase, Pin, Role};

use super::Operator;
use crate::JobsContext;

/// Maximum size of the PEM text of an import.
const TEXT_BYTES_MAX: usize = 1 << 20;

pub(super) async fn csr(context: &Arc<JobsContext>) -> Result<CaCsrs, Problem> {
    let issuer = super::issuer(context)?;
    let (_, history) = super::published(context).await?;
    let authority = lasting(&history);
    let request = |role| issuer.csr(authority.serial, role).map_err(super::refused);
    Ok(CaCsrs {
        fingerprint: authority.pin().to_string(),
        brokers: request(Role::Brokers)?,
        connectors: request(Role::Connectors)?,
        clients: request(Role::Clients)?,
    })
}

pub(super) async fn import(context: &Arc<JobsContext>, operator: &Operator, request: CaImport) -> Result<(), Problem> {
    if request.certificates.len() > TEXT_BYTES_MAX {
        return Err(Problem::too_large(TEXT_BYTES_MAX));
    }
    if request.remove != request.certificates.is_empty() {
        return Err(Problem::invalid("give either `certificates` or `remove`"));
    }
    if request.remove {
        return remove(context, operator).await;
    }
    let (state, history) = super::published(context).await?;
    let now_ms = context.cluster.now_ms();
    let hosts: Vec<String> =
        state.rows::<Broker>().filter(|broker| !broker.removed).map(|broker| broker.host).collect();
    let trust_domain = context.anchors.trust_domain().to_owned();
    let known = history.clone();
    let checked = tokio::task::spawn_blocking(move || check(&request, &known, &trust_domain, &hosts, now_ms));
    let (serial, import) = checked.await.map_err(|error| Problem::internal(&error))??;

    let stored = state.ca().and_then(|ca| ca.authority(serial).cloned());
    let stored = stored.ok_or_else(|| Problem::conflict("the CA has changed: run `selvedge ca csr` again"))?;
    let imported = Some(CaImported {
        certificates: import.encode(),
        expires_ms: import.not_after_ms,
        signed_by: import.signed_by,
    });
    if stored.imported == imported {
        return Ok(());
    }
    store(context, operator, &state, &history, CaAuthority { imported, ..stored }).await
}

/// Removes the import of each trusted authority. The successor is first, so that a driver cannot start to sign with it.
async fn remove(context: &Arc<JobsContext>, operator: &Operator) -> Result<(), Problem> {
    loop {
        let (state, history) = super::published(context).await?;
        let ca = state.ca().ok_or_else(super::unpublished)?;
        let found = ca.next.into_iter().chain([ca.current]).find(|authority| authority.imported.is_some());
        let Some(stored) = found else { return Ok(()) };
        store(context, operator, &state, &history, CaAuthority { imported: None, ..stored }).await?;
    }
}

async fn store(
    context: &Arc<JobsContext>,
    operator: &Operator,
    state: &State,
    history: &History,
    authority: CaAuthority,
) -> Result<(), Problem> {
    let action = if authority.imported.is_some() { "ca.import" } else { "ca.remove_import" };
    let now_ms = context.cluster.now_ms();
    // A revised document makes machines renew, so that their certificates fit the imported ones.
    let revised = super::issuer(context)?.sign_history(history.revised(now_ms)).map_err(super::refused)?;
    let fingerprint = authority.fingerprint.clone();
    let step = CaStep::Import(CaAuthority { shares: Vec::new(), ..authority });
    operator.propose(context, action, &fingerprint, super::command(state, &revised, step, false)).await
}

/// Verifies an import for the trusted authority whose keys it certifies, and returns that authority's serial.
fn check(
    request: &CaImport,
    history: &History,
    trust_domain: &str,
    hosts: &[String],
    now_ms: u64,
) -> Result<(u64, Import), Problem> {
    let certificates = certificate_file::parse(request.certificates.as_bytes())
        .map_err(|error| Problem::invalid(error.to_string()))?;
    let keys: Vec<Pin> = certificates.iter().filter_map(|certificate| Pin::of(certificate).ok()).collect();
    let preferred = lasting(history);
    let mut candidates = std::iter::once(preferred).chain(history.trusted());
    let authority = candidates.find(|authority| keys.contains(&authority.pin())).unwrap_or(preferred);
    let required = Requirements { intermediates: &authority.intermediates, trust_domain, hosts, now_ms };
    let import = external::check(&certificates, &required).map_err(|refusal| Problem::invalid(refusal.to_string()))?;
    Ok((authority.serial, import))
}

/// The authority that remains after a rotation or rollback in progress.
fn lasting(history: &History) -> &Authority {
    if history.phase == Phase::TrustBoth { history.newest() } else { history.signing() }
}
