//! Commands: changes proposed to the log, and their outcomes.
//!
//! **Invariant:** a build never ignores a part of a command that it does not recognise: it rejects the bytes instead.
//!
//! Commands are protobuf messages, so field numbers are permanent. A new kind is a variant of [`Body`], a new field a
//! line in its message. Both are refused until the cluster has the version that [`Body::since_version`] returns.

mod access;
mod account;
mod address;
mod agent;
mod alert;
mod approval;
mod body;
mod ca;
mod checkpoint;
mod cluster;
mod configuration;
mod end_date;
mod github;
mod join;
mod location;
mod login;
mod names;
mod offline;
mod outcome;
mod people;
mod phone;
mod portal;
mod provisioning;
mod readmission;
mod record;
mod rescue;
mod secret;
mod session;
mod sighting;
mod sync;
#[cfg(test)]
mod tests;
mod theft;
mod update;
mod web_certificate;

use prost::Message as _;

use crate::id::Id;

pub use access::*;
pub use account::*;
pub use address::*;
pub use agent::*;
pub use alert::*;
pub use approval::*;
pub use body::Body;
pub use ca::*;
pub use checkpoint::*;
pub use cluster::*;
pub use configuration::*;
pub use end_date::*;
pub use github::*;
pub use join::*;
pub use location::{DnsAnswer, Locate};
pub use login::*;
pub use names::*;
pub use offline::*;
pub use outcome::{Outcome, Rejected, RejectedCode};
pub use people::*;
pub use phone::*;
pub use portal::*;
pub use provisioning::*;
pub use readmission::*;
pub use record::*;
pub use rescue::*;
pub use secret::*;
pub use session::*;
pub use sighting::*;
pub use sync::*;
pub use theft::*;
pub use update::*;
pub use web_certificate::*;

/// Maximum size of an encoded command, in bytes.
pub const COMMAND_BYTES_MAX: usize = 8 << 20;
/// First byte of an encoded command.
const PROTOBUF: u8 = 3;

/// A proposed change.
#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    /// Who requested it.
    pub actor: Actor,
    /// Node ID of the proposing broker.
    pub proposer: u64,
    /// Makes retries safe.
    pub dedupe: Option<Dedupe>,
    /// The requested change.
    pub body: Body,
}

impl Command {
    /// Creates a command from its parts.
    pub fn new(actor: Actor, proposer: u64, dedupe: Option<Dedupe>, body: Body) -> Self {
        Self { actor, proposer, dedupe, body }
    }

    /// Encodes the command.
    pub fn encode(&self) -> Vec<u8> {
        let head = Stored {
            actor: self.actor.kind as i32,
            actor_id: self.actor.id,
            actor_generation: self.actor.generation,
            proposer: self.proposer,
            dedupe: self.dedupe.clone(),
            body: None,
        };
        let mut bytes = Vec::with_capacity(1 + head.encoded_len() + self.body.encoded_len());
        bytes.push(PROTOBUF);
        head.encode(&mut bytes).expect("writing to a vector cannot fail");
        self.body.encode(&mut bytes);
        bytes
    }

    /// Decodes what [`Command::encode`] returns. Old logs need [`crate::migrate::stored_command`].
    ///
    /// **Errors** if the bytes are not a command, or contain something that this build does not recognise.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match bytes.split_first() {
            Some((&PROTOBUF, body)) => {
                let stored = Stored::decode(body).map_err(|_| DecodeError::Malformed)?;
                // The decoder skips unknown fields, so they are missing when the command is encoded again.
                if stored.encode_to_vec() != body {
                    return Err(DecodeError::Unknown);
                }
                let key = stored.dedupe.as_ref().and_then(|dedupe| dedupe.idempotency.as_ref());
                if key.is_some_and(|key| key.len() != 32) {
                    return Err(DecodeError::Malformed);
                }
                Ok(Self {
                    actor: Actor {
                        kind: ActorKind::try_from(stored.actor).map_err(|_| DecodeError::Unknown)?,
                        id: stored.actor_id,
                        generation: stored.actor_generation,
                    },
                    proposer: stored.proposer,
                    dedupe: stored.dedupe,
                    body: stored.body.ok_or(DecodeError::Unknown)?,
                })
            }
            Some((&layout, _)) => Err(DecodeError::Layout(layout)),
            None => Err(DecodeError::Malformed),
        }
    }
}

