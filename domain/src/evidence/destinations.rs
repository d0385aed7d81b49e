//! Later changes of log receivers and notification channels.
//!
//! **Invariant:** a restored cluster sends nothing to a destination that is known to have been deleted or changed since.
//! A later state has its replacement. Events and audit records lack secrets, so they can only stop it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::audit::{self, Change};
use crate::decide::Beyond;
use crate::rows::{Channel, Receiver, Secret};
use crate::state::Table;
use crate::{Event, Id, State};

/// Each table with its kind in audit records.
const KINDS: [(Table, &str); 2] = [(Table::Receiver, "Receiver"), (Table::Channel, "Channel")];
/// Fields that say nothing about what is sent where. A new secret keeps its destination.
const IGNORED_FIELDS: [&str; 5] = ["id", "token", "password", "tls_key", "url"];

/// A log receiver or notification channel, apart from its ID.
#[derive(Clone, Debug, PartialEq)]
pub struct Destination {
    pub(crate) settings: Settings,
    pub(crate) secrets: Vec<Secret>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Settings {
    Receiver(Box<crate::spec::Receiver>),
    Channel(Box<crate::spec::Channel>),
}

/// Table and name in lower case. A restore gives new IDs, so only the name identifies a destination across epochs.
pub type Name = (Table, String);

/// What has been read so far.
#[derive(Default)]
pub(super) struct LaterDestinations {
    newest: Option<State>,
    edits: BTreeMap<(Id, Name), Edit>,
}

enum Edit {
    Deleted,
    Replaced(Map<String, Value>),
    Changed { old: Map<String, Value>, new: Map<String, Value> },
}

impl Destination {
    /// The destinations of a state, with their IDs.
    pub(crate) fn all(state: &State) -> BTreeMap<Name, (Id, Self)> {
        let receivers = state
            .rows::<Receiver>()
            .map(|row| (Table::Receiver, row.id(), row.name.to_lowercase(), Settings::Receiver(row.spec().into())));
        let channels = state
            .rows::<Channel>()
            .map(|row| (Table::Channel, row.id(), row.spec.name.to_lowercase(), Settings::Channel(row.spec.into())));
        let mut all = BTreeMap::new();
        for (table, id, name, settings) in receivers.chain(channels) {
            let secrets = state.rows_under::<Secret>(&Secret::keys_of(table as u32, id)).collect();
            all.insert((table, name), (id, Self { settings, secrets }));
        }
        all
    }
}

impl Settings {
    pub(crate) fn put_event(&self, id: Id) -> Event {
        match self {
            Self::Receiver(receiver) => Event::ReceiverPut(Receiver::new(id, receiver)),
            Self::Channel(channel) => Event::ChannelPut(Channel { id: Some(id), spec: (**channel).clone() }),
        }
    }
}

impl LaterDestinations {
    pub(super) fn read_state(&mut self, saved: &State, later: &State) {
        if later.position() > self.newest.as_ref().map_or(saved.complete_upto(), State::position) {
            self.newest = Some(later.clone());
        }
    }

    /// Reads a line of `selvedge events --json`.
    pub(super) fn read_event(&mut self, at: Id, line: &Value) {
        let (Some(event), Some(row)) = (line["event"].as_str(), line["row"].as_object()) else { return };
        let Some(name) = line["row"]["name"].as_str() else { return };
        for (table, _) in KINDS {
            let edit = if event == "deleted" && line["row"]["table"] == table.name() {
                Edit::Deleted
            } else if event == format!("{}.put", table.name()) {
                Edit::Replaced(row.clone())
            } else {
                continue;
            };
            self.edits.insert((at, (table, name.to_lowercase())), edit);
        }
    }

    /// Reads a change in an audit record.
    pub(super) fn read_change(&mut self, at: Id, change: &Change) {
        let Some((table, _)) = KINDS.into_iter().find(|(_, kind)| *kind == change.kind) else { return };
        let edit = match change.change.as_str() {
            "deleted" => Edit::Deleted,
            "created" => Edit::Replaced(change.new.clone()),
            _ => Edit::Changed { old: change.old.clone(), new: change.new.clone() },
        };
        self.edits.insert((at, (table, change.name.to_lowercase())), edit);
    }

