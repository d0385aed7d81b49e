//! What can be done with the selected rows of each list.

use axum::http::StatusCode;
use selvedge_api::access::LoginsOf;
use selvedge_api::machines::{ApproveDevice, DeleteDevice, Revoke};
use selvedge_api::people::{Regrouped, UserAction, UserGroups, Which, WhichLocalUser};
use selvedge_api::sessions::Cut;
use selvedge_broker_web::ask::Refused;
use selvedge_domain::Permission;
use selvedge_domain::spec::Kind;

use crate::act::{change, cut, is_id};
use crate::visitor::Visitor;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BulkAction {
    Users(UserAction),
    SignOutUsers,
    Devices(Step),
    ApproveDevices,
    RevokeDevices,
    /// Configuration objects change in one transaction.
    Objects(Kind, Step),
    /// The keys are subjects such as `connector/ID`.
    RevokeMachines,
    EndSessions,
    /// The keys are paths such as `tokens/ID`.
    RevokeTokens,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Enable,
    Disable,
    Delete,
}

/// What an action has done to one row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    Unchanged,
}

impl BulkAction {
    pub const USERS: [Self; 6] = [
        Self::Users(UserAction::AddToGroup),
        Self::Users(UserAction::RemoveFromGroup),
        Self::SignOutUsers,
        Self::Users(UserAction::Enable),
        Self::Users(UserAction::Disable),
        Self::Users(UserAction::Delete),
    ];
    pub const DEVICES: [Self; 5] = [
        Self::ApproveDevices,
        Self::Devices(Step::Enable),
        Self::Devices(Step::Disable),
        Self::RevokeDevices,
        Self::Devices(Step::Delete),
    ];
    pub const APPLICATIONS: [Self; 3] = Self::steps(Kind::Segment);
    pub const GROUPS: [Self; 3] = Self::steps(Kind::Group);
    pub const POLICIES: [Self; 1] = [Self::Objects(Kind::Policy, Step::Delete)];

    const fn steps(kind: Kind) -> [Self; 3] {
        [Self::Objects(kind, Step::Enable), Self::Objects(kind, Step::Disable), Self::Objects(kind, Step::Delete)]
    }

    pub fn named(key: &str) -> Option<Self> {
        let others = [Self::RevokeMachines, Self::EndSessions, Self::RevokeTokens];
        let all = [&Self::USERS[..], &Self::DEVICES, &Self::APPLICATIONS, &Self::GROUPS, &Self::POLICIES, &others];
        all.concat().into_iter().find(|action| action.key() == key)
    }

    /// Those of these actions that a visitor's role permits. The admin API checks each row again.
    pub fn offered(actions: &[Self], visitor: &Visitor) -> Vec<Self> {
        let needed = |action: &Self| match action {
            Self::Users(UserAction::Disable | UserAction::Enable) | Self::SignOutUsers => Permission::Disable,
            Self::Devices(Step::Disable | Step::Enable) | Self::ApproveDevices => Permission::Disable,
            Self::Objects(Kind::Segment | Kind::Policy, _) | Self::EndSessions => Permission::Lead,
            Self::RevokeTokens => Permission::Enrol,
            _ => Permission::Manage,
        };
        actions.iter().copied().filter(|action| visitor.may(needed(action))).collect()
    }

    /// Its name in forms: `user-disable`.
    pub fn key(self) -> String {
        format!("{}-{}", self.noun(), self.label().to_lowercase().replace(' ', "-"))
    }

