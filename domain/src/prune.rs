//! Pruning: deleting the objects that a transaction does not contain.

use std::collections::{BTreeMap, BTreeSet};

use crate::State;
use crate::scope::Scope;
use crate::spec::{Key, Kind, Object};

/// Kinds that are pruned even if a transaction contains none of them. Do not add later kinds: files written before a
/// kind existed are not meant to delete its objects.
const ALWAYS: [Kind; 7] =
    [Kind::Region, Kind::Zone, Kind::ConnectorGroup, Kind::SegmentGroup, Kind::Segment, Kind::Policy, Kind::Receiver];

/// Kinds that no rollback restores, because earlier versions of their secrets are not kept.
const IRREVERSIBLE: [Kind; 3] = [Kind::Receiver, Kind::Channel, Kind::Directory];

/// The keys of the objects that pruning can delete.
pub fn keys(objects: &[Object]) -> Vec<Key> {
    objects.iter().filter(|object| !object.is_published()).map(Object::key).collect()
}

/// Narrows such keys to the caller's own: a lead prunes only their scope, and an administrator nothing that is delegated
/// or has `prune: false`.
pub fn for_scope(state: &State, scope: Option<&Scope>, mut keys: Vec<Key>) -> Vec<Key> {
    let delegated = Scope::all(state);
    keys.retain(|key| match scope {
        Some(scope) => scope.manages(state, key),
        None if key.kind == Kind::SegmentGroup => !delegated.shows(state, key),
        None if key.kind == Kind::Group => !state.listed_group(&key.name).is_some_and(|group| group.is_kept),
        None => !delegated.manages(state, key),
    });
    keys
}

/// The keys that a transaction keeps: those of its objects, and of the existing objects that it renames.
pub fn kept(there: &[Key], objects: &[Object]) -> Vec<Key> {
    let there = BTreeSet::from_iter(there.iter().map(folded));
    let renamed =
        objects.iter().filter_map(|object| object.renamed_from().filter(|_| !there.contains(&folded(&object.key()))));
    objects.iter().map(Object::key).chain(renamed).collect()
}

/// Existing objects that are not among those given.
pub fn missing(there: &[Key], given: &[Key]) -> Vec<Key> {
    let names: BTreeSet<_> = given.iter().map(folded).collect();
    let kinds: BTreeSet<Kind> = given.iter().map(|key| key.kind).chain(ALWAYS).collect();
    there.iter().filter(|key| kinds.contains(&key.kind) && !names.contains(&folded(key))).cloned().collect()
}

/// Why a deletion needs confirmation: it removes more than half of the objects of a kind, or cannot be undone. None otherwise.
pub fn doubt(there: &[Key], gone: &[Key]) -> Option<String> {
    let count = |keys: &[Key]| {
        let mut counts = BTreeMap::<Kind, usize>::new();
        keys.iter().for_each(|key| *counts.entry(key.kind).or_default() += 1);
        counts
    };
    let all = count(there);
    let most = count(gone).into_iter().filter_map(|(kind, gone)| {
        let all = all.get(&kind).copied().unwrap_or_default();
        (2 * gone > all && !IRREVERSIBLE.contains(&kind)).then(|| format!("{gone} of {all} objects of kind {kind:?}"))
    });
    let irreversible = gone.iter().filter(|key| IRREVERSIBLE.contains(&key.kind));
    let irreversible = irreversible.map(|key| format!("{:?} `{}` (no rollback restores it)", key.kind, key.name));
    let doubtful: Vec<String> = most.chain(irreversible).collect();
    (!doubtful.is_empty()).then(|| format!("this would delete {}", doubtful.join(", ")))
}

fn folded(key: &Key) -> (Kind, String) {
    (key.kind, key.name.to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleting_more_than_half_of_a_kind_needs_confirmation() {
        let zones = |names: &[&str]| -> Vec<Key> {
            names.iter().map(|name| Key { kind: Kind::Zone, name: (*name).to_owned() }).collect()
        };
        let there = zones(&["a.test", "B.test", "c.test", "d.test"]);
        assert_eq!(missing(&there, &zones(&["A.test", "b.test", "new.test"])), zones(&["c.test", "d.test"]));
        assert_eq!(doubt(&there, &there[..2]), None);
        assert_eq!(doubt(&there, &there[1..]).unwrap(), "this would delete 3 of 4 objects of kind Zone");
        assert_eq!(doubt(&[], &[]), None);
    }

    #[test]
    fn deleting_an_object_that_no_rollback_restores_needs_confirmation() {
        for kind in IRREVERSIBLE {
            let there = ["a", "b", "c"].map(|name| Key { kind, name: name.to_owned() });
            let expected = format!("this would delete {kind:?} `a` (no rollback restores it)");
            assert_eq!(doubt(&there, &there[..1]), Some(expected));
        }
    }
}
