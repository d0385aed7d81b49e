//! What administrators may do: each role is a set of permissions.

use crate::command::{Actor, ActorKind, Rejected, RejectedCode};
use crate::id::Id;
use crate::rows::{Account, AdminRole, Login, Maker, Token, User};
use crate::state::State;

/// Something that an administrator may be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Read everything except secrets, and explain decisions.
    Read,
    /// List enrolment secrets, without the secrets themselves.
    ListKeys,
    /// Create and revoke one-time codes and provisioning keys.
    Enrol,
    /// Disable and re-enable users and devices.
    Disable,
    /// Report facts about devices.
    Report,
    /// Change policies, identities and the operation of brokers.
    Manage,
    /// Create and revoke administrators, and change the cluster.
    Own,
    /// Manage applications and policies within a [`Scope`](crate::scope::Scope).
    Lead,
}

impl AdminRole {
    /// The roles that a token or a group can be given.
    pub const ALL: [Self; 6] =
        [Self::Auditor, Self::Helpdesk, Self::Enroller, Self::Reporter, Self::Admin, Self::Owner];

    /// The role's name, as users write it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified => "none",
            Self::Auditor => "auditor",
            Self::Admin => "admin",
            Self::Owner => "owner",
            Self::Enroller => "enroller",
            Self::Helpdesk => "helpdesk",
            Self::Reporter => "reporter",
            Self::Lead => "lead",
        }
    }

    pub(crate) fn permissions(self) -> &'static [Permission] {
        use Permission::{Disable, Enrol, Lead, ListKeys, Manage, Own, Read, Report};
        match self {
            Self::Unspecified => &[],
            Self::Auditor => &[Read, ListKeys],
            Self::Helpdesk => &[Read, ListKeys, Disable],
            Self::Enroller => &[ListKeys, Enrol],
            Self::Reporter => &[Report],
            Self::Lead => &[Lead],
            Self::Admin => &[Read, ListKeys, Enrol, Disable, Report, Manage, Lead],
            Self::Owner => &[Read, ListKeys, Enrol, Disable, Report, Manage, Own, Lead],
        }
    }

    /// Returns true if the role has every permission of another.
    pub(crate) fn includes(self, other: Self) -> bool {
        other.permissions().iter().all(|permission| self.permits(*permission))
    }

    /// Returns true if the role includes a permission.
    pub fn permits(self, permission: Permission) -> bool {
        self.permissions().contains(&permission)
    }
}

impl State {
    /// Checks that an actor is an administrator with this permission.
    ///
    /// **Errors** with the reason if not.
    pub fn need(&self, actor: &Actor, permission: Permission) -> Result<(), Rejected> {
        self.need_unsuspended(actor, permission)?;
        // Enabling the only owner takes these.
        let is_rescue =
            |maker: &Maker| matches!(permission, Permission::Read | Permission::Disable) && self.is_only_owner(maker);
        self.suspending_maker(actor).filter(|maker| !is_rescue(maker)).map_or(Ok(()), |maker| Err(maker.suspension()))
    }

    /// The same, as if no token were suspended.
    pub(crate) fn need_unsuspended(&self, actor: &Actor, permission: Permission) -> Result<(), Rejected> {
        let permitted = match actor.kind {
            ActorKind::Token => {
                let token = actor.id.and_then(|id| self.by_id::<Token>(id));
                let token = token.filter(|token| token.generation == actor.generation && self.is_valid(token));
                token.ok_or_else(|| gone("the token is no longer valid"))?.role().permits(permission)
            }
            ActorKind::Login => {
                let login = actor.id.and_then(|id| self.by_id::<Login>(id));
                let found = login.and_then(|login| Some((self.user_in(&login)?, login)));
                let (user, login) = found.ok_or_else(|| gone("your sign-in has ended: sign in again"))?;
                self.roles_in(&login, &user).any(|role| role.permits(permission))
            }
            _ => false,
        };
        if permitted { Ok(()) } else { Err(Rejected::new(RejectedCode::Forbidden, "permission denied")) }
    }

    /// Roles that a user has, through groups, delegations or as an owner's account.
    pub fn roles_of<'a>(&'a self, user: &'a User) -> impl Iterator<Item = AdminRole> + 'a {
        // `owner` cannot be mapped, so such a row would be wrong.
        let groups = self.group_ids_of(user).filter_map(|id| self.group_head(id));
        let mapped = groups.map(|group| group.role()).filter(|role| *role != AdminRole::Owner);
        let mapped = mapped.chain(self.leads_among(user).next().map(|_| AdminRole::Lead));
        mapped.chain(self.by_id::<Account>(user.id()).filter(|account| account.is_owner).map(|_| AdminRole::Owner))
    }

    /// Roles that a user has in a login. No identity provider can sign in an owner.
    pub fn roles_in<'a>(&'a self, login: &'a Login, user: &'a User) -> impl Iterator<Item = AdminRole> + 'a {
        self.roles_of(user).filter(|role| *role != AdminRole::Owner || login.is_local())
    }

    /// Returns true if a group exists, and has a role or leads a delegation.
    pub fn is_privileged_group(&self, id: Id) -> bool {
        self.group_head(id).is_some_and(|group| group.role() != AdminRole::Unspecified || self.is_lead(id))
    }

    /// Returns true if a token can be used. An owner's token that expires last remains valid: without it, nobody could
    /// create another.
    pub fn is_valid(&self, token: &Token) -> bool {
        let end_ms = |token: &Token| if token.expires_ms == 0 { u64::MAX } else { token.expires_ms };
        let is_last_owner = || {
            let others = self.rows::<Token>().filter(|other| other.role() == AdminRole::Owner && !other.revoked);
            token.role() == AdminRole::Owner
                && others.map(|other| (end_ms(&other), other.id())).max() == Some((end_ms(token), token.id()))
        };
        !token.revoked && (end_ms(token) > self.time_ms() || is_last_owner())
    }

    /// The user of a login that is still valid.
    pub fn user_in(&self, login: &Login) -> Option<User> {
        let user = self.by_id::<User>(login.user.unwrap_or_default())?;
        let is_valid = login.expires_ms > self.time_ms()
            && user.is_enabled()
            && !crate::end_date::has_passed(user.expires_ms, self.time_ms())
            && user.generation == login.user_generation
            && login.id().epoch == self.position().epoch
            && !self.is_held(user.id(), user.vouched_epoch);
        is_valid.then_some(user)
    }
}

fn gone(why: &str) -> Rejected {
    Rejected::new(RejectedCode::Unauthenticated, why)
}
