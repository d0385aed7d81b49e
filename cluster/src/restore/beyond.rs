//! Finds what a data directory knows that an earlier state does not: what was revoked since.

use std::collections::BTreeSet;
use std::path::Path;

use selvedge_domain::audit::lost;
use selvedge_domain::command::{Disabled, Subject};
use selvedge_domain::decide::{Beyond, LaterPeople};
use selvedge_domain::rows::{Certificate, Device, EnrolKind};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};
use selvedge_storage::inspect;

use super::{Error, replayed};

/// Returns what the directory of a stopped broker knows beyond a state; nothing if it is not newer. Blocks.
///
/// **Errors**: [`Error::InUse`], [`Error::Directory`]; [`Error::OtherCluster`].
pub fn in_directory(path: &Path, earlier: &State) -> Result<Beyond, Error> {
    let mut people = LaterPeople::default();
    let mut beyond = read_directory(path, earlier, &mut people)?;
    people.compare(earlier, &mut beyond);
    Ok(beyond)
}

/// Like [`in_directory`], but adds what concerns users to the evidence from other sources.
///
/// **Errors** like [`in_directory`].
pub fn read_directory(path: &Path, earlier: &State, people: &mut LaterPeople) -> Result<Beyond, Error> {
    if let Some(pid) = inspect::holder(path) {
        return Err(Error::InUse { path: path.to_owned(), pid });
    }
    let (later, _, _, left_out) = replayed(path)?;
    let id = |state: &State| state.cluster().map(|row| hex::encode(row.cluster_id)).unwrap_or_default();
    if id(&later) != id(earlier) {
        return Err(Error::OtherCluster { path: path.to_owned(), found: id(&later), expected: id(earlier) });
    }
    let mut beyond = between(earlier, &later, people);
    beyond.lost.extend(left_out.iter().map(|it| {
        let text = format!("a `{}` by {} in log entry {}, which crashes this build", it.command, it.actor, it.index);
        (later.position(), text)
    }));
    Ok(beyond)
}

/// Returns what was revoked between two states of one cluster.
fn between(earlier: &State, later: &State, people: &mut LaterPeople) -> Beyond {
    let mut beyond = Beyond::default();
    if later.position() <= earlier.complete_upto() {
        return beyond;
    }
    for old in EnrolKind::WITH_ID.into_iter().flat_map(|kind| earlier.all_enrolled(kind)).filter(|old| !old.revoked) {
        let is_disabled = |state: &State| state.by_id::<Device>(old.id).is_some_and(|device| device.disabled);
        // Only what was revoked can be deleted.
        if later.enrolled(old.subject).is_none_or(|new| new.revoked || new.generation > old.generation) {
            beyond.revoked.push(old.subject);
        } else if is_disabled(later) && !is_disabled(earlier) {
            beyond.barred.push(Disabled::Device(old.id));
        }
    }
    people.read_state(earlier, later);
    for table in [Table::Group, Table::Segment] {
        let known = earlier.disabled_in(table);
        beyond.disabled_objects.extend(later.disabled_in(table).into_iter().filter(|id| !known.contains(id)));
    }
    beyond.phones = selvedge_domain::phone::Restriction::between(earlier, later);
    beyond.end_dates = selvedge_domain::end_date::between(earlier, later);
    beyond.lost = lost::between(earlier, later).into_iter().map(|text| (later.position(), text)).collect();
    let unknown = |row: &Certificate| earlier.row::<Certificate>(row.serial.as_bytes()).is_none();
    beyond.certificates = later.rows::<Certificate>().filter(unknown).collect();
    // Identities that enrolled in between could otherwise be readmitted. A deleted one has left only certificates.
    let rows = EnrolKind::WITH_ID.into_iter().flat_map(|kind| later.all_enrolled(kind)).map(|row| row.subject);
    let subjects: BTreeSet<Subject> = rows.chain(beyond.certificates.iter().filter_map(subject_of)).collect();
    for subject in subjects.into_iter().filter(|subject| earlier.enrolled(*subject).is_none()) {
        match later.enrolled(subject).filter(|row| !row.revoked) {
            None => beyond.revoked.push(subject),
            Some(row) if later.by_id::<Device>(row.id).is_some_and(|device| device.disabled) => {
                beyond.barred.push(Disabled::Device(row.id));
            }
            Some(_) => {}
        }
    }
    if earlier.rolled_back_ms().is_some() {
        // The two histories may have given one ID to different machines.
        beyond.certificates.clear();
    }
    beyond
}

/// Reads the end of a SPIFFE ID: `KIND/ID`.
fn subject_of(certificate: &Certificate) -> Option<Subject> {
    let mut parts = certificate.subject.rsplit('/');
    let id: Id = parts.next()?.parse().ok()?;
    match parts.next()? {
        "client" => Some(Subject::Device(id)),
        "web" => Some(Subject::Portal(id)),
        kind => EnrolKind::named(kind)?.subject(id),
    }
}
