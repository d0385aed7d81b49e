//! Applying more objects than fit into one transaction. Only differences are sent, split into several transactions if
//! necessary, each applied completely or not at all. Objects that others refer to come first, deletions last.

use std::collections::BTreeMap;

use selvedge_api::config::ApplyRequest;
use selvedge_domain::limits::APPLY_OBJECTS_MAX;
use selvedge_domain::prune;
use selvedge_domain::spec::{Key, Kind, Object};

/// Limit on the objects of one transaction. Brokers accept requests of 8 MiB, including everything around the objects.
const BYTES_MAX: usize = 7 << 20;

/// Start of messages about differences that need several transactions.
pub const SEVERAL: &str = "the differences exceed one transaction (10,000 objects or 7 MiB)";

/// One transaction.
#[derive(Debug, Default)]
pub struct Part {
    objects: Vec<Object>,
    deletes: Vec<Key>,
    bytes: usize,
}

impl Part {
    /// Returns the body of the `apply` request.
    pub fn request(&self, dry_run: bool) -> ApplyRequest {
        ApplyRequest {
            objects: self.objects.clone(),
            deletes: self.deletes.clone(),
            dry_run,
            ..ApplyRequest::default()
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.objects.len() + self.deletes.len() < APPLY_OBJECTS_MAX && self.bytes + bytes <= BYTES_MAX
    }
}

/// Returns true if all objects fit into one transaction.
pub fn fits(objects: &[Object]) -> anyhow::Result<bool> {
    Ok(objects.len() <= APPLY_OBJECTS_MAX && serde_json::to_vec(objects)?.len() <= BYTES_MAX)
}

/// Objects by kind and lower-case name: names are case-insensitive.
type Old<'a> = BTreeMap<(Kind, String), &'a Object>;

fn folded(object: &Object) -> (Kind, String) {
    (object.key().kind, object.key().name.to_lowercase())
}

fn old(before: &[Object]) -> Old<'_> {
    before.iter().map(|object| (folded(object), object)).collect()
}

/// The objects with the stored values of the fields that a file may omit.
pub fn with_omitted(before: &[Object], objects: &[Object], loosens: bool) -> Vec<Object> {
    let old = old(before);
    let complete = if loosens { Object::with_loosened } else { Object::with_omitted };
    objects.iter().map(|object| complete(object.clone(), old.get(&folded(object)).copied())).collect()
}

/// Lists what would change, as far as that can be determined without a broker.
pub fn changes(before: &[Object], objects: &[Object], prune: bool) -> Vec<(Key, String)> {
    let old = old(before);
    let put = objects.iter().filter_map(|object| match old.get(&folded(object)) {
        None => Some((object.key(), "created")),
        Some(old) => (*old != object).then(|| (object.key(), "changed")),
    });
    let missing = if prune { missing(before, objects) } else { Vec::new() };
    let deleted = missing.into_iter().map(|key| (key, "deleted"));
    put.chain(deleted).map(|(key, change)| (key, change.to_owned())).collect()
}

fn missing(before: &[Object], objects: &[Object]) -> Vec<Key> {
    let there = prune::keys(before);
    prune::missing(&there, &prune::kept(&there, objects))
}

/// The listed objects, without those that belong to team leads.
pub fn prunable(list: &selvedge_api::config::ObjectList) -> Vec<Object> {
    let delegated = std::collections::BTreeSet::from_iter(&list.delegated);
    list.objects.iter().filter(|object| !delegated.contains(&object.key())).cloned().collect()
}

/// Returns the objects that `--prune` deletes.
///
/// **Errors** if these are most objects of a kind or cannot be restored, and not `confirmed`.
pub fn pruned(before: &[Object], objects: &[Object], confirmed: bool) -> anyhow::Result<Vec<Key>> {
    let deletes = missing(before, objects);
    if let Some(doubt) = prune::doubt(&prune::keys(before), &deletes).filter(|_| !confirmed) {
        anyhow::bail!("{doubt}: check `selvedge diff --prune`, then repeat with `--confirm-deletes`");
    }
    Ok(deletes)
}

/// Returns the transactions that turn the cluster's objects (`before`) into others.
pub fn parts(before: &[Object], objects: &[Object], mut deletes: Vec<Key>) -> anyhow::Result<Vec<Part>> {
    let old = old(before);
    let mut changed: Vec<&Object> =
        objects.iter().filter(|object| old.get(&folded(object)).is_none_or(|old| old != object)).collect();
    changed.sort_by_key(|object| object.key().kind);
    deletes.sort_by_key(|key| std::cmp::Reverse(key.kind));
    let mut parts = vec![Part::default()];
    for object in changed {
        let bytes = serde_json::to_vec(object)?.len();
        let part = with_room(&mut parts, bytes);
        part.objects.push(object.clone());
        part.bytes += bytes;
    }
    for key in deletes {
        let bytes = key.name.len() + 50;
        let part = with_room(&mut parts, bytes);
        part.deletes.push(key);
        part.bytes += bytes;
    }
    Ok(parts)
}

fn with_room(parts: &mut Vec<Part>, bytes: usize) -> &mut Part {
    if parts.last().is_none_or(|part| !part.has_room(bytes)) {
        parts.push(Part::default());
    }
    parts.last_mut().expect("not empty: one was pushed above")
}

#[cfg(test)]
mod tests {
    use selvedge_domain::spec::{Region, Zone};

    use super::*;

    #[test]
    fn only_differences_are_sent_in_as_few_transactions_as_possible() {
        let zone = |n: usize| Object::Zone(Zone { name: format!("z{n}.test"), pass: false, search: false });
        let region =
            Object::Region(Region { name: "eu".to_owned(), latitude: 50.0, longitude: 8.0, ..Default::default() });
        let before: Vec<Object> = (0..12_000).map(zone).collect();
        let mut after: Vec<Object> = (100..25_000).map(zone).collect();
        after.push(region);
        assert!(!fits(&after).unwrap() && fits(&before[..10_000]).unwrap());
        let parts = |prune: bool| {
            let deletes = if prune { pruned(&before, &after, false).unwrap() } else { Vec::new() };
            parts(&before, &after, deletes).unwrap()
        };
        let sizes =
            |parts: &[Part]| parts.iter().map(|part| (part.objects.len(), part.deletes.len())).collect::<Vec<_>>();
        let all = parts(true);
        assert_eq!(sizes(&all), [(10_000, 0), (3_001, 100)]);
        assert!(matches!(all[0].objects[0], Object::Region(_)), "objects that others refer to come first");
        assert_eq!(sizes(&parts(false)), [(10_000, 0), (3_001, 0)]);
        assert_eq!(sizes(&super::parts(&after, &after, Vec::new()).unwrap()), [(0, 0)]);
        assert!(pruned(&before, &after[20_000..], false).is_err());
        let changes = changes(&before[..2], &before[1..3], true);
        let changes: Vec<_> = changes.iter().map(|(key, change)| (key.name.as_str(), change.as_str())).collect();
        assert_eq!(changes, [("z2.test", "created"), ("z0.test", "deleted")]);
    }
}
