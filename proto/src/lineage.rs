//! Proof that a key descends from an earlier one: at each renewal, the old key signs the new one.
//!
//! A restored cluster has no record of recent certificates, and the CA's signature is not enough, because a leaked
//! backup contains the CA's key. It does not contain the machines' keys.

use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use crate::identity::{Anchors, Peer, leaf_validity_ms};
use crate::renewal::{Error, Renewal};
use crate::tls::{self, Identity};

/// Takes the [`Claim`] of a machine that cannot reach any broker it knows, and returns the broker list.
pub const RETURN_PATH: &str = "/enrol/v1/return";
/// Takes the [`Claim`] of a machine that gives up its identity.
pub const RETIRE_PATH: &str = "/enrol/v1/retire";
/// What such a machine signs in place of a certificate request.
pub const RETIRE: &[u8] = b"retire";
/// Error code for a machine that waits for an administrator.
pub const QUARANTINED: &str = "quarantined";
/// Renewals that are kept and checked. They span more time than a cluster remembers a certificate.
pub const RENEWALS_MAX: usize = 20;

const SUCCESSOR: &[u8] = b"successor";

/// A signed request, with the history of its key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claim {
    /// Signed with the current key.
    pub request: Renewal,
    /// The machine's name, in case the cluster has lost it.
    pub name: String,
    /// Results of [`endorse`], newest first.
    pub renewals: Vec<Renewal>,
}

impl Claim {
    /// Follows an unbroken chain of renewals back from `current`, and returns the first certificate that `is_known`.
    /// Only that one needs a known authority: a restore may have lost those of the others.
    pub fn ancestor(
        &self,
        current: &Peer,
        anchors: &Anchors,
        now_ms: u64,
        is_known: impl Fn(&Peer) -> bool,
    ) -> Option<Peer> {
        let mut key = current.spki_sha256;
        for renewal in self.renewals.iter().take(RENEWALS_MAX) {
            // A crash can leave the endorsement of a key that was never used.
            if renewal.csr != successor(&key) {
                continue;
            }
            let peer = renewal.verify_key_only().ok().filter(|peer| peer.id == current.id)?;
            if is_known(&peer) && verify_at_any_age(renewal, anchors, now_ms).is_ok() {
                return Some(peer);
            }
            key = peer.spki_sha256;
        }
        None
    }
}

/// Signs a new key with the old one.
///
/// **Errors**: if the old key cannot sign.
pub fn endorse(old: &Identity, new: &Peer) -> Result<Renewal, tls::Error> {
    Renewal::new(old, successor(&new.spki_sha256))
}

/// Like [`Renewal::verify_for_exchange`], however long ago the certificate expired.
pub fn verify_at_any_age(request: &Renewal, anchors: &Anchors, now_ms: u64) -> Result<Peer, Error> {
    let (_, end_ms) = leaf_validity_ms(&CertificateDer::from(request.certificate.as_slice()))?;
    request.verify_for_exchange(anchors, now_ms.min(end_ms))
}

fn successor(key_sha256: &[u8]) -> Vec<u8> {
    [SUCCESSOR, key_sha256].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Kind;
    use crate::identity::testing::{Cluster, DAY_MS, NOW_MS};

    #[test]
    fn only_an_unbroken_chain_of_one_identity_counts() {
        let cluster = Cluster::new();
        let [first, second, third, other] = ["a", "a", "a", "b"].map(|id| cluster.member(Kind::Connector, id));
        let link = |old: &Identity, new: &Identity| endorse(old, &new.peer().unwrap()).unwrap();
        let known = [first.peer().unwrap(), other.peer().unwrap()];
        let descends = |renewals: Vec<Renewal>| {
            let claim = Claim { request: Renewal::new(&third, Vec::new()).unwrap(), name: String::new(), renewals };
            let now_ms = NOW_MS + 35 * DAY_MS;
            claim.ancestor(&third.peer().unwrap(), &cluster.anchors, now_ms, |it| known.contains(it)).is_some()
        };
        assert!(descends(vec![link(&third, &other), link(&second, &third), link(&first, &second)]));
        let of_lost_authority = Cluster::new().member(Kind::Connector, "a");
        assert!(descends(vec![link(&of_lost_authority, &third), link(&first, &of_lost_authority)]));
        assert!(!descends(vec![link(&of_lost_authority, &third)]));
        assert!(!descends(vec![link(&first, &second)]));
        assert!(!descends(vec![link(&second, &third)]));
        assert!(!descends(vec![link(&other, &third)]));
        assert!(!descends(vec![Renewal { certificate: first.chain()[0].to_vec(), ..link(&second, &third) }]));
    }
}