    /// Adds the destinations that differ from those of the saved state.
    pub(super) fn compare(self, saved: &State, beyond: &mut Beyond) {
        let newest = self.newest.as_ref().unwrap_or(saved);
        let known_upto = self.newest.as_ref().map_or(saved.complete_upto(), State::position);
        let mut wanted = Destination::all(newest);
        let mut list = |at: Id, (table, name): &Name, why: &str| {
            beyond.lost.insert((at, format!("{} `{name}` {why}: apply it again", table.name())));
        };

        let fields_of = |(id, destination): &(Id, Destination)| audit::fields(&destination.settings.put_event(*id));
        let mut edited: BTreeMap<Name, (Id, Option<Map<String, Value>>)> = BTreeMap::new();
        for ((at, name), edit) in self.edits.into_iter().filter(|((at, _), _)| *at > known_upto) {
            let fields = match edit {
                Edit::Deleted => None,
                Edit::Replaced(fields) => Some(fields),
                Edit::Changed { old, new } => {
                    let before = edited.remove(&name).map_or_else(|| wanted.get(&name).map(fields_of), |it| it.1);
                    let kept = before.into_iter().flatten().filter(|(field, _)| !old.contains_key(field));
                    Some(kept.chain(new).collect())
                }
            };
            edited.insert(name, (at, fields));
        }
        for (name, (at, fields)) in edited {
            if fields.clone().map(essential) != wanted.get(&name).map(fields_of).map(essential) {
                wanted.remove(&name);
                if fields.is_some() {
                    list(at, &name, "was created or changed later, and is left out");
                }
            }
        }

        let before = Destination::all(saved);
        let has_key = |secret: &Secret| {
            let made_ms = |state: &State| state.secret_key(secret.value.scope, secret.value.key).map(|key| key.made_ms);
            made_ms(saved).is_some_and(|ms| made_ms(newest) == Some(ms))
        };
        for name in BTreeSet::from_iter(before.keys().chain(wanted.keys()).cloned()) {
            let old = before.get(&name).map(|(_, destination)| destination);
            let mut new = wanted.remove(&name).map(|(_, destination)| destination);
            if old == new.as_ref() {
                continue;
            }
            if let Some(new) = new.as_mut().filter(|new| !new.secrets.iter().all(has_key)) {
                if old.is_some_and(|old| old.settings == new.settings) {
                    continue;
                }
                new.secrets.retain(has_key);
                list(newest.position(), &name, "lacks its secrets, whose key is newer than the backup");
            }
            beyond.destinations.push((name, new));
        }
    }
}

/// Audit records leave out empty values.
fn essential(mut fields: Map<String, Value>) -> Map<String, Value> {
    let empty = [json!(null), json!(""), json!([]), json!({})];
    fields.retain(|field, value| !IGNORED_FIELDS.contains(&field.as_str()) && !empty.contains(value));
    fields
}

#[cfg(test)]
mod tests {
    use super::super::Evidence;
    use super::*;
    use crate::command::{Apply, Body};
    use crate::decide::BeginEpoch;
    use crate::spec::{Key, Kind};
    use crate::state::Changes;
    use crate::testing::{CLUSTER_ID, NODE, Replica, apply, broker_fields, objects};

    fn put(replica: &mut Replica, name: &str, address: &str) {
        let file = format!("{{kind: Receiver, name: {name}, address: '{address}'}}");
        replica.done(replica.owner(), apply(objects(&file)));
    }

    fn with_three_receivers() -> Replica {
        let mut replica = Replica::new();
        for name in ["deleted", "kept", "moved"] {
            put(&mut replica, name, "old.test:1");
        }
        replica
    }

    /// Returns the receivers after a restore, and the changes to repeat.
    fn restored(saved: &State, evidence: Evidence) -> (Vec<String>, Vec<String>) {
        let beyond = evidence.compare(saved);
        let lost = beyond.lost.iter().map(|(_, text)| text.clone()).collect();
        let begin = BeginEpoch {
            cluster_id: CLUSTER_ID,
            epoch: 2,
            broker: broker_fields(NODE + 1),
            owner_sha256: [10; 32],
            holds: true,
            beyond,
            sealing_key: Vec::new(),
        };
        let mut state = saved.clone();
        state.begin_epoch(saved.time_ms(), &begin, &mut Changes::default()).expect("the epoch begins");
        let receivers = state.rows::<Receiver>().map(|row| format!("{} {}", row.name, row.address));
        (BTreeSet::from_iter(receivers).into_iter().collect(), lost)
    }

    #[test]
    fn a_restore_takes_the_receivers_of_the_newest_state() {
        let mut replica = with_three_receivers();
        let saved = replica.state.clone();
        put(&mut replica, "moved", "new.test:1");
        let between = replica.state.clone();
        put(&mut replica, "added", "new.test:1");
        let deletes = vec![Key { kind: Kind::Receiver, name: "deleted".to_owned() }.into()];
        replica.done(replica.owner(), Body::Apply(Apply { deletes, ..Apply::default() }));
        let mut evidence = Evidence::default();
        evidence.read_state(&saved, &replica.state);
        evidence.read_state(&saved, &between);
        let (receivers, lost) = restored(&saved, evidence);
        assert_eq!(receivers, ["added new.test:1", "kept old.test:1", "moved new.test:1"]);
        assert!(lost.is_empty(), "{lost:?}");
    }

    #[test]
    fn events_and_audit_records_stop_a_receiver_that_was_deleted_or_changed() {
        let saved = with_three_receivers().state;
        let at = |later: u64| Id::new(saved.position().epoch, saved.position().seq + later);
        let mut evidence = Evidence::default();
        let deleted = json!({ "event": "deleted", "row": { "table": "receiver", "name": "deleted" } });
        evidence.destinations.read_event(at(1), &deleted);
        for (later, name, address) in [(2, "moved", "new.test:1"), (3, "kept", "new.test:1"), (4, "kept", "old.test:1")]
        {
            let new = Map::from_iter([("address".to_owned(), json!(address))]);
            let change = Change { kind: "Receiver".to_owned(), name: name.to_owned(), new, ..Change::default() };
            evidence.destinations.read_change(at(later), &change);
        }
        let (receivers, lost) = restored(&saved, evidence);
        assert_eq!(receivers, ["kept old.test:1"]);
        assert_eq!(lost, ["receiver `moved` was created or changed later, and is left out: apply it again"]);
    }
}
