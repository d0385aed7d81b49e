//! Renaming, disabling and deleting with dependents, as parts of `apply`.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use axum::http::StatusCode;
use selvedge_api::config::{ApplyRequest, ObjectChange};
use selvedge_broker_context::Problem;
use selvedge_domain::dependents::Deletion;
use selvedge_domain::rows::{AdminRole, Group, Revision, Transition};
use selvedge_domain::spec::{self, Key, Kind, Object};
use selvedge_domain::state::Table;
use selvedge_domain::{State, policy};

use super::objects::{all, of_kind};

/// Adds the changes that `with_dependents` asks for.
pub(crate) fn add_dependents(state: &State, request: &mut ApplyRequest) -> Result<(), Problem> {
    if !request.with_dependents {
        return Ok(());
    }
    let is_alone = request.objects.is_empty() && request.edits.is_empty() && !request.prune;
    let key = match &request.deletes[..] {
        [key] if is_alone && matches!(key.kind, Kind::Group | Kind::Segment | Kind::SegmentGroup) => key,
        _ => {
            let why = "`with_dependents` deletes one group, application or application group, without other changes";
            return Err(Problem::invalid(why));
        }
    };
    let mut objects = all(state);
    // Twins are told apart by the local one's qualified name.
    objects.retain(|object| !matches!(object, Object::Group(_)));
    if key.kind == Kind::Group && state.editable_groups(&key.name).len() > 1 {
        objects.extend(of_kind(state, Some(Kind::Group)));
    }
    let deletion = Deletion::plan(&objects, key);
    if let Some(why) = deletion.refusal() {
        return Err(Problem::new(StatusCode::CONFLICT, "in_use", "the object is in use", why));
    }
    if let Some(wider) = deletion.wider.first().filter(|_| !request.confirm_deletes) {
        let why = format!("without `{}`, everybody with access to `{wider}` could reach its hosts", key.name);
        let title = "the deletion must be confirmed with `confirm_deletes`";
        return Err(Problem::new(StatusCode::CONFLICT, "unconfirmed", title, why));
    }
    request.objects = deletion.changed;
    request.deletes = deletion.deletes;
    request.expect_revision.get_or_insert(policy::revision(state));
    Ok(())
}

/// Says so if a change renamed, disabled or enabled its object.
pub(crate) fn described(change: ObjectChange, transition: Option<Transition>) -> ObjectChange {
    let Some(Transition { name, former_name, disabled }) = transition else { return change };
    let verb = match disabled {
        Some(true) => "disabled",
        Some(false) => "enabled",
        None => "renamed",
    };
    ObjectChange { name, former_name, change: verb.to_owned(), ..change }
}

/// The warning about objects that an administrator's file does not bring back.
pub(crate) fn skipped(keys: &[Key]) -> Vec<String> {
    let names = Vec::from_iter(keys.iter().map(|key| format!("{:?} `{}`", key.kind, key.name)));
    let warning = || {
        let names = selvedge_domain::words::some_of(&names);
        format!(
            "skipped {names}, because team leads have changed, renamed or deleted something since this export: export again, or remove `delegated_to`"
        )
    };
    Vec::from_iter((!keys.is_empty()).then(warning))
}

/// Warns of deletions that a rollback cannot reverse, and of allow rules that name a disabled object.
pub(crate) fn warnings(before: &State, after: &State, applied: &[&Object]) -> Vec<String> {
    let mut warnings = Vec::new();
    let replaced = before.snapshot_of(Table::Group).rows_not_in::<Group>(&after.snapshot_of(Table::Group));
    let restorable = LazyCell::new(|| {
        let replaced = after.rows::<Revision>().flat_map(|it| it.replaced);
        BTreeSet::from_iter(replaced.filter(|it| it.deleted).map(|it| it.id))
    });
    for group in replaced.iter().filter(|it| it.is_local && after.by_id::<Group>(it.id()).is_none()) {
        let name = &group.display_name;
        if !restorable.contains(&group.id) {
            warnings.push(format!("deleting the group `{name}` cannot be undone"));
        } else if group.role() != AdminRole::Unspecified {
            warnings.push(format!("a rollback can bring back the group `{name}`, but not its role"));
        }
    }
    for object in applied {
        let Object::Policy(spec::Policy { name: policy, allow: Some(rule), .. }) = object else { continue };
        for (kind, noun, names) in
            [(Kind::Group, "group", &rule.groups), (Kind::Segment, "application", &rule.segments)]
        {
            let disabled = names.iter().filter(|name| after.is_disabled(&Key { kind, name: (*name).clone() }));
            warnings
                .extend(disabled.map(|name| format!("policy `{policy}` names the {noun} `{name}`, which is disabled")));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use selvedge_domain::testing::{Replica, apply, objects};

    #[test]
    fn allowing_a_disabled_group_is_warned_about() {
        let mut replica = Replica::new();
        let puts =
            objects("{kind: Group, name: a, disabled: true}\n---\n{kind: Policy, name: p, allow: {groups: [a, b]}}");
        replica.done(replica.owner(), apply(puts.clone()));
        let applied = Vec::from_iter(puts.iter().filter_map(|put| put.object.as_ref()));
        let warnings = super::warnings(&replica.state, &replica.state, &applied);
        assert_eq!(warnings, ["policy `p` names the group `a`, which is disabled"]);
    }
}
