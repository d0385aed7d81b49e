//! The cluster's authorities and the phase of their rotation: as a draft ([`History`]) and signed ([`Authorities`]).
//!
//! Anybody can make a well-formed document for authorities of their own. [`super::Anchors::update`] decides whether to
//! trust one.

use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::authority::{encoded, has_certified, require};
use super::{Authority, Error, Pin, Role, is_signed_by, leads_to};
use crate::{private_file, state_file};

/// Name of the saved [`Authorities`] in a state directory.
pub const AUTHORITIES_FILE: &str = "authorities.json";
/// Where the web listener serves the [`Authorities`], without credentials.
pub const AUTHORITIES_PATH: &str = "/enrol/v1/authorities";
/// Authorities in a history. Further rotations push out the oldest.
pub const AUTHORITIES_MAX: usize = 32;
/// Maximum size of a document in bytes.
pub const AUTHORITIES_BYTES_MAX: usize = 256 * 1024;

const PURPOSE: &[u8] = b"selvedge authorities 1\0";

/// How far the rotation to the newest authority has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Both are trusted, and the old one signs.
    TrustBoth,
    /// Both are trusted, and the new one signs.
    SignNew,
    /// Both are trusted, and the old one signs again.
    RollingBack,
    /// Only the new one is trusted.
    Done,
    /// Only the old one is trusted.
    Abandoned,
}

impl Phase {
    /// The name of the phase in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Phase::TrustBoth => "trust_both",
            Phase::SignNew => "sign_new",
            Phase::RollingBack => "rolling_back",
            Phase::Done => "done",
            Phase::Abandoned => "abandoned",
        }
    }

    /// Returns true if no rotation is in progress.
    pub const fn is_over(self) -> bool {
        matches!(self, Phase::Done | Phase::Abandoned)
    }
}

/// Whether an authority's certificates are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    /// In use.
    Trusted,
    /// Dropped by a planned rotation or a rollback.
    Retired,
    /// Older than an emergency rotation.
    Compromised,
    /// Not in the history.
    Unknown,
}

/// The contents of [`Authorities`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// ID of the cluster.
    pub cluster_id: [u8; 16],
    /// Oldest first; never empty.
    pub all: Vec<Authority>,
    /// The phase of the newest authority.
    pub phase: Phase,
    /// Time of the last import or renewal, or 0. Machines renew their certificates when it changes.
    pub revision_ms: u64,
}

impl History {
    /// The history of a cluster that has never rotated.
    pub fn first(cluster_id: [u8; 16], authority: Authority) -> Self {
        Self { cluster_id, all: vec![authority], phase: Phase::Done, revision_ms: 0 }
    }

    /// Starts a planned rotation, or completes an emergency rotation.
    ///
    /// **Errors**: [`Error::Authorities`] if the successor does not fit, or a planned one interrupts a rotation.
    pub fn followed_by(&self, successor: Authority) -> Result<Self, Error> {
        let is_emergency = successor.compromised_since_ms().is_some();
        require(is_emergency || self.phase.is_over(), "a rotation is already in progress")?;
        if successor.succession.as_ref().is_some_and(|succession| succession.by_root.is_some()) {
            let is_endorsed = self.trusted().iter().any(|one| successor.is_endorsed_by(self.cluster_id, &one.root));
            require(is_endorsed, "the new CA was not signed with the current root key")?;
        }
        let mut next = self.clone();
        if next.all.len() >= AUTHORITIES_MAX {
            let least_needed = next.all.iter().position(|one| one.is_abandoned).unwrap_or(0);
            next.all.remove(least_needed);
        }
        next.all.push(successor);
        next.phase = if is_emergency { Phase::Done } else { Phase::TrustBoth };
        next.check()?;
        Ok(next)
    }

    /// Moves the rotation to its next phase.
    ///
    /// **Errors**: [`Error::Authorities`] if `phase` cannot follow the current one.
    pub fn in_phase(&self, phase: Phase) -> Result<Self, Error> {
        use Phase::{Abandoned, Done, RollingBack, SignNew, TrustBoth};
        let can_follow = matches!(
            (self.phase, phase),
            (TrustBoth, SignNew | RollingBack | Abandoned) | (SignNew, Done | RollingBack) | (RollingBack, Abandoned)
        );
        require(can_follow, "the rotation cannot move to that phase")?;
        let mut next = Self { phase, ..self.clone() };
        if let Some(newest) = next.all.last_mut() {
            newest.is_abandoned = phase == Abandoned;
        }
        Ok(next)
    }

