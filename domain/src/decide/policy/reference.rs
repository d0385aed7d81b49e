//! References of policies to other objects, while directories rename, delete and push them again.
//!
//! **Invariant:** a policy that permits a person or workload never permits a later one of the same name; one that
//! forbids them also forbids the later one.
//! **Invariant:** a reference to an object that a directory deleted waits for a new one in that directory only.

use std::collections::BTreeSet;

use super::matching::{AddedDirectory, matched};
use super::{delegation, namesakes, revision};
use crate::command::{ActorKind, CompiledPolicy, PolicyReference, Rejected, RejectedCode};
use crate::decide::people::user_list;
use crate::decide::{Draft, invalid};
use crate::event::Event;
use crate::id::Id;
use crate::limits::{Limit, POLICY_BYTES_MAX, POLICY_TESTS_MAX};
use crate::policy::{Effects, directory_of, is_there, name_now, resolve, without_names};
use crate::rows::{self, Directory, Policy, Reference};
use crate::spec;
use crate::state::{IndexKey, Shared, State, Table, Unnamed};

/// Creates or replaces a policy. `restored` has its references in the revision that a rollback returns to.
pub(crate) fn put_policy(
    draft: &mut Draft,
    policy: &spec::Policy,
    compiled: Option<&CompiledPolicy>,
    restored: Option<Vec<Reference>>,
    scope: Option<Id>,
) -> Result<(), Rejected> {
    let name = &policy.name;
    let compiled = compiled.ok_or_else(|| invalid(format!("policy `{name}` was not compiled")))?;
    if policy.tests.len() > POLICY_TESTS_MAX {
        let message = format!("policy `{name}` has more than {POLICY_TESTS_MAX} tests");
        return Err(Rejected::new(RejectedCode::Limit, message));
    }
    if policy.cedar.len() > POLICY_BYTES_MAX || compiled.template.len() > 8 * POLICY_BYTES_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("policy `{name}` is longer than {POLICY_BYTES_MAX} bytes"),
        ));
    }
    let old = draft.state.find::<Policy>(IndexKey::name(name));
    let known = restored.as_ref().or(old.as_ref().map(|old| &old.references)).map_or(&[][..], Vec::as_slice);
    let mut before = matched(draft.state, known, &compiled.references, AddedDirectory::BindsAfresh);
    let effects = Effects::of(&compiled.template);
    super::former_names::match_denied(draft.state, known, compiled, &effects, &mut before);
    let mut references = Vec::new();
    for (at, (PolicyReference { kind, name: written }, before)) in
        compiled.references.iter().zip(before.clone()).enumerate()
    {
        // In a rollback, a name means the object that had it then.
        if let Some(then) = before.filter(|it| super::rename::is_renamed(draft.state, it, written))
            && (restored.is_some()
                || super::former_names::still_means(draft.state, name, written, effects.admits(at), then)?)
        {
            references.push(Reference { name: written.clone(), ..then.clone() });
            continue;
        }
        let reference = refer(draft.state, before, kind, written, || effects.excludes(at));
        references.push(reference.map_err(|error| {
            invalid(match error {
                Unnamed::Unknown => format!("policy `{name}`: {kind} `{written}` not found"),
                Unnamed::Ambiguous => {
                    format!("policy `{name}`: several directories have {kind} `{written}`: write `directory/{written}`")
                }
            })
        })?);
    }
    let expires_ms = crate::decide::people::end_date::of_policy(policy)?;
    // The local directory is created for its first user.
    let mut directories = policy.allow.iter().chain(&policy.deny).flat_map(|rule| &rule.directories);
    if let Some(unknown) =
        directories.find(|it| *it != "local" && draft.state.find::<Directory>(IndexKey::name(it)).is_none())
    {
        return Err(crate::decide::not_found("directory", unknown));
    }
    let mode = if policy.simulate { rows::PolicyMode::Simulate } else { rows::PolicyMode::Enforce };
    let mut renamed_users = old.as_ref().map(|old| old.renamed_users.clone()).unwrap_or_default();
    renamed_users.retain(|user| is_there(draft.state, user));
    let with_current_name = |test: &spec::Expected| {
        let is_gone = || draft.state.user_id_named(&test.user) == Err(Unnamed::Unknown);
        match renamed_users.iter().rfind(|user| user.name.eq_ignore_ascii_case(&test.user) && is_gone()) {
            Some(user) => spec::Expected { user: name_now(draft.state, user), ..test.clone() },
            None => test.clone(),
        }
    };
    let mut row = Policy {
        id: Some(old.as_ref().map_or(draft.next_id(), Policy::id)),
        name: name.clone(),
        source: policy.cedar.clone(),
        template: compiled.template.clone(),
        references,
        mode: mode as i32,
        allow: policy.allow.clone(),
        deny: policy.deny.clone(),
        tests: policy.tests.iter().map(with_current_name).collect(),
        renamed_users: renamed_users.clone(),
        expires_ms,
        expired: crate::end_date::has_passed(expires_ms, draft.now_ms()),
        scope,
    };
    // These differ from `before` in a rollback.
    let stored = old.as_ref().map_or(&[][..], |old| &old.references);
    let current = matched(draft.state, stored, &compiled.references, AddedDirectory::BindsAfresh);
    for ((reference, before), current) in row.references.iter_mut().zip(before).zip(current) {
        // A rollback's text has today's names, but the restored deny also covered the name that it had then.
        if let Some(then) = before.filter(|then| then.denies && restored.is_some() && then.name != reference.name) {
            reference.remember(&reference.name.clone());
            then.denied_names().for_each(|name| reference.remember(name));
        }
        namesakes::inherit(reference, before);
        namesakes::inherit(reference, current);
    }
    namesakes::inherit_narrowed(draft.state, &mut row.references, stored);
    namesakes::begin(draft.state, &mut row);
    draft.ids.push(row.id());
    if old.as_ref().is_some_and(|old| is_same(draft.state, old, &row)) {
        return Ok(());
    }
    let count = draft.state.count(Table::Policy);
    draft.emit(Event::PolicyPut(row));
    draft.check_count(Table::Policy, count, Limit::Policies)
}

