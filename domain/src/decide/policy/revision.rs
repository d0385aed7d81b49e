//! Revisions of the configuration: who changed what and why, and what was there before.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use crate::decide::Draft;
use crate::event::Event;
use crate::id::Id;
use crate::limits::{REVISIONS_BYTES_MAX, REVISIONS_MAX};
use crate::migrate::revisions;
use crate::rows::{self, Replaced, Revision};
use crate::state::{State, Table, decoded};

/// Begins the next revision after the command has changed the configuration.
pub(crate) fn next(draft: &mut Draft, reason: &str) {
    record(draft, reason, 0);
}

/// Like [`next`]. `version_before` is 0, unless the revision migrates the rows of that version.
pub(crate) fn record(draft: &mut Draft, reason: &str, version_before: u32) {
    let mut cluster = draft.state.cluster().unwrap_or_default();
    cluster.policy_revision += 1;
    let number = cluster.policy_revision;
    draft.emit(Event::ClusterPut(cluster));
    let (actor, actor_id) = draft.author();
    let (time_ms, reason, replaced) = (draft.now_ms(), reason.to_owned(), replaced(draft));
    draft.put_quiet(&Revision { number, time_ms, actor: actor.to_owned(), actor_id, reason, replaced, version_before });
    let mut bytes: usize = draft.state.sizes(Table::Revision).map(|(_, bytes)| bytes).sum();
    loop {
        let kept = draft.state.count(Table::Revision);
        let is_full = kept > REVISIONS_MAX || (bytes > REVISIONS_BYTES_MAX && kept > 1);
        let oldest = draft.state.sizes(Table::Revision).next().map(|(key, size)| (key.to_vec(), size));
        let Some((key, size)) = oldest.filter(|_| is_full) else { return };
        bytes -= size;
        draft.delete_quiet(Table::Revision, key);
    }
}

/// Configuration objects that the command has changed since the last revision, as they were before.
fn replaced(draft: &mut Draft) -> Vec<Replaced> {
    let (mut seen, mut replaced) = (BTreeSet::new(), Vec::new());
    for (change, before) in draft.since_revision() {
        let Some(table) = Table::from_number(change.table) else { continue };
        if !seen.insert((change.table, &change.key)) {
            continue;
        }
        let after = draft.state.stored(table, &change.key);
        let versions = before.as_ref().zip(after);
        let transition = versions.and_then(|(before, after)| rows::Transition::between(table, before, after));
        // Of a group without a list, only these changes and its deletion are kept.
        let local_group = || {
            let row = decoded::<rows::Group>(before.as_ref().filter(|_| transition.is_some())?);
            Some((row.id(), row.display_name))
        };
        let Some((id, name)) = before.as_ref().or(after).and_then(|row| named(table, row)).or_else(local_group) else {
            continue;
        };
        if before.as_ref() != after {
            let row = before.as_ref().map(|row| row.to_vec()).unwrap_or_default();
            let (table_number, deleted) = (table as u32, after.is_none());
            let mut one =
                Replaced { table: table_number, id: Some(id), name, row, deleted, transition, ..Replaced::default() };
            if let Some(after) = after.filter(|_| table == Table::Group && before.is_some()) {
                leave_out_same_users(&mut one, &decoded(after));
            }
            replaced.push(one);
        }
    }
    draft.mark_revision();
    replaced
}

/// Otherwise a few invitations into a large group would push everything else out of the history. Only commands that
/// begin a revision may move the entries of a list.
fn leave_out_same_users(replaced: &mut Replaced, after: &rows::Group) {
    let mut before = decoded::<rows::Group>(&replaced.row);
    let (old, new) = (&before.users, &after.users);
    let first = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let last = old[first..].iter().rev().zip(new[first..].iter().rev()).take_while(|(old, new)| old == new).count();
    before.users = old[first..old.len() - last].to_vec();
    replaced.row = before.encode_to_vec();
    replaced.same_first = u32::try_from(first).expect("a list is shorter than that");
    replaced.same_last = u32::try_from(last).expect("a list is shorter than that");
}

