//! The cluster's issuer: three intermediates whose keys are sealed on this machine's disk.
//!
//! `cluster init` creates a root, which signs the three intermediates; its key is then handed out once and not stored.
//! Everything else is in one sealed file, replaced atomically. During a rotation it holds the keys of two authorities.
//!
//! **Invariant:** no key is written in plain text, and none is printed.
//! **Invariant:** the contents of a certificate come from the caller's committed enrolment, never from the request:
//! only its key is used.
//!
//! It does not know who may enrol, what was issued before, or what is revoked: that is in the log.

mod authority;
mod bundle;
mod csr;
pub mod external;
mod keys;
mod root;
mod rotation;
pub mod seal;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::{Mutex, RwLock};
use rcgen::{KeyPair, SanType};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use selvedge_domain::Body;
use selvedge_domain::command::{CertificateIssued, Subject};
use selvedge_proto::identity::{self, Anchors, Kind, Role, SpiffeId};
use selvedge_proto::{private_file, tls};
use zeroize::Zeroizing;

use authority::Leaf;
pub use csr::{CSR_BYTES_MAX, Csr};
pub use keys::Keys;
use keys::Signer;
pub use root::{RootKey, RootKeyPem, Successor};
pub use rotation::history;
pub use seal::Seal;

/// Lifetime of certificates of connectors, clients, workloads, gateways, agents and portals.
pub const DEVICE_LIFETIME_MS: u64 = 7 * DAY_MS;
/// Lifetime of brokers' certificates, and of the web listener's own.
pub const BROKER_LIFETIME_MS: u64 = 30 * DAY_MS;
/// Maximum number of host names and addresses of one broker or web listener.
pub const HOSTS_MAX: usize = 32;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
const FILE_NAME: &str = "issuer.sealed";
const ON_DISK: &[u8] = b"selvedge issuer on disk";
const IN_TRANSIT: &[u8] = b"selvedge issuer in transit";

/// The key that seals the issuer on its way to a broker that joins with this token.
pub fn join_seal_key(token: &str) -> [u8; 32] {
    selvedge_proto::identity::sha256(&[b"selvedge issuer seal".as_slice(), token.as_bytes()].concat())
}

