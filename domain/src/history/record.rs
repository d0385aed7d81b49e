//! What the history stores, and how commands add to it.

use std::borrow::Cow;
use std::sync::Arc;

use prost::Message as _;

use super::{Class, delta};
use crate::rows::{Cluster, Directory, Policy, Token, User};
use crate::state::{Table, decoded};
use crate::{Changes, Id, JournalRow, RowChange, State, sha256};

/// The end of the history. Part of the state.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Head {
    /// Number of the newest record, from 1; 0 if there is none.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Its SHA-256.
    #[prost(bytes = "vec", tag = "2")]
    pub hash: Vec<u8>,
    /// Its cluster time, in milliseconds.
    #[prost(uint64, tag = "3")]
    pub time_ms: u64,
    /// Size of all records so far, including those that were deleted.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
}

/// What one entry of the log changed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Record {
    /// The end of the history before this record.
    #[prost(message, required, tag = "1")]
    pub previous: Head,
    /// Cluster time, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// Its commands, in order.
    #[prost(message, repeated, tag = "3")]
    pub steps: Vec<Step>,
    /// For a restore that may have lost changes: the time of the restored state. Otherwise 0.
    #[prost(uint64, tag = "4")]
    pub lost_since_ms: u64,
}

/// What one command changed.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Step {
    /// Position of the log before it.
    #[prost(message, required, tag = "1")]
    pub before: Id,
    /// Position after it.
    #[prost(message, required, tag = "2")]
    pub position: Id,
    /// Kind of the actor, as in events.
    #[prost(string, tag = "3")]
    pub actor: String,
    /// The actor's token, directory or user.
    #[prost(message, optional, tag = "4")]
    pub actor_id: Option<Id>,
    /// What kind of change it is.
    #[prost(enumeration = "Cause", tag = "5")]
    pub cause: i32,
    #[prost(message, repeated, tag = "6")]
    pub(crate) rows: Vec<OldRow>,
}

/// Why access changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Cause {
    /// Any other request, such as disabling a user.
    Admin = 0,
    /// The configuration changed.
    Policy = 1,
    /// A directory pushed a change.
    Directory = 2,
    /// An end date passed.
    EndDate = 3,
    /// The cluster was restored or recovered.
    Restore = 4,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct OldRow {
    #[prost(uint32, tag = "1")]
    table: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
    /// `None` if the row was created.
    #[prost(bytes = "vec", optional, tag = "3")]
    delta: Option<Vec<u8>>,
}

impl Head {
    /// Decodes the newest record; `None` if the bytes are anything else.
    pub fn open(&self, bytes: &[u8]) -> Option<Record> {
        (sha256(&[bytes]) == self.hash[..]).then(|| Record::decode(bytes).ok())?
    }
}

impl Cause {
    /// Its name in audit records and reviews.
    pub fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Policy => "policy",
            Self::Directory => "directory",
            Self::EndDate => "end_date",
            Self::Restore => "restore",
        }
    }
}

impl Step {
    /// The table and key of each changed row.
    pub fn keys(&self) -> impl Iterator<Item = (Table, &[u8])> {
        self.rows.iter().filter_map(|row| Some((row.table()?, &row.key[..])))
    }

    /// Returns true if somebody may have gained or lost an application or a role.
    pub fn may_change_entitlements(&self) -> bool {
        self.keys().any(|(table, _)| table.class() == Class::Entitlement)
    }

    /// The actor as audit records have it: `token/1-5`.
    pub fn actor_text(&self) -> String {
        self.actor_id.map_or_else(|| self.actor.clone(), |id| format!("{}/{id}", self.actor))
    }

    /// The actor's name in a state; empty if it has none.
    pub fn actor_name(&self, state: &State) -> String {
        let name = self.actor_id.and_then(|id| match self.actor.as_str() {
            "token" => state.by_id::<Token>(id).map(|it| it.name),
            "directory" => state.by_id::<Directory>(id).map(|it| it.name),
            "user" => state.by_id::<User>(id).map(|it| it.user_name),
            _ => None,
        });
        name.unwrap_or_default()
    }

    /// The end dates of the changed users and policies that the log had not applied yet in a state.
    pub fn end_dates(&self, state: &State) -> Vec<(Table, Id, u64)> {
        let mut dates = Vec::new();
        for (table, id) in self.keys().filter_map(|(table, key)| Some((table, Id::from_key(key)?))) {
            if table == Table::User {
                let user = state.by_id::<User>(id).unwrap_or_default();
                dates.extend(user.end_dates(state).map(|date| (table, id, date)));
            } else if table == Table::Policy {
                let policy = state.by_id::<Policy>(id).filter(|it| it.expires_ms != 0 && !it.expired);
                dates.extend(policy.map(|it| (table, id, it.expires_ms)));
            }
        }
        dates
    }
}

impl OldRow {
    /// `None` if the table has no history, or the row is as before.
    pub fn of(change: &RowChange, old: Option<&Arc<[u8]>>) -> Option<Self> {
        let table = Table::from_number(change.table).filter(|it| it.class().is_kept())?;
        let new = change.value.as_ref();
        if old == new {
            return None;
        }
        let delta = old.map(|old| delta::encode(&without_secrets(table, Some(old)), &without_secrets(table, new)));
        Some(Self { table: change.table.into(), key: change.key.clone(), delta })
    }

    pub fn table(&self) -> Option<Table> {
        Table::from_number(self.table.try_into().ok()?)
    }

    /// The row before the change, given the one after it. The outer `None` means that they do not belong together.
    pub fn value(&self, new: Option<&Arc<[u8]>>) -> Option<Option<Arc<[u8]>>> {
        let Some(delta) = &self.delta else { return Some(None) };
        Some(Some(delta::decode(delta, &without_secrets(self.table()?, new))?.into()))
    }
}

/// Other rows in the history have only the hashes of random secrets.
fn without_secrets(table: Table, row: Option<&Arc<[u8]>>) -> Cow<'_, [u8]> {
    match row {
        Some(row) if table == Table::Cluster => {
            Cluster { knock_secret: Vec::new(), ..decoded(row) }.encode_to_vec().into()
        }
        Some(row) => row[..].into(),
        None => Cow::default(),
    }
}

impl State {
    /// The end of the history.
    pub fn history(&self) -> Head {
        self.meta.history.clone().unwrap_or_default()
    }

    /// Number of the last record whose gains and losses of access are in the audit log.
    pub fn history_audited(&self) -> u64 {
        self.meta.history_audited
    }

    /// Turns the steps of an entry's commands into a record.
    pub(crate) fn close_record(&mut self, changes: &mut Changes, lost_since_ms: u64) {
        if changes.steps.is_empty() {
            return;
        }
        let mut steps = std::mem::take(&mut changes.steps);
        let previous = self.history();
        if previous.number == 0 {
            // No state before the first record is ever rebuilt.
            steps.iter_mut().for_each(|step| step.rows.clear());
        }
        let (number, size, time_ms) = (previous.number + 1, previous.bytes, self.time_ms());
        let bytes = Record { previous, time_ms, steps, lost_since_ms }.encode_to_vec();
        self.meta.history =
            Some(Head { number, hash: sha256(&[&bytes]).to_vec(), time_ms, bytes: size + bytes.len() as u64 });
        changes.history.push(JournalRow { seq: number, bytes });
    }
}
