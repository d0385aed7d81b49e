//! This broker's own key pair, for which others seal the cluster's keys: HPKE with X25519 and AES-256-GCM.
//!
//! **Source** RFC 9180.

use std::path::Path;

use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_256 as HPKE;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke as _, HpkePrivateKey, HpkePublicKey};
use zeroize::Zeroizing;

use super::{ClusterKey, KEY_BYTES};
use crate::issuer::{self, Seal};

const FILE_NAME: &str = "secrets.sealed";
const NEXT_FILE_NAME: &str = "secrets.next.sealed";
const PURPOSE: &[u8] = b"selvedge broker sealing key";
const INFO: &[u8] = b"selvedge cluster key";
/// Bytes of an X25519 key, and of an encapsulated key.
const POINT_BYTES: usize = 32;

/// The broker's key pair. Prints as `***`.
pub struct SealingKey {
    private: HpkePrivateKey,
    public: Vec<u8>,
}

impl SealingKey {
    /// Loads the key pair that is sealed in `node_dir`, or creates one.
    ///
    /// **Durability**: on disk when it returns.
    /// **Errors**: those of the seal and the file system.
    pub fn load_or_make(node_dir: &Path, seal: &Seal) -> Result<Self, issuer::Error> {
        Self::read_or_make(&node_dir.join(FILE_NAME), seal)
    }

    /// Loads the key pair that is sealed in `node_dir`, if there is one.
    pub fn load(node_dir: &Path, seal: &Seal) -> Result<Option<Self>, issuer::Error> {
        Self::read(&node_dir.join(FILE_NAME), seal)
    }

    /// Loads or creates the key pair that will replace the current one.
    pub(super) fn load_or_make_next(node_dir: &Path, seal: &Seal) -> Result<Self, issuer::Error> {
        Self::read_or_make(&node_dir.join(NEXT_FILE_NAME), seal)
    }

    /// Makes the next key pair the current one, if it has this public key.
    pub(super) fn promote_next(node_dir: &Path, seal: &Seal, public: &[u8]) -> Result<Option<Self>, issuer::Error> {
        let path = node_dir.join(NEXT_FILE_NAME);
        let Some(next) = Self::read(&path, seal)?.filter(|next| next.public == public) else { return Ok(None) };
        // If a crash undoes this, the next start repeats it.
        std::fs::rename(&path, node_dir.join(FILE_NAME))
            .map_err(|source| issuer::Error::File { path: path.display().to_string(), source })?;
        Ok(Some(next))
    }

    /// Seals the key pair in `node_dir`.
    pub fn store(&self, node_dir: &Path, seal: &Seal) -> Result<(), issuer::Error> {
        self.write(&node_dir.join(FILE_NAME), seal)
    }

    /// The public key, which the other brokers know.
    pub fn public(&self) -> &[u8] {
        &self.public
    }

    pub(crate) fn open(&self, scope: i32, number: u32, sealed: &[u8]) -> Option<ClusterKey> {
        let (encapsulated, body) = sealed.split_at_checked(POINT_BYTES)?;
        let encapsulated = EncapsulatedSecret(encapsulated.to_vec());
        let key = HPKE.open(&encapsulated, INFO, &bind(scope, number), body, &self.private).ok().map(Zeroizing::new)?;
        Some(Zeroizing::new(key[..].try_into().ok()?))
    }

    fn read_or_make(path: &Path, seal: &Seal) -> Result<Self, issuer::Error> {
        if let Some(own) = Self::read(path, seal)? {
            return Ok(own);
        }
        let (public, private) = HPKE.generate_key_pair().map_err(|_| issuer::Error::Random)?;
        let own = Self { private, public: public.0 };
        own.write(path, seal)?;
        Ok(own)
    }

    fn read(path: &Path, seal: &Seal) -> Result<Option<Self>, issuer::Error> {
        let Some(clear) = seal.read(path, PURPOSE)? else { return Ok(None) };
        let (private, public) = clear.split_at_checked(POINT_BYTES).ok_or(issuer::Error::Unseal("not a key pair"))?;
        Ok(Some(Self { private: private.to_vec().into(), public: public.to_vec() }))
    }

    fn write(&self, path: &Path, seal: &Seal) -> Result<(), issuer::Error> {
        seal.write(path, PURPOSE, &Zeroizing::new([self.private.secret_bytes(), &self.public].concat()))
    }
}

impl std::fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SealingKey(***)")
    }
}

/// Seals a cluster key so that only the holder of a public key can open it; `None` if the public key is invalid.
pub(crate) fn seal_for(public: &[u8], scope: i32, number: u32, key: &[u8; KEY_BYTES]) -> Option<Vec<u8>> {
    let public = HpkePublicKey(public.to_vec());
    let (encapsulated, body) = HPKE.seal(INFO, &bind(scope, number), key, &public).ok()?;
    Some([encapsulated.0, body].concat())
}

fn bind(scope: i32, number: u32) -> [u8; 8] {
    let mut bound = [0; 8];
    bound[..4].copy_from_slice(&scope.to_be_bytes());
    bound[4..].copy_from_slice(&number.to_be_bytes());
    bound
}
