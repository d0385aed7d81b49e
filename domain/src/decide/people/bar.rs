//! Disables users and devices, and enables them again.
//!
//! **Invariant:** only an administrator lifts a bar: not a directory that deletes and pushes the user again.
//! **Invariant:** nobody enables an administrator who outranks them, or a user or device that somebody who outranks them has disabled.

use crate::RejectedCode;
use crate::command::{Actor, ActorKind, Disable, Disabled, Rejected, SetEndDate};
use crate::credential::CredentialKind;
use crate::decide::policy::approval;
use crate::decide::{Draft, invalid, not_found, register};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::permission::Permission;
use crate::register::is_same_name;
use crate::rows::{AdminRole, Bar, Device, Directory, Holder, HolderKind, User};
use crate::state::{IndexKey, Shared, State, Table};

pub(crate) fn disable(draft: &mut Draft, disable: &Disable) -> Result<(), Rejected> {
    draft.need(Permission::Disable)?;
    let subject = disable.subject.ok_or_else(|| invalid("the subject is missing"))?;
    let rank = own_rank(draft);
    match subject {
        Disabled::User(id) if disable.disabled => disable_user(draft, id, rank),
        Disabled::Device(id) if disable.disabled => {
            disable_device(draft, id, rank, &[CredentialKind::Login], draft.actor.id)
        }
        Disabled::User(id) => enable_user(draft, id),
        Disabled::Device(id) => enable_device(draft, id),
    }
}

/// Disables a device, and revokes these kinds of its users' credentials, except the one that `ordered` it.
pub(super) fn disable_device(
    draft: &mut Draft,
    id: Id,
    rank: AdminRole,
    ended: &[CredentialKind],
    ordered: Option<Id>,
) -> Result<(), Rejected> {
    let old = unrevoked_device(draft, id)?;
    let device = Device { disabled: true, disabled_by: highest([rank, old.disabled_by()]) as i32, ..old.clone() };
    if device != old {
        draft.emit(Event::DevicePut(device));
    }
    if old.disabled { Ok(()) } else { super::sign_out::device_lost(draft, &old, ended, ordered) }
}

fn enable_device(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    let old = unrevoked_device(draft, id)?;
    draft.need_role(old.disabled_by(), || "enabling this device".to_owned())?;
    let device = Device { disabled: false, disabled_by: 0, ..old.clone() };
    if device != old {
        draft.emit(Event::DevicePut(device));
    }
    Ok(())
}

fn unrevoked_device(draft: &Draft, id: Id) -> Result<Device, Rejected> {
    draft.state.by_id::<Device>(id).filter(|device| !device.revoked).ok_or_else(|| not_found("device", id))
}

pub(super) fn own_rank(draft: &Draft) -> AdminRole {
    draft.state.rank_of(&draft.actor)
}

/// After a restore: disables a user or device again. Nothing says who did, so helpdesk cannot undo it.
pub(crate) fn disable_again(draft: &mut Draft, subject: Disabled) {
    let disabled_by = AdminRole::Admin as i32;
    match subject {
        Disabled::User(id) => {
            if let Some(user) = draft.state.by_id::<User>(id).filter(|user| !user.disabled) {
                draft.emit(Event::UserPut(User {
                    disabled: true,
                    disabled_by,
                    generation: user.generation + 1,
                    ..user
                }));
            }
        }
        Disabled::Device(id) => {
            if let Some(device) = draft.state.by_id::<Device>(id).filter(|device| !device.revoked && !device.disabled) {
                draft.emit(Event::DevicePut(Device { disabled: true, disabled_by, ..device }));
            }
        }
    }
}

pub(super) fn disable_user(draft: &mut Draft, id: Id, rank: AdminRole) -> Result<(), Rejected> {
    let old = draft.state.by_id::<User>(id).ok_or_else(|| not_found("user", id))?;
    let mut user = User { disabled: true, generation: old.generation + u64::from(!old.disabled), ..old.clone() };
    user.disabled_by = highest([rank, old.disabled_by()]) as i32;
    // First: the actor may be disabling themselves.
    approval::end_all(draft, id, "the user was disabled");
    if user != old {
        draft.emit(Event::UserPut(user.clone()));
    }
    super::twin::shut_out(draft, &user);
    Ok(())
}

