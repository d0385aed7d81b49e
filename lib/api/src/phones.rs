//! Phones and tablets, which connect to portals with WireGuard.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::change::ChangedInfo;
use crate::list;

/// Who may use a phone, and for which applications. Policies must allow the access too.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EnablePhones {
    /// Name of the portal group. Default: the only one, or else that of the built-in portal, which is created.
    pub portal_group: Option<String>,
    /// Public UDP address of its portals, as `HOST` or `HOST:PORT`. Default: the previous one, or else the built-in
    /// portal's server or the group's host name, with port 51820.
    pub endpoint: Option<String>,
    /// Names of user groups. If neither groups nor applications are given, the previous ones are kept.
    pub groups: Vec<String>,
    /// Covers all applications, including future ones.
    pub all_applications: bool,
    /// Names of applications.
    pub applications: Vec<String>,
    /// Names of application groups.
    pub application_groups: Vec<String>,
}

/// Phone access has been turned on or changed.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PhonesEnabled {
    /// The settings now in force.
    pub access: PhoneAccessView,
    /// The page on which users add a phone.
    pub url: String,
    /// What the administrator has to know or do.
    pub notes: Vec<String>,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// Where to turn phone access off.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DisablePhones {
    /// Also discard the portals' WireGuard key, so that every phone needs a new configuration.
    #[serde(default)]
    pub replace_key: bool,
    /// Name of the portal group. Default: the only one with phone access.
    pub portal_group: Option<String>,
}

/// Phone access through one portal group.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PhoneAccessView {
    /// Name of the portal group.
    pub portal_group: String,
    /// True if phone access is on.
    pub enabled: bool,
    /// Public UDP address of its portals.
    pub endpoint: String,
    /// User groups whose members may use phones.
    pub groups: Vec<String>,
    /// True if all applications are covered.
    pub all_applications: bool,
    /// Covered applications.
    pub applications: Vec<String>,
    /// Covered application groups.
    pub application_groups: Vec<String>,
    /// Number of phones that are not revoked.
    pub phones: usize,
    /// Number of phones that are signed in.
    pub signed_in: usize,
    /// Number of phones whose configuration has an earlier key or endpoint.
    pub outdated: usize,
    /// Why no phone can connect although access is on, if known.
    pub problem: Option<String>,
}

impl PhoneAccessView {
    /// The covered applications and application groups, in words.
    pub fn coverage(&self) -> String {
        if self.all_applications {
            return "all applications".to_owned();
        }
        let groups = self.application_groups.iter().map(|name| format!("{name} (group)"));
        Vec::from_iter(self.applications.iter().cloned().chain(groups)).join(", ")
    }
}

/// Phone access in the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PhoneAccessList {
    /// The portal groups for which it has ever been turned on.
    pub portal_groups: Vec<PhoneAccessView>,
    /// The page on which users add a phone.
    pub url: String,
}

list!(PhoneAccessList, portal_groups, PhoneAccessView);

/// Details of a device that is a phone.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PhoneView {
    /// Name of its portal group; null if that was deleted.
    pub portal_group: Option<String>,
    /// `signed_in`, `signed_out`, `needs_configuration` or `refused`.
    pub status: String,
    /// The endpoint in its configuration, if its portal group now has another.
    pub old_endpoint: Option<String>,
    /// Networks that it can reach only with a new configuration.
    pub missing_networks: Vec<String>,
    /// The administrator who exported its profile; null if its user added it.
    pub made_by: Option<String>,
}

impl PhoneView {
    /// What limits the phone even if its user signs in, in words.
    pub fn problem(&self) -> Option<&'static str> {
        match self.status.as_str() {
            "refused" => Some("not allowed to connect"),
            "needs_configuration" => Some("needs a new configuration"),
            _ if self.old_endpoint.is_some() => Some("needs a new configuration for the current endpoint"),
            _ if !self.missing_networks.is_empty() => Some("needs a new configuration for some networks"),
            _ => None,
        }
    }
}

/// A phone to add for a user. The caller generates the key pair, and keeps the private key.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPhoneProfile {
    /// User, as `userName` or `directory/userName`.
    pub user: String,
    /// Name of the device.
    pub name: String,
    /// Its WireGuard public key, in base64.
    pub public_key: String,
    /// Name of the portal group. Default: the only one with phone access.
    pub portal_group: Option<String>,
}

/// The values for a new phone's WireGuard configuration.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PhoneProfile {
    /// ID of the device.
    pub device: String,
    /// The portal group's public key, in base64.
    pub server_key: String,
    /// Public UDP address of the portals.
    pub endpoint: String,
    /// Networks to route into the tunnel, in addition to that of private names.
    pub networks: Vec<String>,
    /// DNS search domains.
    pub search: Vec<String>,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}
