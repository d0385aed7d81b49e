//! Machines that return with a certificate that is newer than a restored backup, was quarantined by an emergency
//! rotation, or expired long ago.
//!
//! **Invariant:** the CA's signature alone admits nobody. It takes a chain of renewals from a certificate in the state,
//! or an administrator.

use std::net::SocketAddr;

use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::change::{By, may_have_changed};
use selvedge_broker_context::limit::{self, Who};
use selvedge_broker_context::proof::{self, request_id};
use selvedge_broker_core::issuer::DEVICE_LIFETIME_MS;
use selvedge_broker_edge::standing::{self, Unfit};
use selvedge_domain::command::{CertificateIssued, RequestReadmission, Subject};
use selvedge_domain::rows::{AuthorityStanding, Certificate, Readmission};
use selvedge_domain::{Asker, Body, State};
use selvedge_proto::identity::Peer;
use selvedge_proto::lineage::{Claim, QUARANTINED};
use selvedge_proto::renewal::Renewal;

use crate::Context;

/// How often the request of a machine that keeps asking is written again, so that it does not expire.
const REFRESH_MS: u64 = 12 * 3_600_000;
/// RFC 5280 allows 20 bytes. A forged serial number could otherwise fill the state.
const SERIAL_DIGITS_MAX: usize = 40;

/// Returns the certificate of a caller who has its key.
///
/// A certificate of an authority that a restore has lost cannot be verified. It counts only if it is in the state, or
/// descends from one that could still be renewed itself, so forging it gains nothing.
pub(crate) fn identify(context: &Context, request: &Renewal, claim: Option<&Claim>) -> Result<Peer, Problem> {
    let state = context.cluster.state();
    let now_ms = context.cluster.now_ms();
    let is_accounted_for = |peer: &Peer| match state.row::<Certificate>(peer.serial.as_bytes()) {
        Some(row) => row.authority == peer.authority && peer.not_after_ms <= row.not_after_ms && is_known(&state, peer),
        None => claim
            .and_then(|claim| ancestor(context, &state, claim, peer))
            .is_some_and(|old| old.authority < peer.authority && could_renew_to(&state, &old, peer, now_ms)),
    };
    proof::proven_at_any_age(context, request).or_else(|refusal| {
        let peer = request.verify_key_only().ok();
        peer.filter(|peer| has_lost_authority(context, &state, peer) && is_accounted_for(peer)).ok_or(refusal)
    })
}

/// Succeeds if the caller is valid, or has just proved that it is. Otherwise lists it for readmission, if that can help.
pub(crate) async fn admit(
    context: &Context,
    state: &State,
    claim: &Claim,
    peer: &Peer,
    source: SocketAddr,
) -> Result<(), Problem> {
    let Err(refusal) = proof::stands(context, state, peer) else { return Ok(()) };
    // Identities from join rules have short certificates, and join again by themselves.
    let is_enrolled = peer.not_after_ms.saturating_sub(peer.issued_ms) > DEVICE_LIFETIME_MS / 2;
    let Some(subject) = subject_of(peer).filter(|_| is_enrolled) else { return Err(refusal) };
    let certificate = CertificateIssued {
        serial: peer.serial.clone(),
        subject: peer.id.to_string(),
        key_sha256: peer.spki_sha256.to_vec(),
        not_after_ms: peer.not_after_ms,
        of: Some(subject),
        authority: peer.authority,
        ..CertificateIssued::default()
    };
    if refusal.status != 403 || peer.serial.len() > SERIAL_DIGITS_MAX || !state.can_readmit(&certificate) {
        return Err(refusal);
    }
    let now_ms = context.cluster.now_ms();
    let name = clipped(&claim.name);
    let is_trusted = matches!(state.authority_standing(peer.authority), AuthorityStanding::Trusted { .. });
    let proof = ancestor(context, state, claim, peer)
        .filter(|_| !proof::is_too_late(state, peer, now_ms))
        .filter(|old| is_trusted || old == peer || could_renew_to(state, old, peer, now_ms));
    let (action, body, answer) = if let Some(old) = proof {
        if standing::check(state, peer, 0) != Err(Unfit::CertificateUnknown) {
            return Err(refusal);
        }
        if let Some(id) = subject.id().filter(|_| !is_trusted) {
            limit::take(context, Who::Renewals(id))?;
        }
        let knows = state.row::<Certificate>(old.serial.as_bytes()).and_then(|row| row.knows);
        let certificate = CertificateIssued { replaces: old.serial, knows, ..certificate };
        ("readmit", Body::CertificateIssued(certificate), Ok(()))
    } else if !has_lost_authority(context, state, peer) {
        let waiting = waiting(state, subject, peer);
        if state.row::<Readmission>(&peer.spki_sha256).is_some_and(|row| now_ms < row.asked_ms + REFRESH_MS) {
            return Err(waiting);
        }
        let address = source.ip().to_canonical().to_string();
        let request = RequestReadmission { certificate, name: name.clone(), address };
        ("readmit.request", Body::RequestReadmission(request), Err(waiting))
    } else {
        return Err(refusal);
    };
    let result = context.propose_checked(Asker::BROKER, body, None).await;
    let by = By { actor: &peer.id.to_string(), name: &name, source: &source.to_string() };
    if may_have_changed(&result) {
        context.record(by, action, &subject.to_string(), state, &result).await;
    }
    result?;
    answer
}

