//! Combines the operations of a PATCH into one change of a group.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use selvedge_domain::Id;
use serde_json::{Value, json};

use super::{Kind, Operation, Target};
use crate::error::Error;
use crate::resource::{MemberIds, member_ids};

/// Combined effect of the operations on a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupChange {
    /// New `displayName`.
    pub display_name: Option<String>,
    /// New `externalId`.
    pub external_id: Option<String>,
    /// Complete new list of members. `add` and `remove` apply on top of it.
    pub members: Option<BTreeSet<Id>>,
    /// Members to add.
    pub add: BTreeSet<Id>,
    /// Members to remove.
    pub remove: BTreeSet<Id>,
    /// True if the change depends on the current members, and so applies only to the current version.
    pub depends: bool,
    /// Number of members that do not exist.
    pub unknown: usize,
    /// The first new member that is declared to be a group.
    pub nested: Option<String>,
}

/// Combines the operations on a group, in order. `present` returns the current members; it is called only for a filter
/// other than `value eq`.
///
/// **Errors** `invalidValue`, `noTarget`.
pub(crate) fn group_change(
    operations: &[Operation],
    present: impl FnOnce() -> Vec<(Id, Value)>,
) -> Result<GroupChange, Error> {
    let mut change = GroupChange::default();
    let present = LazyCell::new(present);
    for operation in operations {
        let Target::At { named, filter } = &operation.target else { continue };
        match (named.attribute.name, filter) {
            ("displayName", _) => match (&operation.value, operation.kind) {
                (Value::String(name), Kind::Add | Kind::Replace) => change.display_name = Some(name.clone()),
                (_, Kind::Remove) => return Err(Error::bad("mutability", "`displayName` cannot be removed")),
                _ => return Err(Error::value("`displayName` must be a string")),
            },
            ("externalId", _) => match (&operation.value, operation.kind) {
                (Value::String(id), Kind::Add | Kind::Replace) => change.external_id = Some(id.clone()),
                (_, Kind::Remove) | (Value::Null, _) => change.external_id = Some(String::new()),
                _ => return Err(Error::value("`externalId` must be a string")),
            },
            ("members", Some(filter)) => {
                let ids =
                    match filter.equalities().filter(|wanted| wanted.len() == 1).and_then(|mut w| w.remove("value")) {
                        Some(id) => change.known(&id, operation.kind)?,
                        None => {
                            change.depends = true;
                            present.iter().filter(|(_, member)| filter.element(member)).map(|(id, _)| *id).collect()
                        }
                    };
                match operation.kind {
                    Kind::Remove => change.take_out(ids),
                    _ => return Err(Error::bad("mutability", "members can only be added or removed")),
                }
            }
            ("members", None) => match operation.kind {
                Kind::Remove if operation.value.is_null() || operation.value == json!([]) => change.replace(Vec::new()),
                kind => {
                    let ids = change.known(&operation.value, kind)?;
                    match kind {
                        Kind::Add => change.put_in(ids),
                        Kind::Remove => change.take_out(ids),
                        Kind::Replace => change.replace(ids),
                    }
                }
            },
            _ => {}
        }
    }
    Ok(change)
}

impl GroupChange {
    /// The members that a value names. Counts entries whose ID no user can have as unknown.
    fn known(&mut self, value: &Value, kind: Kind) -> Result<Vec<Id>, Error> {
        let MemberIds { ids, unknown, nested } = member_ids(value)?;
        self.unknown += unknown;
        if kind != Kind::Remove && self.nested.is_none() {
            self.nested = nested;
        }
        Ok(ids)
    }

    fn put_in(&mut self, ids: Vec<Id>) {
        for id in ids {
            self.remove.remove(&id);
            self.add.insert(id);
        }
    }

    fn take_out(&mut self, ids: Vec<Id>) {
        for id in ids {
            self.add.remove(&id);
            if let Some(members) = &mut self.members {
                members.remove(&id);
            }
            self.remove.insert(id);
        }
    }

    fn replace(&mut self, ids: Vec<Id>) {
        self.members = Some(ids.into_iter().collect());
        self.add.clear();
        self.remove.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attributes::Resource;
    use crate::patch::parse;

    #[test]
    fn members_are_added_and_removed_in_every_dialect() {
        let id = |seq| Id::new(1, seq);
        let change = |operations: Value| {
            let operations = parse(json!({ "Operations": operations }), Resource::Group).unwrap().operations;
            let present = || vec![(id(8), json!({ "value": "1-8", "display": "eve" }))];
            group_change(&operations, present).unwrap()
        };
        let sets = |change: &GroupChange| {
            (
                change.add.iter().map(|id| id.seq).collect::<Vec<_>>(),
                change.remove.iter().map(|id| id.seq).collect::<Vec<_>>(),
            )
        };
        for (operations, add, remove) in [
            (
                json!([{ "op": "add", "path": "members", "value": [{ "value": "1-2" }, { "value": "1-3" }] }]),
                vec![2, 3],
                vec![],
            ),
            (json!([{ "op": "Add", "path": "members", "value": { "value": "1-2" } }]), vec![2], vec![]),
            (json!([{ "op": "add", "value": { "members": [{ "value": "1-2" }] } }]), vec![2], vec![]),
            (json!([{ "op": "remove", "path": "members[value eq \"1-2\"]" }]), vec![], vec![2]),
            (json!([{ "op": "Remove", "path": "members", "value": [{ "value": "1-2" }] }]), vec![], vec![2]),
            (json!([{ "op": "remove", "path": "members[display eq \"Eve\"]" }]), vec![], vec![8]),
            (
                json!([{ "op": "add", "path": "members", "value": [{ "value": "1-2" }] },
                { "op": "remove", "path": "members[value eq \"1-2\"]" }]),
                vec![],
                vec![2],
            ),
            (
                json!([{ "op": "remove", "path": "members[value eq \"1-2\"]" },
                { "op": "add", "path": "members", "value": [{ "value": "1-2" }] }]),
                vec![2],
                vec![],
            ),
        ] {
            let change = change(operations.clone());
            assert_eq!(sets(&change), (add, remove), "{operations}");
            assert_eq!(change.members, None, "{operations}");
        }
        let replaced = change(json!([
            { "op": "add", "path": "members", "value": [{ "value": "1-9" }] },
            { "op": "replace", "path": "members", "value": [{ "value": "1-2" }, { "value": "1-3" }] },
            { "op": "remove", "path": "members[value eq \"1-3\"]" },
            { "op": "replace", "value": { "id": "1-77", "displayName": "new" } },
        ]));
        assert_eq!(replaced.members, Some(BTreeSet::from([id(2)])));
        assert_eq!(sets(&replaced), (vec![], vec![3]));
        assert_eq!(replaced.display_name.as_deref(), Some("new"));
        assert_eq!(change(json!([{ "op": "remove", "path": "members" }])).members, Some(BTreeSet::new()));
        assert!(change(json!([{ "op": "remove", "path": "members[display eq \"Eve\"]" }])).depends);
    }
}
