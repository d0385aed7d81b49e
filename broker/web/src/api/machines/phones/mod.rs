//! Phone access: its settings and status, and profiles for MDM.

pub(crate) mod profile;
pub(crate) mod settings;
pub(crate) mod status;

use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_domain::State;
use selvedge_domain::rows::{PhoneAccess, PortalGroup};
use selvedge_domain::state::IndexKey;

use crate::Context;

/// The settings of the named portal group, or else the only ones. Those that are turned off count only if all are.
fn find_access(state: &State, portal_group: Option<&str>) -> Result<PhoneAccess, Problem> {
    let off = || Problem::conflict("phone access has not been turned on: see `selvedge phone enable`");
    if let Some(name) = portal_group {
        let group = state.find::<PortalGroup>(IndexKey::name(name)).ok_or_else(|| not_found("portal group", name))?;
        return state.phone_access(group.id()).ok_or_else(off);
    }
    let mut all = Vec::from_iter(state.rows::<PortalGroup>().filter_map(|group| state.phone_access(group.id())));
    if all.iter().any(|access| access.enabled) {
        all.retain(|access| access.enabled);
    }
    if all.len() > 1 {
        return Err(several_groups());
    }
    all.pop().ok_or_else(off)
}

/// The page on which users add a phone.
fn url(context: &Context) -> String {
    format!("{}/phone", context.public_url)
}

fn several_groups() -> Problem {
    Problem::invalid("there are several portal groups: choose one (`--portal-group`)")
}

fn not_found(noun: &str, name: &str) -> Problem {
    Problem::not_found(format!("{noun} `{}` not found", clipped(name)))
}
