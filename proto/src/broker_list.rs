//! The signed list of brokers that ends receive.
//!
//! An issuer signs the list, whichever broker forwards it. Otherwise a single compromised broker could announce the
//! highest possible epoch, after which ends would reject every honest list, or an address of its own choice.

use prost::Message as _;
use rustls_pki_types::CertificateDer;

use crate::control::{BrokerList, Brokers, Position};
use crate::identity::{self, Anchors, Kind, Role, Standing, is_signed_by};

/// Maximum number of brokers in a list.
pub const BROKERS_MAX: usize = 128;

/// The reason why a list was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The list cannot be decoded, is empty or is too long.
    #[error("malformed broker list")]
    Malformed,
    /// The list was not signed by an issuer of this cluster.
    #[error("broker list was not signed by an issuer of this cluster")]
    Signature,
    /// The signer's certificate is not trusted.
    #[error("signer of the broker list rejected: {0}")]
    Signer(#[from] identity::Error),
}

/// Verifies a list and decodes it.
pub fn verify(anchors: &Anchors, brokers: &Brokers, now_ms: u64) -> Result<BrokerList, Error> {
    verify_signature(anchors, &[Standing::Trusted], brokers, now_ms)?;
    decode(brokers)
}

/// Like [`verify`], for the list on this machine's disk, which may predate a planned rotation.
pub fn verify_saved(anchors: &Anchors, brokers: &Brokers, now_ms: u64) -> Result<BrokerList, Error> {
    verify_signature(anchors, &[Standing::Trusted, Standing::Retired], brokers, now_ms)?;
    decode(brokers)
}

fn decode(brokers: &Brokers) -> Result<BrokerList, Error> {
    let list = BrokerList::decode(&brokers.list[..]).map_err(|_| Error::Malformed)?;
    if list.brokers.is_empty() || list.brokers.len() > BROKERS_MAX {
        return Err(Error::Malformed);
    }
    Ok(list)
}

/// Sort key of a list, greater for newer lists: epoch and sequence number, then time.
pub fn order(position: Option<&Position>, time_ms: u64) -> (u32, u64, u64) {
    position.map_or((0, 0, time_ms), |position| (position.epoch, position.seq, time_ms))
}

/// The signer is either the brokers' intermediate itself or an issuer's leaf certificate under it.
fn verify_signature(anchors: &Anchors, accepted: &[Standing], brokers: &Brokers, now_ms: u64) -> Result<(), Error> {
    if anchors.has_signed(Role::Brokers, accepted, &brokers.list, &brokers.signature) {
        return Ok(());
    }
    let signer = CertificateDer::from(brokers.signer.as_slice());
    if !is_signed_by(&signer, &brokers.list, &brokers.signature) {
        return Err(Error::Signature);
    }
    identity::peer(&[signer], anchors, &[Kind::Issuer], now_ms)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_a_later_epoch_is_newer_than_one_with_a_higher_number() {
        let position = |epoch, seq| Position { epoch, seq };
        let (last, next) = (position(1, 900), position(2, 7));
        assert!(order(Some(&last), 50) < order(Some(&next), 10));
        assert!(order(None, 10) < order(Some(&last), 0));
    }
}
