//! Login grants: the cluster's signed statement of who is logged in on a device, bound to the device's key.

use prost::Message as _;

use crate::control::{LoginGrant, SignedGrant};
use crate::identity::{Anchors, Role, Standing};

/// Version of the grants that this build issues and accepts.
pub const GRANT_VERSION: u32 = 1;
/// Maximum size of a signed grant in bytes.
pub const GRANT_BYTES_MAX: usize = 16 * 1024;

/// The reason why a grant was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The bytes are not a grant, or are too long.
    #[error("malformed login grant")]
    Malformed,
    /// This build does not support the grant's version.
    #[error("unsupported login grant version {0}")]
    Version(u32),
    /// The grant was not signed by this cluster.
    #[error("login grant was not signed by this cluster")]
    Signature,
    /// The grant has expired.
    #[error("login grant has expired")]
    Expired,
}

/// Returns true if a grant was signed by an authority that is still trusted.
pub fn has_trusted_signer(bytes: &[u8], anchors: &Anchors) -> bool {
    SignedGrant::decode(bytes)
        .is_ok_and(|signed| anchors.has_signed(Role::Clients, &[Standing::Trusted], &signed.grant, &signed.signature))
}

/// Encodes and signs a grant; `sign` creates an ECDSA P-256 SHA-256 signature (DER) with the clients' intermediate key.
pub fn sign<E>(grant: &LoginGrant, sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>) -> Result<Vec<u8>, E> {
    let grant = grant.encode_to_vec();
    let signature = sign(&grant)?;
    Ok(SignedGrant { grant, signature }.encode_to_vec())
}

/// Verifies that a grant was signed by the cluster and has not expired at `now_ms` (cluster time), and decodes it.
/// Grants outlast a planned rotation, but not an emergency rotation.
///
/// The caller must still check the device key, epoch and generations against the state.
pub fn verify(bytes: &[u8], anchors: &Anchors, now_ms: u64) -> Result<LoginGrant, Error> {
    if bytes.len() > GRANT_BYTES_MAX {
        return Err(Error::Malformed);
    }
    let signed = SignedGrant::decode(bytes).map_err(|_| Error::Malformed)?;
    if !anchors.has_signed(Role::Clients, &[Standing::Trusted, Standing::Retired], &signed.grant, &signed.signature) {
        return Err(Error::Signature);
    }
    let grant = LoginGrant::decode(&signed.grant[..]).map_err(|_| Error::Malformed)?;
    if grant.version != GRANT_VERSION {
        return Err(Error::Version(grant.version));
    }
    if grant.expires_ms <= now_ms {
        return Err(Error::Expired);
    }
    Ok(grant)
}
