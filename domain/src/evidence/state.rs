//! Reads a later state: that of a data directory, or one made of a backup and pieces.

use std::collections::BTreeSet;

use super::people::LaterPeople;
use crate::audit::lost;
use crate::command::{Disabled, Subject};
use crate::decide::Beyond;
use crate::rows::{Certificate, Device, EnrolKind};
use crate::state::Table;
use crate::{Id, State};

/// Adds what was revoked between two states of one cluster.
pub(super) fn read(earlier: &State, later: &State, beyond: &mut Beyond, people: &mut LaterPeople) {
    if later.position() <= earlier.complete_upto() {
        return;
    }
    for old in EnrolKind::WITH_ID.into_iter().flat_map(|kind| earlier.all_enrolled(kind)).filter(|old| !old.revoked) {
        let is_disabled = |state: &State| state.by_id::<Device>(old.id).is_some_and(|device| device.disabled);
        // Only what was revoked can be deleted.
        let is_void = later.enrolled(old.subject).map(|new| new.revoked || new.generation > old.generation);
        if is_void.unwrap_or_else(|| !is_lost(later, old.id)) {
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
    beyond.phones.extend(crate::phone::Restriction::between(earlier, later));
    beyond.end_dates.extend(crate::end_date::between(earlier, later));
    beyond.lost.extend(lost::between(earlier, later).into_iter().map(|text| (later.position(), text)));
    let unknown = |row: &Certificate| earlier.row::<Certificate>(row.serial.as_bytes()).is_none();
    let certificates = Vec::from_iter(later.rows::<Certificate>().filter(unknown));
    // Identities that enrolled in between could otherwise be readmitted. A deleted one has left only certificates.
    let rows = EnrolKind::WITH_ID.into_iter().flat_map(|kind| later.all_enrolled(kind)).map(|row| row.subject);
    let subjects: BTreeSet<Subject> = rows.chain(certificates.iter().filter_map(subject_of)).collect();
    for subject in subjects.into_iter().filter(|subject| earlier.enrolled(*subject).is_none()) {
        match later.enrolled(subject).filter(|row| !row.revoked) {
            None => beyond.revoked.push(subject),
            Some(row) if later.by_id::<Device>(row.id).is_some_and(|device| device.disabled) => {
                beyond.barred.push(Disabled::Device(row.id));
            }
            Some(_) => {}
        }
    }
    // After a rollback, the two histories may have given one ID to different machines.
    if earlier.rolled_back_ms().is_none() {
        beyond.certificates.extend(certificates);
    }
}

/// Returns true if a state lacks an object only because it was restored from before the object's creation.
pub(super) fn is_lost(later: &State, id: Id) -> bool {
    crate::decide::machines::readmission::lost_range(later, id).is_some()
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
