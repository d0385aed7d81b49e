//! What a web application does that its author may not expect.

use std::collections::BTreeSet;

use selvedge_domain::State;
use selvedge_domain::rows::{self, Directory, Policy, PolicyMode, PortalToken, Segment};
use selvedge_domain::spec::{Conditions, Object, OpenPath, WebApplication};
use selvedge_domain::state::IndexKey;

pub(crate) fn surprises(before: &State, state: &State, applied: &[&Object]) -> Vec<String> {
    let applications = applied.iter().filter_map(|object| match object {
        Object::WebApplication(application) => Some(&**application),
        _ => None,
    });
    let all = |one: &WebApplication| {
        [
            shortened(before, state, one),
            wide_open(one),
            unknown_directory(state, one),
            closed(state, one),
            passes_deny(state, one),
        ]
    };
    applications.flat_map(all).flatten().collect()
}

fn shortened(before: &State, after: &State, application: &WebApplication) -> Option<String> {
    let id = before.find::<rows::WebApplication>(IndexKey::name(&application.name))?.id();
    let is_cut = |token: &PortalToken| {
        token.application == id
            && !token.has_ended(before, before.time_ms())
            && after.by_id::<PortalToken>(token.id()).is_some_and(|now| now.expires_ms < token.expires_ms)
    };
    let count = before.rows().filter(is_cut).count();
    let what = if application.token_life_s == 0 { "ends" } else { "shortens" };
    (count > 0).then(|| {
        format!(
            "web application `{}`: this `token_life_s` permanently {what} existing tokens ({count})",
            application.name
        )
    })
}

fn wide_open(application: &WebApplication) -> Option<String> {
    let is_wide = |open: &OpenPath| open.path == "/*" && open.from.iter().any(|network| network.ends_with("/0"));
    application
        .open_paths
        .iter()
        .any(is_wide)
        .then(|| format!("`open_paths` opens all of `{}` to the whole internet", application.name))
}

fn unknown_directory(state: &State, application: &WebApplication) -> Option<String> {
    let mut names = application.identity_headers.as_ref()?.directories.iter();
    let unknown = names.find(|name| state.find::<Directory>(IndexKey::name(name)).is_none())?;
    Some(format!(
        "web application `{}`: directory `{unknown}` does not exist, so its users get no identity headers",
        application.name
    ))
}

fn closed(state: &State, application: &WebApplication) -> Option<String> {
    let WebApplication { name, segment, open_paths, .. } = application;
    (!open_paths.is_empty() && !has_policy(state, segment, Policy::permits_anonymous)).then(|| {
        format!("the open paths of `{name}` stay closed without `allow: {{anonymous: true, segments: [{segment}]}}`")
    })
}

fn passes_deny(state: &State, application: &WebApplication) -> Option<String> {
    let names_only_workloads = |policy: &Policy| {
        let types = policy.deny.iter().flat_map(|rule| &rule.when).flat_map(|when| &when.client_type);
        let has = |wanted: &str| types.clone().any(|one| one.eq_ignore_ascii_case(wanted));
        has("workload") && !has("browser")
    };
    let is_passed = application.token_life_s > 0
        && !has_policy(state, &application.segment, keeps_clients_out)
        && has_policy(state, &application.segment, names_only_workloads);
    is_passed.then(|| {
        format!(
            "web application `{}`: a workload with a token has the `client_type` `browser`, so a deny rule for \
             `workload` does not block it",
            application.name
        )
    })
}

/// Returns true for a deny that concerns everybody who does not come through a portal.
fn keeps_clients_out(policy: &Policy) -> bool {
    let Some(rule) = policy.deny.as_ref().filter(|rule| {
        [&rule.groups, &rule.users, &rule.workloads].iter().all(|names| names.is_empty()) && !rule.anonymous
    }) else {
        return false;
    };
    let types = |conditions: &Conditions| {
        let types = conditions.client_type.clone();
        let is_all = *conditions == Conditions { client_type: types.clone(), ..Conditions::default() };
        is_all.then(|| types.iter().map(|one| one.to_lowercase()).collect::<BTreeSet<_>>())
    };
    match (&rule.when, &rule.unless) {
        (None, Some(unless)) => types(unless).is_some_and(|types| types.iter().eq(["browser"])),
        (Some(when), None) => types(when).is_some_and(|types| types.contains("client") && types.contains("workload")),
        _ => false,
    }
}

/// Returns true if an enforced policy of some kind may be about a segment.
fn has_policy(state: &State, segment: &str, is_of_kind: fn(&Policy) -> bool) -> bool {
    let Some(segment) = state.find::<Segment>(IndexKey::name(segment)) else { return false };
    let is_about = |policy: &Policy| {
        let mut places = policy.references.iter().filter(|it| it.kind.starts_with("Segment")).peekable();
        places.peek().is_none()
            || places.filter_map(|it| it.id).any(|id| id == segment.id() || segment.groups.contains(&id))
    };
    let is_enforced = |policy: &Policy| policy.mode() != PolicyMode::Simulate;
    state.rows::<Policy>().any(|policy| is_enforced(&policy) && is_about(&policy) && is_of_kind(&policy))
}
