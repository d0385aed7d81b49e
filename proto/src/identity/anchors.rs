use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tokio::sync::watch;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::require;
use super::trust::Trust;
use super::{Authorities, Error, Peer, Standing, Update, check_trust_domain, is_signed_by, spki_sha256};

/// The role of one of the cluster's three intermediates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Signs brokers.
    Brokers,
    /// Signs connectors, gateways and agents.
    Connectors,
    /// Signs clients, workloads and browser access.
    Clients,
}

impl Role {
    /// All roles, in the order used in bundles.
    pub const ALL: [Role; 3] = [Role::Brokers, Role::Connectors, Role::Clients];

    /// The name of the role, as used in names and files.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Brokers => "brokers",
            Role::Connectors => "connectors",
            Role::Clients => "clients",
        }
    }
}

/// The trust anchors of a cluster's members, connectors and clients: its three intermediates, each of which is an
/// anchor for its own role only. During a rotation there are two such sets. Updates reach every TLS configuration that
/// shares the value; a clone is an independent snapshot.
///
/// **Shape**: serialised as `{cluster_id, trust_domain, brokers, connectors, clients}`, with the ID in hex and the
/// signing authority's certificates in PEM. All three are CA certificates, with different keys. The [`Authorities`] are
/// stored separately.
#[derive(Debug)]
pub struct Anchors {
    cluster_id: [u8; 16],
    trust_domain: String,
    trust: ArcSwap<Trust>,
    retired_brokers: ArcSwap<BrokerKeys>,
    changes: watch::Sender<()>,
}

/// Node IDs, each with the SHA-256 of a key.
type BrokerKeys = BTreeSet<(String, [u8; 32])>;

impl Anchors {
    /// Creates the anchors from the three intermediates, in the order brokers, connectors, clients.
    ///
    /// **Errors**: [`Error::Anchors`] if one is not a CA certificate or two share a key; [`Error::SpiffeId`] if the
    /// trust domain is malformed.
    pub fn new(
        cluster_id: [u8; 16],
        trust_domain: &str,
        intermediates: [CertificateDer<'static>; 3],
    ) -> Result<Self, Error> {
        check_trust_domain(trust_domain)?;
        check_intermediates(&intermediates)?;
        Ok(Anchors {
            cluster_id,
            trust_domain: trust_domain.to_owned(),
            trust: ArcSwap::from_pointee(Trust::of_intermediates(intermediates)?),
            retired_brokers: ArcSwap::default(),
            changes: watch::Sender::new(()),
        })
    }

    /// Adopts a history from an untrusted source, if it is newer and trusted root keys vouch for it.
    ///
    /// **Errors**: [`Error::Unendorsed`]; [`Error::Authorities`] if it is another cluster's or relies on a dropped CA.
    pub fn update(&self, offered: &Authorities) -> Result<Update, Error> {
        self.adopt_if(offered, |trust| trust.accepts(offered, None))
    }

    /// Like [`Anchors::update`], but also accepts the successor whose pin the operator has given.
    pub fn trust(&self, offered: &Authorities, pin: Pin) -> Result<Update, Error> {
        self.adopt_if(offered, |trust| trust.accepts(offered, Some(pin)))
    }

    /// Adopts a history from a trusted source, even an older one.
    ///
    /// **Errors**: [`Error::Authorities`] if it is another cluster's.
    pub fn set(&self, authorities: &Authorities) -> Result<Update, Error> {
        self.adopt_if(authorities, |_| Ok(true))
    }

    /// Sets the node IDs and keys that the peer port accepts under dropped authorities, so that those brokers can catch
    /// up and renew.
    pub fn accept_retired_brokers(&self, keys: BrokerKeys) {
        if **self.retired_brokers.load() != keys {
            self.retired_brokers.store(Arc::new(keys));
            self.changes.send_replace(());
        }
    }

    /// Returns true if the peer port still accepts a verified broker.
    pub fn accepts_broker(&self, peer: &Peer) -> bool {
        self.trusts(peer.authority)
            || self.retired_brokers.load().contains(&(peer.id.id().to_owned(), peer.spki_sha256))
    }

    /// Signals each change of the history or of the accepted brokers.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The history, once the cluster has announced one.
    pub fn authorities(&self) -> Option<Authorities> {
        self.trust.load().authorities.clone()
    }

    /// Serial of the authority that signs new certificates.
    pub fn signing_serial(&self) -> u64 {
        self.trust.load().serial
    }

    /// Serial of the most recent authority.
    pub fn newest_serial(&self) -> u64 {
        self.trust.load().newest_serial()
    }

    /// Whether an authority's certificates are accepted, apart from its expiry.
    pub fn standing(&self, serial: u64) -> Standing {
        self.trust.load().standing(serial)
    }

    /// Returns true if an authority is [`Standing::Trusted`].
    pub fn trusts(&self, serial: u64) -> bool {
        self.standing(serial) == Standing::Trusted
    }

    /// As [`super::Authority::not_after_ms`]; `None` for an unknown authority.
    pub fn not_after_ms(&self, serial: u64) -> Option<u64> {
        self.trust.load().expiries_ms.get(&serial).copied()
    }

    /// As [`super::History::pin_chain`].
    pub fn pin_chain(&self, serial: u64) -> Vec<CertificateDer<'static>> {
        let trust = self.current();
        match &trust.authorities {
            Some(history) => history.pin_chain(serial),
            None => Vec::from_iter(trust.intermediates_of(serial).map(|all| all[Role::Brokers as usize].clone())),
        }
    }

