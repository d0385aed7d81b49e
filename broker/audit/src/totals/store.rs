//! The totals on disk.
//!
//! **Shape:** keys are text whose parts end with a line break, values are JSON. Times have 16 hexadecimal digits.
//!
//! | key | value |
//! | --- | --- |
//! | `progress` | [`Progress`] |
//! | `counts`, slot, subject | [`Counts`] |
//! | `traffic`, day, principal or `application/ID` | bytes |
//! | `change` or `incident`, time, text | [`Mark`] |
//! | `use`, principal, `application/ID/name`; and `use`, `application/ID`, principal | [`LastUse`] |
//! | `use`, principal, application's name | [`LastUse`], written only by earlier releases |
//! | `use`, `Segment/name`, principal | [`LastUse`] of any application with that name |
//! | `login`, principal | the time of the last sign-in |
//! | `status`, user's ID or name, time, change | [`StatusChange`] |

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::ops::{ControlFlow, Range};
use std::path::Path;

use selvedge_api::activity::Mark;
use selvedge_api::review::{LastUse, StatusChange};
use selvedge_domain::Id;
use selvedge_storage::Error;
use selvedge_storage::engine::small::Small;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Counts, DAY_MS, Names, SLOT_MS, Tally, Uses, application, application_id};

const COUNTS_KEPT_MS: u64 = 31 * DAY_MS;
/// Long enough for a yearly review.
const USES_KEPT_MS: u64 = 400 * DAY_MS;
/// Changes that are returned for one step, and incidents.
const MARKS_MAX: usize = 5;
/// Those among which they are looked for.
const MARKS_READ_MAX: usize = 2_000;

/// Which records have been counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// The next record of each stream; `u64::MAX` after its end.
    pub(super) next: BTreeMap<String, u64>,
    /// Time of the oldest record that counts.
    pub since_ms: Option<u64>,
    /// When records were last found to be lost before they were counted.
    pub gap_ms: Option<u64>,
}

#[derive(Default, Deserialize)]
struct Dated {
    at_ms: u64,
}

/// One broker's totals.
pub struct Store(Small);

