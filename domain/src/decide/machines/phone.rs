//! Phone access of portal groups, their WireGuard keys, and the enrolment of phones.
//!
//! **Invariant:** no phone has access with a server key that a revoked portal could have known.

use std::net::SocketAddr;

use super::{device_approval, enrol};
use crate::command::{AddPhone, NewPhone, SealedField, SetPhoneAccess, SetPhoneKey};
use crate::decide::cluster::secret;
use crate::decide::people::login::denied;
use crate::decide::people::maker;
use crate::decide::{Draft, check_device_name, invalid, not_found};
use crate::name::Host;
use crate::phone::{FRESH_LOGIN_MS, PHONES_MAX, PRIVATE_KEY, PhoneStatus, Restriction};
use crate::rows::{Device, Maker, Phone, PhoneAccess, PortalGroup, SecretScope, User};
use crate::segment::parse_network;
use crate::state::Table;
use crate::{Event, Id, Permission, Rejected, RejectedCode, sha256, spec};

/// Bytes of an X25519 public key.
const KEY_BYTES: usize = 32;
/// Entries in each list of a [`PhoneAccess`]. The recorded inputs of decisions repeat the applications.
const LISTED_MAX: usize = 200;
/// Networks in one configuration.
const NETWORKS_MAX: usize = 2_000;

pub(crate) fn set_access(draft: &mut Draft, set: &SetPhoneAccess) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    draft.state.by_id::<PortalGroup>(set.group).ok_or_else(|| not_found("portal group", set.group))?;
    if set.enabled && set.groups.is_empty() {
        return Err(invalid("choose at least one group whose members can use phones"));
    }
    let has_list = !set.applications.is_empty() || !set.application_groups.is_empty();
    if set.enabled && set.all_applications == has_list {
        return Err(invalid("choose either all applications, or some applications and application groups"));
    }
    let endpoint = canonical_endpoint(&set.endpoint).ok_or_else(|| {
        invalid("the endpoint must be a host and port that phones can reach, such as `phones.example.com:51820`")
    })?;
    let old = draft.state.phone_access(set.group).unwrap_or_default();
    // An entry that was deleted since must not keep anybody from turning access off.
    let listed = |table: Table, noun: &str, ids: &[Id], before: &[Id]| {
        if ids.len() > LISTED_MAX {
            return Err(Rejected::new(
                RejectedCode::Limit,
                format!("phone access can list at most {LISTED_MAX} {noun}s"),
            ));
        }
        match ids.iter().find(|id| !before.contains(id) && draft.state.stored(table, &id.key()).is_none()) {
            Some(id) => Err(not_found(noun, id)),
            None => Ok(ids.to_vec()),
        }
    };
    let row = PhoneAccess {
        group: set.group,
        enabled: set.enabled,
        endpoint,
        groups: listed(Table::Group, "group", &set.groups, &old.groups)?,
        all_applications: set.all_applications,
        applications: listed(Table::Segment, "application", &set.applications, &old.applications)?,
        application_groups: listed(
            Table::SegmentGroup,
            "application group",
            &set.application_groups,
            &old.application_groups,
        )?,
        public_key: if set.replace_key { Vec::new() } else { old.public_key.clone() },
    };
    if row != old {
        draft.emit(Event::PhoneAccessPut(row));
    }
    draft.ids.push(set.group);
    Ok(())
}

/// The endpoint is written into configuration files, where another line could run a command.
fn canonical_endpoint(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':').filter(|_| text.is_ascii())?;
    let port = port.parse::<u16>().ok().filter(|port| *port != 0)?;
    match Host::parse(host).ok()? {
        Host::Name(name) => Some(format!("{name}:{port}")),
        Host::Address(address) if address.is_unspecified() => None,
        Host::Address(_) => Some(text.parse::<SocketAddr>().ok()?.to_string()),
    }
}

pub(crate) fn set_key(draft: &mut Draft, set: &SetPhoneKey) -> Result<(), Rejected> {
    draft.need_broker()?;
    check_key(&set.public_key)?;
    if set.private_key.scope != SecretScope::Brokers as i32 {
        return Err(invalid("the WireGuard key must be sealed for every broker"));
    }
    let row = draft.state.phone_access(set.group).ok_or_else(|| not_found("portal group", set.group))?;
    if !row.public_key.is_empty() {
        return Err(Rejected::new(RejectedCode::Conflict, "the portal group already has a WireGuard key"));
    }
    draft.emit(Event::PhoneAccessPut(PhoneAccess { public_key: set.public_key.clone(), ..row }));
    draft.ids.push(set.group);
    let field = SealedField { field: PRIVATE_KEY.to_owned(), value: set.private_key.clone() };
    secret::put_fields(draft, Table::PhoneAccess, &[field])
}

/// Discards the key of a portal group, if it has one, so that its phones need new configurations.
pub(crate) fn discard_key(draft: &mut Draft, group: Id) {
    if let Some(row) = draft.state.phone_access(group).filter(|row| !row.public_key.is_empty()) {
        draft.emit(Event::PhoneAccessPut(PhoneAccess { public_key: Vec::new(), ..row }));
    }
}

pub(crate) fn discard_all_keys(draft: &mut Draft) {
    for row in Vec::from_iter(draft.state.rows::<PhoneAccess>()) {
        discard_key(draft, row.group);
    }
}

