//! The TLS configurations of all listeners and of everything that connects to them.
//!
//! **Invariant:** TLS 1.3 only (the web listener can allow 1.2 by a setting), a single crypto provider, X25519MLKEM768
//! preferred, no early data; sessions are never resumed, so every connection proves its keys anew.
//! **Invariant:** a mutual configuration accepts only the kinds that its endpoint serves ([`crate::identity`]); DNS
//! names are not checked there.
//!
//! This module does not check revocation: after each handshake the caller gets the peer from [`peer_of`] and looks up
//! its ID and serial number in the state.

mod own;
#[cfg(test)]
mod tests;
mod trusted;
mod unverified;
mod verifier;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, CommonState, ServerConfig};

use own::NamedOrPinned;
pub use own::{
    Identity, Renewable, Shown, csr, csr_knowing, known_authority, new_key_and_csr, new_key_and_csr_knowing, stored_key,
};
pub use trusted::Trusted;
pub use unverified::unverified_client;
pub(crate) use verifier::is_about_time;
use verifier::{KindVerifier, PinVerifier, Port};

use crate::identity::{self, Anchors, Kind, Peer, Pin, SpiffeId};
use crate::os::Exposure;

/// ALPN protocol of a control stream, sent together with a knock.
pub const CONTROL_ALPN: &[u8] = b"selvedge-control/1";
/// ALPN protocol of a hop, sent together with a ticket.
pub const HOP_ALPN: &[u8] = b"selvedge-hop/1";

/// Kinds that may open a control stream on an edge listener.
pub const EDGE_CALLERS: &[Kind] =
    &[Kind::Connector, Kind::Client, Kind::Workload, Kind::Gateway, Kind::Agent, Kind::Web];
/// Kinds that may open an end-to-end session.
pub const HOP_CALLERS: &[Kind] = &[Kind::Client, Kind::Workload, Kind::Gateway, Kind::Web, Kind::Agent];
/// Kinds that may accept an end-to-end session.
pub const HOP_ANSWERERS: &[Kind] = &[Kind::Connector];
/// Kinds that run edge and peer listeners, and that open connections between brokers.
pub const BROKERS: &[Kind] = &[Kind::Broker];