fn bound(kind: &str, written: &str, id: Id) -> Reference {
    Reference { id: Some(id), ..waiting(kind, written) }
}

fn waiting(kind: &str, written: &str) -> Reference {
    Reference { kind: kind.to_owned(), name: written.to_owned(), ..Reference::default() }
}

/// Resolves a name in a policy, which referred to `before` until now.
pub(crate) fn refer(
    state: &State,
    before: Option<&Reference>,
    kind: &str,
    written: &str,
    excludes: impl Fn() -> bool,
) -> Result<Reference, Unnamed> {
    let kept = |before: &Reference| {
        let last_name = if before.awaited() == written { String::new() } else { before.awaited().to_owned() };
        Reference { last_name, ..respelt(before, written) }
    };
    let there = before.filter(|before| is_there(state, before));
    if kind == "User" || (kind == "Workload" && there.is_none()) {
        // Stays bound to the same principal, whatever its name. If that was deleted, it moves on to a namesake only
        // where that cannot grant access.
        let principal = there.or_else(|| before.filter(|before| before.id.is_some() && !excludes()));
        if let Some(principal) = principal {
            return Ok(kept(principal));
        }
    }
    let waits = before.filter(|before| before.id.is_none());
    let own = there.or(waits).filter(|own| directory_of(state, own).is_some());
    match resolve(state, kind, written) {
        // A group of the same name in another directory is another group.
        Ok(id) => {
            let found = bound(kind, written, id);
            let is_other = |own: &&Reference| directory_of(state, own) != directory_of(state, &found);
            Ok(own.filter(is_other).map_or(found, kept))
        }
        Err(Unnamed::Ambiguous) if own.is_none() && excludes() => Ok(waiting(kind, written)),
        Err(Unnamed::Ambiguous) => own.map(kept).ok_or(Unnamed::Ambiguous),
        // Directories push these in their own time; other kinds are in the same files as the policy.
        Err(Unnamed::Unknown) if ["User", "Group", "Workload"].contains(&kind) => {
            Ok(there.or(waits).map_or_else(|| waiting(kind, written), kept))
        }
        Err(error) => Err(error),
    }
}

