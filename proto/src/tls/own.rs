use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer as _;
use zeroize::Zeroizing;

use super::{Error, LONG_CHAIN_ALPN, PINNED_ALPN, provider};
use crate::identity::{self, PEER_CHAIN_MAX, Peer};
use crate::{os, private_file, state_file, text_file};

/// Maximum size of an identity file in bytes.
const IDENTITY_FILE_BYTES_MAX: u64 = 256 * 1024;
/// Precedes a serial in the common name of a request. Issuers never copy that name.
const KNOWS: &str = "knows authority ";

/// A certificate chain and the private key of its leaf. Cheap to clone; its key is formatted as `***`.
#[derive(Clone)]
pub struct Identity {
    chain: Arc<[CertificateDer<'static>]>,
    key: Arc<Zeroizing<PrivateKeyDer<'static>>>,
    certified: Arc<CertifiedKey>,
}

impl Identity {
    /// Creates an identity from a chain, leaf first, and the leaf's key.
    ///
    /// **Errors**: [`Error::Tls`] if the key does not match the leaf, [`Error::Pem`] if the chain is empty.
    pub fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'static>) -> Result<Self, Error> {
        if chain.is_empty() {
            return Err(Error::Pem("no certificate"));
        }
        let certified = CertifiedKey::from_der(chain.clone(), key.clone_key(), provider())?;
        Ok(Identity { chain: chain.into(), key: Arc::new(Zeroizing::new(key)), certified: Arc::new(certified) })
    }

