//! Finds the policies and applications that the rename of a group may concern, with one scan for a whole transaction.
//!
//! **Invariant:** it may find too many rows, but never too few. The caller decides about each.

use std::collections::{BTreeMap, BTreeSet};

use crate::rows::{Group, Policy, Segment};
use crate::{Id, State};

/// The IDs of policies and applications, by the names and IDs of the groups that they mention.
#[derive(Default)]
pub(super) struct Mentions {
    by_name: BTreeMap<String, BTreeSet<Id>>,
    by_owner: BTreeMap<Id, BTreeSet<Id>>,
}

impl Mentions {
    pub fn read(state: &State) -> Self {
        let mut found = Self::default();
        for policy in state.rows::<Policy>() {
            for reference in policy.references.iter().filter(|it| it.id.is_none() || it.denies) {
                found.add(reference.names(), policy.id());
            }
            found.add(policy.tests.iter().flat_map(|test| &test.groups).map(String::as_str), policy.id());
            if policy.template.contains("\"getTag\"") {
                let texts = policy.template.split("\"Value\":\"").skip(1);
                found.add(texts.filter_map(|rest| rest.split('"').next()), policy.id());
            }
        }
        for segment in state.rows::<Segment>() {
            for owner in &segment.owners {
                found.add([owner.name.as_str(), owner.awaited()], segment.id());
                if let Some(group) = owner.id {
                    found.by_owner.entry(group).or_default().insert(segment.id());
                }
            }
        }
        found
    }

    /// Notes that the rows which mention a group may have its new name and its ID from now on.
    pub fn renamed(&mut self, group: &Group, new: &str) {
        let rows = self.ids(group, new);
        self.by_name.entry(key(new)).or_default().extend(&rows);
        self.by_owner.insert(group.id(), rows);
    }

    /// The rows that may mention a group or its new name, oldest first.
    pub fn of(&self, state: &State, group: &Group, new: &str) -> (Vec<Policy>, Vec<Segment>) {
        let ids = self.ids(group, new);
        let policies = ids.iter().filter_map(|id| state.by_id(*id)).collect();
        (policies, ids.iter().filter_map(|id| state.by_id(*id)).collect())
    }

    fn add<'a>(&mut self, names: impl IntoIterator<Item = &'a str>, row: Id) {
        for name in names {
            self.by_name.entry(key(name)).or_default().insert(row);
        }
    }

    fn ids(&self, group: &Group, new: &str) -> BTreeSet<Id> {
        // A template has its texts as JSON strings.
        let in_template = |name: &str| key(serde_json::Value::from(name).to_string().split('"').nth(1).unwrap_or(name));
        let keys = [group.display_name.as_str(), new].into_iter().flat_map(|name| [key(name), in_template(name)]);
        keys.filter_map(|key| self.by_name.get(&key)).chain(self.by_owner.get(&group.id())).flatten().copied().collect()
    }
}

/// The part of a name that is the same in all its spellings.
fn key(name: &str) -> String {
    name.rsplit_once('/').map_or(name, |(_, last)| last).trim().to_lowercase()
}