/// A reference under the name that a file has for it now. Older files may still have the previous one.
pub(crate) fn respelt(before: &Reference, written: &str) -> Reference {
    let mut reference = Reference { name: written.to_owned(), ..before.clone() };
    if before.name != written && IndexKey::name(&before.name) != IndexKey::name(written) {
        reference.remember(&before.name);
    }
    reference
}

/// Returns true if two policies differ at most in the names of the same objects.
fn is_same(state: &State, old: &Policy, new: &Policy) -> bool {
    let same_object = |(old, new): (&Reference, &Reference)| {
        let awaited = |reference: &Reference| (reference.directory, reference.awaited().to_lowercase());
        // Another spelling of a denied name would cover other namesakes.
        let denies_same = !new.denies || old.name == new.name || name_now(state, old) == new.name;
        // A name that somebody else has by now is stored, so that it is reported.
        let is_mistaken = || resolve(state, &new.kind, &new.name).is_ok_and(|id| Some(id) != new.id);
        let is_reported = old.name != new.name && new.kind == "User";
        denies_same
            && !(is_reported && is_there(state, new) && is_mistaken())
            && old.namesakes == new.namesakes
            && old.id == new.id
            && (is_there(state, old) || awaited(old) == awaited(new))
    };
    let is_short = |policy: &Policy| policy.allow.is_some() || policy.deny.is_some();
    is_short(old) == is_short(new)
        // An administrator who applies a deny relies on it, so its lead must lose it.
        && (old.scope == new.scope
            || (new.deny.is_none() && new.scope.is_none()))
        && old.tests == new.tests
        && old.expires_ms == new.expires_ms
        && (old.mode, &old.template, old.references.len()) == (new.mode, &new.template, new.references.len())
        && old.references.iter().zip(&new.references).all(same_object)
        && (old.source == new.source || without_names(&old.source) == without_names(&new.source))
}

/// After a user or a directory's group was renamed: policies remember the old name, unless it is the one that they have.
/// Files may have it although no policy does, because applying the current name changes nothing.
pub(crate) fn renamed(draft: &mut Draft, id: Id, old_name: &str) {
    delegation::remember_name(draft, id, old_name);
    let policies = with_former_name(draft.state, id, old_name);
    put_all(draft, policies, "a user or group in it was renamed");
}

/// The policies that name a renamed object and lack its old name, as they have to be from now on.
pub(crate) fn with_former_name(state: &State, id: Id, old_name: &str) -> Vec<Policy> {
    let mut policies: Vec<Policy> = state.sharing(&Shared::Named(id));
    policies.retain_mut(|policy| {
        let mut is_changed = false;
        for reference in policy.references.iter_mut().filter(|reference| reference.id == Some(id)) {
            let written = reference.name.clone();
            let is_directory = |name: &str| state.find_id(Table::Directory, &IndexKey::name(name)).is_some();
            let former = match written.split_once('/') {
                Some((directory, _)) if is_directory(directory) => format!("{directory}/{old_name}"),
                _ => old_name.to_owned(),
            };
            if IndexKey::name(&former) == IndexKey::name(&written) {
                continue;
            }
            if !reference.former_names.iter().any(|name| IndexKey::name(name) == IndexKey::name(&written)) {
                reference.remember(&written);
            }
            reference.remember(&former);
            is_changed = true;
        }
        if is_changed {
            namesakes::update(state, policy);
        }
        is_changed
    });
    policies
}