    /// Returns true for the current pin, and for older ones that still work.
    pub fn answers_to(&self, pin: Pin) -> bool {
        pin == self.pin() || self.authorities().is_some_and(|history| history.answers_to(pin))
    }

    /// Returns true for any pin in the history, even a compromised one. This identifies the cluster, and proves nothing.
    pub fn has_had(&self, pin: Pin) -> bool {
        pin == self.pin() || self.authorities().is_some_and(|history| history.all.iter().any(|one| one.pin() == pin))
    }

    /// ID of the cluster.
    pub fn cluster_id(&self) -> [u8; 16] {
        self.cluster_id
    }

    /// The trust domain of all IDs in this cluster.
    pub fn trust_domain(&self) -> &str {
        &self.trust_domain
    }

    /// The signing authority's original certificate for one role.
    pub fn certificate(&self, role: Role) -> CertificateDer<'static> {
        self.trust.load().intermediates[role as usize].clone()
    }

    /// The pin contained in enrolment secrets and used by `selvedge context`: the key of the intermediate that signs
    /// brokers and the web listener. It is not the root's key, because connectors' certificates are under that root
    /// too. It changes only when a rotation is done.
    pub fn pin(&self) -> Pin {
        self.trust.load().pin
    }

    /// The three certificates as one PEM bundle: brokers, connectors, clients.
    pub fn to_pem(&self) -> String {
        chain_pem(&self.current().intermediates)
    }

    /// The anchors as a JSON document.
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Parses the output of [`Anchors::to_json`].
    ///
    /// **Errors**: [`Error::Anchors`] for any fault.
    pub fn from_json(text: &str) -> Result<Self, Error> {
        serde_json::from_str(text).map_err(|_| Error::Anchors("not a trust anchors document"))
    }

    /// Returns true if the intermediate of `role` has signed `message`, in an authority of an `accepted` standing.
    pub(crate) fn has_signed(&self, role: Role, accepted: &[Standing], message: &[u8], signature: &[u8]) -> bool {
        let trust = self.current();
        let serials = trust.expiries_ms.keys().rev().filter(|serial| accepted.contains(&trust.standing(**serial)));
        serials
            .filter_map(|serial| trust.intermediates_of(*serial))
            .any(|all| is_signed_by(&all[role as usize], message, signature))
    }

    pub(super) fn current(&self) -> Arc<Trust> {
        self.trust.load_full()
    }

    fn adopt_if(
        &self,
        offered: &Authorities,
        accepts: impl Fn(&Trust) -> Result<bool, Error>,
    ) -> Result<Update, Error> {
        require(offered.cluster_id == self.cluster_id, "it belongs to another cluster")?;
        let next = Arc::new(Trust::of_history(offered));
        loop {
            let held = self.current();
            let update = held.difference(&next);
            if !update.is_changed || !accepts(&held)? {
                return Ok(Update::default());
            }
            let replaced = self.trust.compare_and_swap(&held, next.clone());
            if Arc::ptr_eq(&held, &replaced) {
                self.changes.send_replace(());
                return Ok(update);
            }
        }
    }
}

