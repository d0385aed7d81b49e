//! The one list of credentials, which listing, revoking, `health` and reviews read.

use crate::rows::{
    Account, Device, Directory, EnrolKey, EnrolKind, JoinRule, Login, Maker, PortalGroup, PortalToken, Token, User,
};
use crate::state::{Shared, Table};
use crate::{Id, Permission, State};

/// Every kind of credential. Certificates belong to enrolled identities, which are revoked as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialKind {
    /// A token for the admin API.
    AdminToken,
    /// A directory's token.
    ScimToken,
    /// Enrols machines or instances of a workload.
    JoinToken,
    /// A one-time code, which enrols a user's device.
    Code,
    /// Lets a local user choose a passkey or a password.
    Invitation,
    /// A user is signed in on a device, at a portal, or at the console or admin API.
    Login,
    /// Lets a program use one web application as a user or workload.
    PortalToken,
    /// Admits the holders of another issuer's tokens.
    JoinRule,
    /// A phone's WireGuard key, which acts as its user while they are signed in on the phone.
    Phone,
}

impl CredentialKind {
    /// Every kind.
    pub const ALL: [Self; 9] = [
        Self::AdminToken,
        Self::ScimToken,
        Self::JoinToken,
        Self::Code,
        Self::Invitation,
        Self::Login,
        Self::PortalToken,
        Self::JoinRule,
        Self::Phone,
    ];

    /// The permission with which an administrator creates one; none if only users do.
    pub(crate) fn permission(self) -> Option<Permission> {
        match self {
            Self::AdminToken => Some(Permission::Own),
            Self::ScimToken | Self::Invitation | Self::JoinRule => Some(Permission::Manage),
            Self::JoinToken | Self::Code | Self::PortalToken | Self::Phone => Some(Permission::Enrol),
            Self::Login => None,
        }
    }
}

/// A credential that is not revoked, used up or expired.
#[derive(Clone, Debug)]
pub struct Issued {
    /// Kind.
    pub kind: CredentialKind,
    /// ID of its row: for a SCIM token the directory, and for an invitation the user.
    pub id: Id,
    /// Its kind in more detail, such as `owner token` or `device login`.
    pub label: String,
    /// Its name; for a login, that of the device or portal.
    pub name: String,
    /// The administrator who created or adopted it.
    pub maker: Option<Maker>,
    /// The user whom it acts as; none for automation.
    pub user: Option<Id>,
    /// A later generation of that user voids it; 0 if it has none.
    pub generation: u64,
    /// When it expires, if it does.
    pub expires_ms: Option<u64>,
}

impl State {
    /// The credentials of one kind, oldest first. With a user, only those that act as that user.
    pub fn credentials(&self, kind: CredentialKind, user: Option<Id>, now_ms: u64) -> Vec<Issued> {
        self.select_credentials(kind, user, now_ms, &|_| true)
    }

