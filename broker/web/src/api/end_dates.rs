//! Sets the end dates of users and memberships, and lists what will expire.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_api::change::ChangedInfo;
use selvedge_api::end_dates::{EndDateList, EndDateSet, EndDateView, NEVER, NewEndDate};
use selvedge_broker_core::background;
use selvedge_domain::command::SetEndDate;
use selvedge_domain::rows::{Group, Policy, User};
use selvedge_domain::{Body, Changes, Command, Id, Outcome, State as Applied, end_date};
use serde::Deserialize;
use utoipa::IntoParams;

use super::explain::user_id;
use super::group_names;
use crate::auth::Caller;
use crate::change::Wanted;
use crate::input::{Input, Params};
use crate::read::Seen;
use crate::{Context, Problem, spelling};

const LISTED_MAX: usize = 100_000;

/// Filter for end dates.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Which {
    /// Only those within this many seconds.
    within_s: Option<u64>,
    /// At most this many, up to 100,000.
    limit: Option<usize>,
}

/// Lists the users, memberships and policies that will expire.
#[utoipa::path(get, operation_id = "list_end_dates", path = "/api/v1/end-dates", tag = "identity", params(Which),
    responses((status = 200, body = EndDateList)))]
pub(super) async fn list(Seen(state): Seen, Params(which): Params<Which>) -> Result<Json<EndDateList>, Problem> {
    background::scan(move || upcoming(&state, &which)).await.map(Json).map_err(|error| Problem::internal(&error))
}

/// Sets or removes the end date of a user or membership. A policy's end date is its field `expires`.
#[utoipa::path(post, operation_id = "set_end_date", path = "/api/v1/users/end-date", tag = "identity", request_body = NewEndDate,
    responses((status = 200, body = EndDateSet), (status = 404, body = Problem), (status = 409, body = Problem),
        (status = 422, body = Problem)))]
pub(super) async fn set(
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
pub(super) fn parse(text: &str) -> Result<u64, Problem> {
    if text == NEVER { Ok(0) } else { end_date::parse(text).map_err(|error| Problem::invalid(error.to_string())) }
}

/// The end dates of a user's memberships, by the name of the group.
pub(super) fn of_memberships(state: &Applied, user: &User) -> BTreeMap<String, u64> {
    let current = user.membership_ends.iter().filter(|end| user.groups.contains(&end.number));
    current.filter_map(|end| Some((state.unique_name(&state.by_id::<Group>(end.group)?), end.expires_ms))).collect()
}

/// Notes for the groups that a user is added to, but is in already until a date.
pub(super) fn kept(state: &Applied, user: Id, groups: &[String]) -> Vec<String> {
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

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::testing::{OWNER, Server};

    async fn post(server: &Server, path: &str, body: Value, status: u16) -> Value {
        server.call("POST", &format!("/api/v1/{path}"), OWNER, body).await.expect(status)
    }

    async fn get(server: &Server, path: &str) -> Value {
        server.call("GET", &format!("/api/v1/{path}"), OWNER, None).await.expect(200)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn end_dates_are_imported_exported_and_survive_get_and_apply() {
        let server = Server::new().await;
        let list = |date: &str| json!({ "list": format!("User name,Groups,End date\nann,temps,{date}\nbob,,") });
        for wrong in ["03/04/2090", "2001-01-01"] {
            let refused = post(&server, "users/import", list(wrong), 422).await;
            assert!(refused.to_string().contains("line 2"), "{refused}");
        }
        post(&server, "users/import", list("2090-03-31"), 200).await;
        let mut bob = json!({ "user": "bob", "group": "temps", "expires": "2089-12-31" });
        post(&server, "users/end-date", bob.clone(), 409).await;
        bob["add"] = true.into();
        post(&server, "users/end-date", bob, 200).await;
        let again = post(&server, "users/groups", json!({ "user": "bob", "add": ["temps"] }), 200).await;
        assert!(again["notes"].to_string().contains("until 2090-01-01"), "{again}");
        let objects = get(&server, "objects?kind=Group").await["objects"].take();
        assert_eq!(objects[0]["Group"]["expires"], json!({ "bob": "2090-01-01T00:00:00Z" }));
        assert_eq!(post(&server, "apply", json!({ "objects": objects }), 200).await["changed"], json!([]));
        let dates = get(&server, "end-dates").await["end_dates"].take();
        assert_eq!([&dates[0]["kind"], &dates[1]["kind"]], ["membership", "user"]);
        let export = post(&server, "users/export", json!({}), 200).await;
        assert_eq!(export["users"][0]["expires_ms"], dates[1]["expires_ms"]);
    }
}
