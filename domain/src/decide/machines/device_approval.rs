//! Devices that need an administrator's approval.
//!
//! **Invariant:** only an approval ends the wait: not enabling the device, and not turning the setting off.

use crate::decide::people::login::denied;
use crate::decide::{Draft, not_found};
use crate::limits::UNAPPROVED_DEVICES_MAX;
use crate::rows::{AdminRole, Device, User};
use crate::state::Table;
use crate::{Event, Id, Permission, Rejected, State};

/// Whether a device that this user enrols by signing in has to wait.
///
/// **Errors** if too many of the user's devices already do.
pub(crate) fn is_needed(state: &State, user: &User) -> Result<bool, Rejected> {
    if !state.approves_devices() {
        return Ok(false);
    }
    if state.devices_of(user.id()).filter(Device::awaits_approval).count() >= UNAPPROVED_DEVICES_MAX {
        return Err(denied(format!(
            "{UNAPPROVED_DEVICES_MAX} of your devices are waiting for approval: ask an administrator to approve or \
             delete them"
        )));
    }
    Ok(true)
}

pub(crate) fn approve(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    draft.need(Permission::Disable)?;
    let device = draft.state.by_id::<Device>(id).filter(|device| !device.revoked);
    let device = device.ok_or_else(|| not_found("device", id))?;
    let approver = draft.author().1;
    if approver == device.user || draft.state.login_on(id).is_some_and(|login| login.user == approver) {
        // Whoever phishes a helpdesk account could otherwise let their own laptop in. An admin can turn approval off.
        draft.need_role(AdminRole::Admin, || "approving your own device".to_owned())?;
    }
    if device.unapproved {
        draft.emit(Event::DevicePut(Device { unapproved: false, ..device }));
    }
    Ok(())
}

impl State {
    /// The devices that wait for approval, oldest first.
    pub fn approval_queue(&self) -> impl Iterator<Item = Id> {
        self.ids_sharing(Table::Device, &Device::approval_queue())
    }
}