    /// Asks machines to renew their certificates.
    pub fn revised(&self, now_ms: u64) -> Self {
        Self { revision_ms: now_ms.max(self.revision_ms.saturating_add(1)), ..self.clone() }
    }

    /// Records new certificates for an authority's keys.
    ///
    /// **Errors**: [`Error::Authorities`] if they are not from its root, or for other keys or names.
    pub fn renewed(&self, serial: u64, certificates: [CertificateDer<'static>; 3], now_ms: u64) -> Result<Self, Error> {
        let mut next = self.revised(now_ms);
        let authority = next.all.iter_mut().find(|one| one.serial == serial);
        let authority = authority.ok_or(Error::Authorities("the CA to renew was not found"))?;
        authority.renewed = Some(certificates);
        authority.check(self.cluster_id)?;
        Ok(next)
    }

    /// Signs the history; `sign` uses the brokers' key of [`History::signing`].
    ///
    /// **Errors**: those of `sign`; [`Error::Authorities`] if the history is inconsistent or the key is another one.
    pub fn sign<E: From<Error>>(self, sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>) -> Result<Authorities, E> {
        let history = serde_json::json!(self).to_string();
        let signature = sign(&[PURPOSE, history.as_bytes()].concat())?;
        Ok(Authorities::open(Document { history, signature })?)
    }

    /// The most recent authority, even if it was abandoned.
    pub fn newest(&self) -> &Authority {
        self.all.last().expect("a history is never empty")
    }

    /// The authority that signs new certificates.
    pub fn signing(&self) -> &Authority {
        if self.phase == Phase::SignNew { self.newest() } else { self.established() }
    }

    /// The authority whose pin is handed out: the old one until a rotation is done, so that a rollback breaks no pin.
    pub fn established(&self) -> &Authority {
        let newest = self.newest();
        self.before(newest.serial).filter(|_| self.phase != Phase::Done).unwrap_or(newest)
    }

    /// The one or two authorities whose certificates are accepted, oldest first.
    pub fn trusted(&self) -> Vec<&Authority> {
        if self.phase.is_over() { vec![self.established()] } else { vec![self.established(), self.newest()] }
    }

    /// The authority with this serial.
    pub fn find(&self, serial: u64) -> Option<&Authority> {
        self.all.iter().find(|one| one.serial == serial)
    }

    /// The serial for a successor. It follows the clock, so that it also exceeds those that a restored backup lacks.
    pub fn next_serial(&self, now_ms: u64) -> u64 {
        now_ms.max(self.newest().serial.saturating_add(1))
    }

    /// Whether an authority's certificates are accepted.
    pub fn standing(&self, serial: u64) -> Standing {
        if serial == self.established().serial || (serial == self.newest().serial && !self.phase.is_over()) {
            Standing::Trusted
        } else if self.compromised_since_ms(serial).is_some() {
            Standing::Compromised
        } else if self.find(serial).is_some() {
            Standing::Retired
        } else {
            Standing::Unknown
        }
    }

    /// Since when an authority is compromised, if it is.
    pub fn compromised_since_ms(&self, serial: u64) -> Option<u64> {
        self.all.iter().filter(|one| one.serial > serial).filter_map(Authority::compromised_since_ms).min()
    }

    /// The certificates that lead from an authority's brokers' key to older pins: links, newest first, then the oldest
    /// intermediate. Empty for an unknown authority.
    pub fn pin_chain(&self, serial: u64) -> Vec<CertificateDer<'static>> {
        let mut chain = Vec::new();
        let mut next = self.find(serial);
        while let Some(authority) = next {
            let linked = authority.link.as_ref().zip(self.before(authority.serial));
            chain.push(linked.map_or(authority.latest(Role::Brokers), |(link, _)| link).clone());
            next = linked.map(|(_, predecessor)| predecessor);
        }
        chain
    }

    /// Returns true if `pin` leads to the signing authority, and so vouches for a signed history.
    pub fn answers_to(&self, pin: Pin) -> bool {
        leads_to(&self.pin_chain(self.signing().serial), pin)
    }

