//! What only the holder of `root.key` can do: certify a successor, and renew the intermediates.
//!
//! **Invariant:** nothing that this module returns for a broker contains the root's key.

use std::fmt;
use std::path::Path;

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use selvedge_proto::identity::{Authorities, Authority, Role, Succession, authority_name};
use selvedge_proto::text_file;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::keys::{Keys, certifies, per_role};
use super::{Error, authority, seal};

/// The root's private key as PKCS #8 PEM: shown once, to be kept in a safe. Prints as `***`.
pub struct RootKeyPem(Zeroizing<String>);

impl RootKeyPem {
    /// The PEM text.
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for RootKeyPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootKeyPem(***)")
    }
}

/// The private key of a root. Prints as `***`.
pub struct RootKey(KeyPair);

impl RootKey {
    /// Creates the key of a new root.
    pub fn generate() -> Result<Self, Error> {
        Ok(Self(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?))
    }

    /// Reads `root.key`. Text around the key is ignored.
    ///
    /// **Errors**: [`Error::File`], [`Error::RootKey`].
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = Zeroizing::new(text_file::read(path).map_err(|source| seal::file_error(path, source))?);
        Self::parse(&text).map_err(|reason| Error::RootKey { path: path.display().to_string(), reason })
    }

    /// The contents of `root.key`.
    pub fn to_pem(&self) -> RootKeyPem {
        RootKeyPem(Zeroizing::new(self.0.serialize_pem()))
    }

    /// Certifies the intermediates again, with the same keys and names. Returns each trusted authority of this root.
    ///
    /// **Errors**: [`Error::WrongRoot`].
    pub fn renew(&self, history: &Authorities, now_ms: u64) -> Result<Vec<Authority>, Error> {
        self.root_in(history)?;
        let renew = |old: &Authority| -> Result<Authority, Error> {
            let renewed = per_role(|role| authority::certify_again(&old.root, &self.0, old.certificate(role), now_ms))?;
            Ok(Authority { renewed: Some(renewed), ..old.clone() })
        };
        history.trusted().into_iter().filter(|it| certifies(&it.root, &self.0)).map(renew).collect()
    }

    /// Creates three intermediates under `root`, or under a new certificate for this key.
    pub(super) fn certify(
        &self,
        root: Option<CertificateDer<'static>>,
        cluster_id: [u8; 16],
        serial: u64,
        now_ms: u64,
    ) -> Result<(Authority, Keys), Error> {
        let name = format!("Selvedge root {} {serial}", hex::encode(cluster_id));
        let root = root.map_or_else(|| authority::make_root(&name, &self.0, now_ms), Ok)?;
        let keys = Keys::generate()?;
        let intermediates = per_role(|role| {
            let name = authority_name(cluster_id, role, serial);
            authority::make_intermediate(&root, &self.0, &name, &keys.pair(role)?, now_ms)
        })?;
        Ok((Authority::new(serial, root, intermediates), keys))
    }

    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        // A key copied from a password manager or a YAML file is often indented.
        let text = Zeroizing::new(text.lines().map(str::trim).collect::<Vec<_>>().join("\n"));
        if text.contains("BEGIN ENCRYPTED") || text.contains(",ENCRYPTED") {
            return Err("it is protected by a passphrase; decrypt it with `openssl pkey`");
        }
        let Ok(der) = PrivateKeyDer::from_pem_slice(text.as_bytes()).map(Zeroizing::new) else {
            return Err("it contains no complete PEM block `PRIVATE KEY`; use the file that the cluster's setup wrote");
        };
        match KeyPair::try_from(&*der) {
            Ok(key) if key.algorithm() == &PKCS_ECDSA_P256_SHA256 => Ok(Self(key)),
            _ => Err("it is not an ECDSA P-256 key; use Selvedge's `root.key`, not the key of your own CA"),
        }
    }

    /// The certificate of this key, if it is the root of a trusted authority.
    pub fn root_in(&self, history: &Authorities) -> Result<CertificateDer<'static>, Error> {
        let is_own = |it: &Authority| certifies(&it.root, &self.0);
        match history.trusted().into_iter().find(|it| is_own(it)) {
            Some(found) => Ok(found.root.clone()),
            None if history.all.iter().any(is_own) => {
                Err(Error::WrongRoot("its root was replaced or rolled back; use the key of the current root"))
            }
            None => Err(Error::WrongRoot("use the `root.key` that was created for this cluster")),
        }
    }
}

impl fmt::Debug for RootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootKey(***)")
    }
}

/// A new authority and the keys of its intermediates.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Successor {
    /// Its certificates and signatures. The issuer that receives it adds the link.
    pub authority: Authority,
    /// The intermediates' private keys.
    pub keys: Keys,
}

impl Successor {
    /// Creates the next authority under `new_root`, or else under `root`. Machines accept it by the signature of
    /// `root`; without that, each must be told its fingerprint. `compromised_since_ms` declares an emergency.
    ///
    /// **Errors**: [`Error::WrongRoot`]; [`Error::Successor`] if neither key is given.
    pub fn new(
        history: &Authorities,
        root: Option<&RootKey>,
        new_root: Option<&RootKey>,
        compromised_since_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<Self, Error> {
        let kept_root = root.map(|root| root.root_in(history)).transpose()?.filter(|_| new_root.is_none());
        let certifier = new_root.or(root).ok_or(Error::Successor("it needs the current root key or a new one"))?;
        let serial = history.next_serial(now_ms);
        let (mut authority, keys) = certifier.certify(kept_root, history.cluster_id, serial, now_ms)?;
        let follows = history.established().serial;
        let bytes = authority.succession_bytes(history.cluster_id, follows, compromised_since_ms);
        let by_root = root.map(|root| root.0.sign(&bytes)).transpose()?;
        let by_itself = keys.pair(Role::Brokers)?.sign(&bytes)?;
        authority.succession = Some(Succession { follows, compromised_since_ms, by_root, by_itself });
        Ok(Self { authority, keys })
    }
}
