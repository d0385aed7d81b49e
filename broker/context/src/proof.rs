//! Authenticates machines that prove the key of a certificate, which may have expired.

use selvedge_broker_edge::standing::{self, Unfit};
use selvedge_domain::State as Applied;
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{AuthorityStanding, Broker, Certificate};
use selvedge_proto::identity::{Kind, Peer};
use selvedge_proto::lineage::{QUARANTINED, verify_at_any_age};
use selvedge_proto::renewal::{Error, LATE_MS_MAX, Renewal};

use crate::{BrokerContext, Problem, REQUESTS_REFUSED_TOTAL};

/// Verifies that the caller holds a certified key, and returns its identity.
pub fn proven(context: &BrokerContext, renewal: &Renewal) -> Result<Peer, Problem> {
    let peer = renewal.verify_for_exchange(&context.anchors, context.cluster.now_ms()).map_err(unproven)?;
    let state = context.cluster.state();
    let is_same = |row: Certificate| row.subject == peer.id.to_string() && row.key_sha256 == peer.spki_sha256;
    if has_trusted_authority(context, &state, &peer)
        || state.row(peer.serial.as_bytes()).is_some_and(is_same)
        || standing::ephemeral(&state, &peer).is_some()
    {
        return Ok(peer);
    }
    Err(Problem::forbidden("the certificate is unknown, and its certificate authority (CA) was replaced"))
}

/// Either the anchors or the state can be the first to learn of a rotation.
fn has_trusted_authority(context: &BrokerContext, state: &Applied, peer: &Peer) -> bool {
    let standing = state.authority_standing(peer.authority);
    context.anchors.trusts(peer.authority)
        && !matches!(standing, AuthorityStanding::Retired | AuthorityStanding::Compromised)
}

/// Accepts a certificate of any age, from any authority that the cluster has had. The caller must find it in the state.
pub fn proven_at_any_age(context: &BrokerContext, renewal: &Renewal) -> Result<Peer, Problem> {
    verify_at_any_age(renewal, &context.anchors, context.cluster.now_ms()).map_err(unproven)
}

fn unproven(error: Error) -> Problem {
    // Unknown caller: counted, but not recorded in the journal.
    ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "credential").increment(1);
    match error {
        Error::TooLate => Problem::forbidden(error.to_string()),
        Error::Identity(_) | Error::Signature => Problem::unauthenticated(error.to_string()),
    }
}

/// Returns true if the time for renewal is over. A readmission moves the expiry in the certificate's row.
pub fn is_too_late(state: &Applied, peer: &Peer, now_ms: u64) -> bool {
    let recorded_ms = state.row::<Certificate>(peer.serial.as_bytes()).map_or(0, |row| row.not_after_ms);
    // A rewind shortens the row. If it was a mistake, a readmission must be able to undo that.
    let is_cut_short = (1..peer.not_after_ms).contains(&recorded_ms) && recorded_ms <= now_ms;
    is_cut_short || now_ms > peer.not_after_ms.max(recorded_ms).saturating_add(LATE_MS_MAX)
}

/// Returns the certificate's subject if it may get a new certificate.
pub fn stands(context: &BrokerContext, state: &Applied, peer: &Peer) -> Result<Subject, Problem> {
    if is_too_late(state, peer, context.cluster.now_ms()) {
        return Err(match peer.id.kind() {
            Kind::Broker => unproven(Error::TooLate),
            _ => Problem::forbidden(format!(
                "{}, or ask an administrator to run `selvedge cluster readmit`",
                Error::TooLate
            )),
        });
    }
    subject(context, state, peer).map_err(|unfit| match unfit {
        Unfit::RolledBack => {
            use selvedge_domain::rolled_back::{CAUSE, CURE};
            // Not 403, after which a machine would give up its identity.
            Problem { code: Unfit::RolledBack.as_str(), ..Problem::conflict(format!("{CAUSE}: {CURE}")) }
        }
        Unfit::Disabled => Problem {
            code: "disabled",
            ..Problem::forbidden("this device is disabled; an administrator can enable it again")
        },
        Unfit::Restored => Problem {
            code: QUARANTINED,
            ..Problem::forbidden(
                "quarantined since the cluster was restored: an administrator must run `selvedge cluster release`",
            )
        },
        unfit => {
            let problem = Problem::forbidden(format!("`{}` cannot renew its certificate: {}", peer.id, unfit.as_str()));
            Problem { code: if unfit == Unfit::Unknown { unfit.as_str() } else { problem.code }, ..problem }
        }
    })
}

fn subject(context: &BrokerContext, state: &Applied, peer: &Peer) -> Result<Subject, Unfit> {
    let before_its_end_ms = context.cluster.now_ms().min(peer.not_after_ms.saturating_sub(1));
    if peer.id.kind() == Kind::Broker {
        let node = selvedge_cluster::node_of(peer).ok_or(Unfit::Unknown)?;
        let row = state.row::<Broker>(&node.to_be_bytes()).map(|row| (row.removed, row.generation));
        let is_logged = state.row::<Certificate>(peer.serial.as_bytes()).is_some();
        match standing::check_certificate(state, peer, row, before_its_end_ms) {
            // Signed without a quorum, and therefore never committed.
            Err(Unfit::CertificateUnknown) if !is_logged && has_trusted_authority(context, state, peer) => {}
            judged => judged?,
        }
        return Ok(Subject::Broker(node));
    }
    let id = standing::check(state, peer, before_its_end_ms)?;
    standing::subject_of(peer.id.kind(), id).ok_or(Unfit::WrongKind)
}

/// How administrators name a request: the start of the key's fingerprint.
pub fn request_id(key_sha256: &[u8]) -> String {
    hex::encode(key_sha256).chars().take(16).collect()
}
