//! The status of the CA: the log says who holds which certificate, and routing who is connected.

use std::sync::Arc;

use selvedge_api::ca::{AuthorityView, CaPhase, CaStatus, DEPENDENTS_LISTED_MAX, Dependent};
use selvedge_broker_context::Problem;
use selvedge_broker_core::{background, issuer};
use selvedge_broker_edge::standing::certificate_kind;
use selvedge_domain::State;
use selvedge_domain::ca::Holder;
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{self, Broker, Ca, CaAuthority, Readmission};
use selvedge_proto::identity::{Authority, History, Standing, sha256};

use super::{health, refused, unpublished};
use crate::JobsContext;

/// A holder of a certificate, and whether it is connected.
type Machine = (Holder, bool);

/// The status in this broker's latest state.
pub async fn status(context: &Arc<JobsContext>) -> Result<CaStatus, Problem> {
    status_at(context, context.cluster.state()).await
}

pub(super) async fn status_at(context: &Arc<JobsContext>, state: Arc<State>) -> Result<CaStatus, Problem> {
    if let Some(routing) = context.routing.as_ref().filter(|_| context.cluster.lease().open()) {
        let nodes = Vec::from_iter(state.rows::<Broker>().filter(|it| !it.removed).map(|it| it.node));
        routing.wait_to_hear(&nodes).await;
    }
    let context = context.clone();
    background::scan(move || examine(&context, &state)).await.map_err(|error| Problem::internal(&error))?
}

/// When the signing CA expires.
pub(super) fn signing_expiry_ms(context: &JobsContext, state: &State) -> Option<u64> {
    row(context, state).map(|ca| ca.signing().expires_ms())
}

/// The CA in the log or, until it is published there, the one that this broker started with.
pub(super) fn row(context: &JobsContext, state: &State) -> Option<Ca> {
    state.ca().or_else(|| {
        let serial = context.anchors.signing_serial();
        let own_expires_ms = context.anchors.not_after_ms(serial)?;
        let fingerprint = context.anchors.pin().to_string();
        Some(Ca { current: CaAuthority { serial, fingerprint, own_expires_ms, ..Default::default() }, ..Ca::default() })
    })
}

/// Scans whole tables.
pub(super) fn examine(context: &JobsContext, state: &State) -> Result<CaStatus, Problem> {
    let now_ms = context.cluster.now_ms();
    let ca = row(context, state).ok_or_else(unpublished)?;
    let history = (ca.revision > 0).then(|| issuer::history(&ca)).transpose().map_err(refused)?;
    let mut machines = machines(context, state, now_ms);
    let compromised = history.as_ref().and_then(|it| it.all.iter().rfind(|one| one.serial < ca.compromised_below));
    if let Some(authority) = compromised {
        machines.extend(state.quarantined_holders(authority.serial).into_iter().map(|holder| (holder, false)));
    }
    let view = |serial: u64, fingerprint: String, own_expires_ms: u64| {
        let trusted = ca.authority(serial);
        let expires_ms = trusted.map_or(own_expires_ms, CaAuthority::expires_ms);
        let (dependents, dependents_total) = list(&ca, machines.iter().filter(|(it, _)| it.authority == serial));
        AuthorityView {
            fingerprint,
            state: "signing".to_owned(),
            expires_ms,
            expired: expires_ms <= now_ms,
            root_fingerprint: None,
            signed_by: trusted.and_then(|it| it.imported.as_ref()).map(|imported| imported.signed_by.clone()),
            dependents,
            dependents_total,
        }
    };
    let authorities = match &history {
        None => vec![view(ca.current.serial, ca.current.fingerprint.clone(), ca.current.own_expires_ms)],
        Some(history) => Vec::from_iter(history.all.iter().rev().map(|authority| AuthorityView {
            state: state_of(history, authority).to_owned(),
            root_fingerprint: Some(hex::encode(sha256(&authority.root))),
            ..view(authority.serial, authority.pin().to_string(), authority.not_after_ms())
        })),
    };
    let phase = match ca.phase() {
        rows::CaPhase::Idle => CaPhase::Idle,
        rows::CaPhase::TrustBoth => CaPhase::TrustBoth,
        rows::CaPhase::SignNew => CaPhase::SignNew,
        rows::CaPhase::RollingBack => CaPhase::RollingBack,
    };
    let (blocking, blocking_total) =
        list(&ca, machines.iter().filter(|(holder, is_connected)| ca.is_blocked_by(holder, *is_connected)));
    let succession = history.as_ref().and_then(|history| history.newest().succession.as_ref());
    let mut status = CaStatus {
        fingerprint: ca.current.fingerprint.clone(),
        phase: phase.into(),
        phase_since_ms: (phase != CaPhase::Idle).then_some(ca.phase_since_ms),
        authorities,
        blocking,
        blocking_total,
        awaits_import: ca.awaits_import(),
        needs_manual_trust: matches!(phase, CaPhase::TrustBoth | CaPhase::SignNew)
            && succession.is_some_and(|succession| succession.by_root.is_none()),
        can_finish: phase == CaPhase::SignNew && blocking_total == 0,
        next: None,
    };
    let expiry = health::expiry(ca.signing(), now_ms);
    let readmit = (compromised.is_some() && state.rows::<Readmission>().any(|row| !row.rejected))
        .then(|| "review the machines that await readmission with `selvedge cluster readmit`".to_owned());
    let is_restored = state.cluster().is_some_and(|it| it.held_before_epoch != 0);
    let restored = (is_restored && status.blocking.iter().any(|it| it.needs_upgrade && !it.connected)).then(|| {
        "if the restored backup is older than a rotation, the offline machines cannot answer: run `selvedge ca rotate \
         --root-key FILE --after-restore`; otherwise upgrade or revoke them"
            .to_owned()
    });
    status.next = restored.or_else(|| advice(&status)).or(expiry.map(|finding| finding.next)).or(readmit);
    Ok(status)
}

