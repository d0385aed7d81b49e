//! Explains a denial that is due to an earlier holder of the caller's name, or of their group's.

use super::subject::Subject;
use super::{Explanation, PolicyTrace, Reason};
use crate::rows::{Group, Policy, Reference, User};
use crate::{Id, State};

/// Adds the cause and its cure to an explanation with these policies.
pub(super) fn explain<'a>(
    state: &State,
    subject: &Subject,
    traces: impl Iterator<Item = &'a PolicyTrace>,
    explanation: &mut Explanation,
) {
    let has_bearing = |trace: &&PolicyTrace| trace.deciding || trace.effect == "permit";
    let policies = traces.filter(has_bearing).filter_map(|trace| state.by_id::<Policy>(trace.policy.id));
    let references = Vec::from_iter(policies.flat_map(|policy| policy.references));
    let restricting = references.iter().filter(|reference| reference.denies);
    let left = state.former_groups_of(subject.predecessors.iter().copied().chain([subject.id]));
    let is_denied = |group: &Id| restricting.clone().any(|reference| state.restricted(reference).contains(group));
    let former = left.into_iter().find(|group| !subject.groups.contains(&state.follow(*group)) && is_denied(group));
    if let Some(group) = former.and_then(|id| state.holder_view(id)).filter(|_| !explanation.allowed) {
        explanation.message += &format!(": they were in the group `{}`, and nobody has released them", group.name);
        explanation.change = Some(format!("run `selvedge name settle '{}' --release`", group.name));
        return;
    }
    let found = match explanation.reason {
        Reason::Forbidden { .. } => inheritance(state, subject, restricting),
        // The caller may also be missing from what the earlier holder had.
        Reason::NoPermit => inheritance(state, subject, restricting).or_else(|| {
            inheritance(state, subject, references.iter()).filter(|(heir, other)| !state.same_as(*heir).contains(other))
        }),
        Reason::PrincipalInactive => state.by_id::<User>(subject.id).and_then(|user| {
            let is_inherited = !state.bars_on(&user).is_empty() && user.active;
            Some((subject.id, state.latest_predecessor(subject.id).filter(|_| is_inherited)?))
        }),
        _ => None,
    };
    let Some((heir, predecessor)) = found else { return };
    let Some(view) = state.holder_view(heir) else { return };
    let (noun, name) = (view.kind.noun(), view.exact_name);
    explanation.message += &format!(": the {noun} `{}` {}", view.name, state.succession(heir, predecessor));
    if state.reuse(heir).is_some_and(|reuse| reuse.earlier.contains(&predecessor)) {
        explanation.change =
            Some(format!("say whether they are the same or different: `selvedge name settle '{name}'`"));
    }
}

/// The caller or one of their groups, and the earlier holder whom one of the references has in their place.
fn inheritance<'a>(
    state: &State,
    subject: &Subject,
    references: impl Iterator<Item = &'a Reference>,
) -> Option<(Id, Id)> {
    let own = Vec::from_iter([subject.id].into_iter().chain(subject.groups.iter().copied()));
    let earlier = Vec::from_iter(own.iter().map(|id| (*id, state.predecessors([*id]))));
    let in_place_of = |reference: &Reference| {
        let taken =
            earlier.iter().find_map(|(heir, all)| Some((*heir, reference.holders().find(|id| all.contains(id))?)));
        let shared = || Some((*own.iter().find(|id| reference.namesakes.contains(id))?, reference.id?));
        taken.or_else(shared).filter(|_| reference.id.is_none_or(|id| !own.contains(&id)))
    };
    let in_list = |reference: &Reference| {
        let lists = reference.holders().filter(|id| subject.former_groups.contains(id));
        lists.filter_map(|id| state.by_id::<Group>(id)).find_map(|list| list.users.iter().find_map(in_place_of))
    };
    references.into_iter().find_map(|reference| in_place_of(reference).or_else(|| in_list(reference)))
}
