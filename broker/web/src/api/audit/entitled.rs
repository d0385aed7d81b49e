//! Access in reviews: everybody who can reach an application, and every application that a user can reach.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use selvedge_api::explain::PrincipalView;
use selvedge_api::review::{Entitled, LastUse, Review};
use selvedge_broker_context::Problem;
use selvedge_domain::policy::{self, Entitlements, Principal};
use selvedge_domain::rows::Segment;
use selvedge_domain::{Id, State};

use crate::Context;
use crate::api::policy::situation::logged_in;

/// The command line reads answers of up to 64 MiB.
pub(super) const ENTITLED_MAX: usize = 200_000;
/// Less than a request may take.
pub(super) const TIME_MAX: Duration = Duration::from_secs(120);
/// For one user's applications.
const USER_TIME_MAX: Duration = Duration::from_secs(10);

/// `uses` has the last session of each principal. Blocks.
pub(crate) fn add(
    context: &Context,
    state: &State,
    segment: Id,
    uses: &BTreeMap<String, LastUse>,
    mut review: Review,
) -> Result<Review, Problem> {
    let begun = Instant::now();
    let indexes = context.decider.indexes(state);
    let entitlements = Entitlements::new(state, &indexes.segments, &indexes.policies, segment);
    add_caveats(context, state, segment, &mut review);
    for principal in entitlements.candidates() {
        if review.entitled.len() > ENTITLED_MAX || begun.elapsed() > TIME_MAX {
            let seconds = TIME_MAX.as_secs();
            return Err(Problem::invalid(format!(
                "a review is limited to {ENTITLED_MAX} users and workloads, and to {seconds} s"
            )));
        }
        review.entitled.extend(row(context, state, &entitlements, principal, |id| uses.get(id).map(|last| last.at_ms)));
    }
    review.entitled.sort_by_cached_key(|it| it.name.to_lowercase());
    Ok(review)
}

/// Adds what the list of those who can reach an application leaves out.
pub(super) fn add_caveats(context: &Context, state: &State, segment: Id, review: &mut Review) {
    let indexes = context.decider.indexes(state);
    let entitlements = Entitlements::new(state, &indexes.segments, &indexes.policies, segment);
    review.caveats.extend(crate::api::people::leads::review_notes(state, segment));
    if entitlements.is_shadowed() {
        review.caveats.push("More specific applications cover all its hosts and ports: review those.".to_owned());
    }
    if let matched @ [_, _, ..] = &Vec::from_iter(entitlements.matched())[..] {
        let names = selvedge_domain::words::some_of(matched);
        review.caveats.push(format!("The applications {names} overlap. A session counts for the one that allowed it."));
    }
    let routes = state.by_id(segment).map(|row| policy::other_routes(state, &indexes.policies, &row));
    if let Some(routes) = routes.filter(|routes| !routes.is_empty()) {
        let names = selvedge_broker_context::names::some_of(&routes, "applications");
        review.caveats.push(format!("Leaves out who can reach its servers by another name or address. Review these too, which have the same ports: {names}."));
    }
    let attributes = Vec::from_iter(entitlements.attributes().iter().cloned()).join(", ");
    if !attributes.is_empty() {
        review.caveats.push(format!(
            "Policies read {attributes}. Claims from an identity provider are known only for users who are signed in."
        ));
    }
}

/// Adds the applications of each active user in the review. Blocks.
pub(crate) fn add_applications(context: &Context, state: &State, mut review: Review) -> Review {
    let begun = Instant::now();
    let indexes = context.decider.indexes(state);
    for user in review.leavers.iter_mut().filter(|user| user.status == "active") {
        let Some(id) = user.id.strip_prefix("user/").and_then(|id| id.parse::<Id>().ok()) else { continue };
        for segment in state.rows::<Segment>() {
            if begun.elapsed() > USER_TIME_MAX {
                review
                    .caveats
                    .push("Not all applications were checked in time: see `selvedge policy what-can`.".to_owned());
                break;
            }
            let entitlements = Entitlements::new(state, &indexes.segments, &indexes.policies, segment.id());
            if !entitlements.attributes().is_empty() && state.logins_of(id).is_empty() {
                review.caveats.push(
                    "Access through an identity provider's claims is known only for users who are signed in."
                        .to_owned(),
                );
            }
            let last_used_ms = user.uses.get(&segment.name.to_lowercase()).map(|last| last.at_ms);
            if let Some(found) = row(context, state, &entitlements, Principal::User(id), |_| last_used_ms) {
                user.applications.insert(segment.name, found);
            }
        }
    }
    review
}

fn row(
    context: &Context,
    state: &State,
    entitlements: &Entitlements<'_>,
    principal: Principal,
    last_used_ms: impl FnOnce(&str) -> Option<u64>,
) -> Option<Entitled> {
    let mut logins = Vec::new();
    if let (Principal::User(user), false) = (principal, entitlements.attributes().is_empty()) {
        logins.extend(state.logins_of(user).into_iter().map(|login| logged_in(context, state, principal, Some(login))));
    }
    if logins.is_empty() {
        logins.push(policy::Context::default());
    }
    let found = entitlements.of(principal, &logins)?;
    let PrincipalView { id, name, directory, .. } = crate::api::policy::reach::view(state, principal);
    Some(Entitled {
        last_used_ms: last_used_ms(&id),
        conditional: found.is_conditional,
        accounts: policy::Accounts::describe(&entitlements.accounts(principal, &logins)),
        expires_ms: entitlements.end_ms(principal, &logins, &found),
        period: None,
        policies: found.permits.into_iter().collect(),
        limited_by: found.denies.into_iter().collect(),
        id,
        name,
        directory,
    })
}