fn enable_user(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    let user = draft.state.by_id::<User>(id);
    let mut bars = match &user {
        Some(user) => draft.state.bars_on(user),
        None => vec![draft.state.by_id::<Bar>(id).ok_or_else(|| not_found("user", id))?],
    };
    bars.retain(|bar| !bar.is_only_date);
    if let Some(user) =
        user.clone().filter(|user| !user.disabled && bars.is_empty()).map(|user| user.at(draft.now_ms()))
    {
        let conflict = |why: &str| Rejected::new(RejectedCode::Conflict, format!("`{}` {why}", user.user_name));
        if user.expired {
            return Err(conflict("has expired, and is not disabled: change the end date with `selvedge user expire`"));
        } else if !user.active && !user.suspended {
            return Err(conflict("is disabled by their directory: activate them there"));
        }
    }
    let mut roles: Vec<AdminRole> = bars.iter().map(Bar::disabled_by).collect();
    let user = user.filter(|user| user.disabled || user.suspended);
    // This overrules the directory, which helpdesk cannot.
    roles.extend(user.iter().filter(|user| user.suspended).map(|_| AdminRole::Admin));
    roles.extend(user.iter().flat_map(|user| draft.state.roles_of(user).chain([user.disabled_by()])));
    roles.into_iter().try_for_each(|role| draft.need_role(role, || "enabling this user".to_owned()))?;
    for bar in bars {
        draft.emit(Event::Deleted(Deleted { table: Table::Bar as u32, id: bar.id, name: bar.user_name.clone() }));
        if bar.expires_ms != 0 {
            draft.put_quiet(&Bar { is_only_date: true, disabled_by: 0, ..bar });
        }
    }
    if let Some(user) = user {
        // A user who was disabled before version 3 may still have approvals.
        approval::end_all(draft, id, "the user was disabled");
        let mut user = User { disabled: false, disabled_by: 0, ..user };
        if std::mem::take(&mut user.suspended) {
            user = User { active: true, version: user.version + 1, modified_ms: draft.now_ms(), ..user };
        }
        draft.emit(Event::UserPut(user));
    }
    Ok(())
}

/// The roles that can disable, highest first.
const RANKS: [AdminRole; 3] = [AdminRole::Owner, AdminRole::Admin, AdminRole::Helpdesk];

fn highest(roles: impl IntoIterator<Item = AdminRole>) -> AdminRole {
    let roles: Vec<AdminRole> = roles.into_iter().collect();
    RANKS.into_iter().find(|rank| roles.contains(rank)).unwrap_or_default()
}

/// Keeps the bar of a user whom the directory deletes or renames, under this ID.
pub(crate) fn keep(draft: &mut Draft, user: &User, id: Id) {
    // An administrator who deletes a user could also remove the date.
    let expires_ms = if draft.actor.kind == ActorKind::Directory { user.expires_ms } else { 0 };
    let is_only_date = !user.disabled;
    if is_only_date && expires_ms == 0 {
        return;
    }
    register::note(draft, HolderKind::User, user.id());
    let is_same = |bar: &Bar| {
        (&bar.user_name, &bar.external_id, bar.disabled_by) == (&user.user_name, &user.external_id, user.disabled_by)
            && (bar.expires_ms, bar.is_only_date) == (expires_ms, is_only_date)
    };
    if !draft.state.bars_on(user).iter().any(is_same) {
        let User { directory, user_name, external_id, disabled_by, .. } = user.clone();
        draft.put_quiet(&Bar {
            id: Some(id),
            directory: directory.unwrap_or_default(),
            user_name,
            external_id,
            disabled_by,
            expires_ms,
            is_only_date,
        });
    }
}

/// After a restore: keeps out a user whom the state lacks, and anybody in it who has their name or `externalId`.
pub(crate) fn restore(draft: &mut Draft, bar: &Bar) {
    let bar = Bar { id: Some(draft.next_id()), ..bar.clone() };
    draft.put_quiet(&bar);
    // The ID is that of the next event, so there must be one.
    if let Some(directory) = draft.state.by_id::<Directory>(bar.directory) {
        draft.emit(Event::DirectoryPut(directory));
    }
    let named = draft.state.find::<User>(IndexKey::scoped(bar.directory, &bar.user_name));
    for old in draft.state.sharing::<User>(&Shared::External(bar.directory, bar.external_id)).into_iter().chain(named) {
        let mut user = old.clone();
        inherit(draft.state, &mut user);
        if user != old {
            draft.emit(Event::UserPut(user));
        }
    }
}

/// Disables a user who comes with the name or `externalId` of one who was deleted while disabled, and passes on end dates.
pub(crate) fn inherit(state: &State, user: &mut User) {
    let bars = state.bars_on(user);
    let dates = bars.iter().map(|bar| bar.expires_ms).chain([user.expires_ms]);
    user.expires_ms = dates.filter(|date| *date != 0).min().unwrap_or(0);
    if bars.iter().any(|bar| !bar.is_only_date) {
        user.generation += u64::from(!user.disabled);
        user.disabled = true;
        user.disabled_by = highest(bars.iter().map(Bar::disabled_by).chain([user.disabled_by()])) as i32;
    }
}

