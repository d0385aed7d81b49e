//! The sealed content of `issuer.sealed`, as JSON. It is self-contained, because backups and joining brokers copy it.
//!
//! Version 1 of the format has no history, and is written until the cluster has published its authorities.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use selvedge_proto::identity::{self, Anchors, Authorities, Authority, Role};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::keys::{Keys, Signer};
use super::{Error, Signers};

#[derive(Deserialize)]
struct Header {
    version: u32,
}

/// The cluster's first authority only.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Version1 {
    version: u32,
    anchors: Anchors,
    root_pem: String,
    keys: Keys,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Version2 {
    version: u32,
    anchors: Anchors,
    history: Authorities,
    held: Vec<(Authority, Keys)>,
}

pub(super) fn decode(clear: &[u8]) -> Result<(Anchors, Vec<Signer>), Error> {
    let malformed = |_: serde_json::Error| Error::Bundle("cannot decode it");
    match serde_json::from_slice::<Header>(clear).map_err(malformed)?.version {
        1 => {
            let Version1 { anchors, root_pem, keys, .. } = serde_json::from_slice(clear).map_err(malformed)?;
            let root = CertificateDer::from_pem_slice(root_pem.as_bytes())
                .map_err(|_| Error::Bundle("cannot read the root certificate"))?;
            let first = Authority::new(0, root, Role::ALL.map(|role| anchors.certificate(role)));
            Ok((anchors, vec![Signer::new(first, keys, None)?]))
        }
        2 => {
            let Version2 { anchors, history, held, .. } = serde_json::from_slice(clear).map_err(malformed)?;
            anchors.set(&history)?;
            let signers = held.into_iter().map(|(authority, keys)| Signer::new(authority, keys, None));
            Ok((anchors, signers.collect::<Result<_, _>>()?))
        }
        _ => Err(Error::Bundle("created by another version")),
    }
}

pub(super) fn encode(anchors: &Anchors, signers: &Signers) -> Result<Zeroizing<Vec<u8>>, Error> {
    let anchors = anchors.clone();
    let encoded = match anchors.authorities() {
        Some(history) => {
            let held = signers.values().map(|signer| (signer.authority.clone(), signer.keys.clone())).collect();
            serde_json::to_vec(&Version2 { version: 2, anchors, history, held })
        }
        None => {
            let first = signers.get(&0).ok_or(Error::NoKeys)?;
            let root_pem = identity::chain_pem(std::slice::from_ref(&first.authority.root));
            serde_json::to_vec(&Version1 { version: 1, anchors, root_pem, keys: first.keys.clone() })
        }
    };
    encoded.map(Zeroizing::new).map_err(|_| Error::Bundle("cannot encode it"))
}