    /// Skips invitations by unwanted makers without reading their users: after imports, every user may have one.
    fn select_credentials(
        &self,
        kind: CredentialKind,
        user: Option<Id>,
        now_ms: u64,
        is_wanted: &dyn Fn(&Maker) -> bool,
    ) -> Vec<Issued> {
        let new = |id, label: &str, name, maker| Issued {
            kind,
            id,
            label: label.to_owned(),
            name,
            maker,
            user: None,
            generation: 0,
            expires_ms: None,
        };
        let mut found = Vec::new();
        match kind {
            // These never act as a user.
            CredentialKind::AdminToken
            | CredentialKind::ScimToken
            | CredentialKind::JoinToken
            | CredentialKind::JoinRule
                if user.is_some() => {}
            CredentialKind::AdminToken => {
                for row in self.rows::<Token>().filter(|row| self.is_valid(row)) {
                    let label = format!("{} token", row.role().name());
                    let expires_ms = Some(row.expires_ms).filter(|end_ms| *end_ms != 0);
                    found.push(Issued { expires_ms, ..new(row.id(), &label, row.name, row.maker) });
                }
            }
            CredentialKind::ScimToken => {
                let rows = self.rows::<Directory>().filter(|row| !row.token_sha256.is_empty());
                found.extend(rows.map(|row| new(row.id(), "SCIM token", row.name, row.token_maker)));
            }
            CredentialKind::JoinToken | CredentialKind::Code => {
                let is_code = kind == CredentialKind::Code;
                let rows: Vec<EnrolKey> =
                    user.map_or_else(|| self.rows().collect(), |user| self.sharing(&Shared::Owner(user)));
                let rows = rows.into_iter().filter(|row| is_code == (row.kind() == EnrolKind::Device));
                for row in rows.filter(|row| !row.revoked && row.expires_ms > now_ms && row.uses < row.uses_max) {
                    found.push(Issued {
                        user: row.target.filter(|_| is_code),
                        generation: row.target_generation,
                        expires_ms: Some(row.expires_ms),
                        ..new(row.id(), &format!("{} key", row.kind().as_str()), row.name, row.maker)
                    });
                }
            }
            CredentialKind::Invitation => {
                let own = user.and_then(|user| self.by_id::<Account>(user));
                let rows = self.rows::<Account>().take_while(|_| user.is_none()).chain(own);
                // Consecutive invitations mostly have the same maker.
                let mut last: (Option<Maker>, bool) = (None, true);
                for (id, invitation) in rows.filter_map(|row| row.id.zip(row.invitation)) {
                    if last.0 != invitation.maker {
                        last = (invitation.maker.clone(), invitation.maker.as_ref().is_none_or(is_wanted));
                    }
                    if !last.1 || invitation.expires_ms <= now_ms {
                        continue;
                    }
                    let Some(user) = self.by_id::<User>(id) else { continue };
                    found.push(Issued {
                        user: user.id,
                        generation: invitation.generation,
                        expires_ms: Some(invitation.expires_ms),
                        ..new(user.id(), "invitation", user.user_name, invitation.maker)
                    });
                }
            }
            CredentialKind::Login => {
                let rows = user.map_or_else(|| self.rows().collect(), |user| self.logins_of(user));
                for row in rows.into_iter().filter(|row| row.expires_ms > now_ms && self.user_in(row).is_some()) {
                    found.extend(self.place_of(&row).map(|(label, name)| Issued {
                        user: row.user,
                        generation: row.user_generation,
                        expires_ms: Some(row.expires_ms),
                        ..new(row.id(), label, name, None)
                    }));
                }
            }
            CredentialKind::PortalToken => {
                let rows: Vec<PortalToken> =
                    user.map_or_else(|| self.rows().collect(), |user| self.portal_tokens_of(user, now_ms));
                for row in rows.into_iter().filter(|row| !row.has_ended(self, now_ms)) {
                    found.push(Issued {
                        user: (!row.is_for_workload).then_some(row.owner),
                        generation: row.generation,
                        expires_ms: Some(row.expires_ms),
                        ..new(row.id(), "portal token", row.name, row.maker)
                    });
                }
            }
            // Saves reading every device.
            CredentialKind::Phone if self.count(Table::PhoneAccess) == 0 => {}
            CredentialKind::Phone => {
                let rows: Vec<Device> =
                    user.map_or_else(|| self.rows().collect(), |user| self.devices_of(user).collect());
                for row in rows {
                    let Some(phone) = self.current_phone(&row) else { continue };
                    let Some(owner) = row.user.and_then(|id| self.by_id::<User>(id)) else { continue };
                    found.push(Issued {
                        user: row.user,
                        generation: owner.generation,
                        ..new(row.id(), "phone", row.name.clone(), phone.maker.clone())
                    });
                }
            }
            CredentialKind::JoinRule => {
                found.extend(self.rows::<JoinRule>().map(|row| new(row.id(), "join rule", row.spec.name, row.maker)));
            }
        }
        let is_current = |it: &Issued| {
            it.user.is_none_or(|id| self.by_id::<User>(id).is_some_and(|user| user.generation == it.generation))
        };
        found.retain(|it| user.is_none_or(|user| it.user == Some(user)) && is_current(it));
        found
    }