/// After a user, group or workload was deleted: policies that refer to it wait for a new one of the same name, unless that could
/// grant unintended access.
pub(crate) fn deleted(draft: &mut Draft, kind: &str, id: Id, directory: Option<Id>, name: &str) {
    delegation::remember_name(draft, id, name);
    let policies = bereft(draft, kind, id, directory, name);
    put_all(draft, policies, "");
}

/// Policies that refer to a deleted user, group or workload, as they have to be from now on.
pub(crate) fn bereft(draft: &Draft, kind: &str, id: Id, directory: Option<Id>, name: &str) -> Vec<Policy> {
    let mut policies: Vec<Policy> = draft.state.sharing(&Shared::Named(id));
    for policy in &mut policies {
        let effects = Effects::of(&policy.template);
        for at in 0..policy.references.len() {
            if policy.references[at].id != Some(id) {
                continue;
            }
            let waits = kind == "Group" || effects.excludes(at);
            let reference = &mut policy.references[at];
            reference.directory = directory;
            reference.last_name = if reference.name == name { String::new() } else { name.to_owned() };
            if waits {
                reference.id = None;
            }
        }
        namesakes::update(draft.state, policy);
    }
    policies
}

/// After a user, group or workload was created or renamed: binds the policies that wait for its name, and adds users to
/// the groups that do.
pub(crate) fn appeared(draft: &mut Draft, kind: &str, directory: Option<Id>, name: &str) {
    appeared_among(draft, &mut Examined::default(), kind, directory, name);
}

/// The policies that were read for earlier users of an import. All its users exist by then, so reading a policy again
/// would change nothing.
#[derive(Default)]
pub(crate) struct Examined {
    /// Bound, and updated with their namesakes.
    updated: BTreeSet<Id>,
    /// Searched for denies.
    searched: BTreeSet<Id>,
}

/// Like [`appeared`], for one of many users who were created together.
pub(crate) fn appeared_among(
    draft: &mut Draft,
    examined: &mut Examined,
    kind: &str,
    directory: Option<Id>,
    name: &str,
) {
    let policies = awaiting_except(draft, examined, kind, directory, name);
    put_all(draft, policies, "");
    if kind == "User" {
        let names = names_of(draft.state, directory, name);
        user_list::appeared(draft, &names);
    }
}

/// The policies with tests about a user, each with the positions of those tests.
pub(crate) fn tests_of(state: &State, user: &rows::User) -> Vec<(Policy, Vec<usize>)> {
    let names = names_of(state, user.directory, &user.user_name).into_iter();
    let ids = names
        .flat_map(|name| Vec::from_iter(state.ids_sharing(Table::Policy, &Shared::awaited(Policy::TESTED, &name))));
    let with_positions = |policy: Policy| {
        let own = (0..policy.tests.len()).filter(|at| state.user_id_named(&policy.tests[*at].user).ok() == user.id);
        let own = Vec::from_iter(own);
        (!own.is_empty()).then_some((policy, own))
    };
    BTreeSet::from_iter(ids).into_iter().filter_map(|id| state.by_id(id)).filter_map(with_positions).collect()
}

/// After a rename: writes the user's new name into the tests from [`tests_of`], which would be skipped otherwise.
pub(crate) fn rename_in_tests(draft: &mut Draft, user: Id, tests: Vec<(Policy, Vec<usize>)>) {
    if tests.is_empty() {
        return;
    }
    for (mut policy, own) in tests {
        for at in own {
            let former = bound("User", &policy.tests[at].user, user);
            policy.tests[at].user = name_now(draft.state, &former);
            policy.renamed_users.retain(|known| known.name != former.name);
            policy.renamed_users.push(former);
        }
        policy.renamed_users.drain(..policy.renamed_users.len().saturating_sub(POLICY_TESTS_MAX));
        draft.emit(Event::PolicyPut(policy));
    }
    revision::next(draft, "a user in its tests was renamed");
}