    /// Sort key, greater for later histories. Only a root key can raise its first part, so stolen intermediates cannot
    /// outbid their successor.
    pub fn order(&self) -> (u64, Phase, u64, u64) {
        (self.newest().serial, self.phase, self.signing().not_after_ms(), self.revision_ms)
    }

    fn before(&self, serial: u64) -> Option<&Authority> {
        self.all.iter().rfind(|one| one.serial < serial && !one.is_abandoned)
    }

    fn check(&self) -> Result<(), Error> {
        require((1..=AUTHORITIES_MAX).contains(&self.all.len()), "no CA, or too many")?;
        require(self.all.is_sorted_by(|a, b| a.serial < b.serial), "the CAs are out of order")?;
        let newest = self.newest();
        let is_planned = newest.compromised_since_ms().is_none() && self.before(newest.serial).is_some();
        let is_marked = newest.is_abandoned == (self.phase == Phase::Abandoned);
        require(is_marked && (is_planned || self.phase == Phase::Done), "the phase does not fit the newest CA")?;
        let mut keys = Vec::new();
        for authority in &self.all {
            authority.check(self.cluster_id)?;
            for certificate in &authority.intermediates {
                let key = Pin::of(certificate)?;
                require(!keys.contains(&key), "two CAs share a key")?;
                keys.push(key);
            }
            let Some((succession, before)) = authority.succession.as_ref().zip(self.before(authority.serial)) else {
                continue;
            };
            // Otherwise a thief could leave out the emergency, and pose as the predecessor of a later authority.
            let is_next = succession.follows == before.serial || succession.compromised_since_ms.is_some();
            require(is_next, "a CA follows another predecessor")?;
            if let Some(link) = &authority.link {
                require(has_certified(before.certificate(Role::Brokers), link), "a cross-signature does not match")?;
            }
        }
        Ok(())
    }
}

/// A consistent [`History`], signed by its own signing authority. Public, and cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authorities {
    history: Arc<History>,
    document: Arc<Document>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Document {
    /// JSON text, exactly as it was signed.
    history: String,
    #[serde(with = "encoded")]
    signature: Vec<u8>,
}

impl Authorities {
    /// Parses the output of [`Authorities::to_json`].
    ///
    /// **Errors**: if it is malformed, too large or inconsistent.
    pub fn from_json(text: &str) -> Result<Self, Error> {
        Self::from_bytes(text.as_bytes())
    }

    /// Like [`Authorities::from_json`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, Error> {
        require(bytes.len() <= AUTHORITIES_BYTES_MAX, "too large")?;
        Self::open(serde_json::from_slice(bytes).map_err(|_| Error::Authorities("malformed"))?)
    }

    /// Reads [`AUTHORITIES_FILE`] in a directory; `None` if there is no such file.
    pub fn load(dir: &Path) -> Result<Option<Self>, state_file::Error> {
        let cure = "replace it with the output of `selvedge ca export --history`";
        state_file::read(&dir.join(AUTHORITIES_FILE), cure, Self::from_bytes)
    }

    /// Writes [`AUTHORITIES_FILE`] in a directory.
    ///
    /// **Durability**: as [`private_file::replace`].
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        private_file::replace(&dir.join(AUTHORITIES_FILE), &self.to_bytes())
    }

    /// The document as one line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::json!(self).to_string()
    }

    /// Like [`Authorities::to_json`].
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_json().into_bytes()
    }

    fn open(document: Document) -> Result<Self, Error> {
        // Measured as it is saved, so that every accepted document can be loaded again.
        require(serde_json::json!(document).to_string().len() <= AUTHORITIES_BYTES_MAX, "too large")?;
        let history: History = serde_json::from_str(&document.history).map_err(|_| Error::Authorities("malformed"))?;
        history.check()?;
        let signed = [PURPOSE, document.history.as_bytes()].concat();
        let signer = history.signing().certificate(Role::Brokers);
        require(is_signed_by(signer, &signed, &document.signature), "the signature does not match")?;
        Ok(Self { history: Arc::new(history), document: Arc::new(document) })
    }
}

impl Deref for Authorities {
    type Target = History;

    fn deref(&self) -> &History {
        &self.history
    }
}

impl Serialize for Authorities {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Document::serialize(&self.document, serializer)
    }
}

impl<'de> Deserialize<'de> for Authorities {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::open(Document::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