    /// Parses certificates and a key from one PEM text; the key may be at any position.
    ///
    /// **Errors**: [`Error::Pem`], [`Error::Tls`].
    pub fn from_pem(pem: &str) -> Result<Self, Error> {
        let chain = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| Error::Pem("invalid certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| Error::Pem("no private key"))?;
        Identity::new(chain, key)
    }

    /// Reads a file written by [`Identity::save`].
    ///
    /// **Errors**: [`Error::File`] if it is missing; [`Error::Stored`]; [`Error::Exposed`] if other users can access it.
    pub fn load(path: &Path) -> Result<Self, Error> {
        if let Some(exposure) = os::exposure(path).map_err(|source| file_error(path, source))? {
            return Err(Error::Exposed { path: path.display().to_string(), exposure });
        }
        let cure = "restore it from a backup, or join this machine to the cluster again";
        let parse = |bytes: &[u8]| {
            Self::from_pem(&Zeroizing::new(text_file::decode(bytes).map_err(|_| Error::Pem("not text"))?))
        };
        state_file::read(path, cure, parse)?.ok_or_else(|| file_error(path, io::ErrorKind::NotFound.into()))
    }

    /// Reads a chain and a key from two files provided by the operator, regardless of their modes.
    ///
    /// **Errors**: [`Error::File`]; those of [`Identity::from_pem`].
    pub fn load_files(chain: &Path, key: &Path) -> Result<Self, Error> {
        let open = |path: &Path| File::open(path).map_err(|source| file_error(path, source));
        let chain_pem = read_bounded(open(chain)?, chain)?;
        let key_pem = read_bounded(open(key)?, key)?;
        let chain = CertificateDer::pem_slice_iter(chain_pem.as_bytes())
            .collect::<Result<Vec<_>, _>>()
            .map_err(|_| Error::Pem("invalid certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(|_| Error::Pem("no private key"))?;
        Identity::new(chain, key)
    }

    /// Writes the chain and the key to one PEM file that only its owner can read.
    ///
    /// **Durability**: as [`private_file::replace`].
    /// **Errors**: [`Error::File`].
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        private_file::replace(path, self.to_pem().as_bytes()).map_err(|source| file_error(path, source))
    }

    /// Encodes the chain, leaf first, and then the key as PEM.
    pub fn to_pem(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(self.chain.iter().map(identity::certificate_pem).collect::<String>());
        text.push_str(&self.key_pem());
        text
    }

    /// Encodes the key as PEM.
    pub fn key_pem(&self) -> Zeroizing<String> {
        let tag = match &**self.key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
        Zeroizing::new(pem::encode_config(&pem::Pem::new(tag, self.key.secret_der()), config))
    }

    /// The same key with another chain.
    ///
    /// **Errors**: as [`Identity::new`].
    pub fn with_chain(&self, chain: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        Identity::new(chain, self.key.clone_key())
    }

    /// The certificates, leaf first.
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// The chain and key as a TLS server presents them.
    pub fn certified_key(&self) -> Arc<CertifiedKey> {
        self.certified.clone()
    }

    /// The peer that this identity represents, read from its leaf.
    ///
    /// **Errors**: if the leaf has no SPIFFE ID, like that of the web listener.
    pub fn peer(&self) -> Result<Peer, identity::Error> {
        // `new` refuses an empty chain.
        let leaf = self.chain.first().ok_or(identity::Error::NoCertificate)?;
        Peer::of_verified_leaf(leaf)
    }

    /// Start and end of the leaf's validity in milliseconds of Unix time, used to schedule renewal.
    ///
    /// **Errors**: [`identity::Error::Malformed`].
    pub fn validity_ms(&self) -> Result<(u64, u64), identity::Error> {
        let leaf = self.chain.first().ok_or(identity::Error::NoCertificate)?;
        identity::leaf_validity_ms(leaf)
    }

    /// When the certificate should be renewed with a new key: after a third of its lifetime, in milliseconds of Unix
    /// time.
    ///
    /// **Errors**: [`identity::Error::Malformed`].
    pub fn renewal_due_ms(&self) -> Result<u64, identity::Error> {
        let (begin_ms, end_ms) = self.validity_ms()?;
        Ok(begin_ms + end_ms.saturating_sub(begin_ms) / 3)
    }

    /// Signs with the leaf's key, using the TLS 1.3 signature scheme for that type of key.
    ///
    /// **Errors**: [`Error::Tls`] for a type of key that TLS 1.3 does not support.
    pub(crate) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signer =
            self.certified.key.choose_scheme(&provider().signature_verification_algorithms.supported_schemes());
        let signer = signer.ok_or_else(|| rustls::Error::General("unsupported type of private key".to_owned()))?;
        Ok(signer.sign(message)?)
    }
}

/// The certificate source of a TLS configuration: either a fixed [`Identity`] or a [`Renewable`].
pub trait Shown {
    /// Returns this source as a renewable identity.
    fn shown(&self) -> Renewable;
}

impl Shown for Identity {
    fn shown(&self) -> Renewable {
        Renewable::new(self.clone())
    }
}

impl<T: Shown> Shown for Arc<T> {
    fn shown(&self) -> Renewable {
        self.as_ref().shown()
    }
}

impl Shown for Renewable {
    fn shown(&self) -> Renewable {
        self.clone()
    }
}

/// The identity of a process, which can be replaced while TLS configurations use it: each handshake presents the
/// current one. Clones share the same identity.
#[derive(Clone, Debug)]
pub struct Renewable(Arc<ArcSwap<Identity>>);

impl Renewable {
    /// Starts with an initial identity.
    pub fn new(identity: Identity) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(identity)))
    }

    /// The current identity.
    pub fn now(&self) -> Arc<Identity> {
        self.0.load_full()
    }

    /// Presents `identity` from the next handshake onwards. Existing connections are not affected.
    pub fn replace(&self, identity: Identity) {
        self.0.store(Arc::new(identity));
    }
}

impl ResolvesServerCert for Renewable {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load().certified.clone())
    }
}

/// Presents the certificate that matches how the caller identifies the web listener: by name or by pin.
#[derive(Debug)]
pub(super) struct NamedOrPinned {
    pub(super) named: Renewable,
    pub(super) pinned: Renewable,
}