    pub fn noun(self) -> &'static str {
        match self {
            Self::Users(_) | Self::SignOutUsers => "user",
            Self::Devices(_) | Self::ApproveDevices | Self::RevokeDevices => "device",
            Self::Objects(Kind::Segment, _) => "application",
            Self::Objects(Kind::Group, _) => "group",
            Self::Objects(..) => "policy",
            Self::RevokeMachines => "machine",
            Self::EndSessions => "session",
            Self::RevokeTokens => "token",
        }
    }

    pub fn label(self) -> &'static str {
        match self {
            Self::Users(UserAction::AddToGroup) => "Add to a group",
            Self::Users(UserAction::RemoveFromGroup) => "Remove from a group",
            Self::SignOutUsers => "Sign out",
            Self::Users(UserAction::Enable) | Self::Devices(Step::Enable) | Self::Objects(_, Step::Enable) => "Enable",
            Self::Users(UserAction::Disable) | Self::Devices(Step::Disable) | Self::Objects(_, Step::Disable) => {
                "Disable"
            }
            Self::Users(UserAction::Delete) | Self::Devices(Step::Delete) | Self::Objects(_, Step::Delete) => "Delete",
            Self::RevokeDevices | Self::RevokeMachines | Self::RevokeTokens => "Revoke",
            Self::ApproveDevices => "Approve",
            Self::EndSessions => "Terminate",
        }
    }

    pub(super) fn needs_group(self) -> bool {
        matches!(self, Self::Users(UserAction::AddToGroup | UserAction::RemoveFromGroup))
    }

    pub(super) fn is_permanent(self) -> bool {
        matches!(self.label(), "Delete" | "Revoke")
    }

    /// What it means for access, beyond what a comparison of states shows.
    pub(super) fn consequence(self) -> &'static str {
        match self {
            Self::Users(UserAction::Disable) => "Their sessions end. Once re-enabled, they must sign in again.",
            Self::Users(UserAction::Delete) => "Their sessions end, and their accounts are removed.",
            Self::SignOutUsers => {
                "Their sessions end, and their portal tokens, codes and invitations are revoked. They can sign in again."
            }
            Self::ApproveDevices => {
                "Their users can reach applications from these devices. Check that the devices are theirs."
            }
            Self::Devices(Step::Enable) => "Their users can reach applications from these devices again.",
            Self::Devices(Step::Disable) => "These devices lose all access until re-enabled, and their sessions end.",
            Self::Devices(Step::Delete) | Self::RevokeDevices => {
                "These devices lose all access, and their sessions end. Their users can sign in and enrol them again."
            }
            Self::RevokeMachines => {
                "Their sessions end, and they must be enrolled again. Applications need another connector in their \
                 group, and the phones of a portal's group need a new configuration."
            }
            Self::EndSessions => "Their users can reconnect immediately.",
            Self::RevokeTokens => "Programs that use them lose access. What they have created or enrolled stays valid.",
            Self::Users(_) | Self::Objects(..) => "",
        }
    }

    pub(super) fn command(self) -> &'static str {
        match self {
            Self::Users(UserAction::AddToGroup) => "selvedge group add-member GROUP USER...",
            Self::Users(UserAction::RemoveFromGroup) => "selvedge group remove-member GROUP USER...",
            Self::Users(UserAction::Enable) => "selvedge user enable NAME...",
            Self::Users(UserAction::Disable) => "selvedge user disable NAME...",
            Self::Users(UserAction::Delete) => "selvedge user delete NAME...",
            Self::SignOutUsers => "selvedge user sign-out NAME...",
            Self::Devices(Step::Enable) => "selvedge device enable NAME...",
            Self::Devices(Step::Disable) => "selvedge device disable NAME...",
            Self::Devices(Step::Delete) => "selvedge device delete NAME...",
            Self::ApproveDevices => "selvedge device approve NAME...",
            Self::RevokeDevices => "selvedge device revoke NAME...",
            Self::Objects(..) => "selvedge apply -f FILE",
            Self::RevokeMachines => "selvedge revoke KIND NAME",
            Self::EndSessions => "selvedge session close ID",
            Self::RevokeTokens => "selvedge token revoke ID",
        }
    }

    /// Applies it to one row.
    pub(super) async fn apply(self, visitor: &Visitor, key: &str, group: &str) -> Result<Outcome, Refused> {
        let id = key.to_owned();
        let subject = format!("{}/{key}", self.noun());
        let invalid = || Refused { status: StatusCode::BAD_REQUEST, why: "this row cannot be changed here".to_owned() };
        let done = match self {
            Self::Users(UserAction::Enable) | Self::Devices(Step::Enable) => {
                change(visitor, "POST", "/api/v1/enable", &Which { subject }).await
            }
            Self::Users(UserAction::Disable) | Self::Devices(Step::Disable) => {
                change(visitor, "POST", "/api/v1/disable", &Which { subject }).await
            }
            Self::Users(UserAction::Delete) => {
                change(visitor, "POST", "/api/v1/users/delete", &WhichLocalUser { user: id }).await
            }
            Self::Users(action @ (UserAction::AddToGroup | UserAction::RemoveFromGroup)) => {
                let mut body = UserGroups { user: id, add: Vec::new(), remove: Vec::new() };
                if action == UserAction::AddToGroup { &mut body.add } else { &mut body.remove }.push(group.to_owned());
                let answer: Regrouped = visitor.ask.change("POST", "/api/v1/users/groups", &body).await?;
                return Ok(if answer.unchanged { Outcome::Unchanged } else { Outcome::Done });
            }
            Self::SignOutUsers => change(visitor, "POST", "/api/v1/users/sign-out", &LoginsOf { user: id }).await,
            Self::ApproveDevices => {
                change(visitor, "POST", "/api/v1/devices/approve", &ApproveDevice { device: id }).await
            }
            Self::RevokeDevices => change(visitor, "POST", "/api/v1/revoke", &Revoke { subject }).await,
            Self::Devices(Step::Delete) => {
                change(visitor, "POST", "/api/v1/revoke", &Revoke { subject }).await?;
                let deleted = change(visitor, "POST", "/api/v1/devices/delete", &DeleteDevice { device: id }).await;
                deleted.map_err(|it| Refused { why: format!("revoked, but not deleted: {}", it.why), ..it })
            }
            Self::RevokeMachines => change(visitor, "POST", "/api/v1/revoke", &Revoke { subject: id }).await,
            Self::EndSessions => cut(visitor, &Cut { session: Some(id), user: None }).await,
            Self::RevokeTokens => match key.split_once('/') {
                Some(("tokens" | "keys" | "portal-tokens", id)) if is_id(id) => {
                    change(visitor, "DELETE", &format!("/api/v1/{key}"), &()).await
                }
                _ => Err(invalid()),
            },
            Self::Objects(..) => Err(invalid()),
        };
        done.map(|()| Outcome::Done)
    }
}