impl Store {
    /// Opens or creates the totals in a directory.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        Small::open(dir).map(Self)
    }

    /// Adds a tally, and notes in the same write which records it came from. Calls must not overlap.
    pub fn add(&self, tally: Tally, progress: &Progress) -> Result<(), Error> {
        let mut rows = vec![("progress".to_owned(), json!(progress))];
        for ((slot_ms, subject), mut counts) in tally.counts {
            let key = at("counts", slot_ms) + &subject;
            counts.add(&self.read(&key)?);
            rows.push((key, json!(counts)));
        }
        for ((day_ms, subject), bytes) in tally.traffic {
            let key = at("traffic", day_ms) + &subject;
            let sum = bytes.saturating_add(self.read(&key)?);
            rows.push((key, json!(sum)));
        }
        for ((subject, other), last) in tally.uses {
            let key = format!("use\n{subject}\n{other}");
            if last.at_ms >= self.read::<LastUse>(&key)?.at_ms {
                rows.push((key, json!(last)));
            }
        }
        for (principal, at_ms) in tally.sign_ins {
            let key = format!("login\n{principal}");
            let at_ms = at_ms.max(self.read::<Dated>(&key)?.at_ms);
            rows.push((key, json!({ "at_ms": at_ms })));
        }
        for it in &tally.former_names {
            rows.extend([(at(&format!("status\n{}", it.name.to_lowercase()), it.at_ms) + &it.change, json!(it))]);
        }
        for it in &tally.changes {
            let key = |user: &str| at(&format!("status\n{}", user.to_lowercase()), it.at_ms) + &it.change;
            rows.extend([&it.user, &it.name].map(|user| (key(user), json!(it))));
        }
        for mark in &tally.marks {
            rows.push((at(if mark.incident { "incident" } else { "change" }, mark.at_ms) + &mark.text, json!(mark)));
        }
        self.0.write(rows.into_iter().map(|(key, value)| (key, Some(value.to_string()))))
    }

    /// Writes every row as a line of JSON, as of one moment.
    pub fn export(&self, mut to: impl Write) -> io::Result<()> {
        let mut written: io::Result<()> = Ok(());
        let visit = |key: &[u8], row: Value| {
            written = writeln!(to, "{}", json!([String::from_utf8_lossy(key), row]));
            written.is_ok()
        };
        self.each("a".to_owned().."~".to_owned(), visit).map_err(io::Error::other)?;
        written?;
        to.flush()
    }

    /// Stores the rows that [`Store::export`] wrote.
    pub fn import(&self, from: impl BufRead) -> io::Result<()> {
        for line in from.lines() {
            let (key, row): (String, Value) = serde_json::from_str(&line?)?;
            self.0.write([(key, Some(row.to_string()))]).map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Which records have been counted.
    pub fn progress(&self) -> Result<Progress, Error> {
        self.read("progress")
    }

    /// The counts of a subject in a span of whole slots.
    pub fn counts(&self, subject: &str, span_ms: Range<u64>) -> Result<Counts, Error> {
        let mut sum = Counts::default();
        for slot_ms in span_ms.step_by(SLOT_MS as usize) {
            sum.add(&self.read(&(at("counts", slot_ms) + subject))?);
        }
        Ok(sum)
    }

    /// The same for an application, with the counts that earlier releases kept under its names.
    pub fn counts_of_application(&self, id: Id, names: &Names, span_ms: Range<u64>) -> Result<Counts, Error> {
        let mut sum = self.counts(&application_id(id), span_ms.clone())?;
        for name in names.of(id) {
            for slot_ms in span_ms.clone().step_by(SLOT_MS as usize) {
                let counts: Counts = self.read(&(at("counts", slot_ms) + &application(name)))?;
                // The demo's made-up week precedes its applications.
                let at_ms = if counts.synthetic { u64::MAX } else { slot_ms.saturating_add(SLOT_MS - 1) };
                if names.holder(name, at_ms) == Some(id) {
                    sum.add(&counts);
                }
            }
        }
        Ok(sum)
    }

    /// The bytes of each principal and application, in the days that begin at or after a time.
    pub fn traffic(&self, from_ms: u64) -> Result<BTreeMap<String, u64>, Error> {
        let mut sums = BTreeMap::<String, u64>::new();
        self.each(at("traffic", from_ms)..at("traffic", u64::MAX), |key, bytes: u64| {
            let sum = sums.entry(String::from_utf8_lossy(key).split('\n').skip(2).collect()).or_default();
            *sum = sum.saturating_add(bytes);
            true
        })?;
        Ok(sums)
    }

    /// The first changes and incidents in a span of time.
    pub fn marks(&self, span_ms: Range<u64>, is_wanted: impl Fn(&Mark) -> bool) -> Result<Vec<Mark>, Error> {
        let mut marks = Vec::new();
        for kind in ["change", "incident"] {
            let most = marks.len() + MARKS_MAX;
            let mut read = 0;
            self.each(at(kind, span_ms.start)..at(kind, span_ms.end), |_, mark: Mark| {
                read += 1;
                marks.extend(Some(mark).filter(&is_wanted));
                marks.len() < most && read < MARKS_READ_MAX
            })?;
        }
        Ok(marks)
    }

    /// The last sessions of a subject as they are stored. [`Names::of_principal`] reads those of a principal.
    pub fn uses(&self, subject: &str) -> Result<BTreeMap<String, LastUse>, Error> {
        self.under(&format!("use\n{subject}"), |_| true)
    }

    /// The last sessions of an application, with those that earlier releases kept under its names.
    pub fn uses_of_application(&self, id: Id, names: &Names) -> Result<Uses, Error> {
        let mut uses = Uses { last: self.uses(&application_id(id))?, ..Uses::default() };
        for name in names.of(id) {
            for principal in self.uses(&application(name))?.into_keys() {
                let Some(last) = self.read::<Option<LastUse>>(&format!("use\n{principal}\n{name}"))? else { continue };
                if uses.last.get(&principal).is_some_and(|known| known.at_ms > last.at_ms) {
                    continue;
                }
                if names.is_shared(name, last.at_ms) {
                    uses.ambiguous.insert(name.to_owned());
                }
                if names.holder(name, last.at_ms) == Some(id) {
                    uses.add(principal, last);
                }
            }
        }
        Ok(uses)
    }

    /// The time of each user's last sign-in or session, by principal.
    pub fn last_activity(&self) -> Result<BTreeMap<String, u64>, Error> {
        let mut users = BTreeMap::<String, u64>::new();
        for kind in ["use", "login"] {
            self.each(format!("{kind}\nuser/")..format!("{kind}\nuser0"), |key, row: Dated| {
                let principal = String::from_utf8_lossy(key).split('\n').skip(1).take(1).collect();
                let last_ms = users.entry(principal).or_default();
                *last_ms = row.at_ms.max(*last_ms);
                true
            })?;
        }
        Ok(users)
    }

    /// What happened to the users with this name or ID.
    pub fn status_changes(&self, user: &str) -> Result<Vec<StatusChange>, Error> {
        Ok(self.under(&format!("status\n{}", user.to_lowercase()), |_| true)?.into_values().collect())
    }

    /// The keys of last sessions, sign-ins and changes of status that are no longer kept.
    pub(super) fn old_keys(&self, now_ms: u64) -> Result<Vec<String>, Error> {
        let mut keys = Vec::new();
        for kind in ["use", "login", "status"] {
            let old = self.under(kind, |row: &Dated| row.at_ms + USES_KEPT_MS < now_ms)?;
            keys.extend(old.into_keys().map(|rest| format!("{kind}\n{rest}")));
        }
        Ok(keys)
    }

    /// Deletes old counts and marks, and those of these rows that are still old.
    pub(super) fn expire(&self, now_ms: u64, keys: Vec<String>) -> Result<(), Error> {
        for kind in ["counts", "traffic", "change", "incident"] {
            self.0.delete_range(at(kind, 0).as_bytes(), at(kind, now_ms.saturating_sub(COUNTS_KEPT_MS)).as_bytes())?;
        }
        let oldest_ms = now_ms.saturating_sub(USES_KEPT_MS);
        let mut progress = self.progress()?;
        progress.since_ms = progress.since_ms.map(|since_ms| since_ms.max(oldest_ms));
        progress.gap_ms.take_if(|gap_ms| *gap_ms < oldest_ms);
        self.add(Tally::default(), &progress)?;
        let is_old = |key: &String| self.read::<Dated>(key).is_ok_and(|row| row.at_ms < oldest_ms);
        self.0.write(keys.into_iter().filter(is_old).map(|key| (key, None)))
    }

    fn read<T: DeserializeOwned + Default>(&self, key: &str) -> Result<T, Error> {
        self.0.read(key.as_bytes())?.map_or_else(|| Ok(T::default()), |value| decode(&value))
    }

    /// Rows by the rest of their keys.
    fn under<T: DeserializeOwned>(
        &self,
        prefix: &str,
        is_wanted: impl Fn(&T) -> bool,
    ) -> Result<BTreeMap<String, T>, Error> {
        let mut rows = BTreeMap::new();
        self.each(format!("{prefix}\n")..format!("{prefix}\x0b"), |key, row| {
            rows.extend(is_wanted(&row).then(|| (String::from_utf8_lossy(&key[prefix.len() + 1..]).into_owned(), row)));
            true
        })?;
        Ok(rows)
    }

    /// Visits rows until `visit` returns false.
    fn each<T: DeserializeOwned>(
        &self,
        keys: Range<String>,
        mut visit: impl FnMut(&[u8], T) -> bool,
    ) -> Result<(), Error> {
        let mut goes_on = Ok(true);
        self.0.iterate(keys.start.as_bytes(), keys.end.as_bytes(), &mut |key, value| {
            goes_on = decode(value).map(|row| visit(key, row));
            if matches!(goes_on, Ok(true)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        goes_on.map(drop)
    }
}

fn at(kind: &str, at_ms: u64) -> String {
    format!("{kind}\n{at_ms:016x}\n")
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(value)
        .map_err(|error| Error::Engine { what: "decode a total", source: std::sync::Arc::new(error) })
}
