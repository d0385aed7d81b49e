//! What to report about each device.
//!
//! **Invariant:** the order of the rows does not matter, and no fact is made fresher than the export says.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use selvedge_domain::{Id, posture};

use super::Reading;
use super::columns::{self, Columns, Key};
use super::table::{Place, Row, Table};
use super::times::Times;

/// Rows or values that a note names.
const NAMED_MAX: usize = 5;

/// Devices by serial number.
pub(super) type Serials = BTreeMap<String, Vec<Id>>;
type Facts = BTreeMap<String, String>;

#[derive(Debug)]
pub(super) struct Plan {
    pub devices: BTreeMap<Id, Device>,
    /// What was left out or assumed.
    pub notes: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Device {
    pub place: Place,
    /// When the facts were true; now if `None`.
    pub at: Option<Timestamp>,
    /// `None` if nothing is sent.
    pub facts: Option<Facts>,
    /// Why the facts of its row are not reported.
    pub problem: Option<String>,
}

/// A row about a device.
struct Found {
    place: Place,
    at: Option<Timestamp>,
    facts: Facts,
    /// All devices that have the row's serial number.
    ids: Vec<Id>,
}

impl Plan {
    pub fn of(table: &Table, columns: &Columns, reading: &Reading, serials: &Serials) -> anyhow::Result<Self> {
        let texts = table.rows.iter().filter_map(|row| Some(row.cell(columns.at?)));
        let mut times = Times::new(reading.zone.clone().unwrap_or(TimeZone::UTC), reading.dates, texts);
        let mut found = BTreeMap::<Id, Vec<Found>>::new();
        let mut nameless = Vec::new();
        let mut strangers = Vec::new();
        let mut unclear = BTreeSet::new();
        for row in &table.rows {
            let place = row.place;
            let Some(ids) = devices(row, columns.key, serials).with_context(|| place.in_words())? else {
                nameless.push(place.in_words());
                continue;
            };
            if ids.is_empty() {
                strangers.push(place.in_words());
            }
            for id in &ids {
                let at = columns.at.map_or(Ok(reading.at), |at| times.parse(row.cell(at)));
                let at = at.with_context(|| place.in_words())?;
                let facts = facts(row, columns, &mut unclear);
                found.entry(*id).or_default().push(Found { place, at, facts, ids: ids.clone() });
            }
        }
        ensure!(
            !found.is_empty() || strangers.is_empty(),
            "no device matches a serial number in the file: `selvedge device posture NAME` shows what a device \
             has reported"
        );
        ensure!(!found.is_empty() || nameless.is_empty(), "no row has an ID or a serial number");
        let mut notes = Vec::new();
        notes.extend(note("skipped rows without an ID or a serial number", nameless));
        notes.extend(note("skipped rows whose serial number matches no device", strangers));
        notes.extend(note("treated values that are neither true nor false as unknown", Vec::from_iter(unclear)));
        if times.has_used_zone && reading.zone.is_none() {
            notes.push("assumed UTC for times without a time zone; override with `--zone`".to_owned());
        }
        let device = |(id, rows): (Id, Vec<Found>)| Ok((id, newest(id, rows, columns.at.is_some())?));
        Ok(Self { devices: found.into_iter().map(device).collect::<anyhow::Result<_>>()?, notes })
    }
}

/// The devices that a row is about; `None` if it names none.
fn devices(row: &Row, key: Key, serials: &Serials) -> anyhow::Result<Option<Vec<Id>>> {
    match key {
        Key::Serial(column) => {
            Ok(posture::serial(row.cell(column)).map(|serial| serials.get(&serial).cloned().unwrap_or_default()))
        }
        Key::Id(column) => match (row.cell(column), columns::id(row.cell(column))) {
            (_, Some(id)) => Ok(Some(vec![id])),
            ("", None) => Ok(None),
            (text, None) => bail!(
                "`{text}` is not a device ID such as `1-43`; to match by serial number, add `--column serial=COLUMN`"
            ),
        },
    }
}

fn facts(row: &Row, columns: &Columns, unclear: &mut BTreeSet<String>) -> Facts {
    let mut facts = Facts::new();
    for (name, fact) in &columns.facts {
        let value = match row.cell(fact.column) {
            "" => continue,
            text if !fact.is_flag => text.to_owned(),
            text => {
                let Some(is) = columns::flag(text) else {
                    unclear.insert(format!("`{name}={text}`"));
                    continue;
                };
                is.to_string()
            }
        };
        facts.insert(name.clone(), value);
    }
    facts
}

/// Takes the newest row: systems keep the old one when a device is enrolled again.
fn newest(id: Id, mut rows: Vec<Found>, needs_time: bool) -> anyhow::Result<Device> {
    rows.sort_by_key(|row| row.at);
    let Found { place, at, facts, ids } = rows.pop().context("a device has at least one row")?;
    if needs_time && at.is_none() {
        let problem = Some("the row has no timestamp".to_owned());
        return Ok(Device { place, at, facts: None, problem });
    }
    if let Some(other) = rows.iter().find(|other| other.facts != facts && (other.at == at || other.at.is_none())) {
        let (one, other) = (other.place.in_words(), place.in_words());
        bail!(
            "{one} and {other} have conflicting facts for device `{id}`, and neither is known to be newer: remove one"
        );
    }
    if ids.len() == 1 {
        return Ok(Device { place, at, facts: Some(facts), problem: None });
    }
    // Skipping the row would let a device keep good facts by enrolling a twin.
    let ids: Vec<String> = ids.iter().map(Id::to_string).collect();
    let problem = format!(
        "devices `{}` have the same serial number, so their facts are unknown: revoke all but one",
        ids.join("`, `")
    );
    Ok(Device { place, at, facts: Some(Facts::new()), problem: Some(problem) })
}

fn note(what: &str, mut all: Vec<String>) -> Option<String> {
    let more = all.len().saturating_sub(NAMED_MAX);
    all.truncate(NAMED_MAX);
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    (!all.is_empty()).then(|| format!("{what}: {}{more}", all.join(", ")))
}
