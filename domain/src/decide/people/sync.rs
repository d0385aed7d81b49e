//! The synchronisation of directories.
//!
//! **Invariant:** an accepted scope is replaced only with an administrator's confirmation, which is used once.

use crate::command::{ChangeSync, Rejected, RejectedCode, SyncChange};
use crate::decide::{Draft, forbidden, invalid, not_found};
use crate::event::Event;
use crate::permission::Permission;
use crate::rows::{Directory, DirectorySync};

pub(crate) fn change(draft: &mut Draft, command: &ChangeSync) -> Result<(), Rejected> {
    let change = command.change.as_ref().ok_or_else(|| invalid("the change is missing"))?;
    if !matches!(change, SyncChange::Report(_)) {
        draft.need(Permission::Manage)?;
    } else if draft.need_directory()? != command.directory {
        return Err(forbidden());
    }
    let row = draft.state.by_id::<Directory>(command.directory);
    let row = row.ok_or_else(|| not_found("directory", command.directory))?;
    let sync = match (change, row.sync.as_deref()) {
        (SyncChange::Report(report), Some(old)) => Some(old.after(report)),
        (SyncChange::Report(report), None) => {
            Some(DirectorySync { id: draft.next_id(), ..DirectorySync::default() }.after(report))
        }
        (SyncChange::Confirm(plan), Some(old)) => Some(DirectorySync { confirmed: plan.clone(), ..old.clone() }),
        (SyncChange::Confirm(_), None) => {
            let message = format!("directory `{}` is not synchronised", row.name);
            return Err(Rejected::new(RejectedCode::Conflict, message));
        }
        (SyncChange::Stop(()), _) => None,
    };
    if sync.as_ref() != row.sync.as_deref() {
        draft.emit(Event::DirectoryPut(Directory { sync: sync.map(Box::new), ..row }));
    }
    Ok(())
}

/// Drops a confirmation from a restored row: it may have been used since the backup.
pub(crate) fn unconfirmed(mut directory: Directory) -> Directory {
    if let Some(sync) = &mut directory.sync {
        sync.confirmed.clear();
    }
    directory
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Body, PutDirectory, ReportSync};
    use crate::testing::Replica;

    #[test]
    fn only_the_directory_reports_and_only_administrators_confirm() {
        let mut replica = Replica::new();
        let directory = replica.directory().id.unwrap();
        let body = |directory, change| Body::ChangeSync(ChangeSync { directory, change: Some(change) });
        let report = || SyncChange::Report(ReportSync { applied_scope: Some("a".into()), ..ReportSync::default() });
        let token =
            |name: &str, byte| Body::PutDirectory(PutDirectory { name: name.into(), token_sha256: vec![byte; 32] });
        let other = replica.done(replica.owner(), token("other", 61))[0];
        replica.done(replica.directory(), body(directory, report()));
        for (actor, command) in [
            (replica.owner(), body(directory, report())),
            (replica.directory(), body(other, report())),
            (replica.directory(), body(directory, SyncChange::Confirm("plan".into()))),
            (replica.directory(), body(directory, SyncChange::Stop(()))),
        ] {
            assert_eq!(replica.refused(actor, command), RejectedCode::Forbidden);
        }
        replica.done(replica.owner(), token("demo", 62));
        let sync = replica.state.by_id::<Directory>(directory).unwrap().sync.unwrap();
        assert_eq!(sync.scope, "a", "a new token keeps the accepted scope");
    }
}