/// Discards the keys that no broker can unseal.
pub(crate) fn discard_lost_keys(draft: &mut Draft) {
    for row in Vec::from_iter(draft.state.rows::<PhoneAccess>()) {
        let Some(secret) = draft.state.secret(Table::PhoneAccess, row.group, PRIVATE_KEY) else { continue };
        if draft.state.secret_key(secret.value.scope, secret.value.key).is_none_or(|key| key.shares.is_empty()) {
            discard_key(draft, row.group);
        }
    }
}

/// Repeats the restrictions that are newer than a restored state.
pub(crate) fn restore(draft: &mut Draft, restrictions: &[Restriction]) {
    for restriction in restrictions {
        match *restriction {
            Restriction::KeyReplaced(group) => discard_key(draft, group),
            Restriction::Narrowed(group) => {
                if let Some(row) = draft.state.phone_access(group).filter(|row| row.enabled) {
                    draft.emit(Event::PhoneAccessPut(PhoneAccess { enabled: false, ..row }));
                }
            }
        }
    }
}

/// The holder of an exported profile acts as its user once they sign in, so it takes the same role as a one-time code.
pub(crate) fn add(draft: &mut Draft, add: &AddPhone) -> Result<(), Rejected> {
    draft.need(Permission::Enrol)?;
    let user = draft.state.by_id::<User>(add.user).ok_or_else(|| not_found("user", add.user))?.at(draft.now_ms());
    for role in draft.state.roles_of(&user) {
        draft.need_role(role, || format!("exporting a phone profile for the administrator `{}`", user.user_name))?;
    }
    if !user.is_enabled() {
        return Err(denied(format!("the user `{}` is disabled", user.user_name)));
    }
    enrol::not_held(draft, user.id(), user.vouched_epoch)?;
    let maker = maker::actor(draft);
    let id = insert(draft, &user, &add.phone, maker, false)?;
    draft.ids.push(id);
    Ok(())
}

/// Enrols the phone of a user who signed in at `login_ms`.
pub(crate) fn add_by_login(
    draft: &mut Draft,
    user: &User,
    settings: &spec::Directory,
    login_ms: u64,
    new: &NewPhone,
) -> Result<Id, Rejected> {
    if !settings.enrols(false) {
        return Err(denied(
            "your organisation does not let users enrol devices: ask an administrator for a phone profile",
        ));
    }
    if draft.now_ms().saturating_sub(login_ms) > FRESH_LOGIN_MS {
        return Err(denied("adding a phone requires a recent sign-in: sign in again"));
    }
    let unapproved = device_approval::is_needed(draft.state, user)?;
    insert(draft, user, new, None, unapproved)
}

/// Checks that a user can sign in on an enrolled phone.
pub(crate) fn check_renewal(draft: &Draft, device: &Device, user: &User) -> Result<(), Rejected> {
    if device.user != user.id {
        return Err(denied("this phone belongs to another user: sign in with their account"));
    }
    match draft.state.phone_status(device, draft.now_ms()) {
        PhoneStatus::SignedIn | PhoneStatus::SignedOut => Ok(()),
        PhoneStatus::NeedsConfiguration => Err(denied("this phone needs a new configuration: add it again")),
        PhoneStatus::Excluded | PhoneStatus::Refused => Err(not_admitted(user)),
    }
}

fn insert(
    draft: &mut Draft,
    user: &User,
    new: &NewPhone,
    maker: Option<Maker>,
    unapproved: bool,
) -> Result<Id, Rejected> {
    let state = &*draft.state;
    let access = state.phone_access(new.group).filter(|it| it.admits(state, user)).ok_or_else(|| not_admitted(user))?;
    check_device_name(&new.name)?;
    check_key(&new.public_key)?;
    if new.networks.len() > NETWORKS_MAX || new.networks.iter().any(|text| parse_network(text).is_none()) {
        return Err(invalid(format!("a phone can have at most {NETWORKS_MAX} networks, each in CIDR form")));
    }
    if access.public_key.is_empty() || access.public_key != new.server_key {
        return Err(Rejected::new(RejectedCode::Conflict, "the portals' WireGuard key has just changed: try again"));
    }
    if state.phone(&new.public_key).is_some() {
        return Err(Rejected::new(RejectedCode::Conflict, "a phone with this key was already added"));
    }
    if state.devices_of(user.id()).filter(|device| state.current_phone(device).is_some()).count() >= PHONES_MAX {
        let message = format!("a user can have at most {PHONES_MAX} phones: remove one first");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    let NewPhone { name, group, public_key, server_key, networks } = new.clone();
    let id = draft.next_id();
    let device = Device {
        id: Some(id),
        user: user.id,
        name,
        key_sha256: sha256(&[public_key.as_slice()]).to_vec(),
        generation: 1,
        enrolled_ms: draft.now_ms(),
        phone: Some(Phone { group, public_key, server_key, endpoint: access.endpoint, networks, maker }),
        unapproved,
        ..Device::default()
    };
    draft.emit(Event::DevicePut(device));
    Ok(id)
}

fn check_key(key: &[u8]) -> Result<(), Rejected> {
    if key.len() == KEY_BYTES { Ok(()) } else { Err(invalid(format!("a WireGuard key must have {KEY_BYTES} bytes"))) }
}

fn not_admitted(user: &User) -> Rejected {
    denied(format!("phone access is not turned on for any group of `{}`", user.user_name))
}
