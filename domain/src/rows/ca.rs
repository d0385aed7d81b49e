//! The certificate authority (CA): which authorities are trusted, and how far a rotation is.
//!
//! Certificates and signatures are opaque here. The issuer that proposes a change has verified them.

use super::{Broker, BrokerRole, KeyShare, Row};
use crate::state::{State, Table};

/// The phase of a planned rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum CaPhase {
    /// No rotation is under way.
    Idle = 0,
    /// Machines learn the new authority, while the old one signs.
    TrustBoth = 1,
    /// The new authority signs, and the old one is still trusted.
    SignNew = 2,
    /// The old authority signs again, and the new one is still trusted.
    RollingBack = 3,
}

impl CaPhase {
    /// The phase's name in events and audit records.
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::TrustBoth => "trust_both",
            Self::SignNew => "sign_new",
            Self::RollingBack => "rolling_back",
        }
    }
}

/// The cluster's CA: one row, which an issuer publishes.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ca {
    /// Starts at 1, and is raised by each change except to the key shares.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// When the revision was last raised.
    #[prost(uint64, tag = "2")]
    pub changed_ms: u64,
    /// The phase of the rotation.
    #[prost(enumeration = "CaPhase", tag = "3")]
    pub phase: i32,
    /// When the phase began.
    #[prost(uint64, tag = "4")]
    pub phase_since_ms: u64,
    /// The established authority: the old one until a rotation is finished.
    #[prost(message, required, tag = "5")]
    pub current: CaAuthority,
    /// Its successor, during a rotation.
    #[prost(message, optional, tag = "6")]
    pub next: Option<CaAuthority>,
    /// The highest serial so far, including those of abandoned authorities.
    #[prost(uint64, tag = "7")]
    pub newest_serial: u64,
    /// Authorities with a lower serial are compromised.
    #[prost(uint64, tag = "8")]
    pub compromised_below: u64,
    /// The signed history, as `proto::identity::Authorities` encodes it.
    #[prost(bytes = "vec", tag = "9")]
    pub document: Vec<u8>,
}

impl Ca {
    /// The authority that signs new certificates.
    pub fn signing(&self) -> &CaAuthority {
        self.next.as_ref().filter(|_| self.phase() == CaPhase::SignNew).unwrap_or(&self.current)
    }

    /// The trusted authorities, oldest first.
    pub fn trusted(&self) -> impl Iterator<Item = &CaAuthority> {
        std::iter::once(&self.current).chain(&self.next)
    }

    /// The trusted authority with this serial.
    pub fn authority(&self, serial: u64) -> Option<&CaAuthority> {
        self.trusted().find(|authority| authority.serial == serial)
    }

    /// Returns true if the rotation waits for the customer's CA to sign the new authority.
    pub fn awaits_import(&self) -> bool {
        self.phase() == CaPhase::TrustBoth
            && self.current.imported.is_some()
            && self.next.as_ref().is_some_and(|next| next.imported.is_none())
    }
}

impl Row for Ca {
    const TABLE: Table = Table::Ca;

    const INDEX_TAG_LAST: u32 = 0;

    fn key(&self) -> Vec<u8> {
        Vec::new()
    }
}

/// One generation of the three intermediates.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CaAuthority {
    /// 0 for the cluster's first authority; each successor has a higher one.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// Its fingerprint, as users see it.
    #[prost(string, tag = "2")]
    pub fingerprint: String,
    /// The earliest expiry of the certificates that the cluster's own root has signed.
    #[prost(uint64, tag = "3")]
    pub own_expires_ms: u64,
    /// Certificates for the same keys from the customer's CA.
    #[prost(message, optional, tag = "4")]
    pub imported: Option<CaImported>,
    /// Its private keys, sealed once for each issuer.
    #[prost(message, repeated, tag = "5")]
    pub shares: Vec<KeyShare>,
}

impl CaAuthority {
    /// The earliest expiry of its own and its imported certificates.
    pub fn expires_ms(&self) -> u64 {
        self.imported.as_ref().map_or(u64::MAX, |imported| imported.expires_ms).min(self.own_expires_ms)
    }

    /// A broker's share.
    pub fn share(&self, node: u64) -> Option<&KeyShare> {
        self.shares.iter().find(|share| share.node == node)
    }

    /// The issuers that have published a sealing key, and have no share for it.
    pub fn lacking(&self, state: &State) -> Vec<Broker> {
        let lacks = |broker: &Broker| self.share(broker.node).is_none_or(|it| it.sealing_key != broker.sealing_key);
        state.rows::<Broker>().filter(Self::admits).filter(lacks).collect()
    }

    /// Returns true if the keys may be sealed for a broker.
    pub(crate) fn admits(broker: &Broker) -> bool {
        !broker.removed && broker.has(BrokerRole::Issuer) && !broker.sealing_key.is_empty()
    }
}

/// The certificates that a customer's CA has signed for an authority.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CaImported {
    /// The chains, as the issuer encodes them.
    #[prost(bytes = "vec", tag = "1")]
    pub certificates: Vec<u8>,
    /// The earliest expiry in those chains.
    #[prost(uint64, tag = "2")]
    pub expires_ms: u64,
    /// The name of the signing CA.
    #[prost(string, tag = "3")]
    pub signed_by: String,
}

/// Whether an authority's certificates are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorityStanding {
    /// They are accepted until the authority expires.
    Trusted {
        /// See [`CaAuthority::expires_ms`].
        expires_ms: u64,
    },
    /// A planned rotation or a rollback has dropped the authority.
    Retired,
    /// An emergency rotation has followed the authority.
    Compromised,
    /// The authority is newer than this state.
    Unknown,
}

/// The part of the [`Ca`] that each session needs, kept decoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CaStanding {
    revision: u64,
    newest_serial: u64,
    compromised_below: u64,
    /// Serial and expiry of each trusted authority.
    trusted: [Option<(u64, u64)>; 2],
}

impl From<Ca> for CaStanding {
    fn from(ca: Ca) -> Self {
        let trusted = [Some(&ca.current), ca.next.as_ref()].map(|it| it.map(|it| (it.serial, it.expires_ms())));
        let Ca { revision, newest_serial, compromised_below, .. } = ca;
        Self { revision, newest_serial, compromised_below, trusted }
    }
}

impl State {
    /// The CA, once it is published.
    pub fn ca(&self) -> Option<Ca> {
        self.row(&[])
    }

    /// The CA's revision; 0 until it is published.
    pub fn ca_revision(&self) -> u64 {
        self.ca_standing.revision
    }

    /// The standing of an authority. Until the CA is published, only handshakes check the first one's expiry.
    pub fn authority_standing(&self, serial: u64) -> AuthorityStanding {
        let ca = &self.ca_standing;
        match ca.trusted.into_iter().flatten().find(|(trusted, _)| *trusted == serial) {
            Some((_, expires_ms)) => AuthorityStanding::Trusted { expires_ms },
            None if serial > ca.newest_serial => AuthorityStanding::Unknown,
            None if ca.revision == 0 => AuthorityStanding::Trusted { expires_ms: u64::MAX },
            None if serial < ca.compromised_below => AuthorityStanding::Compromised,
            None => AuthorityStanding::Retired,
        }
    }
}