/// Stored bytes that this build cannot decode as a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Written in a layout that this build does not support.
    #[error("this build does not support command layout {0}")]
    Layout(u8),
    /// Contains a kind or field that this build does not recognise.
    #[error("the command has a kind or field that this build does not recognise")]
    Unknown,
    /// Not a command.
    #[error("malformed command")]
    Malformed,
}

/// A command in its protobuf layout.
#[derive(Clone, PartialEq, prost::Message)]
struct Stored {
    #[prost(enumeration = "ActorKind", tag = "1")]
    actor: i32,
    #[prost(message, optional, tag = "2")]
    actor_id: Option<Id>,
    #[prost(uint64, tag = "3")]
    actor_generation: u64,
    #[prost(uint64, tag = "4")]
    proposer: u64,
    #[prost(message, optional, tag = "5")]
    dedupe: Option<Dedupe>,
    #[cfg_attr(
        not(feature = "next"),
        prost(
            oneof = "Body",
            tags = "101, 100, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 47, 48, 49, 50, 51, 52, 53, 54, 55, 56, 57, 58, 59, 60, 61, 62, 63, 64, 65, 66, 67, 68, 69, 70, 71, 72, 73, 74, 75, 76, 77, 78, 79, 80, 81, 82, 83, 84, 85, 86, 87, 88, 92, 93, 185, 120, 190, 89, 90, 110, 130, 140, 141, 150, 151, 160, 161, 170, 171, 172, 200, 201, 202, 203, 204, 205, 206, 207, 208, 209, 210, 211, 212"
        )
    )]
    #[cfg_attr(
        feature = "next",
        prost(
            oneof = "Body",
            tags = "101, 100, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 47, 48, 49, 50, 51, 52, 53, 54, 55, 56, 57, 58, 59, 60, 61, 62, 63, 64, 65, 66, 67, 68, 69, 70, 71, 72, 73, 74, 75, 76, 77, 78, 79, 80, 81, 82, 83, 84, 85, 86, 87, 88, 92, 93, 185, 120, 190, 89, 90, 1000, 110, 130, 140, 141, 150, 151, 160, 161, 170, 171, 172, 200, 201, 202, 203, 204, 205, 206, 207, 208, 209, 210, 211, 212"
        )
    )]
    body: Option<Body>,
}

/// Who requested a command. `decide` checks permissions and generation against the state that it decides on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Actor {
    /// Kind.
    pub kind: ActorKind,
    /// Token, directory, enrolment secret or login; none for brokers and bootstrap.
    pub id: Option<Id>,
    /// Generation of the verified credential.
    pub generation: u64,
}

impl Actor {
    /// A broker acting on its own behalf (availability, cursors, membership, ticks).
    pub const BROKER: Self = Self { kind: ActorKind::Broker, id: None, generation: 0 };
    /// A local operator on the machine, at `cluster init`.
    pub const BOOTSTRAP: Self = Self { kind: ActorKind::Bootstrap, id: None, generation: 0 };

    /// An administrator token.
    pub fn token(id: Id, generation: u64) -> Self {
        Self { kind: ActorKind::Token, id: Some(id), generation }
    }

    /// A directory's SCIM token.
    pub fn directory(id: Id, generation: u64) -> Self {
        Self { kind: ActorKind::Directory, id: Some(id), generation }
    }

    /// An administrator who is logged in.
    pub fn login(id: Id) -> Self {
        Self { kind: ActorKind::Login, id: Some(id), generation: 0 }
    }

    /// An enrolment secret.
    pub fn enrolment(id: Id) -> Self {
        Self { kind: ActorKind::Enrolment, id: Some(id), generation: 0 }
    }
}

/// Actor kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ActorKind {
    /// The proposing broker, on its own behalf.
    Broker = 1,
    /// An administrator token.
    Token = 2,
    /// A directory's token.
    Directory = 3,
    /// A local operator on the machine, at `cluster init`.
    Bootstrap = 4,
    /// An enrolment secret.
    Enrolment = 5,
    /// An administrator who is logged in.
    Login = 6,
}

/// Identifies a registered client's request, so that it is applied only once.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Dedupe {
    /// The registered client.
    #[prost(message, required, tag = "1")]
    pub client: Id,
    /// The client's request counter, starting at 1.
    #[prost(uint64, tag = "2")]
    pub seq: u64,
    /// The client has received every outcome below this number.
    #[prost(uint64, tag = "3")]
    pub acked_below: u64,
    /// SHA-256 of caller and `Idempotency-Key`, if the caller sent one.
    #[prost(bytes = "vec", optional, tag = "4")]
    pub idempotency: Option<Vec<u8>>,
}