/// Brokers first, then machines that need an upgrade, then connected ones.
fn machines(context: &JobsContext, state: &State, now_ms: u64) -> Vec<Machine> {
    let attached = context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default();
    let is_connected = |subject: Subject| match (subject, context.routing.as_deref()) {
        (Subject::Broker(node), _) if node == context.cluster.node() => true,
        (_, None) => false,
        (Subject::Broker(node), Some(routing)) => routing.alive(node),
        (_, Some(routing)) => subject.id().zip(certificate_kind(subject.kind())).is_some_and(|(id, kind)| {
            attached.contains_key(&id)
                || routing.is_attached(&format!("spiffe://{}/{kind}/{id}", context.anchors.trust_domain()))
        }),
    };
    let mut machines = Vec::new();
    for holder in state.certificate_holders(now_ms) {
        // A workload counts as connected while any instance is, but one with an expired certificate cannot be.
        let has_expired = matches!(holder.subject, Subject::Workload(_)) && holder.not_after_ms <= now_ms;
        let connected = !has_expired && is_connected(holder.subject);
        machines.push((holder, connected));
    }
    machines.sort_by_key(|(holder, connected)| (holder.subject.id().is_some(), !holder.needs_upgrade(), !*connected));
    machines
}

/// The first machines, and the number of all.
fn list<'a>(ca: &Ca, mut machines: impl Iterator<Item = &'a Machine>) -> (Vec<Dependent>, usize) {
    let listed = Vec::from_iter(machines.by_ref().take(DEPENDENTS_LISTED_MAX).map(|(holder, connected)| Dependent {
        kind: holder.subject.kind().as_str().to_owned(),
        id: holder.subject.id_text(),
        name: holder.name.clone(),
        connected: *connected,
        // Until the CA is published, the log does not record what machines support.
        needs_upgrade: ca.revision > 0 && holder.needs_upgrade(),
    }));
    let total = listed.len() + machines.count();
    (listed, total)
}

fn state_of(history: &History, authority: &Authority) -> &'static str {
    match history.standing(authority.serial) {
        Standing::Trusted if authority.serial == history.signing().serial => "signing",
        Standing::Trusted if authority.serial == history.newest().serial => "next",
        Standing::Trusted => "previous",
        Standing::Compromised => "compromised",
        _ if authority.is_abandoned => "abandoned",
        _ => "retired",
    }
}

/// What the operator should do about a rotation in progress.
fn advice(status: &CaStatus) -> Option<String> {
    let new = &status.authorities.first().filter(|_| !status.is_in(CaPhase::Idle))?.fingerprint;
    let trust =
        format!("run `sudo selvedge ca trust {new}` on each server, and `selvedge client trust {new}` on each client");
    let is_broker_down = status.blocking.iter().any(|it| it.kind == "broker" && !it.connected);
    let steps = [
        (status.awaits_import, "have your own CA sign the new one, with `selvedge ca csr` and `selvedge ca import`"),
        (is_broker_down, "start or remove the brokers that are offline"),
        (status.blocking.iter().any(|it| it.needs_upgrade), "upgrade or revoke the machines that need an upgrade"),
        (status.needs_manual_trust, trust.as_str()),
        (status.can_finish, "drop the old CA with `selvedge ca rotate --finish`"),
    ];
    let needed = Vec::from_iter(steps.into_iter().filter_map(|(is_needed, step)| is_needed.then_some(step)));
    let wait =
        "follow the progress with `selvedge ca rotate`; if a machine keeps blocking it, check that machine's log";
    Some(if needed.is_empty() { wait.to_owned() } else { needed.join("; ") })
}
