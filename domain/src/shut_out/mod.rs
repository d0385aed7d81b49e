//! Shut-outs: orders to take a user's or device's access away, which a broker accepts without a quorum and holds until the
//! leader has answered them.
//!
//! **Invariant:** a shut-out only removes access, and contains no credential.
//! **Invariant:** it is dropped only if the leader has answered it, a later state already keeps its subject out, or somebody who
//! may has enabled the subject since. Enabling counts even if it changed nothing.

mod held;

use serde::{Deserialize, Serialize};

use crate::command::{Actor, ActorKind, Rejected, RejectedCode};
use crate::rows::{AdminRole, Bar, Device, LastWrite, Login, Suspension, SuspensionOutcome, Token, User};
use crate::{Id, Permission, State};
pub use held::{Added, HELD_PER_CREDENTIAL_MAX, Held};

/// Users and devices that can be suspended in a week.
pub const SUSPENSIONS_MAX: usize = 10_000;
/// Longest text in a shut-out.
pub(crate) const TEXT_BYTES_MAX: usize = 1_024;

/// What was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Order {
    /// A directory deactivates or deletes a user.
    Deactivate = 0,
    /// An administrator disables a user.
    DisableUser = 1,
    /// An administrator disables a device.
    DisableDevice = 2,
    /// An administrator revokes a device. Only a quorum that sees the credential makes that permanent.
    RevokeDevice = 3,
}

impl Order {
    /// `user` or `device`.
    pub fn kind(self) -> &'static str {
        match self {
            Self::Deactivate | Self::DisableUser => "user",
            Self::DisableDevice | Self::RevokeDevice => "device",
        }
    }
}

/// One order about one user or device.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct ShutOut {
    /// The user or device.
    #[prost(message, required, tag = "1")]
    pub subject: Id,
    /// What was asked for.
    #[prost(enumeration = "Order", tag = "2")]
    pub order: i32,
    /// When: later than everything in the state of the broker that accepted it.
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
    /// Node ID of that broker.
    #[prost(uint64, tag = "4")]
    pub broker: u64,
    /// Who asked.
    #[prost(message, required, tag = "5")]
    pub by: Orderer,
    /// The subject's name; empty if that broker did not know the subject yet.
    #[prost(string, tag = "6")]
    pub name: String,
    /// A user's directory. With the name and `externalId`, it finds a user who was deleted and pushed again meanwhile.
    #[prost(message, optional, tag = "7")]
    pub directory: Option<Id>,
    /// A user's `externalId`.
    #[prost(string, tag = "8")]
    pub external_id: String,
}

/// The credential that ordered a shut-out, without its secret.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub struct Orderer {
    /// As in [`Actor`].
    #[prost(enumeration = "ActorKind", tag = "1")]
    pub kind: i32,
    /// As in [`Actor`].
    #[prost(message, required, tag = "2")]
    pub id: Id,
    /// As in [`Actor`]; for a sign-in, that of its user.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// When it expires; 0 for never.
    #[prost(uint64, tag = "4")]
    pub expires_ms: u64,
    /// The role that is needed to undo an administrator's order.
    #[prost(enumeration = "AdminRole", tag = "5")]
    pub rank: i32,
    /// The actor of its audit records, such as `directory/1-7`.
    #[prost(string, tag = "6")]
    pub label: String,
    /// Name of the directory, token or administrator.
    #[prost(string, tag = "7")]
    pub name: String,
    /// The user of a sign-in, whose row is deleted once it has expired.
    #[prost(message, optional, tag = "8")]
    pub user: Option<Id>,
}

impl Orderer {
    /// Describes an actor as of a state.
    pub fn new(state: &State, actor: &Actor, label: String, name: String) -> Self {
        let id = actor.id.unwrap_or_default();
        let login = state.by_id::<Login>(id);
        let token_ms = state.by_id::<Token>(id).map(|token| token.expires_ms);
        let expires_ms = token_ms.or(login.as_ref().map(|login| login.expires_ms));
        // The last owner's token outlives its expiry.
        let expires_ms = expires_ms.filter(|expires_ms| *expires_ms > state.time_ms()).unwrap_or(0);
        let rank = state.rank_of(actor) as i32;
        let (user, generation) = login.map_or((None, actor.generation), |login| (login.user, login.user_generation));
        Self { kind: actor.kind as i32, id, generation, expires_ms, rank, label, name, user }
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.expires_ms)
    }

    /// Returns true if the credential may give an order, or could if it had not expired.
    fn may(&self, state: &State, order: Order) -> bool {
        let permission = match order {
            Order::Deactivate => return state.directory_generation(self.id) == Some(self.generation),
            Order::DisableUser | Order::DisableDevice => Permission::Disable,
            Order::RevokeDevice => Permission::Manage,
        };
        let actor = Actor { kind: self.kind(), id: Some(self.id), generation: self.generation };
        let token_may = |token: Token| !token.revoked && token.role().permits(permission);
        let user_may = |user: User| {
            user.is_enabled()
                && user.generation == self.generation
                && state.roles_of(&user).any(|role| role.permits(permission))
        };
        let is_permitted = match self.user {
            _ if !self.has_expired(state.time_ms()) => state.need(&actor, permission).is_ok(),
            Some(user) => state.by_id(user).is_some_and(user_may),
            None => state.by_id(self.id).is_some_and(token_may),
        };
        is_permitted && state.suspending_maker(&actor).is_none()
    }
}

