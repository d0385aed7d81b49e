//! Version 6: the name register replaces the former names in references and groups. It writes no event and no revision, so that the
//! commands in an old log or backup keep their numbers.
//!
//! **Invariant:** every reference keeps its ID and its namesakes. One that had lost its deleted holder gets a deleted holder again.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use crate::decide::Draft;
use crate::decide::register::{self, binding};
use crate::policy::Effects;
use crate::register::{NamingObject, Usage, Written, is_same_name};
use crate::rows::{Bar, Holder, HolderKind, Receiver, Reference, Revision, Succession};
use crate::spec::{self, Expected};
use crate::state::{IndexKey, Shared, Table, decoded};
use crate::{Id, State, sha256};

/// A reference of an earlier version.
#[derive(Clone, PartialEq, prost::Message)]
struct OldReference {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(message, optional, tag = "2")]
    id: Option<Id>,
    #[prost(string, tag = "3")]
    name: String,
    /// Without an ID: where the holder was deleted.
    #[prost(message, optional, tag = "4")]
    directory: Option<Id>,
    #[prost(string, tag = "5")]
    last_name: String,
    #[prost(message, repeated, tag = "7")]
    namesakes: Vec<Id>,
    #[prost(string, repeated, tag = "8")]
    former_names: Vec<String>,
}

