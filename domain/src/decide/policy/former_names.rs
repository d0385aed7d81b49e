//! Files and revisions that were written before a rename.
//!
//! **Invariant:** a former name never takes its object out of a stored deny rule or a receiver's filter.

use super::rename::{is_same, name_of};
use crate::command::CompiledPolicy;
use crate::decide::people::local::conflict;
use crate::policy::{admits, name_now, resolve};
use crate::rows::{Group, Receiver, Reference, Segment, SegmentGroup};
use crate::spec::{Key, Kind, Object};
use crate::state::IndexKey;
use crate::{Feature, Rejected, State};

/// An object with the current names of those that it refers to. `then` is the state that a rollback returns to.
pub(crate) fn updated(now: &State, then: Option<&State>, object: &Object) -> Object {
    let update = |kind: Kind, name: &mut String| {
        let key = Key { kind, name: name.clone() };
        let renamed = then.and_then(|then| then.id_of(&key)).filter(|id| now.id_of(&key) != Some(*id));
        if let Some(current) = renamed.filter(|_| now.supports(Feature::Renames)).and_then(|id| name_of(now, id)) {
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
    matched: &mut [Option<&'a Reference>],
) {
    for (at, written) in compiled.references.iter().enumerate() {
        let had_name = |it: &&Reference| {
            it.kind == written.kind
                && of(state, it).iter().any(|name| is_same(name, state.without_local_prefix(&written.name)))
                && !matched.iter().flatten().any(|other| other.id == it.id)
                && !admits(&compiled.template, at)
        };
        let found = matched[at].or_else(|| known.iter().find(had_name));
        matched[at] = found;
    }
}

/// Returns true if the name at this place in a policy goes on meaning an object that was renamed since.
///
/// **Errors** if a deny would move to another application or application group. One of a group covers both.
pub(crate) fn still_means(
    state: &State,
    policy: &str,
    compiled: &CompiledPolicy,
    at: usize,
    renamed: &Reference,
) -> Result<bool, Rejected> {
    let written = &compiled.references[at].name;
    match resolve(state, &renamed.kind, written) {
        _ if renamed.kind == "Group" => Ok(false),
        Err(_) => Ok(true),
        Ok(_) if admits(&compiled.template, at) => Ok(false),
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
    let has = |names: &[String], name: &str| names.iter().any(|it| is_same(it, name));
    let mut later = Vec::new();
    for mut segment in state.rows::<Segment>().filter(|row| !row.former_names.is_empty() && !has(listed, &row.name)) {
        if let Some(at) = segment.former_names.iter().position(|name| has(listed, name)) {
            later.extend(segment.former_names.drain(..at));
            later.push(segment.name);
        }
    }
    listed.extend(stored.iter().filter(|name| has(&later, name)).cloned());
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