/// Why the issuer could not be created, opened or used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory already has an issuer, which is never overwritten.
    #[error("`{0}` already contains a certificate authority (CA)")]
    Exists(String),
    /// The directory has no issuer.
    #[error("no certificate authority (CA) found in `{0}`")]
    Missing(String),
    /// A file could not be read or written.
    #[error("cannot access file `{path}`")]
    File {
        /// The file's path.
        path: String,
        /// The system's error.
        #[source]
        source: io::Error,
    },
    /// A sealed file or its key is damaged or unreadable.
    #[error(transparent)]
    Stored(#[from] selvedge_proto::state_file::Error),
    /// The sealing key is missing, malformed or readable by others.
    #[error("sealing key `{name}`: {reason}")]
    SealKey {
        /// The file or variable that holds it.
        name: String,
        /// What is wrong.
        reason: &'static str,
    },
    /// The sealed bytes are damaged, or sealed under another key or for another purpose.
    #[error("cannot decrypt the CA keys: {0}")]
    Unseal(&'static str),
    /// The unsealed data is not an issuer that this version supports.
    #[error("the encrypted CA keys are malformed: {0}")]
    Bundle(&'static str),
    /// The file is not the key of a root.
    #[error("cannot use `{path}` as the root key: {reason}")]
    RootKey {
        /// The file's path.
        path: String,
        /// What is wrong.
        reason: &'static str,
    },
    /// The key does not belong to the root of a trusted authority.
    #[error("this is not the cluster's root key: {0}")]
    WrongRoot(&'static str),
    /// A new or renewed authority was refused.
    #[error("cannot use the new certificate authority (CA): {0}")]
    Successor(&'static str),
    /// The change does not fit the history of authorities.
    #[error(transparent)]
    History(identity::Error),
    /// The log has not brought this broker the keys that it needs.
    #[error("this broker has not received the keys of the certificate authority (CA) yet")]
    NoKeys,
    /// The signing authority has expired.
    #[error("the certificate authority (CA) has expired: an administrator must run `selvedge ca renew`")]
    Expired,
    /// The certificate request was refused.
    #[error("certificate request refused: {0}")]
    Request(&'static str),
    /// This kind of certificate is never issued on request.
    #[error("certificates of kind `{0}` are not issued on request")]
    KindNotIssued(Kind),
    /// The host name is not valid in a certificate.
    #[error("`{0}` is not a valid host name or address")]
    Host(String),
    /// More than [`HOSTS_MAX`] hosts, or none where one is required.
    #[error("got {0} hosts; between 1 and {HOSTS_MAX} are allowed")]
    Hosts(usize),
    /// The time is outside the range of certificate dates.
    #[error("the time {0} ms is out of range for a certificate")]
    Time(u64),
    /// The system random number generator failed.
    #[error("system random number generator failed")]
    Random,
    /// An ID or an anchor is malformed.
    #[error("invalid identity")]
    Identity(#[from] identity::Error),
    /// A key and a certificate do not match.
    #[error("invalid TLS identity")]
    Tls(#[from] tls::Error),
    /// A certificate could not be created.
    #[error("cannot create a certificate")]
    Certificate(#[from] rcgen::Error),
}

/// A newly issued certificate.
#[derive(Clone, Debug)]
pub struct Issued {
    /// The identity that it names.
    pub id: SpiffeId,
    /// The leaf; for a broker also the intermediate that signed it.
    pub chain: Vec<CertificateDer<'static>>,
    /// The same chain as PEM.
    pub chain_pem: String,
    /// Serial number in hex, lower case.
    pub serial: String,
    /// SHA-256 of the certified key.
    pub spki_sha256: [u8; 32],
    /// Expiry, in milliseconds of Unix time.
    pub not_after_ms: u64,
    /// Serial of the authority that signed it.
    pub authority: u64,
    /// The newest authority that the holder has stored; `None` for a build that cannot follow a rotation.
    pub knows: Option<u64>,
}

impl Issued {
    /// The command that records the certificate in the log. `replaces` is the serial of the one that it renews.
    pub fn command(&self, of: Subject, replaces: Option<&str>) -> Body {
        let issued = CertificateIssued {
            serial: self.serial.clone(),
            subject: self.id.to_string(),
            key_sha256: self.spki_sha256.to_vec(),
            not_after_ms: self.not_after_ms,
            of: Some(of),
            authority: self.authority,
            knows: self.knows,
            replaces: replaces.unwrap_or_default().to_owned(),
        };
        Body::CertificateIssued(issued)
    }
}

/// The intermediates of the trusted authorities, and their keys. The anchors determine which authority signs.
pub struct Issuer {
    anchors: Arc<Anchors>,
    signers: RwLock<Signers>,
    revision: AtomicU64,
    /// Locked for the whole of a change.
    file: Mutex<SealedFile>,
}

/// By the authority's serial.
type Signers = BTreeMap<u64, Arc<Signer>>;

impl Issuer {
    /// Creates a new cluster's root and intermediates, and seals the intermediates' keys in `dir`. Creates the sealing
    /// key's file if it does not exist.
    ///
    /// **Durability**: on disk when it returns.
    /// **Errors**: [`Error::Exists`] if `dir` has an issuer; errors of the seal and the file system.
    pub fn create(
        dir: &Path,
        seal: &Seal,
        trust_domain: &str,
        cluster_id: [u8; 16],
        now_ms: u64,
    ) -> Result<(Issuer, RootKeyPem), Error> {
        refuse_existing(dir)?;
        let root_key = RootKey::generate()?;
        let (first, keys) = root_key.certify(None, cluster_id, 0, now_ms)?;
        let anchors = Anchors::new(cluster_id, trust_domain, first.intermediates.clone())?;
        let issuer = Issuer::new(anchors, vec![Signer::new(first, keys, None)?], dir, seal)?;
        issuer.write(dir, seal)?;
        Ok((issuer, root_key.to_pem()))
    }

    /// Opens the issuer sealed in `dir`.
    ///
    /// **Errors**: [`Error::Missing`], [`Error::SealKey`], [`Error::Stored`], [`Error::Bundle`].
    pub fn open(dir: &Path, seal: &Seal) -> Result<Issuer, Error> {
        let clear =
            seal.read(&dir.join(FILE_NAME), ON_DISK)?.ok_or_else(|| Error::Missing(dir.display().to_string()))?;
        let (anchors, signers) = bundle::decode(&clear)?;
        Issuer::new(anchors, signers, dir, seal)
    }

    /// Imports an issuer that another broker exported with [`Issuer::seal_for`] under `key`, and seals it in `dir`.
    ///
    /// **Errors**: [`Error::Unseal`], [`Error::Bundle`]; [`Error::Exists`] if `dir` has an issuer.
    pub fn from_sealed(bytes: &[u8], key: &[u8; 32], dir: &Path, seal: &Seal) -> Result<Issuer, Error> {
        refuse_existing(dir)?;
        let (anchors, signers) = bundle::decode(&seal::open(key, IN_TRANSIT, bytes)?)?;
        let issuer = Issuer::new(anchors, signers, dir, seal)?;
        issuer.write(dir, seal)?;
        Ok(issuer)
    }

    /// Exports the intermediates and their keys, sealed under a key that the second issuer receives separately.
    ///
    /// **Errors**: [`Error::Random`].
    pub fn seal_for(&self, key: &[u8; 32]) -> Result<Vec<u8>, Error> {
        seal::seal(key, IN_TRANSIT, &self.encode()?)
    }

    /// What this cluster trusts.
    pub fn anchors(&self) -> &Anchors {
        &self.anchors
    }

    /// The anchors themselves, which change with this issuer.
    pub fn shared_anchors(&self) -> Arc<Anchors> {
        self.anchors.clone()
    }

    /// Certifies the key of `csr_der` as `kind`/`id`, for a committed enrolment.
    ///
    /// **Errors**: [`Error::Request`] if the request is invalid ([`Csr::parse`]), or asks for a CA certificate or
    /// another ID; [`Error::KindNotIssued`] for an issuer; [`Error::Expired`]; [`Error::NoKeys`].
    pub fn issue(&self, kind: Kind, id: &str, csr_der: &[u8], now_ms: u64) -> Result<Issued, Error> {
        let lifetime_ms = if kind == Kind::Broker { BROKER_LIFETIME_MS } else { DEVICE_LIFETIME_MS };
        self.certify(kind, id, Vec::new(), csr_der, now_ms, lifetime_ms)
    }

    /// Certifies an ephemeral identity until it ends.
    ///
    /// **Errors**: as [`Issuer::issue`].
    pub fn issue_until(&self, kind: Kind, id: &str, csr_der: &[u8], now_ms: u64, end_ms: u64) -> Result<Issued, Error> {
        self.certify(kind, id, Vec::new(), csr_der, now_ms, end_ms.saturating_sub(now_ms))
    }

    /// Certifies a broker, including its host names and addresses.
    ///
    /// **Errors**: as [`Issuer::issue`]; [`Error::Host`], [`Error::Hosts`].
    pub fn issue_broker(&self, id: &str, hosts: &[String], csr_der: &[u8], now_ms: u64) -> Result<Issued, Error> {
        self.certify(Kind::Broker, id, host_names(hosts)?, csr_der, now_ms, BROKER_LIFETIME_MS)
    }

    /// Creates a key and a certificate for the web listener, used until the operator provides one. It is signed by the
    /// brokers' intermediate, so that [`Anchors::pin`] finds it, and contains no ID, so that it identifies nobody on
    /// the other listeners. The chain is for browsers; callers with a pin need [`pinned`].
    ///
    /// **Errors**: [`Error::Host`], [`Error::Hosts`], [`Error::Time`].
    pub fn issue_web(&self, hosts: &[String], now_ms: u64) -> Result<tls::Identity, Error> {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let signer = self.signing()?;
        // One name outside an imported name constraint, such as the bind address, would invalidate the others.
        let others = hosts.iter().skip(1).filter(|host| external::permits_host(&signer.web_chain, host));
        let hosts: Vec<String> = hosts.iter().take(1).chain(others).cloned().collect();
        let leaf = Leaf { names: host_names(&hosts)?, server: true, client: false, lifetime_ms: BROKER_LIFETIME_MS };
        let mut chain = vec![signer.intermediate(Role::Brokers).sign(&leaf, &key, now_ms)?];
        chain.extend_from_slice(&signer.web_chain);
        // Browsers already have the root.
        chain.pop();
        let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(|_| Error::Bundle("cannot read the new key"))?;
        Ok(tls::Identity::new(chain, key)?)
    }

    /// Signs a login grant (`selvedge_proto::grant::sign`) with the clients' intermediate.
    ///
    /// **Shape** ECDSA P-256 with SHA-256, DER.
    pub fn sign_grant(&self, bytes: &[u8]) -> Result<Vec<u8>, Error> {
        self.signing()?.intermediate(Role::Clients).sign_bytes(bytes)
    }

    /// Signs a list of brokers with the brokers' intermediate; returns the signature and the signer's certificate
    /// (DER).
    ///
    /// **Shape** ECDSA P-256 with SHA-256, DER.
    pub fn sign_list(&self, bytes: &[u8]) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let signer = self.signing()?;
        Ok((
            signer.intermediate(Role::Brokers).sign_bytes(bytes)?,
            signer.authority.certificate(Role::Brokers).to_vec(),
        ))
    }

    fn certify(
        &self,
        kind: Kind,
        id: &str,
        hosts: Vec<SanType>,
        csr_der: &[u8],
        now_ms: u64,
        lifetime_ms: u64,
    ) -> Result<Issued, Error> {
        if kind == Kind::Issuer {
            return Err(Error::KindNotIssued(kind));
        }
        let id = SpiffeId::new(self.anchors.trust_domain(), kind, id)?;
        let request = Csr::parse(csr_der)?;
        request.check_asks_for(&id)?;
        let uri = id.to_string().try_into().map_err(|_| identity::Error::SpiffeId("invalid character"))?;
        let mut names = vec![SanType::URI(uri)];
        names.extend(hosts);
        let signer = self.signing()?;
        let lifetime_ms = match signer.expires_ms.saturating_sub(now_ms) {
            // Brokers must still reach each other, or an expired authority could not be renewed.
            _ if kind == Kind::Broker => lifetime_ms,
            0 => return Err(Error::Expired),
            left_ms => lifetime_ms.min(left_ms),
        };
        let leaf =
            Leaf { names, server: matches!(kind.role(), Role::Brokers | Role::Connectors), client: true, lifetime_ms };
        let certificate = signer.intermediate(kind.role()).sign(&leaf, request.public_key(), now_ms)?;
        let mut chain = vec![certificate];
        if kind == Kind::Broker {
            chain.push(signer.authority.certificate(Role::Brokers).clone());
        }
        // Everything issued must pass our own verifier.
        let peer = identity::peer(&chain, &self.anchors, &[kind], now_ms)?;
        Ok(Issued {
            id: peer.id,
            chain_pem: identity::chain_pem(&chain),
            chain,
            serial: peer.serial,
            spki_sha256: peer.spki_sha256,
            not_after_ms: peer.not_after_ms,
            authority: signer.authority.serial,
            knows: tls::known_authority(csr_der),
        })
    }

    fn signing(&self) -> Result<Arc<Signer>, Error> {
        self.signer(self.anchors.signing_serial())
    }

    fn signer(&self, serial: u64) -> Result<Arc<Signer>, Error> {
        self.signers.read().get(&serial).cloned().ok_or(Error::NoKeys)
    }

    fn new(anchors: Anchors, signers: Vec<Signer>, dir: &Path, seal: &Seal) -> Result<Issuer, Error> {
        let signers: Signers = signers.into_iter().map(|signer| (signer.authority.serial, Arc::new(signer))).collect();
        let sha256 = identity::sha256(&bundle::encode(&anchors, &signers)?);
        let file = Mutex::new(SealedFile { path: dir.join(FILE_NAME), seal: seal.clone(), sha256 });
        Ok(Issuer { anchors: Arc::new(anchors), signers: RwLock::new(signers), revision: AtomicU64::new(0), file })
    }

    fn encode(&self) -> Result<Zeroizing<Vec<u8>>, Error> {
        bundle::encode(&self.anchors, &self.signers.read())
    }

    fn write(&self, dir: &Path, seal: &Seal) -> Result<(), Error> {
        seal::make_private_dir(dir)?;
        let key = seal.key_or_new()?;
        let sealed = seal::seal(&key, ON_DISK, &self.encode()?)?;
        let path = dir.join(FILE_NAME);
        private_file::create(&path, &sealed).map_err(|source| seal::file_error(&path, source))
    }
}

impl fmt::Debug for Issuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Issuer")
            .field("cluster_id", &hex::encode(self.anchors.cluster_id()))
            .field("trust_domain", &self.anchors.trust_domain())
            .field("keys", &"***")
            .finish()
    }
}

/// The issuer's file.
struct SealedFile {
    path: PathBuf,
    seal: Seal,
    /// Hash of its contents in plain text.
    sha256: [u8; 32],
}

impl SealedFile {
    fn replace(&mut self, clear: &[u8]) -> Result<(), Error> {
        let sha256 = identity::sha256(clear);
        if sha256 != self.sha256 {
            let key = self.seal.key()?;
            let sealed = seal::seal(&key, ON_DISK, clear)?;
            private_file::replace(&self.path, &sealed).map_err(|source| seal::file_error(&self.path, source))?;
            self.sha256 = sha256;
        }
        Ok(())
    }
}

/// The same leaf with the chain that leads to it from the cluster's current and earlier pins.
pub fn pinned(own: &tls::Identity, anchors: &Anchors) -> Result<tls::Identity, Error> {
    let leaf = own.chain().first().ok_or(identity::Error::NoCertificate)?;
    let mut chain = vec![leaf.clone()];
    chain.extend(anchors.pin_chain(identity::authority_of(leaf)?));
    Ok(own.with_chain(chain)?)
}

/// Removes the sealed issuer, if it exists.
pub fn remove(dir: &Path) -> Result<(), Error> {
    let path = dir.join(FILE_NAME);
    match std::fs::remove_file(&path) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => Err(seal::file_error(&path, source)),
        _ => Ok(()),
    }
}

/// **Errors**: [`Error::Exists`].
pub fn refuse_existing(dir: &Path) -> Result<(), Error> {
    let path: PathBuf = dir.join(FILE_NAME);
    match path.symlink_metadata() {
        Ok(_) => Err(Error::Exists(dir.display().to_string())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(seal::file_error(&path, source)),
    }
}

/// Returns true if a certificate can contain this host name.
pub fn is_host_name(host: &str) -> bool {
    let is_label =
        |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    host.len() <= 253 && host.split('.').all(is_label)
}

fn host_names(hosts: &[String]) -> Result<Vec<SanType>, Error> {
    if hosts.is_empty() || hosts.len() > HOSTS_MAX {
        return Err(Error::Hosts(hosts.len()));
    }
    hosts
        .iter()
        .map(|host| {
            if let Ok(address) = host.parse() {
                return Ok(SanType::IpAddress(address));
            }
            match host.as_str().try_into() {
                Ok(name) if is_host_name(host) => Ok(SanType::DnsName(name)),
                _ => Err(Error::Host(host.clone())),
            }
        })
        .collect()
}