macro_rules! old_rows {
    ($($row:ident { $($field:ident: $kind:ident<$type:ty> = $tag:literal),* })*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        struct $row { $(#[prost($kind, repeated, tag = $tag)] $field: Vec<$type>),* }
    )*};
}

old_rows! {
    OldPolicy { references: message<OldReference> = "5", renamed_users: message<OldReference> = "31" }
    OldGroup { users: message<OldReference> = "10", former_names: string<String> = "20", former_users: message<OldReference> = "24" }
    OldDelegation { leads: message<OldReference> = "4" }
    OldSegment { owners: message<OldReference> = "12" }
}

/// Moves what the objects and their kept revisions know about names to the register, and links the heirs.
pub(super) fn read_names(draft: &mut Draft) {
    let mut reader = Reader {
        state: draft.state.clone(),
        holders: BTreeMap::new(),
        deleted: BTreeMap::new(),
        lost: BTreeMap::new(),
    };
    change_revisions(draft, |_, table, row| reader.convert(table, row));
    let mut still_deleted = BTreeSet::new();
    for table in NamingObject::TABLES {
        for id in Vec::from_iter(draft.state.ids(table)) {
            let Some(row) = draft.state.stored(table, &id.key()).cloned() else { continue };
            let Some(object) = reader.convert(table, &row) else { continue };
            if table == Table::Policy {
                still_deleted.extend(object.references().iter().filter_map(|reference| reference.id));
            }
            if encoded(&object) != *row {
                store(draft, object);
            }
        }
    }
    for bar in Vec::from_iter(draft.state.rows::<Bar>()) {
        let row = reader.holder(HolderKind::User, bar.id(), Some(bar.directory), &bar.user_name);
        row.external_ids = Vec::from_iter(Some(bar.external_id.clone()).filter(|external_id| !external_id.is_empty()));
        reader.add_name(bar.id(), &bar.user_name);
    }
    reader.holders.values().for_each(|row| draft.put_quiet(row));
    reader.holders.values().for_each(|row| link_heirs(draft, row));
    // A policy that went on waiting must not gain the group now.
    for (deleted, place) in reader.lost.into_iter().filter(|(deleted, _)| !still_deleted.contains(deleted)) {
        if let Some(group) =
            draft.state.find_id(Table::Group, &place).and_then(|id| draft.state.group_without_users(id))
        {
            register::replace_group(draft, deleted, group.id(), group.is_pushed());
        }
    }
}

/// Registers the members that version 5 has listed, and lets every restriction cover all holders of its name.
pub(super) fn widen(draft: &mut Draft) {
    change_revisions(draft, |state, table, row| {
        let mut policy = (table == Table::Policy).then(|| NamingObject::Policy(decoded(row)))?;
        binding::rebind(state, &mut policy, |reference| reference.denies);
        Some(policy)
    });
    for table in NamingObject::TABLES {
        for id in Vec::from_iter(draft.state.ids(table)) {
            let Some(old) = draft.state.naming_object(table, id) else { continue };
            let mut object = old.clone();
            binding::rebind(draft.state, &mut object, |reference| reference.denies);
            register::note_references(draft, object.references());
            if let NamingObject::Policy(policy) = &object {
                for (kind, name) in policy.tests.iter().flat_map(Expected::names) {
                    draft.state.holders(kind, name).into_iter().for_each(|id| register::note(draft, kind, id));
                }
            }
            if object != old {
                store(draft, object);
            }
        }
    }
}

/// Earlier versions used TLS only if asked to. A receiver that does not expect it would get no more records.
pub(super) fn keep_plain_receivers(draft: &mut Draft) {
    for row in Vec::from_iter(draft.state.rows::<Receiver>()) {
        let mut stored = row.spec();
        keep_plain(&mut stored);
        if stored != row.spec() {
            draft.put_unrevised(&Receiver::new(row.id(), &stored));
        }
    }
}

pub(super) fn keep_plain(receiver: &mut spec::Receiver) {
    if receiver.tls.is_none() && receiver.tls_ca.is_empty() && !receiver.is_loopback() {
        receiver.tls = Some(false);
    }
}

/// Replaces the objects in the kept revisions, oldest first. A past state has today's revisions, and is left alone.
fn change_revisions(draft: &mut Draft, mut change: impl FnMut(&State, Table, &[u8]) -> Option<NamingObject>) {
    if draft.state.past_ms().is_some() {
        return;
    }
    for old in Vec::from_iter(draft.state.rows::<Revision>()) {
        let mut revision = old.clone();
        for replaced in revision.replaced.iter_mut().filter(|replaced| !replaced.row.is_empty()) {
            let table = u8::try_from(replaced.table).ok().and_then(Table::from_number);
            if let Some(object) = table.and_then(|table| change(draft.state, table, &replaced.row)) {
                replaced.row = encoded(&object);
            }
        }
        if revision != old {
            draft.put_quiet(&revision);
        }
    }
}

struct Reader {
    state: State,
    holders: BTreeMap<Id, Holder>,
    /// The latest deleted holder of each name, for the references that have lost their ID.
    deleted: BTreeMap<Shared, Id>,
    /// For deleted groups: the directory and name under which a new group took their place.
    lost: BTreeMap<Id, IndexKey>,
}

impl Reader {
    fn convert(&mut self, table: Table, row: &[u8]) -> Option<NamingObject> {
        let (mut object, references, others) = match table {
            Table::Policy => {
                let old: OldPolicy = decoded(row);
                (NamingObject::Policy(decoded(row)), old.references, old.renamed_users)
            }
            Table::Group => {
                let (old, group): (OldGroup, crate::rows::Group) = (decoded(row), decoded(row));
                if !old.former_names.is_empty() {
                    self.holder(HolderKind::Group, group.id(), group.directory, "");
                    old.former_names.iter().for_each(|name| self.add_name(group.id(), name));
                }
                (NamingObject::List(group), old.users, old.former_users)
            }
            Table::Delegation => {
                (NamingObject::Delegation(decoded(row)), decoded::<OldDelegation>(row).leads, Vec::new())
            }
            Table::Segment => (NamingObject::Segment(decoded(row)), decoded::<OldSegment>(row).owners, Vec::new()),
            _ => return None,
        };
        let template = if let NamingObject::Policy(policy) = &object { policy.template.clone() } else { String::new() };
        let effects = Effects::of(&template);
        for (at, (reference, old)) in object.references_mut().iter_mut().zip(references).enumerate() {
            let Some(kind) = reference.holder_kind() else { continue };
            reference.id = self.read(kind, &old);
            reference.denies = table == Table::Policy && effects.usage(at) != Usage::Grants;
            if table == Table::Segment {
                reference.id = self.owner(&old, reference);
            }
        }
        others.iter().for_each(|old| _ = self.read(HolderKind::User, old));
        Some(object)
    }

    /// Registers a reference's names, and returns its holder.
    fn read(&mut self, kind: HolderKind, old: &OldReference) -> Option<Id> {
        let bare = |state: &State, name: &str| state.parse_name(kind, name).name.to_owned();
        let written = bare(&self.state, &old.name);
        let last = if old.last_name.is_empty() { written.clone() } else { bare(&self.state, &old.last_name) };
        for &namesake in &old.namesakes {
            self.holder(kind, namesake, None, &old.name);
            self.add_name(namesake, &written);
        }
        let id = old.id.or_else(|| Some(self.lost_holder(kind, old.directory?, &written, &last)))?;
        self.holder(kind, id, old.directory, &old.name);
        for name in
            Vec::from_iter(old.former_names.iter().map(|name| bare(&self.state, name))).iter().chain([&written, &last])
        {
            self.add_name(id, name);
        }
        if !self.state.exists(kind, id) {
            self.deleted.insert(Shared::awaited(kind.as_str(), &written), id);
            self.lost.extend(
                old.directory.filter(|_| kind == HolderKind::Group).map(|it| (id, IndexKey::scoped(it, &last))),
            );
        }
        Some(id)
    }

    /// The deleted holder whom an earlier revision had under this name, or else an ID that no object can have.
    fn lost_holder(&self, kind: HolderKind, directory: Id, written: &str, last: &str) -> Id {
        let home = self.state.directory_key(Some(directory));
        let is_at_home =
            |id: &Id| self.holders.get(id).is_some_and(|row| row.directory.is_none() || row.directory == home);
        self.deleted.get(&Shared::awaited(kind.as_str(), written)).copied().filter(is_at_home).unwrap_or_else(|| {
            let [a, b, c, d, ..] =
                sha256(&[kind.as_str().as_bytes(), &directory.key(), last.to_lowercase().as_bytes()]);
            // The index tells rows apart by the second part of their IDs.
            Id::new(0, 1 << 40 | u64::from(u32::from_be_bytes([a, b, c, d])))
        })
    }

    /// Earlier versions looked up an owner by name whenever it was needed.
    fn owner(&self, old: &OldReference, converted: &Reference) -> Option<Id> {
        let name = if old.last_name.is_empty() { &old.name } else { &old.last_name };
        let found = || match old.directory {
            Some(directory) => self.state.find_id(Table::Group, &IndexKey::scoped(directory, name)),
            None if name.contains('/') && self.state.parse_name(HolderKind::Group, name).directory.is_none() => None,
            None => self.state.group_id_named(name).ok(),
        };
        old.id.filter(|id| self.state.exists(HolderKind::Group, *id)).or_else(found).or(converted.id)
    }

    /// `directory` and `written` tell where a deleted holder was.
    fn holder(&mut self, kind: HolderKind, id: Id, directory: Option<Id>, written: &str) -> &mut Holder {
        let row = self.holders.entry(id).or_insert_with(|| register::row_of(&self.state, kind, id));
        if row.directory.is_none() {
            let directory = if kind == HolderKind::Workload { Some(Id::default()) } else { directory };
            row.directory = directory
                .and_then(|it| self.state.directory_key(Some(it)))
                .or(self.state.parse_name(kind, written).directory);
            row.had_no_directory = kind == HolderKind::Group && directory == Some(Id::default());
        }
        row
    }

    fn add_name(&mut self, id: Id, name: &str) {
        let Some(row) = self.holders.get_mut(&id) else { return };
        if self.state.identity(row.kind(), id).is_none_or(|current| !is_same_name(&current.name, name)) {
            row.names.retain(|own| !is_same_name(own, name));
            row.names.push(name.to_owned());
        }
    }
}

/// Links those who now have a name or `externalId` that a holder has given up.
fn link_heirs(draft: &mut Draft, earlier: &Holder) {
    let kind = earlier.kind();
    let state = &*draft.state;
    let named =
        |name: &String| state.current_holders(kind, &Written { directory: earlier.directory.clone(), name, id: None });
    let mut heirs = Vec::from_iter(earlier.names.iter().flat_map(named).map(|id| (id, Succession::Name)));
    for directory in state.directory_ids().filter(|id| state.directory_key(Some(*id)) == earlier.directory) {
        let keys = earlier.external_ids.iter().map(|external_id| Shared::External(directory, external_id.clone()));
        heirs.extend(keys.flat_map(|key| state.ids_sharing(kind.table(), &key)).map(|id| (id, Succession::ExternalId)));
    }
    for (id, by) in heirs {
        let mut heir = register::row_of(draft.state, kind, id);
        register::link(draft.state, &mut heir, [earlier.clone()], by);
        draft.put_quiet(&heir);
    }
}

fn store(draft: &mut Draft, object: NamingObject) {
    match &object {
        NamingObject::Policy(row) => draft.put_unrevised(row),
        NamingObject::List(row) => draft.put_unrevised(row),
        NamingObject::Delegation(row) => draft.put_unrevised(row),
        NamingObject::Segment(row) => draft.put_unrevised(row),
    }
}

fn encoded(object: &NamingObject) -> Vec<u8> {
    match object {
        NamingObject::Policy(row) => row.encode_to_vec(),
        NamingObject::List(row) => row.encode_to_vec(),
        NamingObject::Delegation(row) => row.encode_to_vec(),
        NamingObject::Segment(row) => row.encode_to_vec(),
    }
}