/// The group before a change, given the group after it. None if a directory has deleted or emptied it since.
fn with_same_users(replaced: &Replaced, after: rows::Group) -> Option<rows::Group> {
    let (before, mut users): (rows::Group, _) = (decoded(&replaced.row), after.users);
    let first = replaced.same_first as usize;
    let end = users.len().checked_sub(replaced.same_last as usize).filter(|end| first <= *end)?;
    users.splice(first..end, before.users);
    Some(rows::Group { users, ..before })
}

/// ID and name of a configuration object; none for all other rows.
fn named(table: Table, row: &[u8]) -> Option<(Id, String)> {
    macro_rules! named {
        ($row:ty, $($field:ident).+) => {{
            let row = decoded::<$row>(row);
            Some((row.id(), row.$($field).+))
        }};
    }
    match table {
        Table::Region => named!(rows::Region, name),
        Table::Zone => named!(rows::Zone, name),
        Table::ConnectorGroup => named!(rows::ConnectorGroup, name),
        Table::SegmentGroup => named!(rows::SegmentGroup, name),
        Table::Segment => named!(rows::Segment, name),
        Table::Policy => named!(rows::Policy, name),
        Table::Receiver => named!(rows::Receiver, name),
        Table::Channel => named!(rows::Channel, spec.name),
        Table::Directory => named!(rows::Directory, name),
        Table::Delegation => named!(rows::Delegation, name),
        Table::Site => named!(rows::Site, name),
        Table::Placement => named!(rows::Placement, name),
        Table::Software => named!(rows::Software, spec.name),
        Table::JoinRule => named!(rows::JoinRule, spec.name),
        Table::Posture => named!(rows::Posture, profile.name),
        Table::Organisation => named!(rows::Organisation, spec.name),
        Table::PortalGroup => named!(rows::PortalGroup, spec.name),
        Table::WebApplication => named!(rows::WebApplication, spec.name),
        Table::Group => {
            let row = decoded::<rows::Group>(row);
            (!row.is_pushed()).then(|| (row.id(), row.display_name))
        }
        _ => None,
    }
}

impl State {
    /// This state with the configuration of an earlier revision. Users, groups and devices remain as they are now. None
    /// if the revision is not kept.
    pub fn at_revision(&self, number: u64) -> Option<Self> {
        let mut cluster = self.cluster()?;
        let later: Vec<Revision> = self.rows::<Revision>().filter(|revision| revision.number > number).collect();
        if number > cluster.policy_revision || later.len() as u64 != cluster.policy_revision - number {
            return None;
        }
        let mut state = self.clone();
        let mut version = cluster.version;
        // Stored only at the end: a long list may have changed in every revision.
        let mut lists: BTreeMap<Id, rows::Group> = BTreeMap::new();
        for revision in later.iter().rev() {
            if revision.version_before != 0 {
                std::mem::take(&mut lists).values().for_each(|list| _ = state.put(list));
                version = revision.version_before;
            }
            for replaced in revision.replaced.iter().rev() {
                let (table, id) = (Table::from_number(u8::try_from(replaced.table).ok()?)?, replaced.id?);
                let is_settled = table == Table::Group
                    && match (revisions::has_all_lists(version), self.group_without_users(id)) {
                        // A directory has taken it over since.
                        (true, Some(now)) => now.is_pushed(),
                        (false, None) => revisions::undo_deleted(&mut state, replaced, &later[0]),
                        _ => false,
                    };
                if is_settled {
                    continue;
                }
                if table == Table::Group && (replaced.same_first, replaced.same_last) != (0, 0) {
                    let after = lists.remove(&id).or_else(|| state.by_id(id));
                    lists.extend(after.and_then(|after| with_same_users(replaced, after)).map(|before| (id, before)));
                } else {
                    lists.remove(&id);
                    let row = (!replaced.row.is_empty()).then(|| replaced.row.as_slice().into());
                    state.put_stored(table, &id.key(), row);
                }
            }
        }
        lists.values().for_each(|list| _ = state.put(list));
        // `get` leaves out deleted leads, so a rollback would not restore their successors.
        for mut delegation in Vec::from_iter(state.rows::<rows::Delegation>()) {
            for lead in delegation.leads.iter_mut().filter(|lead| !crate::policy::is_there(&state, lead)) {
                lead.replace_holders(|id| self.follow_as_lead(id));
            }
            state.put(&delegation);
        }
        cluster.policy_revision = number;
        state.put(&cluster);
        revisions::migrate(&mut state, version);
        Some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Apply, Body, Command};
    use crate::state::Changes;
    use crate::testing::{Replica, apply, group_objects, segment};

