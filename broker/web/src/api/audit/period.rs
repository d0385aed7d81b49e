//! The review of a period: everybody who could reach an application in it.

use std::time::Instant;

use selvedge_api::review::{AccessPeriod, Entitled, PeriodChange, Review};
use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_domain::State;
use selvedge_domain::policy::period::{self, Change, Period};

use super::entitled::{self, ENTITLED_MAX, TIME_MAX};
use crate::Context;

/// `until` is the state at the end of the period. Blocks.
pub(super) fn add(
    context: &Context,
    until: &State,
    name: &str,
    since_ms: u64,
    mut review: Review,
) -> Result<Review, Problem> {
    let deadline = Instant::now() + TIME_MAX;
    let found = period::review(until, name, since_ms, context.cluster.history(until), &|| Instant::now() < deadline);
    let found = found.filter(|it| it.periods.len() <= ENTITLED_MAX).ok_or_else(|| {
        let seconds = TIME_MAX.as_secs();
        Problem::invalid(format!("a review is limited to {ENTITLED_MAX} rows and {seconds} s: choose a shorter period"))
    })?;
    let missing = || Problem::not_found(format!("no application was called `{}` in that period", clipped(name)));
    let application = found.application.ok_or_else(missing)?;
    if until.by_id::<selvedge_domain::rows::Segment>(application).is_some() {
        entitled::add_caveats(context, until, application, &mut review);
    }
    review.caveats.extend(found.namesakes.iter().map(|other| {
        format!(
            "This is about application {application}. Application {other} had its name earlier: review it by that ID."
        )
    }));
    review.gaps = found.gaps.iter().map(ToString::to_string).collect();
    review.entitled = found.periods.into_iter().map(row).collect();
    Ok(review)
}

fn row(period: Period) -> Entitled {
    let Period { principal, name, directory, entitlement, from_ms, until_ms, granted, ended } = period;
    let change = |it: Change| PeriodChange {
        cause: it.cause.name().to_owned(),
        actor: it.actor,
        actor_name: it.actor_name,
        position: it.position.map(|id| id.to_string()),
    };
    Entitled {
        id: principal.to_string(),
        name,
        directory,
        conditional: entitlement.is_conditional,
        policies: entitlement.permits.into_iter().collect(),
        limited_by: entitlement.denies.into_iter().collect(),
        accounts: Vec::new(),
        last_used_ms: None,
        expires_ms: None,
        period: Some(AccessPeriod { from_ms, until_ms, granted_by: granted.map(change), ended_by: ended.map(change) }),
    }
}
