//! Whether a phone can connect, and what belongs in its WireGuard configuration.
//!
//! **Invariant:** a phone has no certificate, and acts only as the user whom it was enrolled for.

mod restriction;

use ipnet::IpNet;
pub use restriction::Restriction;

use crate::policy::{PolicyIndex, Principal, might_be_reached};
use crate::rows::{Device, Login, Phone, PhoneAccess, Segment, User};
use crate::segment::parse_network;
use crate::state::IndexKey;
use crate::{Id, State, sha256};

/// The `client_type` of phones in policies.
pub const CLIENT_TYPE: &str = "phone";
/// Name of the secret field of a [`PhoneAccess`].
pub const PRIVATE_KEY: &str = "private_key";
/// Maximum age of the sign-in that adds a phone.
pub const FRESH_LOGIN_MS: u64 = 10 * 60_000;
/// Phones of one user, not counting those that are revoked or need a new configuration.
pub const PHONES_MAX: usize = 10;

/// Whether a phone can connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PhoneStatus {
    /// It can open sessions.
    SignedIn,
    /// It can only resolve public names and renew its sign-in.
    SignedOut,
    /// Its user is in none of the groups for phones, so it can only resolve public names.
    Excluded,
    /// The portals' key was replaced.
    NeedsConfiguration,
    /// The device or its user is blocked, or phone access is off.
    Refused,
}

impl PhoneStatus {
    /// The status's name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SignedIn => "signed_in",
            Self::SignedOut => "signed_out",
            Self::NeedsConfiguration => "needs_configuration",
            Self::Excluded | Self::Refused => "refused",
        }
    }
}

impl PhoneAccess {
    /// The UDP port of the endpoint.
    pub fn port(&self) -> Option<u16> {
        self.endpoint.rsplit_once(':')?.1.parse().ok()
    }

    /// Returns true if phone access is on for one of a user's groups.
    pub fn admits(&self, state: &State, user: &User) -> bool {
        self.enabled && state.groups_of(user).any(|group| !group.disabled && self.groups.contains(&group.id()))
    }

    /// Returns true if a segment is among the applications for phones.
    pub fn covers(&self, state: &State, segment: Id) -> bool {
        state.by_id::<Segment>(segment).is_some_and(|row| self.includes(&row))
    }

    fn includes(&self, segment: &Segment) -> bool {
        let is_listed = self.applications.contains(&segment.id())
            || segment.groups.iter().any(|group| self.application_groups.contains(group));
        (!segment.internet || segment.is_for_clients()) && (self.all_applications || is_listed)
    }
}

impl State {
    /// The phone settings of a portal group, even if they are turned off.
    pub fn phone_access(&self, group: Id) -> Option<PhoneAccess> {
        self.by_id(group)
    }

    /// The phone with this public key, even if it is revoked.
    pub fn phone(&self, public_key: &[u8]) -> Option<Device> {
        self.find(IndexKey::secret(&sha256(&[public_key])))
    }

    /// A phone's login, if that is valid at cluster time. The phone itself may be blocked: see [`Self::phone_status`].
    pub fn phone_login(&self, device: &Device) -> Option<Login> {
        self.login_on(device.id()).filter(|login| self.user_in(login).is_some())
    }

    /// Whether a phone can connect. Any other device is refused.
    pub fn phone_status(&self, device: &Device, now_ms: u64) -> PhoneStatus {
        let Some(phone) = &device.phone else { return PhoneStatus::Refused };
        let Some(access) = self.phone_access(phone.group) else { return PhoneStatus::Refused };
        let user = device.user.and_then(|id| self.by_id::<User>(id)).map(|user| user.at(now_ms));
        let user = user.filter(|user| user.is_enabled() && !self.is_held(user.id(), user.vouched_epoch));
        let is_blocked = device.revoked || device.disabled || self.is_held(device.id(), device.vouched_epoch);
        let Some(user) = user.filter(|_| access.enabled && !is_blocked) else { return PhoneStatus::Refused };
        let has_current_key = phone.server_key == access.public_key;
        if !access.admits(self, &user) {
            if has_current_key { PhoneStatus::Excluded } else { PhoneStatus::Refused }
        } else if !has_current_key {
            PhoneStatus::NeedsConfiguration
        } else if self.phone_login(device).is_some_and(|login| login.expires_ms > now_ms) {
            PhoneStatus::SignedIn
        } else {
            PhoneStatus::SignedOut
        }
    }

    /// The networks for a new configuration: those that are open to phones, and that a policy might allow the user.
    pub fn phone_networks(&self, policies: &PolicyIndex, access: &PhoneAccess, user: &User) -> Vec<String> {
        let networks = self.reachable_networks(policies, access, user.id());
        IpNet::aggregate(&networks).iter().map(IpNet::to_string).collect()
    }

    /// The networks that a phone can reach only with a new configuration.
    pub fn phone_missing_networks(&self, policies: &PolicyIndex, device: &Device) -> Vec<String> {
        let Some((phone, user)) = device.phone.as_ref().zip(device.user) else { return Vec::new() };
        let Some(access) = self.phone_access(phone.group) else { return Vec::new() };
        let routed: Vec<IpNet> = phone.networks.iter().filter_map(|text| parse_network(text)).collect();
        let mut missing = self.reachable_networks(policies, &access, user);
        missing.retain(|network| !routed.iter().any(|route| route.contains(network)));
        IpNet::aggregate(&missing).iter().map(IpNet::to_string).collect()
    }

    /// A phone's configuration, unless it can never work again.
    pub(crate) fn current_phone<'a>(&self, device: &'a Device) -> Option<&'a Phone> {
        let phone = device.phone.as_ref().filter(|_| !device.revoked)?;
        (self.phone_access(phone.group)?.public_key == phone.server_key).then_some(phone)
    }

    pub(crate) fn is_phone(&self, device: Id) -> bool {
        self.by_id::<Device>(device).is_some_and(|row| row.phone.is_some())
    }

    fn reachable_networks(&self, policies: &PolicyIndex, access: &PhoneAccess, user: Id) -> Vec<IpNet> {
        let permitted = might_be_reached(self, policies, Principal::User(user));
        let is_permitted = |row: &Segment| {
            permitted.as_ref().is_none_or(|ids| row.groups.iter().chain(&row.id).any(|id| ids.contains(id)))
        };
        self.sharing::<Segment>(&Segment::with_networks())
            .iter()
            .filter(|row| !row.disabled && !row.internet && access.includes(row) && is_permitted(row))
            .flat_map(|row| &row.networks)
            .filter_map(|text| parse_network(text))
            // A default route would cut the phone off from the internet, and so from its identity provider.
            .filter(|network| network.prefix_len() > 0)
            // Android refuses a whole tunnel that has a route to a loopback address.
            .filter(|network| !network.network().is_loopback())
            .collect()
    }
}
