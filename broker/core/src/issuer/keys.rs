//! The private keys of one authority, and how they reach the other issuers through the log.

use std::fmt;

use rcgen::{KeyPair, PublicKeyData as _};
use rustls::pki_types::CertificateDer;
use selvedge_domain::rows::{Broker, BrokerRole, CaImported, KeyShare};
use selvedge_proto::identity::{self, Authority, Role};
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use super::authority::Intermediate;
use super::{Error, external, seal};
use crate::secrets::keys::{SealingKey, seal_for};

const IN_LOG: &[u8] = b"selvedge issuer in the log";
/// No stored secret has this scope, so a share cannot pass for the key of one.
const SHARE_SCOPE: i32 = -1;
/// A key sealed with HPKE: the encapsulated key, 32 bytes of ciphertext, and the tag.
const WRAPPED_KEY_BYTES: usize = 80;

/// The private keys of three intermediates, as PEM. Prints as `***`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keys {
    brokers: String,
    connectors: String,
    clients: String,
}

impl Keys {
    pub(super) fn generate() -> Result<Self, Error> {
        let [brokers, connectors, clients] =
            per_role(|_| Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem()))?;
        Ok(Self { brokers, connectors, clients })
    }

    /// Opens a share; `None` if it is damaged or for another broker.
    pub(super) fn from_share(share: &KeyShare, own: &SealingKey) -> Option<Self> {
        let (wrapped, body) = share.sealed.split_at_checked(WRAPPED_KEY_BYTES)?;
        let key = own.open(SHARE_SCOPE, 0, wrapped)?;
        serde_json::from_slice(&seal::open(&key, IN_LOG, body).ok()?).ok()
    }

    /// Seals the keys for each of these brokers that is an issuer and has published a sealing key.
    ///
    /// **Shape**: a random key sealed for the broker, then the keys sealed under that key.
    pub(super) fn shares(&self, brokers: &[Broker]) -> Result<Vec<KeyShare>, Error> {
        let mut key = Zeroizing::new([0; 32]);
        aws_lc_rs::rand::fill(key.as_mut_slice()).map_err(|_| Error::Random)?;
        let clear = Zeroizing::new(serde_json::to_vec(self).map_err(|_| Error::Bundle("cannot encode it"))?);
        let body = seal::seal(&key, IN_LOG, &clear)?;
        let share = |broker: &Broker| {
            let mut sealed = seal_for(&broker.sealing_key, SHARE_SCOPE, 0, &key)?;
            sealed.extend(&body);
            Some(KeyShare { node: broker.node, sealed, sealing_key: broker.sealing_key.clone() })
        };
        let issuers =
            brokers.iter().filter(|it| !it.removed && it.has(BrokerRole::Issuer) && !it.sealing_key.is_empty());
        Ok(issuers.filter_map(share).collect())
    }

    pub(super) fn pair(&self, role: Role) -> Result<KeyPair, Error> {
        Ok(KeyPair::from_pem(match role {
            Role::Brokers => &self.brokers,
            Role::Connectors => &self.connectors,
            Role::Clients => &self.clients,
        })?)
    }

    pub(super) fn belong_to(&self, authority: &Authority) -> bool {
        Role::ALL.into_iter().all(|role| self.pair(role).is_ok_and(|key| certifies(authority.certificate(role), &key)))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keys(***)")
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        for key in [&mut self.brokers, &mut self.connectors, &mut self.clients] {
            key.zeroize();
        }
    }
}

/// An authority whose keys this broker holds, ready to sign.
pub(super) struct Signer {
    pub(super) authority: Authority,
    pub(super) keys: Keys,
    /// The earliest expiry of the intermediates and of the imported certificates.
    pub(super) expires_ms: u64,
    /// The chain of the brokers' intermediate for browsers, root last: the imported one, if any.
    pub(super) web_chain: Vec<CertificateDer<'static>>,
    intermediates: [Intermediate; 3],
}

impl Signer {
    pub(super) fn new(authority: Authority, keys: Keys, imported: Option<&CaImported>) -> Result<Self, Error> {
        if !keys.belong_to(&authority) {
            return Err(Error::Bundle("a key does not match its certificate"));
        }
        let chains = imported.map(|imported| external::chains(&imported.certificates)).transpose()?;
        let chain = |role: Role| chains.as_ref().map(|chains| &chains[role as usize]);
        let intermediates = per_role(|role| {
            let key_id = chain(role).and_then(|chain| external::key_id(chain.first()?));
            Intermediate::new(authority.certificate(role), keys.pair(role)?, key_id)
        })?;
        let own_chain = || vec![authority.latest(Role::Brokers).clone(), authority.root.clone()];
        let web_chain = chain(Role::Brokers).cloned().unwrap_or_else(own_chain);
        let expires_ms = authority.not_after_ms().min(imported.map_or(u64::MAX, |imported| imported.expires_ms));
        Ok(Self { authority, keys, expires_ms, web_chain, intermediates })
    }

    pub(super) fn intermediate(&self, role: Role) -> &Intermediate {
        &self.intermediates[role as usize]
    }
}

/// Makes one value for each role, in the order of [`Role::ALL`].
pub(super) fn per_role<T>(make: impl FnMut(Role) -> Result<T, Error>) -> Result<[T; 3], Error> {
    let [brokers, connectors, clients] = Role::ALL.map(make);
    Ok([brokers?, connectors?, clients?])
}

/// Returns true if the certificate is for this key.
pub(super) fn certifies(certificate: &CertificateDer<'_>, key: &KeyPair) -> bool {
    identity::spki_sha256(certificate).is_ok_and(|hash| hash == identity::sha256(&key.subject_public_key_info()))
}
