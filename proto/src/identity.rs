//! The identity of TLS peers: SPIFFE IDs, the cluster's trust anchors, and the one function that turns presented
//! certificates into a [`Peer`].
//!
//! **Invariant:** an ID is read only from the first certificate (whose key the handshake has proven), only after
//! verifying it, and only from its single URI name.
//! **Invariant:** each kind has one anchor per trusted authority; a leaf signed by one intermediate is never accepted in
//! another's role, and nothing above the intermediates is an anchor.
//! This module does not check revocation: after a handshake, the caller looks up ID and serial number in the state.

mod anchors;
mod authority;
mod history;
mod peer;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod trust;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

pub(crate) use anchors::certificate_pem;
pub use anchors::{Anchors, Pin, Role, chain_pem};
pub(crate) use authority::is_signed_by;
pub use authority::{Authority, Succession, authority_name, authority_of, leads_to};
pub use history::{
    AUTHORITIES_BYTES_MAX, AUTHORITIES_FILE, AUTHORITIES_MAX, AUTHORITIES_PATH, Authorities, History, Phase, Standing,
};
pub use peer::{BACKDATE_MS, PEER_CHAIN_MAX, Peer, leaf_validity_ms, peer, peer_under, sha256, spki_sha256};
pub(crate) use peer::{Check, Issuers, Usage, refused, verify};
pub use trust::Update;

/// Maximum length of a SPIFFE ID in bytes.
pub const SPIFFE_ID_BYTES_MAX: usize = 255;

const SCHEME: &str = "spiffe://";

