//! Renaming, disabling and deleting with dependents, as parts of `apply`.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use axum::http::StatusCode;
use selvedge_api::config::{ApplyRequest, ObjectChange};
use selvedge_broker_context::Problem;
use selvedge_domain::command::Apply;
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
    request.objects = deletion.changed;
    request.deletes = deletion.deletes;
    request.expect_revision.get_or_insert(policy::revision(state));
    Ok(())
}

/// Refuses to delete an application whose hosts a wider one would take over.
pub(crate) fn check_no_wider(state: &State, apply: &Apply) -> Result<(), Problem> {
    let deleted = apply.deletes.iter().filter(|delete| delete.kind() == Kind::Segment);
    let deleted = BTreeSet::from_iter(deleted.map(|delete| delete.name.to_lowercase()));
    if deleted.is_empty() {
        return Ok(());
    }
    let segment = |object: Object| if let Object::Segment(segment) = object { Some(segment) } else { None };
    let stored = of_kind(state, Some(Kind::Segment)).into_iter().filter_map(segment);
    let (gone, mut others): (Vec<_>, Vec<_>) = stored.partition(|own| deleted.contains(&own.name.to_lowercase()));
    let written = Vec::from_iter(apply.puts.iter().filter_map(|put| segment(put.object.clone()?)));
    // Hosts that the same change gives to another application do not fall to a wider one.
    let moved = BTreeSet::from_iter(written.iter().flat_map(|own| own.hosts.iter().chain(&own.networks)));
    others.retain(|other| !written.iter().any(|new| new.name.eq_ignore_ascii_case(&other.name)));
    others.extend(written.iter().cloned());
    others.retain(|other| !other.networks.is_empty() || other.hosts.iter().any(|host| host.starts_with('*')));
    for mut own in gone {
        own.hosts.retain(|host| !moved.contains(host));
        own.networks.retain(|network| !moved.contains(network));
        if state.is_disabled(&Key { kind: Kind::Segment, name: own.name.clone() }) && !own.shares_address {
            let located = own.hosts.iter().filter_map(|host| {
                state.find::<selvedge_domain::rows::Location>(selvedge_domain::state::IndexKey::name(host))
            });
            own.networks.extend(Vec::from_iter(located.flat_map(|row| row.addresses)));
        }
        if let Some(wider) = others.iter().find(|other| Deletion::takes_over(other, &own)) {
            let why =
                format!("without `{}`, everybody with access to `{}` could reach its hosts", own.name, wider.name);
            let title = "the deletion must be confirmed with `confirm_deletes`";
            return Err(Problem::new(StatusCode::CONFLICT, "unconfirmed", title, why));
        }
    }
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
