//! Stores a policy, with its names bound to what they mean.

use super::former_names;
use crate::command::{CompiledPolicy, PolicyReference, Rejected, RejectedCode};
use crate::decide::register::{self, binding};
use crate::decide::{Draft, invalid};
use crate::event::Event;
use crate::id::Id;
use crate::limits::{Limit, POLICY_BYTES_MAX, POLICY_TESTS_MAX};
use crate::policy::{Effects, resolve, without_names};
use crate::register::Usage;
use crate::rows::{self, Directory, HolderKind, Policy, Reference};
use crate::spec::{self, Expected};
use crate::state::{IndexKey, State, Table};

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
    let stored = old.as_ref().map_or(&[][..], |old| &old.references);
    let references = references(draft, name, compiled, stored, restored.as_deref())?;
    let expires_ms = crate::decide::people::end_date::of_policy(policy)?;
    // The local directory is created for its first user.
    let mut directories = policy.allow.iter().chain(&policy.deny).flat_map(|rule| &rule.directories);
    if let Some(unknown) =
        directories.find(|it| *it != "local" && draft.state.find::<Directory>(IndexKey::name(it)).is_none())
    {
        return Err(crate::decide::not_found("directory", unknown));
    }
    let mode = if policy.simulate { rows::PolicyMode::Simulate } else { rows::PolicyMode::Enforce };
    let row = Policy {
        id: Some(old.as_ref().map_or(draft.next_id(), Policy::id)),
        name: name.clone(),
        source: policy.cedar.clone(),
        template: compiled.template.clone(),
        references,
        mode: mode as i32,
        allow: policy.allow.clone(),
        deny: policy.deny.clone(),
        tests: policy.tests.clone(),
        expires_ms,
        expired: crate::end_date::has_passed(expires_ms, draft.now_ms()),
        scope,
    };
    register::note_references(draft, &row.references);
    for (kind, name) in row.tests.iter().flat_map(Expected::names) {
        draft.state.holders(kind, name).into_iter().for_each(|id| register::note(draft, kind, id));
    }
    draft.ids.push(row.id());
    if let Some(old) = old.filter(|old| is_same(draft.state, old, &row)) {
        let is_respelt = |(old, new): (&Reference, &Reference)| old.name != new.name && new.holder_kind().is_some();
        if old.tests != row.tests || old.references.iter().zip(&row.references).any(is_respelt) {
            let Policy { source, references, allow, deny, tests, .. } = row;
            draft.put_unrevised(&Policy { source, references, allow, deny, tests, ..old });
        }
        return Ok(());
    }
    let count = draft.state.count(Table::Policy);
    draft.emit(Event::PolicyPut(row));
    draft.check_count(Table::Policy, count, Limit::Policies)
}

fn references(
    draft: &Draft,
    policy: &str,
    compiled: &CompiledPolicy,
    stored: &[Reference],
    restored: Option<&[Reference]>,
) -> Result<Vec<Reference>, Rejected> {
    let state = &*draft.state;
    let effects = Effects::of(&compiled.template);
    let resolver = binding::resolver(draft, stored, restored);
    let renamed = former_names::renamed(state, restored.unwrap_or(stored), compiled, &effects);
    let reference = |(at, PolicyReference { kind, name }): (usize, &PolicyReference)| {
        if let Some(kind) = HolderKind::of(kind) {
            let usage = effects.usage(at);
            let found =
                resolver.resolve(kind, name, usage).map_err(|error| invalid(format!("policy `{policy}`: {error}")))?;
            return Ok(Reference { denies: usage != Usage::Grants, ..found });
        }
        let id = match renamed.get(&at) {
            Some(then)
                if restored.is_some() || former_names::still_means(state, policy, name, effects.admits(at), then)? =>
            {
                then.id
            }
            _ => Some(
                resolve(state, kind, name)
                    .ok_or_else(|| invalid(format!("policy `{policy}`: {kind} `{name}` not found")))?,
            ),
        };
        Ok(Reference { kind: kind.clone(), id, name: name.clone(), ..Reference::default() })
    };
    compiled.references.iter().enumerate().map(reference).collect()
}

/// Returns true if two policies differ at most in the names of the same objects.
fn is_same(state: &State, old: &Policy, new: &Policy) -> bool {
    let is_short = |policy: &Policy| policy.allow.is_some() || policy.deny.is_some();
    is_short(old) == is_short(new)
        // An administrator who applies a deny relies on it, so its lead must lose it.
        && (old.scope == new.scope
            || (new.deny.is_none() && new.scope.is_none()))
        && (old.tests == new.tests || state.tests_now(old) == state.tests_now(new))
        && old.expires_ms == new.expires_ms
        && (old.mode, &old.template, old.references.len()) == (new.mode, &new.template, new.references.len())
        && old.references.iter().zip(&new.references).all(|(old, new)| binding::is_equivalent(state, old, new))
        && (old.source == new.source || without_names(&old.source) == without_names(&new.source))
}
