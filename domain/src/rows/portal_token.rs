//! Tokens with which programs use web applications.

use super::{Maker, Row, User, WebApplication, Workload, by_id};
use crate::credential::CredentialKind;
use crate::id::Id;
use crate::policy::Principal;
use crate::state::{IndexKey, Shared, State, Table};

/// Lets a program act as a user or workload at one web application.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PortalToken {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// What it is for.
    #[prost(string, tag = "2")]
    pub name: String,
    /// SHA-256 of its secret.
    #[prost(bytes = "vec", tag = "3")]
    pub secret_sha256: Vec<u8>,
    /// The web application.
    #[prost(message, required, tag = "4")]
    pub application: Id,
    /// The user or workload.
    #[prost(message, required, tag = "5")]
    pub owner: Id,
    /// True if the owner is a workload.
    #[prost(bool, tag = "6")]
    pub is_for_workload: bool,
    /// The owner's generation when it was made.
    #[prost(uint64, tag = "7")]
    pub generation: u64,
    /// When it was made.
    #[prost(uint64, tag = "8")]
    pub created_ms: u64,
    /// When it expires.
    #[prost(uint64, tag = "9")]
    pub expires_ms: u64,
    /// The administrator who made it; none if its user did.
    #[prost(message, optional, tag = "10")]
    pub maker: Option<Maker>,
    /// The row is only kept so that further use of the token can be recorded.
    #[prost(bool, tag = "11")]
    pub revoked: bool,
}
by_id!(PortalToken, Table::PortalToken, |r| {
    let shared = [Shared::Owner(r.owner), Shared::Named(r.application)];
    let shared = shared.into_iter().chain(r.maker.is_some().then(created_by_administrators));
    shared.map(|key| IndexKey::Shared(key, r.id())).collect()
});

fn created_by_administrators() -> Shared {
    Shared::awaited("Maker", "")
}

impl PortalToken {
    /// Whose permissions apply.
    pub fn principal(&self) -> Principal {
        if self.is_for_workload { Principal::Workload(self.owner) } else { Principal::User(self.owner) }
    }

    /// Returns true if it can never be used again, whatever the time. A restore cannot bring back one that was revoked.
    pub fn is_void(&self, state: &State) -> bool {
        let generation = match self.is_for_workload {
            true => state.by_id::<Workload>(self.owner).filter(|row| !row.revoked).map(|row| row.generation),
            false => state.by_id::<User>(self.owner).filter(User::is_enabled).map(|row| row.generation),
        };
        self.revoked
            || generation != Some(self.generation)
            || self.id().epoch != state.position().epoch
            || state.by_id::<WebApplication>(self.application).is_none()
    }

    /// The administrator who created it, if it is suspended because they have left.
    pub fn departed_maker(&self, state: &State) -> Option<Maker> {
        state.departed_maker(CredentialKind::PortalToken, self.maker.clone())
    }

    /// Until when it can be used; 0 if it is void or suspended. A GitHub user's token is suspended while they are signed in nowhere.
    pub fn valid_until_ms(&self, state: &State) -> u64 {
        if self.is_void(state) || self.departed_maker(state).is_some() {
            return 0;
        }
        self.expires_ms.min(state.github_checks_until_ms(self.owner).unwrap_or(u64::MAX))
    }

    /// Returns true if it has expired or is void.
    pub fn has_ended(&self, state: &State, now_ms: u64) -> bool {
        self.expires_ms <= now_ms || self.is_void(state)
    }
}

impl State {
    /// The tokens that would work, had their creators not left.
    pub(crate) fn suspended_portal_tokens(&self) -> Vec<PortalToken> {
        let mut tokens: Vec<PortalToken> = self.sharing(&created_by_administrators());
        tokens.retain(|token| !token.has_ended(self, self.time_ms()) && token.departed_maker(self).is_some());
        tokens
    }

    /// The tokens of a user or workload that have not ended.
    pub fn portal_tokens_of(&self, owner: Id, now_ms: u64) -> Vec<PortalToken> {
        let mut tokens: Vec<PortalToken> = self.sharing(&Shared::Owner(owner));
        tokens.retain(|token| !token.has_ended(self, now_ms));
        tokens
    }
}
