//! Refuses objects that cannot work as they are written.
//!
//! **Invariant:** an object that is stored already is accepted, so a fresh export can always be applied.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_jobs::health::unresolved::{names, similar};
use selvedge_domain::command::{Apply, ApplyPut};
use selvedge_domain::mistakes::{self, NameKind};
use selvedge_domain::rows::HolderKind;
use selvedge_domain::scope::Scope;
use selvedge_domain::spec::{Key, Kind, Object};
use selvedge_domain::{State, residency};

use super::objects::all;
use crate::Context;

/// Most unknown names that an error lists.
const NAMES_MAX: usize = 20;

/// Gives the change back if it has no mistake.
///
/// **Errors** with one line for each mistake.
pub(super) async fn refuse(context: &Context, caller: &Caller, apply: Apply) -> Result<Apply, Problem> {
    let check = |state: Arc<State>, apply: Apply| {
        let scope = caller.scope.clone();
        let task = tokio::task::spawn_blocking(move || (mistakes_in(&state, scope.as_ref(), &apply), apply));
        async move { task.await.map_err(|error| Problem::internal(&error)) }
    };
    let (mut wrong, mut apply) = check(context.cluster.state(), apply).await?;
    // A name may have been created through another broker just now.
    if !wrong.is_empty()
        && let Ok(newest) = context.newest().await
    {
        (wrong, apply) = check(newest, apply).await?;
    }
    if wrong.is_empty() { Ok(apply) } else { Err(Problem::invalid(wrong.join("\n"))) }
}

fn mistakes_in(state: &State, scope: Option<&Scope>, apply: &Apply) -> Vec<String> {
    let stored = LazyCell::new(|| all(state));
    let (mut wrong, mut unknown) = (Vec::new(), Vec::new());
    for put in &apply.puts {
        let Some(object) = &put.object else { continue };
        let mistake = mistakes::of(put).or_else(|| {
            mistakes::never_evaluated(state, put, &apply.puts).filter(|_| sees_applications(state, scope, put))
        });
        wrong.extend(mistake.filter(|_| !is_among(object, &stored)));
        unknown.extend(mistakes::unknown_names(state, put, &apply.puts).into_iter().map(|name| (object.key(), name)));
    }
    let unknown = unknown.into_iter().take(NAMES_MAX);
    wrong.extend(unknown.map(|(policy, (kind, name))| not_found(state, scope, &policy.name, kind, &name)));

    let known = LazyCell::new(|| {
        BTreeSet::from_iter(residency::portals_without_region(state, &Apply::default()).into_iter().map(|(key, _)| key))
    });
    // Leads change neither `regions` nor portals, and must not learn about other teams'.
    if scope.is_none() {
        let unserved = residency::portals_without_region(state, apply).into_iter();
        wrong.extend(unserved.filter(|(key, _)| !known.contains(key)).map(|(_, why)| why));
    }
    wrong
}

/// Returns false if a lead names another team's application, about which an error must say nothing.
fn sees_applications(state: &State, scope: Option<&Scope>, put: &ApplyPut) -> bool {
    let references = put.compiled.iter().flat_map(|compiled| &compiled.references);
    let mut keys = references.filter_map(|reference| {
        let kind = match reference.kind.as_str() {
            "Segment" => Kind::Segment,
            "SegmentGroup" => Kind::SegmentGroup,
            _ => return None,
        };
        Some(Key { kind, name: reference.name.clone() })
    });
    scope.is_none_or(|scope| keys.all(|key| scope.shows(state, &key)))
}

/// `stored` is sorted by key.
fn is_among(object: &Object, stored: &[Object]) -> bool {
    let plain = |object: &Object| {
        let mut object = object.clone().as_written();
        object.set_disabled(None);
        object.delegated_to_mut().into_iter().for_each(String::clear);
        if let Object::Policy(policy) = &mut object {
            policy.waits_for.clear();
        }
        object
    };
    stored.binary_search_by_key(&object.key(), Object::key).is_ok_and(|at| plain(&stored[at]) == plain(object))
}

fn not_found(state: &State, scope: Option<&Scope>, policy: &str, kind: NameKind, name: &str) -> String {
    let known = match kind {
        NameKind::Holder(HolderKind::Group) => names(state, "Group"),
        // Leads can list only groups.
        _ if scope.is_some() => Vec::new(),
        NameKind::Holder(kind) => names(state, kind.as_str()),
        NameKind::Posture => names(state, "Posture"),
        NameKind::Attribute => mistakes::declared_attributes(state),
    };
    let similar = similar(name, &known).map(|similar| format!(" (did you mean `{similar}`?)")).unwrap_or_default();
    format!(
        "policy `{policy}`: {} `{name}` not found{similar}, so it would restrict nobody: correct the name, or list it \
         in the policy's `waits_for` if it will exist later",
        kind.noun()
    )
}
