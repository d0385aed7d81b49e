//! Credentials: secrets that callers present and the log stores only as hashes, and the actors they identify.
//!
//! **Invariant:** a secret is never in a command, an event or a row; it travels beside the command, from the broker
//! that received the request to the leader.

mod list;

pub use list::{CredentialKind, Issued};

use crate::command::Actor;
use crate::rows::{EnrolKey, Login, Token};
use crate::sha256;
use crate::state::{IndexKey, State};

/// A secret presented by a caller. Prints as `***`.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential(String);

impl Credential {
    /// Wraps the full text of a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text, only for sending it over the wire.
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// SHA-256 of the text, as stored in the log.
    pub fn sha256(&self) -> [u8; 32] {
        sha256(&[self.0.as_bytes()])
    }

    /// The actor that the secret identifies in this state: a valid administrator token, a login, a directory, or
    /// an enrolment secret (whether that is still valid is decided when it is used).
    pub fn actor(&self, state: &State) -> Option<Actor> {
        let hash = self.sha256();
        if let Some(token) = state.find::<Token>(IndexKey::secret(&hash)).filter(|token| state.is_valid(token)) {
            return Some(Actor::token(token.id(), token.generation));
        }
        if let Some((id, generation)) = state.directory_with(&hash) {
            return Some(Actor::directory(id, generation));
        }
        if let Some(login) = state.find::<Login>(IndexKey::secret(&hash)).filter(|login| state.user_in(login).is_some())
        {
            return Some(Actor::login(login.id()));
        }
        state.find::<EnrolKey>(IndexKey::secret(&hash)).map(|key| Actor::enrolment(key.id()))
    }
}

impl std::fmt::Debug for Credential {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// Who requests a change, with the proof that the leader needs.
#[derive(Clone, Debug)]
pub struct Asker {
    /// The actor, as recorded in the log.
    pub actor: Actor,
    /// The credential presented. None for brokers, and at the first start, which no other broker may propose.
    pub credential: Option<Credential>,
}

impl Asker {
    /// This broker, on its own behalf.
    pub const BROKER: Self = Self { actor: Actor::BROKER, credential: None };
    /// A local operator on the machine, at the first start.
    pub const BOOTSTRAP: Self = Self { actor: Actor::BOOTSTRAP, credential: None };

    /// The holder of this credential.
    pub fn holder(actor: Actor, credential: Credential) -> Self {
        Self { actor, credential: Some(credential) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_credential_prints_as_stars() {
        let asker = Asker::holder(Actor::BROKER, Credential::new("svt_secret"));
        assert!(!format!("{asker:?}").contains("svt_"), "{asker:?}");
    }
}
