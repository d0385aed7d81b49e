//! What an end verifies by itself: broker lists, and the certificates that it receives.

use rustls_pki_types::CertificateDer;
use selvedge_proto::broker_list;
use selvedge_proto::identity::{self, Anchors, SpiffeId};

/// Why something received from the cluster was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A broker list does not verify.
    #[error(transparent)]
    List(#[from] broker_list::Error),
    /// A certificate does not verify.
    #[error("certificate: {0}")]
    Certificate(#[from] identity::Error),
    /// A certificate belongs to another identity.
    #[error("the certificate belongs to `{found}`, expected `{expected}`")]
    WrongId {
        /// The expected identity.
        expected: Box<SpiffeId>,
        /// The identity in the certificate.
        found: Box<SpiffeId>,
    },
}

/// Verifies a chain issued for this end's own key: it must end at the anchor for its kind and carry the expected ID.
pub(crate) fn verify_own(
    anchors: &Anchors,
    chain: &[CertificateDer<'static>],
    expected: &SpiffeId,
    now_ms: u64,
) -> Result<(), Error> {
    let peer = identity::peer(chain, anchors, &[expected.kind()], now_ms)?;
    if peer.id != *expected {
        return Err(Error::WrongId { expected: Box::new(expected.clone()), found: Box::new(peer.id) });
    }
    Ok(())
}
