//! Files and revisions that were written before an application or application group was renamed.
//!
//! **Invariant:** a former name never takes its object out of a stored deny rule or a receiver's filter.

use std::collections::{BTreeMap, BTreeSet};

use super::rename::name_of;
use crate::command::CompiledPolicy;
use crate::decide::people::local::conflict;
use crate::policy::{Effects, is_there, name_now, resolve};
use crate::register::is_same_name;
use crate::rows::{Receiver, Reference, Segment, SegmentGroup};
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

/// For names in a new version of a policy: the `known` reference to an application or application group that had this name, and that
/// the new version does not name otherwise. A name that only grants access must be the one that was written.
pub(crate) fn renamed<'a>(
    state: &State,
    known: &'a [Reference],
    compiled: &CompiledPolicy,
    effects: &Effects,
) -> BTreeMap<usize, &'a Reference> {
    let listed = BTreeSet::from_iter(compiled.references.iter().filter_map(|it| resolve(state, &it.kind, &it.name)));
    let is_left = |it: &&Reference| {
        it.holder_kind().is_none() && it.id.is_some_and(|id| !listed.contains(&id)) && is_there(state, it)
    };
    let mut left = Vec::from_iter(known.iter().filter(is_left).map(|it| (it, of(state, it))));
    let mut found = BTreeMap::new();
    for (at, written) in compiled.references.iter().enumerate() {
        let now = resolve(state, &written.kind, &written.name);
        if left.is_empty() || (now.is_some() && known.iter().any(|it| it.id == now)) {
            continue;
        }
        let had_name = |(it, former): &(&Reference, Vec<String>)| {
            it.kind == written.kind
                && (it.name == written.name
                    || (former.iter().any(|name| is_same_name(name, &written.name)) && !effects.admits(at)))
        };
        found.extend(left.iter().position(had_name).map(|place| (at, left.remove(place).0)));
    }
    found
}

/// Returns true if a name in a policy goes on meaning an object that was renamed since. `admits` is true if the name
/// can only grant access.
///
/// **Errors** if a deny would move to another application or application group.
pub(crate) fn still_means(
    state: &State,
    policy: &str,
    written: &str,
    admits: bool,
    renamed: &Reference,
) -> Result<bool, Rejected> {
    match resolve(state, &renamed.kind, written) {
        None => Ok(true),
        Some(_) if admits => Ok(false),
        Some(_) => {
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
        "Segment" => state.by_id::<Segment>(id).map(|row| row.former_names),
        "SegmentGroup" => state.by_id::<SegmentGroup>(id).map(|row| row.former_names),
        _ => None,
    });
    names.unwrap_or_default()
}
