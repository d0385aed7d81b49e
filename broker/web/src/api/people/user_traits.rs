//! What lists of users are sorted and filtered by.

use selvedge_api::user_export::UserStatus;
use selvedge_broker_context::Problem;
use selvedge_domain::State;
use selvedge_domain::rows::{AdminRole, User};

use crate::sorting::{Order, SortKey};

/// The roles that users can have, the most powerful first.
const ROLES: [AdminRole; 6] =
    [AdminRole::Owner, AdminRole::Admin, AdminRole::Helpdesk, AdminRole::Enroller, AdminRole::Auditor, AdminRole::Lead];
const ANY_ROLE: &str = "any";

pub(super) fn sort_key(field: &str) -> Result<fn(&State, &User) -> SortKey, Problem> {
    Ok(match field {
        "user_name" => |_, user| SortKey::text(&user.user_name),
        "display_name" => |_, user| SortKey::text(&user.display_name),
        // Administrators come first.
        "role" => |state, user| {
            let own = Vec::from_iter(state.roles_of(user));
            SortKey::Number(ROLES.iter().position(|role| own.contains(role)).unwrap_or(ROLES.len()) as u64)
        },
        "last_seen" => |state, user| SortKey::Number(last_seen_ms(state, user).unwrap_or(0)),
        "status" => |state, user| SortKey::Number(status(state, user) as u64),
        _ => return Err(Order::unknown("`user_name`, `display_name`, `role`, `last_seen` and `status`")),
    })
}

pub(super) fn status(state: &State, user: &User) -> UserStatus {
    if !user.is_enabled() || state.is_held(user.id(), user.vouched_epoch) {
        UserStatus::Blocked
    } else if state.is_pending(user) {
        UserStatus::Pending
    } else {
        UserStatus::Active
    }
}

pub(super) fn roles(state: &State, user: &User) -> Vec<&'static str> {
    let own = Vec::from_iter(state.roles_of(user));
    ROLES.into_iter().filter(|role| own.contains(role)).map(AdminRole::name).collect()
}

pub(super) fn has_role(state: &State, user: &User, wanted: &str) -> bool {
    roles(state, user).into_iter().any(|role| wanted == ANY_ROLE || role == wanted)
}

/// A misspelt role must not look like one that nobody has.
pub(super) fn check_role(name: &str) -> Result<(), Problem> {
    let known = ROLES.map(AdminRole::name);
    if name == ANY_ROLE || known.contains(&name) {
        return Ok(());
    }
    Err(Problem::invalid(format!("`role` must be `{ANY_ROLE}` or one of {}", known.join(", "))))
}

pub(super) fn last_seen_ms(state: &State, user: &User) -> Option<u64> {
    let of_devices = state.devices_of(user.id()).filter_map(|device| state.device_details(device.id()).last_seen_ms);
    of_devices.chain(state.logins_of(user.id()).iter().map(|login| login.login_ms)).max()
}