/// Gives two users who are the same each other's disabling and end date. The first may have been deleted.
pub(crate) fn share(draft: &mut Draft, earlier: Id, later: Id) -> Result<(), Rejected> {
    for (from, to) in [(earlier, later), (later, earlier)] {
        let Some(old) = draft.state.by_id::<User>(to) else { continue };
        need_roles_of(draft, &old)?;
        let living = draft.state.by_id::<User>(from).map(|user| (user.disabled, user.disabled_by(), user.expires_ms));
        let deleted =
            || draft.state.by_id::<Bar>(from).map(|bar| (!bar.is_only_date, bar.disabled_by(), bar.expires_ms));
        let Some((disabled, disabled_by, expires_ms)) = living.or_else(deleted) else { continue };
        let mut user = old.clone();
        if crate::end_date::is_later(user.expires_ms, expires_ms) {
            user.expires_ms = expires_ms;
        }
        if disabled {
            approval::end_all(draft, to, "the user was disabled");
            user.generation += u64::from(!user.disabled);
            user.disabled = true;
            user.disabled_by = highest([disabled_by, old.disabled_by()]) as i32;
        }
        if user != old {
            draft.emit(Event::UserPut(user));
        }
    }
    Ok(())
}

/// Lifts the disabling and the end date that a user has inherited. A name or `externalId` that the user does not have stays barred.
pub(crate) fn release(draft: &mut Draft, id: Id) -> Result<(), Rejected> {
    let Some(user) = draft.state.by_id::<User>(id) else { return Ok(()) };
    let bars = draft.state.bars_on(&user);
    // The bar of a deleted user has their ID.
    let is_own =
        |bar: &Bar| draft.state.has_given_up(id, &bar.user_name) && draft.state.by_id::<Holder>(bar.id()).is_none();
    if bars.iter().any(is_own) {
        return Ok(());
    }
    if bars.iter().any(|bar| bar.expires_ms != 0 && bar.expires_ms == user.expires_ms) {
        super::end_date::set(draft, &SetEndDate { user: id, ..SetEndDate::default() })?;
    }
    if bars.iter().any(|bar| !bar.is_only_date) {
        enable_user(draft, id)?;
    }
    for mut bar in bars {
        if is_same_name(&bar.user_name, &user.user_name) {
            bar.user_name.clear();
        }
        if bar.external_id == user.external_id {
            bar.external_id.clear();
        }
        match bar.user_name.is_empty() && bar.external_id.is_empty() {
            true => draft.delete_quiet(Table::Bar, bar.id().key().to_vec()),
            false => draft.put_quiet(&bar),
        }
    }
    Ok(())
}

fn need_roles_of(draft: &Draft, user: &User) -> Result<(), Rejected> {
    let what = || format!("changing the administrator `{}`", user.user_name);
    draft.state.roles_of(user).try_for_each(|role| draft.need_role(role, what))
}

/// Drops the end dates that a user has inherited, once an administrator has set another.
pub(crate) fn forget_end_dates(draft: &mut Draft, user: &User) {
    for bar in draft.state.bars_on(user) {
        if bar.is_only_date {
            draft.delete_quiet(Table::Bar, bar.id().key().to_vec());
        } else {
            draft.put_quiet(&Bar { expires_ms: 0, ..bar });
        }
    }
}

impl State {
    /// The highest of the roles that can disable whose permissions an actor has.
    pub(crate) fn rank_of(&self, actor: &Actor) -> AdminRole {
        let has = |permission: &Permission| self.need_unsuspended(actor, *permission).is_ok();
        RANKS.into_iter().find(|role| role.permissions().iter().all(has)).unwrap_or_default()
    }

    /// The bar on a deleted user of this `userName`, or `directory/userName`.
    pub fn bar_named(&self, name: &str) -> Option<Bar> {
        let named = |name: &str| {
            self.sharing::<Bar>(&Shared::awaited("User", name)).into_iter().filter(|bar| !bar.is_only_date)
        };
        let within = name.split_once('/').and_then(|(directory, name)| {
            let directory = self.find::<Directory>(IndexKey::name(directory))?.id();
            named(name).find(|bar| bar.directory == directory)
        });
        within.or_else(|| named(name).next())
    }

    pub(crate) fn bars_on(&self, user: &User) -> Vec<Bar> {
        if self.count(Table::Bar) == 0 {
            return Vec::new();
        }
        let directory = user.directory.unwrap_or_default();
        let mut bars: Vec<Bar> = self.sharing(&Shared::awaited("User", &user.user_name));
        bars.retain(|bar| bar.directory == directory);
        bars.extend(self.sharing(&Shared::External(directory, user.external_id.clone())));
        bars.sort_by_key(Bar::id);
        bars.dedup_by_key(|bar| bar.id());
        bars
    }
}