    /// The credentials that act as a user.
    pub fn credentials_of(&self, user: Id, now_ms: u64) -> Vec<Issued> {
        CredentialKind::ALL.into_iter().flat_map(|kind| self.credentials(kind, Some(user), now_ms)).collect()
    }

    /// The credentials that name the administrator who created them.
    pub fn credentials_with_makers(&self, now_ms: u64) -> Vec<Issued> {
        self.with_makers(now_ms, &|_| true)
    }

    /// The credentials that have a [`Self::departed_maker`].
    pub fn credentials_of_departed(&self, now_ms: u64) -> Vec<Issued> {
        let mut found = self.with_makers(now_ms, &|maker| {
            self.departed_maker(CredentialKind::Invitation, Some(maker.clone())).is_some()
        });
        found.retain(|it| self.departed_maker(it.kind, it.maker.clone()).is_some());
        found
    }

    fn with_makers(&self, now_ms: u64, is_wanted_inviter: &dyn Fn(&Maker) -> bool) -> Vec<Issued> {
        let kinds = CredentialKind::ALL.into_iter().filter(|kind| kind.permission().is_some());
        kinds
            .flat_map(|kind| self.select_credentials(kind, None, now_ms, is_wanted_inviter))
            .filter(|it| it.maker.is_some())
            .collect()
    }

    /// What a token or user created, and what those tokens created in turn. Leaves out the token of whoever is `asking`,
    /// and what that created: it may be the successor.
    pub fn made_by(&self, maker: Id, asking: Option<Id>, now_ms: u64) -> Vec<Issued> {
        let mut made = self.with_makers(now_ms, &|first| self.makers(Some(first.clone())).any(|one| one.id == maker));
        made.retain(|it| {
            let nearest =
                self.makers(it.maker.clone()).map(|one| one.id).find(|id| *id == maker || Some(*id) == asking);
            nearest == Some(maker) && (it.kind, Some(it.id)) != (CredentialKind::AdminToken, asking)
        });
        made
    }

    /// A maker, then the maker of that if it is a token, and so on.
    pub fn makers(&self, first: Option<Maker>) -> impl Iterator<Item = Maker> {
        // Ends, because a token cannot adopt a token that it descends from.
        std::iter::successors(first, |maker| self.by_id::<Token>(maker.id)?.maker)
    }

    /// The user who is responsible for a credential, if they are deleted or disabled, or could no longer create it.
    pub fn departed_maker(&self, kind: CredentialKind, maker: Option<Maker>) -> Option<Maker> {
        let (tokens_between, last) =
            self.makers(maker).enumerate().last().filter(|(_, last)| last.name.starts_with("user/"))?;
        // Only owners create tokens, and only an owner's SCIM token can have groups with roles.
        let took_owner = tokens_between > 0 || (kind == CredentialKind::ScimToken && last.is_owner);
        let needed = if took_owner { Permission::Own } else { kind.permission()? };
        let may = |user: User| user.is_enabled() && self.roles_of(&user).any(|role| role.permits(needed));
        (!self.by_id::<User>(last.id).map(|user| user.at(self.time_ms())).is_some_and(may)).then_some(last)
    }

    /// The label and name of a login; none if its device is revoked.
    fn place_of(&self, login: &Login) -> Option<(&'static str, String)> {
        Some(match (login.device, &login.browser) {
            (Some(id), _) => ("device login", self.by_id::<Device>(id).filter(|device| !device.revoked)?.name),
            (None, Some(browser)) => ("browser login", self.by_id::<PortalGroup>(browser.group)?.spec.hostname),
            (None, None) => ("broker login", "console or command line".to_owned()),
        })
    }
}