/// The reason why a configuration, a key or a file could not be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// rustls rejected the configuration or key.
    #[error("invalid TLS configuration")]
    Tls(#[from] rustls::Error),
    /// A file could not be read or written.
    #[error("cannot access file `{path}`")]
    File {
        /// Path of the file.
        path: String,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// A stored key or identity is damaged or unreadable.
    #[error(transparent)]
    Stored(#[from] crate::state_file::Error),
    /// Other users can access a private key.
    #[error("private key file `{path}` is accessible to other users ({exposure}); {}", Exposure::FILE_CURE)]
    Exposed {
        /// Path of the file.
        path: String,
        /// What gives them access.
        exposure: Exposure,
    },
    /// The text is not PEM, or lacks a certificate or key.
    #[error("malformed PEM: {0}")]
    Pem(&'static str),
    /// A key or a certificate signing request could not be created.
    #[error("cannot create a certificate signing request")]
    Request(#[from] rcgen::Error),
}

/// The clock used by verifiers: returns milliseconds of Unix time.
pub type TimeSource = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The machine's system clock.
pub fn system_time() -> TimeSource {
    Arc::new(|| {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, |elapsed| u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
    })
}

/// Whether a verifier checks the start of a certificate's validity. On the `peer` listener this check is deferred until
/// the broker knows the cluster's time; expiry is always checked.
#[derive(Clone, Debug)]
pub struct NotBefore(Arc<AtomicBool>);

impl NotBefore {
    /// Checked from the start.
    pub fn judged() -> Self {
        NotBefore(Arc::new(AtomicBool::new(true)))
    }

    /// Not checked until [`NotBefore::judge`] is called.
    pub fn deferred() -> Self {
        NotBefore(Arc::new(AtomicBool::new(false)))
    }

    /// Enables the check in all configurations that share this value.
    pub fn judge(&self) {
        self.0.store(true, Ordering::Release);
    }

    fn is_judged(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// The crypto provider of this project: aws-lc-rs, preferring hybrid post-quantum key exchange.
pub fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
}

/// A new self-signed certificate for `name`, with a P-256 key.
pub fn self_signed(name: &str) -> Result<rcgen::CertifiedKey<rcgen::KeyPair>, rcgen::Error> {
    let signing_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let cert = rcgen::CertificateParams::new([name.to_owned()])?.self_signed(&signing_key)?;
    Ok(rcgen::CertifiedKey { cert, signing_key })
}

/// Returns true if `signature` over `message` was made with a certificate's key.
pub(crate) fn has_signed(certificate: &CertificateDer<'_>, message: &[u8], signature: &[u8]) -> bool {
    let algorithms = provider().signature_verification_algorithms.all;
    webpki::EndEntityCert::try_from(certificate).is_ok_and(|certificate| {
        algorithms.iter().any(|algorithm| certificate.verify_signature(*algorithm, message, signature).is_ok())
    })
}

/// Installs [`provider`] as the process-wide default, for libraries that ask rustls for one. Call this first in `main`;
/// further calls have no effect.
pub fn install_provider() {
    // Fails only if a default is already installed, which is fine.
    let _ = CryptoProvider::clone(provider()).install_default();
}

/// The edge listener, with mutual TLS: accepts connectors, clients, workloads, gateways and agents.
///
/// **Errors**: [`Error::Tls`].
pub fn edge_server(
    identity: &impl Shown,
    anchors: &Arc<Anchors>,
    alpn: Vec<Vec<u8>>,
    time: &TimeSource,
) -> Result<ServerConfig, Error> {
    mutual_server(identity, anchors, EDGE_CALLERS, Port::Edge, alpn, time)
}

/// Connects to an edge listener; accepts any broker, or only `expected`.
///
/// **Errors**: [`Error::Tls`].
pub fn edge_client(
    identity: &impl Shown,
    anchors: &Arc<Anchors>,
    alpn: Vec<Vec<u8>>,
    expected: Option<SpiffeId>,
    time: &TimeSource,
) -> Result<ClientConfig, Error> {
    mutual_client(identity, anchors, BROKERS, Port::Edge, alpn, expected, time)
}

/// The opening side of an end-to-end session through the broker; accepts any connector, or only `expected`. `alpn`
/// carries the ticket; it can be left empty here and set per connection (`TlsConnector::with_alpn`).
///
/// **Errors**: [`Error::Tls`].
pub fn hop_client(
    identity: &impl Shown,
    anchors: &Arc<Anchors>,
    alpn: Vec<Vec<u8>>,
    expected: Option<SpiffeId>,
    time: &TimeSource,
) -> Result<ClientConfig, Error> {
    mutual_client(identity, anchors, HOP_ANSWERERS, Port::Edge, alpn, expected, time)
}

/// The accepting side of an end-to-end session, in a connector. The caller must then compare the peer, from
/// [`peer_of`], with the one given in `Dial`.
///
/// **Errors**: [`Error::Tls`].
pub fn hop_server(identity: &impl Shown, anchors: &Arc<Anchors>, time: &TimeSource) -> Result<ServerConfig, Error> {
    let alpn = vec![HOP_ALPN.to_vec()];
    mutual_server(identity, anchors, HOP_CALLERS, Port::Edge, alpn, time)
}

/// The peer listener: accepts only brokers.
///
/// **Errors**: [`Error::Tls`].
pub fn peer_server(
    identity: &impl Shown,
    anchors: &Arc<Anchors>,
    not_before: NotBefore,
    time: &TimeSource,
) -> Result<ServerConfig, Error> {
    mutual_server(identity, anchors, BROKERS, Port::Peer(not_before), vec![b"h2".to_vec()], time)
}

/// Connects to another broker's peer listener; accepts any broker, or only `expected`.
///
/// **Errors**: [`Error::Tls`].
pub fn peer_client(
    identity: &impl Shown,
    anchors: &Arc<Anchors>,
    expected: Option<SpiffeId>,
    not_before: NotBefore,
    time: &TimeSource,
) -> Result<ClientConfig, Error> {
    let alpn = vec![b"h2".to_vec(), PEER_ALPN.to_vec()];
    mutual_client(identity, anchors, BROKERS, Port::Peer(not_before), alpn, expected, time)
}

/// The name to verify in the certificate of `host:port`.
pub(crate) fn server_name_of(address: &str) -> std::io::Result<rustls_pki_types::ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host.to_owned().try_into().map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidInput, error))
}

/// Extra ALPN entry sent by brokers to each other, by which a shared port knows them.
pub const PEER_ALPN: &[u8] = b"selvedge-peer/1";
/// Extra ALPN entry sent by callers that identify the web listener by a pin instead of its name.
pub const PINNED_ALPN: &[u8] = b"selvedge-pinned/1";
/// Extra ALPN entry of pinned callers that accept more than [`identity::PEER_CHAIN_MAX`] certificates.
const LONG_CHAIN_ALPN: &[u8] = b"selvedge-long-chain/1";

/// The web listener: does not request client certificates; HTTP/2 and HTTP/1.1. Callers that identify it by name get
/// the certificate `named`, which may be the operator's own; callers that identify it by a pin get `pinned`, signed by
/// the issuer. `tls12` also allows TLS 1.2, for directories and proxies that support nothing newer.
///
/// **Errors**: [`Error::Tls`].
pub fn web_server(named: &impl Shown, pinned: &impl Shown, tls12: bool) -> Result<ServerConfig, Error> {
    let versions = [&rustls::version::TLS13, &rustls::version::TLS12];
    let mut config = ServerConfig::builder_with_provider(provider().clone())
        .with_protocol_versions(&versions[..if tls12 { 2 } else { 1 }])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(NamedOrPinned { named: named.shown(), pinned: pinned.shown() }));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    never_resume(&mut config);
    Ok(config)
}

/// Connects to a web listener that is identified by a pin instead of its name. Accepts a chain in which the leaf, or a
/// CA that the leaf verifies against, has the pinned key. Uses HTTP/1.1; to add protocols, extend `alpn_protocols` but
/// keep its last two entries, from which the listener knows which certificate to present.
///
/// **Errors**: [`Error::Tls`].
pub fn pinned_web_client(pin: Pin, time: &TimeSource) -> Result<ClientConfig, Error> {
    web_client(PinVerifier::new(pin), time)
}

/// Connects to a web listener without authenticating it: only for public documents that carry their own proof.
pub fn unverified_web_client() -> Result<ClientConfig, Error> {
    web_client(PinVerifier::accepting_anyone(), &system_time())
}

fn web_client(verifier: PinVerifier, time: &TimeSource) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_details(provider().clone(), clock(time))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.alpn_protocols = vec![b"http/1.1".to_vec(), LONG_CHAIN_ALPN.to_vec(), PINNED_ALPN.to_vec()];
    Ok(config)
}