/// The names by which policies can refer to an object.
pub(crate) fn names_of(state: &State, directory: Option<Id>, name: &str) -> Vec<String> {
    let within = directory.and_then(|id| state.by_id::<Directory>(id)).map(|row| format!("{}/{name}", row.name));
    [Some(name.to_owned()), within].into_iter().flatten().collect()
}

/// Policies that wait for a name which now exists, or deny it, as they have to be from now on.
pub(crate) fn awaiting(draft: &Draft, kind: &str, directory: Option<Id>, name: &str) -> Vec<Policy> {
    awaiting_except(draft, &mut Examined::default(), kind, directory, name)
}

fn awaiting_except(
    draft: &Draft,
    examined: &mut Examined,
    kind: &str,
    directory: Option<Id>,
    name: &str,
) -> Vec<Policy> {
    let mut policies = namesakes::denying(draft.state, kind, name, &mut examined.searched);
    // A group that is created here replaces a deleted one, however either is stored.
    let is_created_here = kind == "Group" && draft.actor.kind != ActorKind::Directory;
    let is_team = || directory.and_then(|id| draft.state.by_id::<Directory>(id)).is_some_and(|row| row.is_github());
    let local = (is_created_here && !is_team()).then(|| draft.state.local_directory()?.id).flatten();
    for name in names_of(draft.state, directory.or(local), name) {
        policies.extend(draft.state.sharing_except::<Policy>(&Shared::awaited(kind, &name), &examined.updated));
    }
    policies.sort_by_key(Policy::id);
    policies.dedup_by_key(|policy| policy.id());
    examined.updated.extend(policies.iter().map(Policy::id));
    for reference in policies.iter_mut().flat_map(|policy| &mut policy.references).filter(|_| local.is_some()) {
        let waits = reference.kind == kind
            && reference.id.is_none()
            && IndexKey::name(reference.awaited()) == IndexKey::name(name);
        if waits && [local, Some(Id::default())].contains(&reference.directory) {
            reference.directory = directory.or(Some(Id::default()));
        }
    }
    policies.retain_mut(|policy| bind(draft.state, policy) | namesakes::update(draft.state, policy));
    policies
}

/// Binds references that a policy waits for and that now exist; returns true if there were any.
pub(crate) fn bind(state: &State, policy: &mut Policy) -> bool {
    let Policy { references, template, .. } = policy;
    let effects = Effects::of(template);
    let mut is_changed = false;
    for (at, reference) in references.iter_mut().enumerate().filter(|(_, reference)| reference.id.is_none()) {
        if let Some(id) = found(state, reference, || effects.excludes(at)) {
            *reference = Reference { id: Some(id), directory: None, last_name: String::new(), ..reference.clone() };
            is_changed = true;
        }
    }
    is_changed
}

/// The object that a reference waits for, if it exists now.
pub(crate) fn found(state: &State, reference: &Reference, excludes: impl FnOnce() -> bool) -> Option<Id> {
    match reference.directory {
        // While the directory in this name does not exist, an object whose whole name matches can stand in only where
        // that cannot grant access.
        None => match reference.awaited().split_once('/') {
            Some((directory, _)) if state.find::<Directory>(IndexKey::name(directory)).is_none() && !excludes() => None,
            _ => resolve(state, &reference.kind, reference.awaited()).ok(),
        },
        Some(directory) => {
            let name = IndexKey::scoped(directory, reference.awaited());
            match reference.kind.as_str() {
                "User" => state.find_id(Table::User, &name),
                _ => state.find_id(Table::Group, &name),
            }
        }
    }
}

pub(crate) fn put_all(draft: &mut Draft, policies: Vec<Policy>, reason: &str) {
    if policies.is_empty() {
        return;
    }
    policies.into_iter().for_each(|policy| draft.emit(Event::PolicyPut(policy)));
    revision::next(draft, reason);
}
