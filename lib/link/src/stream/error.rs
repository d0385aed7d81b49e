//! Failures of a control stream.

use std::io;

use selvedge_proto::identity::Kind;
use selvedge_proto::{cause, identity, tls};

use crate::end::{End, PROTOCOL};
use crate::rejection::Rejection;
use crate::selection::Failure;

/// Why a control stream could not be opened, or ended.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The TCP connection failed.
    #[error("cannot connect: {}", cause::describe(.0))]
    Connect(#[source] io::Error),
    /// The TLS handshake failed. The edge closes connections that it does not recognise without an answer.
    #[error("TLS handshake failed: {}", cause::describe(.0))]
    Handshake(#[source] io::Error),
    /// Timed out waiting for the broker.
    #[error("timed out waiting for the broker")]
    Silent,
    /// The broker list has an invalid host name.
    #[error("`{0}` is not a valid server name")]
    Host(String),
    /// An identity is invalid.
    #[error(transparent)]
    Identity(#[from] identity::Error),
    /// TLS setup failed.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// The HTTP/2 connection failed.
    #[error("HTTP/2 connection failed: {}", cause::describe(.0))]
    Transport(#[from] tonic::transport::Error),
    /// The broker ended the call with a status.
    #[error("request to the broker failed: {}", cause::describe(.0))]
    Status(#[source] Box<tonic::Status>),
    /// The broker violated the protocol.
    #[error("the broker violated the protocol: {0}")]
    Protocol(&'static str),
    /// The broker does not support this build's protocol version.
    #[error("the broker supports protocol versions {min} to {max}, this build supports {}: upgrade", PROTOCOL.1)]
    Upgrade {
        /// Lowest version supported.
        min: u32,
        /// Highest version supported.
        max: u32,
    },
    /// The broker's log is behind the position that an issuer has signed, or of an earlier epoch.
    #[error("the broker's state is out of date, or predates a restore")]
    Behind,
    /// Brokers turn this end's identity away.
    #[error("{}", why.explain(*kind))]
    Rejected {
        /// Kind of this end.
        kind: Kind,
        /// The reason.
        why: Rejection,
    },
    /// The stream has ended.
    #[error("the connection to the broker was closed")]
    Closed,
    /// Too many requests are pending, or the send queue is full.
    #[error("too many pending requests to the broker")]
    Busy,
    /// A renewed certificate was refused, or does not verify.
    #[error("renewal failed: {0}")]
    Renewal(String),
}

impl Error {
    /// What this means for the next attempt.
    pub(crate) fn failure(&self) -> Failure {
        use io::ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, NetworkUnreachable, TimedOut};
        match self {
            Self::Connect(error) => match error.kind() {
                TimedOut | HostUnreachable | NetworkUnreachable => Failure::Unreachable,
                ConnectionRefused | ConnectionReset => Failure::Refused,
                _ => Failure::Offline,
            },
            Self::Handshake(_) => Failure::Refused,
            Self::Silent => Failure::Silent,
            Self::Rejected { .. } => Failure::Rejected,
            _ => Failure::Closed,
        }
    }
}

impl From<tonic::Status> for Error {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

/// The error for a reason that a broker gives, if retrying does not remove it.
pub(super) fn rejected(end: &End, reason: &str) -> Option<Error> {
    Rejection::parse(reason).map(|why| Error::Rejected { kind: end.spiffe.kind(), why })
}