/// The device, workload or machine that a certificate names.
pub(crate) fn subject_of(peer: &Peer) -> Option<Subject> {
    standing::subject_of(peer.id.kind(), peer.id.id().parse().ok()?)
}

/// Returns true if the state has the caller's certificate, or one that it descends from.
pub(crate) fn is_genuine(context: &Context, state: &State, claim: &Claim, peer: &Peer) -> bool {
    ancestor(context, state, claim, peer).is_some()
}

fn ancestor(context: &Context, state: &State, claim: &Claim, peer: &Peer) -> Option<Peer> {
    if is_known(state, peer) {
        return Some(peer.clone());
    }
    claim.ancestor(peer, &context.anchors, context.cluster.now_ms(), |old| is_known(state, old))
}

/// Returns true if a renewal of `old` would give at least as much as `new`, which may be forged.
fn could_renew_to(state: &State, old: &Peer, new: &Peer, now_ms: u64) -> bool {
    !proof::is_too_late(state, old, now_ms) && new.not_after_ms <= now_ms + DEVICE_LIFETIME_MS
}

fn is_known(state: &State, peer: &Peer) -> bool {
    let found = subject_of(peer).and_then(|subject| state.enrolled(subject)).map(|row| (row.revoked, row.generation));
    // At time 0 nothing has expired.
    state.row::<Certificate>(peer.serial.as_bytes()).is_some()
        && standing::check_certificate(state, peer, found, 0).is_ok()
}

/// Returns true if the cluster was restored, and its history skips the certificate's authority.
fn has_lost_authority(context: &Context, state: &State, peer: &Peer) -> bool {
    let anchors = &context.anchors;
    state.position().epoch > 1
        && peer.authority < anchors.signing_serial()
        && anchors.authorities().is_some_and(|history| history.find(peer.authority).is_none())
}

fn waiting(state: &State, subject: Subject, peer: &Peer) -> Problem {
    let is_compromised = state.authority_standing(peer.authority) == AuthorityStanding::Compromised;
    let cause = match state.enrolled(subject) {
        Some(_) if is_compromised => "has a certificate that cannot be trusted since an emergency rotation of the CA",
        Some(_) => "has a certificate that expired more than 30 days ago, or is newer than a restored backup",
        None => "enrolled after the backup that the cluster was restored from",
    };
    let detail = format!(
        "this {} {cause}: an administrator must run `selvedge cluster readmit {}`",
        subject.kind().as_str(),
        request_id(&peer.spki_sha256)
    );
    // Unless its entry is quarantined, a device need not wait: its user can sign in again.
    let is_held = state.enrolled(subject).is_some_and(|row| state.is_held(row.id, row.vouched_epoch));
    if matches!(subject, Subject::Device(_)) && !is_held && !is_compromised {
        return Problem::forbidden(detail);
    }
    Problem { code: QUARANTINED, ..Problem::forbidden(detail) }
}