impl ShutOut {
    /// Checks an order against a broker's last state.
    ///
    /// **Errors** if the credential may not give it, or the subject is unknown or the last owner.
    pub fn accept(
        state: &State,
        now_ms: u64,
        broker: u64,
        by: Orderer,
        order: Order,
        subject: Id,
    ) -> Result<Self, Rejected> {
        if by.has_expired(now_ms) || !by.may(state, order) {
            return Err(Rejected::new(RejectedCode::Forbidden, "permission denied"));
        }
        let at_ms = state.time_after(now_ms);
        let mut shut_out = Self { subject, order: order as i32, at_ms, broker, by, ..Self::default() };
        let not_found = || Rejected::new(RejectedCode::NotFound, format!("{} `{subject}` not found", order.kind()));
        if matches!(order, Order::DisableDevice | Order::RevokeDevice) {
            shut_out.name = state.by_id::<Device>(subject).ok_or_else(not_found)?.name;
        } else if let Some(user) = shut_out.user(state) {
            if state.are_last_owners(&[subject]) {
                return Err(Rejected::new(
                    RejectedCode::Conflict,
                    "the last owner cannot be shut out without a quorum",
                ));
            }
            shut_out.directory = user.directory;
            shut_out.name = user.user_name;
            if user.external_id.len() <= TEXT_BYTES_MAX {
                shut_out.external_id = user.external_id;
            }
        } else if order != Order::Deactivate || subject <= state.position() {
            return Err(not_found());
        }
        Ok(shut_out)
    }

    /// Returns true if a broker that has this state no longer needs to hold it.
    pub fn is_settled(&self, state: &State) -> bool {
        self.outcome(state).is_some() || self.is_moot(state)
    }

    /// The leader's answer to it, or to a later order of the same credential.
    pub fn outcome(&self, state: &State) -> Option<SuspensionOutcome> {
        let answers = state.by_id::<Suspension>(self.subject)?.answers;
        let covers = |other: &Self| other.key() == self.key() && other.at_ms >= self.at_ms;
        answers.iter().find(|answer| covers(&answer.shut_out)).map(|answer| answer.outcome())
    }

    /// Returns true if there is nothing left to do. A state from before the order may lack a later enabling.
    pub(crate) fn is_moot(&self, state: &State) -> bool {
        self.is_overruled(state) || (state.time_ms() >= self.at_ms && self.is_in_force(state))
    }

    /// Returns true if the state keeps the subject out at least as firmly.
    pub fn is_in_force(&self, state: &State) -> bool {
        let is_firm = |disabled: bool, by: AdminRole| disabled && by.includes(self.by.rank());
        match self.order() {
            Order::Deactivate => self.user(state).is_none_or(|user| !user.active),
            Order::DisableUser => match self.user(state) {
                Some(user) => is_firm(user.disabled, user.disabled_by()),
                None => state.by_id::<Bar>(self.subject).is_some_and(|bar| !bar.is_only_date),
            },
            Order::DisableDevice | Order::RevokeDevice => {
                let device = state.by_id::<Device>(self.subject);
                device.is_none_or(|device| device.revoked || is_firm(device.disabled, device.disabled_by()))
            }
        }
    }

    /// A directory undoes only its own orders, and an administrator only those that they could undo with a quorum.
    fn is_overruled(&self, state: &State) -> bool {
        let last = state.by_id::<LastWrite>(self.subject).unwrap_or_default();
        let is_enabled_by = |rank| last.enabled_ms >= self.at_ms && last.enabled_by().includes(rank);
        match self.order() {
            Order::Deactivate => last.activated_ms >= self.at_ms || is_enabled_by(AdminRole::Admin),
            _ => is_enabled_by(self.by.rank()),
        }
    }

    /// What the leader answers. A credential that has merely expired during the outage still counts.
    pub(crate) fn judge(&self, state: &State) -> SuspensionOutcome {
        if !self.by.may(state, self.order()) {
            SuspensionOutcome::CredentialRevoked
        } else if state.are_last_owners(&[self.subject]) {
            SuspensionOutcome::LastOwner
        } else {
            SuspensionOutcome::Suspended
        }
    }

    /// The subject, if it is a user. For a directory, other directories' users do not exist.
    pub(crate) fn user(&self, state: &State) -> Option<User> {
        let user = state.by_id::<User>(self.subject)?;
        (self.order() != Order::Deactivate || user.directory == Some(self.by.id)).then_some(user)
    }

    /// A later order replaces an earlier one with the same key. It has the credential, so that a revoked one replaces no other.
    pub(crate) fn key(&self) -> (Id, u64, Id, Order) {
        (self.by.id, self.by.generation, self.subject, self.order())
    }

    /// The subject for people, such as ``user `ann` ``.
    pub fn described(&self) -> String {
        let name = if self.name.is_empty() { &self.subject.to_string() } else { &self.name };
        format!("{} `{name}`", self.order().kind())
    }
}

impl Suspension {
    /// The refused shut-outs whose subject still has access, and has not been enabled on purpose.
    pub fn open_refusals(&self, state: &State) -> impl Iterator<Item = &crate::rows::SuspensionAnswer> {
        let refused = self.answers.iter().filter(|answer| answer.outcome() != SuspensionOutcome::Suspended);
        refused.filter(|answer| !answer.shut_out.is_overruled(state) && !answer.shut_out.is_in_force(state))
    }
}

impl State {
    /// A time for something that happens now, later than everything in this state even if the clock is behind.
    pub fn time_after(&self, now_ms: u64) -> u64 {
        now_ms.max(self.time_ms() + 1)
    }
}