    fn ports(state: &State) -> Vec<u32> {
        state.rows::<rows::Segment>().flat_map(|row| row.ports).map(|range| range.first).collect()
    }

    #[test]
    fn a_change_of_a_long_list_takes_little_room_and_is_undone_exactly() {
        let mut replica = Replica::new();
        let mut names = Vec::from_iter((0..300).map(|number| format!("user{number}")));
        let mut versions = Vec::new();
        for change in 0..5 {
            match change {
                0 => {}
                1 => names.push("last".to_owned()),
                2 => _ = names.remove(150),
                3 => names.insert(0, "first".to_owned()),
                _ => _ = names.pop(),
            }
            let group = crate::spec::Group { name: "all".into(), users: names.clone(), ..Default::default() };
            replica.done(replica.owner(), apply(vec![crate::testing::put(crate::spec::Object::Group(group))]));
            versions.push((crate::policy::revision(&replica.state), names.clone()));
        }
        assert!(replica.state.sizes(Table::Revision).all(|(_, bytes)| bytes < 200));
        for (number, names) in versions {
            let then = replica.state.at_revision(number).unwrap();
            assert_eq!(then.group_spec(&then.listed_group("all").unwrap()).users, names);
        }
    }

    #[test]
    fn the_configuration_of_an_earlier_revision_can_be_read_until_it_is_forgotten() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        replica.done(owner.clone(), apply(group_objects()));
        let first = replica.state.cluster().unwrap().policy_revision;
        for port in ["80", "81"] {
            replica.done(owner.clone(), apply(vec![segment("crm", "crm.internal", port)]));
        }
        let delete = crate::spec::Key { kind: crate::spec::Kind::Segment, name: "crm".into() };
        let reason = "not used any more".to_owned();
        let delete = Apply { deletes: vec![delete.into()], reason: reason.clone(), ..Apply::default() };
        replica.done(owner.clone(), Body::Apply(delete));
        let at = |number| replica.state.at_revision(number).map(|state| ports(&state));
        assert_eq!(
            [at(first), at(first + 1), at(first + 2), at(first + 3)],
            [&[][..], &[80], &[81], &[]].map(|ports| Some(ports.to_vec()))
        );
        assert_eq!((at(first + 4), at(0)), (None, None));
        let last = replica.state.rows::<Revision>().last().unwrap();
        assert_eq!((last.reason, last.actor.as_str(), last.actor_id), (reason, "token", owner.id));
        assert!(last.replaced.len() == 1 && last.replaced[0].deleted && last.replaced[0].name == "crm");

        let mut state = replica.state;
        for number in 0..REVISIONS_MAX {
            let body = apply(vec![segment("crm", "crm.internal", &(number + 1).to_string())]);
            state.apply(replica.now_ms, &Command::new(owner.clone(), 7, None, body), &mut Changes::default());
        }
        assert_eq!(state.count(Table::Revision), REVISIONS_MAX);
        assert_eq!(state.at_revision(first + 3).map(|state| ports(&state)), Some(Vec::new()));
        assert!(state.at_revision(first + 2).is_none(), "its successor is forgotten");
    }
}