impl Clone for Anchors {
    fn clone(&self) -> Self {
        Anchors {
            cluster_id: self.cluster_id,
            trust_domain: self.trust_domain.clone(),
            trust: ArcSwap::new(self.current()),
            retired_brokers: ArcSwap::new(self.retired_brokers.load_full()),
            changes: watch::Sender::new(()),
        }
    }
}

impl PartialEq for Anchors {
    fn eq(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id
            && self.trust_domain == other.trust_domain
            && self.current() == other.current()
    }
}

impl Eq for Anchors {}

/// SHA-256 of a public key (its SubjectPublicKeyInfo), which authenticates a web listener before any secret is sent to
/// it. Formatted as 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Pin([u8; 32]);

impl Pin {
    /// The pin of a certificate's key.
    ///
    /// **Errors**: [`Error::Malformed`].
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, Error> {
        spki_sha256(certificate).map(Pin)
    }

    /// The raw hash.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl From<[u8; 32]> for Pin {
    fn from(hash: [u8; 32]) -> Self {
        Pin(hash)
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pin({self})")
    }
}

impl FromStr for Pin {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut hash = [0; 32];
        hex::decode_to_slice(text, &mut hash).map_err(|_| Error::Pin)?;
        Ok(Pin(hash))
    }
}

impl Serialize for Pin {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Pin {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    cluster_id: String,
    trust_domain: String,
    brokers: String,
    connectors: String,
    clients: String,
}

impl Serialize for Anchors {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let [brokers, connectors, clients] = self.current().intermediates.each_ref().map(certificate_pem);
        Document {
            cluster_id: hex::encode(self.cluster_id),
            trust_domain: self.trust_domain.clone(),
            brokers,
            connectors,
            clients,
        }
        .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Anchors {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let document = Document::deserialize(deserializer)?;
        let mut cluster_id = [0; 16];
        hex::decode_to_slice(&document.cluster_id, &mut cluster_id).map_err(de::Error::custom)?;
        let certificate = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).map_err(de::Error::custom);
        Anchors::new(
            cluster_id,
            &document.trust_domain,
            [certificate(&document.brokers)?, certificate(&document.connectors)?, certificate(&document.clients)?],
        )
        .map_err(de::Error::custom)
    }
}

/// Encodes certificates as one PEM text, in the same order.
pub fn chain_pem(chain: &[CertificateDer<'_>]) -> String {
    chain.iter().map(certificate_pem).collect()
}

pub(crate) fn certificate_pem(certificate: &CertificateDer<'_>) -> String {
    pem::encode_config(
        &pem::Pem::new("CERTIFICATE", certificate.as_ref()),
        pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF),
    )
}

pub(super) fn check_intermediates(intermediates: &[CertificateDer<'_>; 3]) -> Result<(), Error> {
    let mut keys = Vec::with_capacity(intermediates.len());
    for certificate in intermediates {
        check_authority(certificate)?;
        let key = spki_sha256(certificate)?;
        if keys.contains(&key) {
            return Err(Error::Anchors("two roles share a key"));
        }
        keys.push(key);
    }
    Ok(())
}

fn check_authority(certificate: &CertificateDer<'_>) -> Result<(), Error> {
    let (rest, parsed) = X509Certificate::from_der(certificate).map_err(|_| Error::Anchors("not a certificate"))?;
    if !rest.is_empty() {
        return Err(Error::Anchors("bytes after the certificate"));
    }
    if !parsed.is_ca() {
        return Err(Error::Anchors("not a CA certificate"));
    }
    webpki::anchor_from_trusted_cert(certificate).map(drop).map_err(|_| Error::Anchors("not a certificate"))
}