impl ResolvesServerCert for NamedOrPinned {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let offers = |wanted: &[u8]| hello.alpn().into_iter().flatten().any(|protocol| protocol == wanted);
        if !offers(PINNED_ALPN) {
            return Some(self.named.now().certified_key());
        }
        let mut shown = self.pinned.now().certified_key();
        if shown.cert.len() > PEER_CHAIN_MAX && !offers(LONG_CHAIN_ALPN) {
            Arc::make_mut(&mut shown).cert.truncate(PEER_CHAIN_MAX);
        }
        Some(shown)
    }
}

impl ResolvesClientCert for Renewable {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load().certified.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("certificates", &self.chain.len()).field("key", &"***").finish()
    }
}

/// Creates a new P-256 key and a certificate signing request for it. The key never leaves the machine; the request
/// asks for no identity, because the issuer determines the subject.
///
/// **Shape**: the key as PKCS #8 PEM, the request in DER.
/// **Errors**: [`Error::Request`].
pub fn new_key_and_csr() -> Result<(Zeroizing<String>, Vec<u8>), Error> {
    new_key_and_csr_knowing(0)
}

/// Like [`new_key_and_csr`], and confirms that this machine has saved the authority with this serial.
pub fn new_key_and_csr_knowing(serial: u64) -> Result<(Zeroizing<String>, Vec<u8>), Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let request = request(&key, serial)?;
    Ok((Zeroizing::new(key.serialize_pem()), request))
}

/// Returns the key in a file, or a new one that is stored there first, so that every attempt to enrol sends the same key.
pub fn stored_key(path: &Path) -> Result<Zeroizing<String>, Error> {
    let parse = |bytes: &[u8]| {
        let key = Zeroizing::new(String::from_utf8_lossy(bytes).into_owned());
        KeyPair::from_pem(&key).map(|_| key).map_err(|_| "not a private key")
    };
    if let Some(key) = state_file::read(path, "delete it, and try again", parse)? {
        return Ok(key);
    }
    let (key, _) = new_key_and_csr()?;
    private_file::replace(path, key.as_bytes()).map_err(|source| file_error(path, source))?;
    Ok(key)
}

/// Creates the request for an existing key, for retrying an enrolment.
///
/// **Errors**: [`Error::Request`].
pub fn csr(key_pem: &str) -> Result<Vec<u8>, Error> {
    csr_knowing(key_pem, 0)
}

/// Like [`csr`], and confirms that this machine has saved the authority with this serial.
pub fn csr_knowing(key_pem: &str, serial: u64) -> Result<Vec<u8>, Error> {
    request(&KeyPair::from_pem(key_pem)?, serial)
}

/// The serial that a request confirms; `None` if it is from a build that cannot follow rotations.
pub fn known_authority(csr_der: &[u8]) -> Option<u64> {
    let (_, request) = X509CertificationRequest::from_der(csr_der).ok()?;
    let name = request.certification_request_info.subject.iter_common_name().next()?;
    name.as_str().ok()?.strip_prefix(KNOWS)?.parse().ok()
}

fn request(key: &KeyPair, serial: u64) -> Result<Vec<u8>, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("{KNOWS}{serial}"));
    Ok(params.serialize_request(key)?.der().to_vec())
}

fn read_bounded(file: File, path: &Path) -> Result<Zeroizing<String>, Error> {
    let mut bytes = Zeroizing::new(Vec::new());
    let read =
        file.take(IDENTITY_FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|source| file_error(path, source))?;
    if read as u64 > IDENTITY_FILE_BYTES_MAX {
        return Err(Error::Pem("file exceeds 256 KiB"));
    }
    text_file::decode(&bytes).map(Zeroizing::new).map_err(|error| file_error(path, error.into()))
}

fn file_error(path: &Path, source: io::Error) -> Error {
    Error::File { path: path.display().to_string(), source }
}
