//! Sets the end dates of users and memberships, and lists what will expire.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_api::change::ChangedInfo;
use selvedge_api::end_dates::{EndDateList, EndDateSet, EndDateView, NEVER, NewEndDate};
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::{Input, Params};
use selvedge_broker_context::read::Seen;
use selvedge_broker_context::{Problem, spelling};
use selvedge_broker_core::background;
use selvedge_domain::command::SetEndDate;
use selvedge_domain::rows::{Group, Policy, User};
use selvedge_domain::{Body, Changes, Command, Id, Outcome, State as Applied, end_date};
use serde::Deserialize;
use utoipa::IntoParams;

use super::group_names;
use crate::Context;
use crate::api::policy::explain::user_id;

const LISTED_MAX: usize = 100_000;

/// Filter for end dates.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct Which {
    /// Only those within this many seconds.
    within_s: Option<u64>,
    /// At most this many, up to 100,000.
    limit: Option<usize>,
}

/// Lists the users, memberships and policies that will expire.
#[utoipa::path(get, operation_id = "list_end_dates", path = "/api/v1/end-dates", tag = "identity", params(Which),
    responses((status = 200, body = EndDateList)))]
pub(crate) async fn list(Seen(state): Seen, Params(which): Params<Which>) -> Result<Json<EndDateList>, Problem> {
    background::scan(move || upcoming(&state, &which)).await.map(Json).map_err(|error| Problem::internal(&error))
}

/// Sets or removes the end date of a user or membership. A policy's end date is its field `expires`.
#[utoipa::path(post, operation_id = "set_end_date", path = "/api/v1/users/end-date", tag = "identity", request_body = NewEndDate,
    responses((status = 200, body = EndDateSet), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(crate) async fn set(
    State(context): State<Arc<Context>>,
    caller: Caller,
    wanted: Wanted,
    Input(new): Input<NewEndDate>,
) -> Result<Response, Problem> {
    let before = context.newest().await?;
    let user = user_id(&before, &new.user)?;
    let expires_ms = parse(&new.expires)?;
    let group = new.group.map(|name| spelling::composed(name.trim()).into_owned());
    let mut warnings = group_names::check(&before, &[], group.as_slice())?;
    let body = Body::SetEndDate(SetEndDate { user, group, expires_ms, add: new.add });
    let command = Command::new(caller.actor.clone(), context.cluster.node(), None, body.clone());
    let now_ms = context.cluster.now_ms();
    let preview = tokio::task::spawn_blocking(move || {
        let mut after = Applied::clone(&before);
        match after.apply(now_ms, &command, &mut Changes::default()) {
            Outcome::Done { .. } => Ok(end_date::warnings(&before, &after)),
            Outcome::Refused(rejected) => Err(rejected),
        }
    });
    match preview.await.map_err(|error| Problem::internal(&error))? {
        Ok(found) => warnings.extend(found),
        Err(rejected) if new.dry_run => return Err(rejected.into()),
        // The attempt below is refused too, and recorded.
        Err(_) => {}
    }
    let answer = EndDateSet { expires_ms: end_date::given(expires_ms), warnings, position: None, enforced: None };
    if new.dry_run {
        return Ok(Json(answer).into_response());
    }
    let changed = context.change(&caller, &wanted, "user.end_date", &format!("user/{user}"), body).await?;
    let ChangedInfo { position, enforced } = changed.info(&context);
    Ok(changed.answer(StatusCode::OK, EndDateSet { position: Some(position), enforced, ..answer }))
}

/// Reads the end date of a request; 0 for none.
pub(crate) fn parse(text: &str) -> Result<u64, Problem> {
    if text == NEVER { Ok(0) } else { end_date::parse(text).map_err(|error| Problem::invalid(error.to_string())) }
}

/// The end dates of a user's memberships, by the name of the group.
pub(crate) fn of_memberships(state: &Applied, user: &User) -> BTreeMap<String, u64> {
    let current = user.membership_ends.iter().filter(|end| user.groups.contains(&end.number));
    current
        .filter_map(|end| Some((state.unique_name(&state.group_without_users(end.group)?), end.expires_ms)))
        .collect()
}

/// Notes for the groups that a user is added to, but is in already until a date.
pub(crate) fn kept(state: &Applied, user: Id, groups: &[String]) -> Vec<String> {
    let mut dates = state.by_id::<User>(user).map_or_else(BTreeMap::new, |user| of_memberships(state, &user));
    dates.retain(|name, at_ms| *at_ms > state.time_ms() && groups.iter().any(|it| it.eq_ignore_ascii_case(name)));
    let note = |(name, at_ms): (String, u64)| {
        format!(
            "already a member of `{name}` until {}: change that with `selvedge user expire --group`",
            end_date::text(at_ms)
        )
    };
    dates.into_iter().map(note).collect()
}

fn upcoming(state: &Applied, which: &Which) -> EndDateList {
    let within_ms = which.within_s.map_or(u64::MAX, |seconds| seconds.saturating_mul(1_000));
    let period = state.time_ms() + 1..=state.time_ms().saturating_add(within_ms);
    let view = |kind: &str, name: &str, id: Id, expires_ms: u64| EndDateView {
        expires_ms,
        kind: kind.to_owned(),
        name: name.to_owned(),
        id: id.to_string(),
        group: None,
        lifts_deny: false,
    };
    let mut end_dates = Vec::new();
    for it in state.rows::<Policy>().filter(|it| period.contains(&it.expires_ms)) {
        end_dates.push(EndDateView { lifts_deny: it.is_deny(), ..view("policy", &it.name, it.id(), it.expires_ms) });
    }
    let describe = |id: &Id| Some((state.unique_name(&state.by_id::<Group>(*id)?), state.denying(*id).is_some()));
    let mut groups = BTreeMap::new();
    for user in state.rows::<User>().filter(User::is_enabled) {
        if period.contains(&user.expires_ms) {
            end_dates.push(view("user", &user.user_name, user.id(), user.expires_ms));
        }
        let current = user.membership_ends.iter().filter(|end| user.groups.contains(&end.number));
        for end in current.filter(|end| period.contains(&end.expires_ms)) {
            if let Some((name, lifts_deny)) = groups.entry(end.group).or_insert_with_key(describe).clone() {
                let own = view("membership", &user.user_name, user.id(), end.expires_ms);
                end_dates.push(EndDateView { group: Some(name), lifts_deny, ..own });
            }
        }
    }
    end_dates.sort_unstable();
    let limit = which.limit.unwrap_or(LISTED_MAX).min(LISTED_MAX);
    let more = end_dates.len().saturating_sub(limit);
    end_dates.truncate(limit);
    EndDateList { end_dates, more }
}
