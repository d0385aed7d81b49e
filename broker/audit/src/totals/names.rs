//! Which application a name meant at a time, for the totals that earlier releases kept by name.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::review::LastUse;
use selvedge_domain::rows::{Revision, Segment};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};

/// The names that applications have had, in lower case, as far as the kept revisions and former names tell.
pub struct Names {
    current: BTreeMap<Id, String>,
    /// Who took each name and when, latest first. The time is 0 if it precedes the kept revisions.
    holders: BTreeMap<String, Vec<(u64, Id)>>,
}

/// Last sessions: of an application by principal, or of a principal by the application's current name.
#[derive(Debug, Default)]
pub struct Uses {
    /// The last session under each key.
    pub last: BTreeMap<String, LastUse>,
    /// Names under which sessions may have been credited to the wrong application.
    pub ambiguous: BTreeSet<String>,
}

impl Uses {
    /// Notes a session, unless a later one is known.
    pub(super) fn add(&mut self, key: String, last: LastUse) {
        let known = self.last.entry(key).or_default();
        *known = last.max(std::mem::take(known));
    }
}

impl Names {
    /// Reads all applications and revisions.
    pub fn new(state: &State) -> Self {
        let segments = Vec::from_iter(state.rows::<Segment>());
        let current = BTreeMap::from_iter(segments.iter().map(|row| (row.id(), row.name.to_lowercase())));
        let mut changes = Vec::new();
        for Revision { time_ms, replaced, .. } in state.rows() {
            for one in replaced.into_iter().filter(|one| one.table == Table::Segment as u32) {
                let before = (!one.row.is_empty()).then(|| one.name.to_lowercase());
                changes.extend(one.id.map(|id| (time_ms, id, before)));
            }
        }
        let mut holders = BTreeMap::<String, Vec<(u64, Id)>>::new();
        let mut held = current.clone();
        for (time_ms, id, before) in changes.into_iter().rev() {
            if let Some(after) = held.remove(&id).filter(|after| before.as_ref() != Some(after)) {
                holders.entry(after).or_default().push((time_ms, id));
            }
            held.extend(before.map(|name| (id, name)));
        }
        for (id, name) in held {
            holders.entry(name).or_default().push((0, id));
        }
        for row in &segments {
            for name in &row.former_names {
                let known = holders.entry(name.to_lowercase()).or_default();
                if known.iter().all(|(_, id)| *id != row.id()) {
                    known.push((0, row.id()));
                }
            }
        }
        Self { current, holders }
    }

    /// Lists a principal's last sessions under the current names of their applications.
    ///
    /// The keys of `stored` are `application/ID/name`, or a bare name from an earlier release.
    pub fn of_principal(&self, stored: BTreeMap<String, LastUse>) -> Uses {
        let mut uses = Uses::default();
        for (key, last) in stored {
            let (id, name) = match key.strip_prefix("application/").and_then(|rest| rest.split_once('/')) {
                Some((id, name)) => (id.parse().ok(), name),
                None => {
                    uses.ambiguous.extend(self.is_shared(&key, last.at_ms).then(|| key.clone()));
                    (self.holder(&key, last.at_ms), key.as_str())
                }
            };
            let name = match id.and_then(|id| self.current.get(&id)) {
                Some(current) => current.clone(),
                None if self.holders(name, u64::MAX).any(|id| self.current.get(&id).is_some_and(|it| it == name)) => {
                    format!("{name} (deleted)")
                }
                None => name.to_owned(),
            };
            uses.add(name, last);
        }
        uses
    }

    /// Every name that an application has had.
    pub(super) fn of(&self, id: Id) -> impl Iterator<Item = &str> {
        let had = self.holders.iter().filter(move |(_, holders)| holders.iter().any(|(_, holder)| *holder == id));
        had.map(|(name, _)| name.as_str())
    }

    /// The last application to take a name by a time.
    pub(super) fn holder(&self, name: &str, at_ms: u64) -> Option<Id> {
        self.holders(name, at_ms).next()
    }

    /// Returns true if several applications had taken a name by a time. A session under it may then belong to an earlier
    /// one, because it keeps the name that it began with, or may have overwritten an earlier one's last session.
    pub(super) fn is_shared(&self, name: &str, at_ms: u64) -> bool {
        let last = self.holder(name, at_ms);
        self.holders(name, at_ms).any(|id| Some(id) != last)
    }

    fn holders(&self, name: &str, at_ms: u64) -> impl Iterator<Item = Id> {
        let holders = self.holders.get(name).into_iter().flatten();
        holders.filter(move |(since_ms, _)| *since_ms <= at_ms).map(|(_, id)| *id)
    }
}
