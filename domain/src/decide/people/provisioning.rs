//! Records what directories wrote and failed to write, and lets administrators change what is expected of them.

use super::bar;
use crate::command::{ChangeDirectory, DirectoryChange, Disable, Disabled, Rejected, RejectedCode};
use crate::decide::{Draft, invalid, not_found};
use crate::provisioning::{FAILURES_MAX, MEMBERS_MAX, SILENCE_LIMIT_S, TEXT_BYTES_MAX};
use crate::rows::{Device, Directory, FailedRequest, LastWrite, Provisioning, Token};
use crate::{Body, Event, Id, Permission};

/// Notes the time of a successful command that can settle a failed request or a shut-out.
pub(crate) fn note_write(draft: &mut Draft, body: &Body) {
    let now_ms = draft.now_ms();
    match body {
        Body::Disable(Disable { subject: Some(Disabled::User(id) | Disabled::Device(id)), disabled: false }) => {
            if acts_for(draft, *id) {
                return;
            }
            let enabled_by = bar::own_rank(draft) as i32;
            return update(draft, *id, |last| LastWrite { enabled_ms: now_ms, enabled_by, ..last });
        }
        Body::ReplaceUser(replace) if replace.fields.active && !replace.keeps_active => {
            update(draft, replace.id, |last| LastWrite { pushed_ms: now_ms, activated_ms: now_ms, ..last });
        }
        Body::ReplaceUser(replace) => update(draft, replace.id, |last| LastWrite { pushed_ms: now_ms, ..last }),
        Body::ChangeGroup(change) => update(draft, change.id, |last| LastWrite { pushed_ms: now_ms, ..last }),
        Body::CreateUser(_) | Body::CreateGroup(_) | Body::DeleteUser(_) | Body::DeleteGroup(_) => {}
        _ => return,
    }
    if let Some(directory) = draft.actor.id {
        update(draft, directory, |last| LastWrite { pushed_ms: now_ms, ..last });
    }
}

/// Returns true if the actor is this user or a user of this device, or a token of theirs. They may be the leaver or the thief.
fn acts_for(draft: &Draft, subject: Id) -> bool {
    let state = &*draft.state;
    let (_, Some(author)) = draft.author() else { return false };
    let users = state.by_id::<Device>(subject).map_or_else(|| vec![subject], |device| state.users_of(&device));
    let makers = state.makers(state.by_id::<Token>(author).and_then(|token| token.maker));
    makers.map(|maker| maker.id).chain([author]).any(|id| users.contains(&id))
}

fn update(draft: &mut Draft, id: Id, change: impl FnOnce(LastWrite) -> LastWrite) {
    let last = draft.state.by_id(id).unwrap_or_default();
    draft.put_quiet(&LastWrite { id: Some(id), ..change(last) });
}

pub(crate) fn record(draft: &mut Draft, reports: &[Provisioning]) -> Result<(), Rejected> {
    draft.need_broker()?;
    for report in reports {
        let is_long = |failure: &FailedRequest| {
            failure.name.len().max(failure.reason.len()) > TEXT_BYTES_MAX
                || failure.added.len().max(failure.removed.len()) > MEMBERS_MAX
        };
        if report.failures.len() > 2 * FAILURES_MAX || report.failures.iter().chain(&report.last_failure).any(is_long) {
            return Err(invalid("the report of failed requests is too long"));
        }
        if draft.state.directory_generation(report.id()).is_none() {
            continue;
        }
        // No later write would settle a failure that is dated in the future.
        let now_ms = draft.now_ms();
        let mut report = Provisioning { contact_ms: report.contact_ms.min(now_ms), ..report.clone() };
        for failure in report.failures.iter_mut().chain(&mut report.last_failure) {
            failure.at_ms = failure.at_ms.min(now_ms + 1);
        }
        let mut row = Provisioning::of(draft.state, report.id());
        row.merge(draft.state, &report);
        draft.put_quiet(&row);
    }
    Ok(())
}

pub(crate) fn change(draft: &mut Draft, command: &ChangeDirectory) -> Result<(), Rejected> {
    draft.need(Permission::Manage)?;
    let id = command.directory;
    let old = draft.state.by_id::<Directory>(id).ok_or_else(|| not_found("directory", id))?;
    let mut status = Provisioning::of(draft.state, id);
    let no_token = || Rejected::new(RejectedCode::Conflict, format!("directory `{}` has no SCIM token", old.name));
    let row = match command.change.ok_or_else(|| invalid("the change is missing"))? {
        DirectoryChange::Disconnect(()) | DirectoryChange::SilenceLimit(1..) if old.token_sha256.is_empty() => {
            return Err(no_token());
        }
        DirectoryChange::Disconnect(()) => {
            Directory { token_maker: None, sync: None, silence_limit_s: 0, ..old.without_token() }
        }
        DirectoryChange::Dismiss(upto_ms) => {
            status.failures.retain(|failure| failure.at_ms > upto_ms);
            if status.overflowed_ms <= upto_ms {
                status.overflowed_ms = 0;
            }
            old
        }
        DirectoryChange::SilenceLimit(silence_limit_s) => {
            if silence_limit_s != 0 && !SILENCE_LIMIT_S.contains(&silence_limit_s) {
                return Err(invalid("the limit for silence must be between 10 seconds and 366 days"));
            }
            // Reads were not recorded without a limit.
            if old.silence_limit_s == 0 && status.failures.is_empty() {
                status.contact_ms = draft.now_ms();
            }
            Directory { silence_limit_s, ..old }
        }
    };
    draft.emit(Event::DirectoryPut(row));
    draft.put_quiet(&status);
    Ok(())
}