/// Returns the peer of a completed handshake, made with one of this module's mutual configurations. Both
/// `ServerConnection` and `ClientConnection` dereference to `CommonState`.
///
/// **Errors**: [`identity::Error::NoCertificate`] before the handshake is complete, or if no certificate was requested.
pub fn peer_of(connection: &CommonState) -> Result<Peer, identity::Error> {
    if connection.is_handshaking() {
        return Err(identity::Error::NoCertificate);
    }
    let leaf = connection.peer_certificates().and_then(<[_]>::first).ok_or(identity::Error::NoCertificate)?;
    Peer::of_verified_leaf(leaf)
}

fn mutual_server(
    identity: &impl Shown,
    anchors: &Arc<Anchors>,
    allowed: &'static [Kind],
    port: Port,
    alpn: Vec<Vec<u8>>,
    time: &TimeSource,
) -> Result<ServerConfig, Error> {
    let verifier = KindVerifier::new(anchors.clone(), allowed, None, port);
    let mut config = ServerConfig::builder_with_details(provider().clone(), clock(time))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(identity.shown()));
    config.alpn_protocols = alpn;
    never_resume(&mut config);
    Ok(config)
}

fn never_resume(config: &mut ServerConfig) {
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.max_early_data_size = 0;
}

fn mutual_client(
    identity: &impl Shown,
    anchors: &Arc<Anchors>,
    allowed: &'static [Kind],
    port: Port,
    alpn: Vec<Vec<u8>>,
    expected: Option<SpiffeId>,
    time: &TimeSource,
) -> Result<ClientConfig, Error> {
    let verifier = KindVerifier::new(anchors.clone(), allowed, expected, port);
    let mut config = ClientConfig::builder_with_details(provider().clone(), clock(time))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(identity.shown()));
    config.alpn_protocols = alpn;
    config.resumption = Resumption::disabled();
    config.enable_early_data = false;
    Ok(config)
}

struct Clock(TimeSource);

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_millis((self.0)())))
    }
}

fn clock(time: &TimeSource) -> Arc<dyn TimeProvider> {
    Arc::new(Clock(time.clone()))
}
