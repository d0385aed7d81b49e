//! Combines the operations of a PATCH into one change of a group.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use selvedge_domain::Id;
use serde_json::{Value, json};

use super::{Kind, OPERATIONS_MAX, Operation, Target};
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
/// **Errors** `invalidValue`, `invalidSyntax`, `mutability`.
pub(crate) fn group_change(
    operations: &[Operation],
    present: impl FnOnce() -> Vec<(Id, Value)>,
) -> Result<GroupChange, Error> {
    let mut change = GroupChange::default();
    let present = LazyCell::new(present);
    let mut searches = 0;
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
            ("members", Some(filter)) => match (operation.kind, operation.target.member()) {
                (Kind::Remove, Some(id)) => change.apply(Kind::Remove, &id)?,
                (Kind::Add, Some(id)) if operation.value.is_null() => change.apply(Kind::Add, &id)?,
                (Kind::Remove, None) => {
                    searches += 1;
                    if searches > OPERATIONS_MAX {
                        return Err(Error::syntax(format!(
                            "a PATCH can have at most {OPERATIONS_MAX} filters other than `value eq`"
                        )));
                    }
                    change.depends = true;
                    let matching = present.iter().filter(|(_, member)| filter.element(member));
                    change.take_out(matching.map(|(id, _)| *id).collect());
                }
                _ => return Err(Error::bad("mutability", "members can only be added or removed")),
            },
            ("members", None) => match operation.kind {
                Kind::Remove if operation.value.is_null() || operation.value == json!([]) => change.replace(Vec::new()),
                kind => change.apply(kind, &operation.value)?,
            },
            _ => {}
        }
    }
    Ok(change)
}

impl GroupChange {
    /// Adds, removes or sets the members that a value names. Counts entries whose ID no user can have as unknown.
    fn apply(&mut self, kind: Kind, value: &Value) -> Result<(), Error> {
        let MemberIds { ids, deleted, unknown, nested } = member_ids(value)?;
        self.unknown += unknown;
        if kind != Kind::Remove && self.nested.is_none() {
            self.nested = nested;
        }
        match kind {
            Kind::Add => self.put_in(ids),
            Kind::Remove => self.take_out(ids),
            Kind::Replace => self.replace(ids),
        }
        self.take_out(deleted);
        Ok(())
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

    fn change_of(body: Value) -> Result<GroupChange, Error> {
        group_change(&parse(body, Resource::Group)?.operations, Vec::new)
    }

    fn ids(seqs: impl IntoIterator<Item = u64>) -> BTreeSet<Id> {
        seqs.into_iter().map(|seq| Id::new(1, seq)).collect()
    }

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
            // OneLogin
            (json!([{ "op": "add", "path": "members[ value eq \"1-2\" ]" }]), vec![2], vec![]),
            (json!([{ "op": "remove", "path": "members[ value eq \"1-2\" ]" }]), vec![], vec![2]),
            (json!([{ "op": "add", "path": "members[value ne \"1-2\"]" }]), vec![], vec![]),
            (
                json!([{ "op": "add", "path": "members", "value": [{ "value": "1-2", "operation": "delete" }] }]),
                vec![],
                vec![2],
            ),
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

    #[test]
    fn one_operation_per_member_is_limited_like_a_list_of_members() {
        // As authentik writes them.
        let add = |seq: u64| json!({ "op": "add", "path": "members", "value": [{ "value": format!("1-{seq}") }] });
        let remove = |seq: u64| json!({ "op": "remove", "path": format!("members[value eq \"1-{seq}\"]") });
        let operations: Vec<Value> = (1..=1_500).map(add).chain((1_501..=3_000).map(remove)).collect();
        let change = change_of(json!({ "Operations": operations })).unwrap();
        assert_eq!((change.add, change.remove), (ids(1..=1_500), ids(1_501..=3_000)));
    }

    #[test]
    fn searches_of_the_members_are_limited() {
        let search = json!({ "op": "remove", "path": "members[display eq \"eve\"]" });
        let searches = |count: usize| {
            let operations = vec![search.clone(); count];
            change_of(json!({ "Operations": operations }))
        };
        assert!(searches(OPERATIONS_MAX).is_ok());
        assert_eq!(searches(OPERATIONS_MAX + 1).unwrap_err().scim_type, Some("invalidSyntax"));
    }

    #[test]
    fn a_partial_group_of_scim_1_adds_and_removes_members() {
        let members = json!([{ "value": "1-2", "operation": "add" }, { "value": "1-3", "operation": "delete" }]);
        let change = change_of(json!({ "members": members })).unwrap();
        assert_eq!(change, GroupChange { add: ids([2]), remove: ids([3]), ..GroupChange::default() });

        let mut body = json!({ "schemas": ["urn:scim:schemas:core:1.0"], "members": [{ "value": "1-2" }] });
        assert_eq!(change_of(body.clone()).unwrap(), GroupChange { add: ids([2]), ..GroupChange::default() });
        body["meta"] = json!({ "attributes": ["members"] });
        let change = change_of(body).unwrap();
        assert_eq!((change.members, change.add), (Some(BTreeSet::new()), ids([2])));
    }

    #[test]
    fn a_complete_group_is_not_taken_for_a_partial_one() {
        let body =
            json!({ "schemas": [Resource::Group.schema()], "displayName": "g", "members": [{ "value": "1-2" }] });
        assert_eq!(change_of(body).unwrap_err().scim_type, Some("invalidSyntax"));
    }

    #[test]
    fn keycloak_removes_the_last_member() {
        let change = change_of(json!({ "Operations": [
            { "path": "members", "op": "remove" },
            { "path": "displayName", "op": "replace", "value": "sales" },
            { "path": "externalId", "op": "replace", "value": "5c4d7483" },
        ] }));
        assert_eq!(change.unwrap().members, Some(BTreeSet::new()));
    }
}
