//! Files and revisions that were written before a rename.
//!
//! **Invariant:** a former name never takes its object out of a stored deny rule or a receiver's filter.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::rename::name_of;
use crate::command::CompiledPolicy;
use crate::decide::people::local::conflict;
use crate::policy::{Effects, name_now, resolve};
use crate::rows::{Group, Receiver, Reference, Segment, SegmentGroup};
use crate::spec::{Key, Kind, Object};
use crate::state::IndexKey;
use crate::{Rejected, State};

/// An object with the current names of those that it refers to. `then` is the state that a rollback returns to.
pub(crate) fn updated(now: &State, then: Option<&State>, object: &Object) -> Object {
    let update = |kind: Kind, name: &mut String| {
        let key = Key { kind, name: name.clone() };
        let renamed = then.and_then(|then| then.id_of(&key)).filter(|id| now.id_of(&key) != Some(*id));
        if let Some(current) = renamed.and_then(|id| name_of(now, id)) {
            *name = current;
        }
    };
    let mut object = object.clone();
    match &mut object {
        Object::Segment(segment) => {
            segment.groups.iter_mut().for_each(|name| update(Kind::SegmentGroup, name));
            segment.owners.iter_mut().for_each(|name| update(Kind::Group, name));
        }
        Object::WebApplication(web) => update(Kind::Segment, &mut web.segment),
        Object::Delegation(delegation) => update(Kind::SegmentGroup, &mut delegation.segment_group),
        Object::JoinRule(rule) => {
            let names = rule.publish.iter_mut().flat_map(|publish| &mut publish.segment_groups);
            names.for_each(|name| update(Kind::SegmentGroup, name));
        }
        Object::Receiver(receiver) => {
            let stored = now.find::<Receiver>(IndexKey::name(&receiver.name)).and_then(|row| row.spec().filter);
            if let (Some(stored), Some(filter)) = (stored, &mut receiver.filter) {
                keep_later_names(now, &stored.segments, &mut filter.segments);
            }
        }
        _ => {}
    }
    object
}

/// Pairs each unmatched name that takes access away with the policy's reference to an object that had this name.
pub(crate) fn match_denied<'a>(
    state: &State,
    known: &'a [Reference],
    compiled: &CompiledPolicy,
    effects: &Effects,
    matched: &mut [Option<&'a Reference>],
) {
    let mut taken = BTreeSet::from_iter(matched.iter().flatten().map(|it| it.id));
    let unmatched = Vec::from_iter(known.iter().filter(|it| !taken.contains(&it.id)));
    let by_former_name = LazyCell::new(|| {
        let mut found: BTreeMap<_, Vec<&'a Reference>> = BTreeMap::new();
        for reference in unmatched.iter().copied() {
            for name in of(state, reference) {
                found.entry((reference.kind.clone(), IndexKey::name(&name))).or_default().push(reference);
            }
        }
        found
    });
    for (at, written) in compiled.references.iter().enumerate() {
        if matched[at].is_some() || unmatched.is_empty() || effects.admits(at) {
            continue;
        }
        let key = (written.kind.clone(), IndexKey::name(state.without_local_prefix(&written.name)));
        matched[at] = by_former_name.get(&key).into_iter().flatten().copied().find(|it| taken.insert(it.id));
    }
}

/// Returns true if a name in a policy goes on meaning an object that was renamed since. `admits` is true if the name
/// can only grant access.
///
/// **Errors** if a deny would move to another application or application group. One of a group covers both.
pub(crate) fn still_means(
    state: &State,
    policy: &str,
    written: &str,
    admits: bool,
    renamed: &Reference,
) -> Result<bool, Rejected> {
    match resolve(state, &renamed.kind, written) {
        _ if renamed.kind == "Group" => Ok(false),
        Err(_) => Ok(true),
        Ok(_) if admits => Ok(false),
        Ok(_) => {
            let current = name_now(state, renamed);
            Err(conflict(format!(
                "policy `{policy}` denies `{current}`, which was called `{written}`: write `{current}`, or list both \
                 once to move the deny to the new `{written}`"
            )))
        }
    }
}

/// Adds the stored names that the listed applications were given later.
fn keep_later_names(state: &State, stored: &[String], listed: &mut Vec<String>) {
    let names = BTreeSet::from_iter(listed.iter().map(|name| IndexKey::name(name)));
    let is_listed = |name: &String| names.contains(&IndexKey::name(name));
    if stored.iter().all(is_listed) {
        return;
    }
    let mut later = BTreeSet::new();
    for segment in state.rows::<Segment>().filter(|row| !row.former_names.is_empty() && !is_listed(&row.name)) {
        if let Some(at) = segment.former_names.iter().position(is_listed) {
            later.extend(segment.former_names[..at].iter().chain([&segment.name]).map(|name| IndexKey::name(name)));
        }
    }
    listed.extend(stored.iter().filter(|name| later.contains(&IndexKey::name(name))).cloned());
}

fn of(state: &State, reference: &Reference) -> Vec<String> {
    let names = reference.id.and_then(|id| match reference.kind.as_str() {
        "Group" => state.by_id::<Group>(id).map(|row| row.former_names),
        "Segment" => state.by_id::<Segment>(id).map(|row| row.former_names),
        "SegmentGroup" => state.by_id::<SegmentGroup>(id).map(|row| row.former_names),
        _ => None,
    });
    names.unwrap_or_default()
}
