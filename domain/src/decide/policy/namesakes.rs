//! The namesakes of the users and groups from which a policy takes access away.
//!
//! **Invariant:** a name that takes access away covers every user or group that has had this name since the policy named it,
//! and every namesake of the one that it is bound to. Renaming lifts nothing. A qualified name stays within its directory.

use std::collections::{BTreeMap, BTreeSet};

use super::matching::{Directories, home};
use crate::policy::{Effects, resolve};
use crate::rows::{Directory, Group, Policy, Reference, User};
use crate::state::{IndexKey, Shared, Table};
use crate::{Id, State};

/// Marks the names in a policy that can take access away, and finds their namesakes.
pub(crate) fn begin(state: &State, policy: &mut Policy) {
    let effects = Effects::of(&policy.template);
    for (at, reference) in policy.references.iter_mut().enumerate() {
        reference.denies = table_of(&reference.kind).is_some() && !effects.admits(at);
        if !reference.denies {
            reference.namesakes.clear();
        }
    }
    update(state, policy);
}

/// Carries over whom a name in the previous version of a policy has denied.
pub(crate) fn inherit(reference: &mut Reference, before: Option<&Reference>) {
    if let Some(before) = before.filter(|before| before.denies) {
        reference.namesakes.extend(before.namesakes.iter().chain(&before.id));
    }
}

/// Where `corp/ann` replaces a denied `ann`, carries over those of that directory, who may have other names by now.
pub(crate) fn inherit_narrowed(state: &State, references: &mut [Reference], old: &[Reference]) {
    if !references.iter().any(|reference| reference.name.contains('/')) {
        return;
    }
    let denied = old.iter().filter(|it| it.denies).flat_map(|it| it.names().map(move |name| (name, it)));
    let by_name = BTreeMap::from_iter(denied.map(|(name, it)| ((it.kind.clone(), name.to_lowercase()), it)));
    let directories = Directories::of(state);
    for reference in references {
        let (Some(directory), bare) = directories.split(&reference.name) else { continue };
        let Some(wider) = by_name.get(&(reference.kind.clone(), bare)) else { continue };
        let is_within = |id: &Id| directories.are_same(home(state, &wider.kind, *id), directory);
        reference.namesakes.extend(wider.namesakes.iter().chain(&wider.id).copied().filter(is_within));
    }
}

/// Adds new namesakes and drops deleted ones. Returns true if that changes the policy.
pub(crate) fn update(state: &State, policy: &mut Policy) -> bool {
    let mut is_changed = false;
    for reference in policy.references.iter_mut().filter(|reference| reference.denies) {
        let Some(table) = table_of(&reference.kind) else { continue };
        let mut namesakes = reference.namesakes.clone();
        for name in reference.denied_names() {
            namesakes.extend(resolve(state, &reference.kind, name));
            namesakes.extend(state.all_named(table, name));
            if table == Table::Group {
                namesakes.extend(named_in_source(state, name));
            }
        }
        if !reference.name.contains('/') {
            let group = reference.id.and_then(|id| state.group_head(id)).map(|group| group.display_name);
            let name = group.or_else(|| Some(state.by_id::<User>(reference.id?)?.user_name));
            namesakes.extend(state.all_named(table, name.as_deref().unwrap_or(reference.awaited())));
        }
        namesakes.retain(|id| Some(*id) != reference.id && state.stored(table, &id.key()).is_some());
        namesakes.sort();
        namesakes.dedup();
        is_changed |= namesakes != reference.namesakes;
        reference.namesakes = namesakes;
    }
    is_changed
}

/// The policies that deny somebody who has this name now, whatever name they have written. Leaves out those that are
/// `skipped`, and adds the others that it has read to them.
pub(crate) fn denying(state: &State, kind: &str, name: &str, skipped: &mut BTreeSet<Id>) -> Vec<Policy> {
    let ids = table_of(kind).into_iter().flat_map(|table| state.all_named(table, name));
    let mut policies = Vec::from_iter(ids.flat_map(|id| state.sharing_except::<Policy>(&Shared::Named(id), skipped)));
    skipped.extend(policies.iter().map(Policy::id));
    policies.retain(|policy| policy.references.iter().any(|reference| reference.denies));
    policies
}

/// The groups that have this name, bare or qualified, in their source, but were given another to tell them apart.
fn named_in_source(state: &State, name: &str) -> Vec<Id> {
    let named = |name: &str| state.sharing::<Group>(&Shared::awaited("Group", name));
    let mut groups = named(name);
    if let Some((directory, name)) = name.split_once('/')
        && let Some(directory) = state.find::<Directory>(IndexKey::name(directory))
    {
        groups.extend(named(name).into_iter().filter(|group| group.directory == directory.id));
    }
    groups.iter().map(Group::id).collect()
}

fn table_of(kind: &str) -> Option<Table> {
    match kind {
        "User" => Some(Table::User),
        "Group" => Some(Table::Group),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Body, GroupFields};
    use crate::testing::{Replica, apply, objects};

    fn create(replica: &mut Replica, name: &str, external_id: &str) -> Id {
        let fields = GroupFields { display_name: name.into(), external_id: external_id.into(), members: Vec::new() };
        replica.done(replica.directory(), Body::CreateGroup(fields))[0]
    }

    #[test]
    fn a_deny_covers_the_groups_that_share_its_name_in_their_source() {
        for name in ["temps", "demo/temps"] {
            let mut replica = Replica::new();
            let earlier = create(&mut replica, "Temps (a)", "a");
            let policy = format!("{{kind: Policy, name: p, deny: {{groups: [{name}]}}}}");
            replica.done(replica.owner(), apply(objects(&policy)));
            create(&mut replica, "temps (west)", "b");
            let later = create(&mut replica, "temps (c)", "c");
            let policy = replica.state.find::<Policy>(IndexKey::name("p")).unwrap();
            assert_eq!(policy.references[0].namesakes, [earlier, later], "{name}");
        }
    }
}