/// The reason why a certificate, an ID or an anchor was rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Not `spiffe://<trust domain>/<kind>/<id>`.
    #[error("not a valid Selvedge SPIFFE ID: {0}")]
    SpiffeId(&'static str),
    /// The peer presented no certificate, or the handshake is not complete.
    #[error("peer has not presented a certificate")]
    NoCertificate,
    /// The peer presented more certificates than any honest peer sends.
    #[error("peer presented {count} certificates, the limit is {PEER_CHAIN_MAX}")]
    ChainTooLong {
        /// Number of certificates presented.
        count: usize,
    },
    /// The certificate cannot be parsed.
    #[error("malformed certificate: {0}")]
    Malformed(&'static str),
    /// The certificate does not verify to the anchor of any allowed kind.
    #[error("certificate {}", crate::cause::certificate_problem(.0))]
    NotTrusted(webpki::Error),
    /// No presented certificate has the pinned key.
    #[error("certificate does not match the cluster fingerprint: check the address and the fingerprint")]
    PinMismatch,
    /// The certificate has expired.
    #[error("certificate {}", crate::cause::expired(*.ago_s))]
    Expired {
        /// Seconds since it expired.
        ago_s: u64,
    },
    /// The certificate is not valid yet.
    #[error("certificate {}", crate::cause::not_yet_valid(*.wait_s))]
    NotYetValid {
        /// Seconds until it becomes valid.
        wait_s: u64,
    },
    /// The leaf has no URI name. Common names are ignored.
    #[error("certificate has no URI name")]
    NoUriName,
    /// The leaf has more than one URI name.
    #[error("certificate has more than one URI name")]
    ManyUriNames,
    /// The ID belongs to another trust domain.
    #[error("certificate belongs to another trust domain")]
    ForeignTrustDomain,
    /// This endpoint does not accept the ID's kind, or the issuer may not sign that kind.
    #[error("certificates of kind `{0}` are not accepted here")]
    WrongKind(Kind),
    /// The peer is authenticated, but is not the expected one.
    #[error("peer is `{found}`, expected `{expected}`")]
    UnexpectedPeer {
        /// The expected ID.
        expected: Box<SpiffeId>,
        /// The peer's ID.
        found: Box<SpiffeId>,
    },
    /// The trust anchors are invalid.
    #[error("invalid trust anchors: {0}")]
    Anchors(&'static str),
    /// The history of authorities is inconsistent, or does not fit what this machine trusts.
    #[error("invalid certificate authority (CA) history: {0}")]
    Authorities(&'static str),
    /// No trusted root key has named this successor. The message omits its pin, which anybody could have sent.
    #[error("the new certificate authority (CA) was not signed with a root key that this machine trusts")]
    Unendorsed(Pin),
    /// The leaf's authority was dropped.
    #[error("certificate is from a certificate authority (CA) that has been replaced")]
    Retired,
    /// The leaf's authority has expired.
    #[error("the cluster's certificate authority (CA) has expired; an administrator must run `selvedge ca renew`")]
    AuthorityExpired,
    /// The pin is not 64 hexadecimal digits.
    #[error("invalid cluster fingerprint: expected 64 hexadecimal digits")]
    Pin,
}

/// The kind of a certificate's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A member of the cluster.
    Broker,
    /// Signs certificates.
    Issuer,
    /// Runs next to applications and dials out.
    Connector,
    /// Runs on a user's machine.
    Client,
    /// A service that opens connections itself.
    Workload,
    /// Forwards the connections of a network's workloads.
    Gateway,
    /// Acts for the processes on a host.
    Agent,
    /// A portal, which acts for users who have only a browser.
    Web,
}

impl Kind {
    /// All kinds, in order of declaration.
    pub const ALL: [Kind; 8] = [
        Kind::Broker,
        Kind::Issuer,
        Kind::Connector,
        Kind::Client,
        Kind::Workload,
        Kind::Gateway,
        Kind::Agent,
        Kind::Web,
    ];

    /// The name of the kind in an ID.
    pub const fn as_str(self) -> &'static str {
        match self {
            Kind::Broker => "broker",
            Kind::Issuer => "issuer",
            Kind::Connector => "connector",
            Kind::Client => "client",
            Kind::Workload => "workload",
            Kind::Gateway => "gateway",
            Kind::Agent => "agent",
            Kind::Web => "web",
        }
    }

    /// The only intermediate that signs this kind.
    pub const fn role(self) -> Role {
        match self {
            Kind::Broker | Kind::Issuer => Role::Brokers,
            Kind::Connector | Kind::Gateway | Kind::Agent => Role::Connectors,
            Kind::Client | Kind::Workload | Kind::Web => Role::Clients,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Kind {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Kind::ALL.into_iter().find(|kind| kind.as_str() == text).ok_or(Error::SpiffeId("unknown kind"))
    }
}

/// `spiffe://<trust domain>/<kind>/<id>`.
///
/// **Shape**: the trust domain consists of `[a-z0-9._-]`, the ID of `[a-z0-9.-]`; neither is empty, `.` or `..`; at
/// most [`SPIFFE_ID_BYTES_MAX`] bytes in total. Parsing is exact: formatting yields the same bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpiffeId {
    trust_domain: String,
    kind: Kind,
    id: String,
}

impl SpiffeId {
    /// Creates an ID from its parts.
    ///
    /// **Errors**: [`Error::SpiffeId`] if a part contains an invalid character or the result is too long.
    pub fn new(trust_domain: &str, kind: Kind, id: &str) -> Result<Self, Error> {
        check_trust_domain(trust_domain)?;
        check_segment(id, |b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-'))?;
        let length = SCHEME.len() + trust_domain.len() + kind.as_str().len() + id.len() + 2;
        if length > SPIFFE_ID_BYTES_MAX {
            return Err(Error::SpiffeId("longer than 255 bytes"));
        }
        Ok(SpiffeId { trust_domain: trust_domain.to_owned(), kind, id: id.to_owned() })
    }

    /// The trust domain.
    pub fn trust_domain(&self) -> &str {
        &self.trust_domain
    }

    /// The kind.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The last segment, which is unique within the kind.
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}/{}", self.trust_domain, self.kind, self.id)
    }
}

impl FromStr for SpiffeId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text.len() > SPIFFE_ID_BYTES_MAX {
            return Err(Error::SpiffeId("longer than 255 bytes"));
        }
        let rest = text.strip_prefix(SCHEME).ok_or(Error::SpiffeId("must start with `spiffe://`"))?;
        let mut parts = rest.split('/');
        let (Some(trust_domain), Some(kind), Some(id), None) = (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(Error::SpiffeId("must have exactly a trust domain, a kind and an ID"));
        };
        SpiffeId::new(trust_domain, kind.parse()?, id)
    }
}

impl Serialize for SpiffeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for SpiffeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

/// Checks the characters of a trust domain. `cluster init` calls this before fixing the trust domain permanently.
///
/// **Errors**: [`Error::SpiffeId`].
pub fn check_trust_domain(text: &str) -> Result<(), Error> {
    check_segment(text, |b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_'))
}

fn check_segment(text: &str, allowed: impl Fn(u8) -> bool) -> Result<(), Error> {
    if text.is_empty() {
        return Err(Error::SpiffeId("empty segment"));
    }
    if text == "." || text == ".." {
        return Err(Error::SpiffeId("relative segment"));
    }
    if !text.bytes().all(allowed) {
        return Err(Error::SpiffeId("invalid character"));
    }
    Ok(())
}
