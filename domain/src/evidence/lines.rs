//! Reads saved events and audit records.

use serde::Deserialize as _;
use serde_json::Value;

use super::destinations::LaterDestinations;
use super::people::LaterPeople;
use super::saved::{self, Deleted, SavedChange, SavedEvent, SavedRecord, SavedRow};
use crate::audit::{Change, lost};
use crate::command::{Disabled, Subject};
use crate::decide::Beyond;
use crate::rows::{Device, EnrolKind, User};
use crate::{Id, State};

/// Reads a line of `selvedge events --json`, or an audit record as stored or as a log receiver got it. Returns false if
/// the line is neither.
pub(super) fn take(
    line: &Value,
    state: &State,
    beyond: &mut Beyond,
    people: &mut LaterPeople,
    destinations: &mut LaterDestinations,
) -> serde_json::Result<bool> {
    if let Ok(event) = SavedEvent::deserialize(line) {
        if event.id > state.complete_upto() {
            beyond.lost.extend(event.lost(state).into_iter().map(|text| (event.id, text)));
            beyond.disabled_objects.extend(event.disabled_object());
            beyond.end_dates.extend(event.end_dates(state));
            beyond.phones.extend(event.phone_restrictions(state));
            if let Some(row) = event.row()? {
                take_row(row, state, beyond);
            }
            event.read_people(state, people);
            destinations.read_event(event.id, line);
        }
        return Ok(true);
    }
    let record = SavedRecord::in_line(line)?;
    if let Some(SavedRecord::AdminChange(change)) = &record {
        let needed = [("action", &change.action), ("target", &change.target), ("outcome", &change.outcome)];
        if let Some((field, _)) = needed.iter().find(|(_, text)| text.starts_with("hash:"))
            && change.position.is_some_and(|at| at > state.complete_upto())
        {
            return Err(serde::de::Error::custom(format!("`{field}` is hashed, so it may hide a revocation")));
        }
        if change.outcome == "held" {
            beyond.lost.extend(held(state, &change.target).map(|text| (state.position(), text)));
        }
        if let Some(position) = change.position.filter(|at| change.outcome == "done" && *at > state.complete_upto()) {
            for one in saved::changes(line) {
                people.read_change(position, &one);
                destinations.read_change(position, &one);
                // Many actions revoke, such as the one for everything that an administrator has created.
                let kind = EnrolKind::named(&one.kind).filter(|_| one.new.get("revoked") == Some(&Value::Bool(true)));
                let subject = kind.zip(one.id.parse().ok()).and_then(|(kind, id)| kind.subject(id));
                beyond.revoked.extend(subject.filter(|_| change.action != "revoke"));
                let is_disabled = one.kind == "device" && one.new.get("disabled") == Some(&Value::Bool(true));
                if is_disabled && change.action != "device.disable" {
                    beyond.barred.extend(one.id.parse().ok().map(Disabled::Device));
                }
            }
            take_change(change, position, state, beyond, people);
            beyond.disabled_objects.extend(saved::disabled_objects(line));
            beyond.lost.extend(lost_changes(line, change, state).into_iter().map(|text| (position, text)));
        }
    }
    Ok(record.is_some())
}

/// Describes a shut-out whose subject has access in a state. Its record has no position, so it may have been undone since.
fn held(state: &State, target: &str) -> Option<String> {
    let (kind, id) = target.split_once('/')?;
    let id = id.parse().ok()?;
    let user = state.by_id::<User>(id).filter(User::is_enabled).map(|user| user.user_name);
    let device =
        || state.by_id::<Device>(id).filter(|device| !device.revoked && !device.disabled).map(|device| device.name);
    Some(format!(
        "{kind} `{}` was shut out during an outage: disable them, unless that was undone",
        user.or_else(device)?
    ))
}

fn take_row(row: SavedRow, state: &State, beyond: &mut Beyond) {
    match row {
        SavedRow::Enrolled(kind, row) => {
            let is_void = |subject: &Subject| {
                row.revoked || state.enrolled(*subject).is_some_and(|old| row.generation > old.generation)
            };
            if let Some(subject) = kind.subject(row.id).filter(is_void) {
                beyond.revoked.push(subject);
            } else if kind == EnrolKind::Device && row.disabled {
                beyond.barred.push(Disabled::Device(row.id));
            }
        }
        // Only what was revoked can be deleted.
        SavedRow::Deleted(Deleted { table, id }) => {
            beyond.revoked.extend(EnrolKind::named(&table).zip(id).and_then(|(kind, id)| kind.subject(id)));
        }
        SavedRow::User(_) | SavedRow::Members(_) => {}
    }
}

/// Goes by the action, because older builds and some log receivers leave out the changes.
fn take_change(change: &SavedChange, at: Id, state: &State, beyond: &mut Beyond, people: &mut LaterPeople) {
    beyond.end_dates.extend(change.end_dates(state));
    beyond.phones.extend(change.phone_restrictions(state));
    let by_directory = change.actor.as_ref().is_some_and(|actor| actor.starts_with("directory/"));
    match (change.action.as_str(), change.target.split_once('/')) {
        ("revoke", Some((kind, which))) => {
            revoke(kind, which, state, beyond);
            // The state lacks the name of a machine that enrolled later.
            let later = change.changed().filter(|id| *id > state.position() && which.parse::<Id>().is_err());
            beyond.revoked.extend(EnrolKind::named(kind).zip(later).and_then(|(kind, id)| kind.subject(id)));
        }
        (action, Some(("user", which))) if let Ok(user) = which.parse() => match action {
            "user.disable" if !by_directory => people.user_disabled(at, user),
            "user.delete" | "user.disable" => people.user_removed(at, user),
            "user.reset" | "passkey.remove" | "password.change" | "password.recover" => people.user_reset(at, user),
            _ => {}
        },
        ("device.disable", Some(("device", which))) => {
            beyond.barred.extend(which.parse::<Id>().ok().map(Disabled::Device));
        }
        // Not by name: its successor often has the same one.
        (action, Some((kind, _))) if action.strip_suffix(".delete") == Some(kind) => {
            let deleted = change.deleted();
            beyond.revoked.extend(EnrolKind::named(kind).zip(deleted).and_then(|(kind, id)| kind.subject(id)));
        }
        _ => {}
    }
}

/// Describes what an administrator has to repeat of a recorded change.
fn lost_changes(line: &Value, change: &SavedChange, state: &State) -> Vec<String> {
    match change.action.as_str() {
        "ca.emergency" => return vec![lost::CA_COMPROMISED.to_owned()],
        "ca.finish" => return vec![lost::CA_REPLACED.to_owned()],
        _ => {}
    }
    let record = line.get("record").filter(|record| record.is_object()).unwrap_or(line);
    match Vec::<Change>::deserialize(&record["changes"]) {
        Ok(changes) => changes.into_iter().filter_map(|change| lost::of_change(state, change)).collect(),
        Err(_) if record["unchanged"] == true => Vec::new(),
        // An earlier build wrote the record, or a log receiver dropped fields.
        Err(_) => vec![format!("`{}` of `{}`; the record has no details", change.action, change.target)],
    }
}

/// Revokes by ID, or by the name that an administrator entered: then everything with that name.
fn revoke(kind: &str, which: &str, state: &State, beyond: &mut Beyond) {
    let Some(kind) = EnrolKind::named(kind) else { return };
    match which.parse() {
        Ok(id) => beyond.revoked.extend(kind.subject(id)),
        Err(_) => beyond.revoked.extend(state.enrolled_named(kind, which).into_iter().map(|row| row.subject)),
    }
}
