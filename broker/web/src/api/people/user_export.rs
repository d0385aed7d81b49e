//! Exports users with their last activity on any broker.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::{Extension, Json};
use selvedge_api::audit_export::removed_broker_note;
use selvedge_api::user_export::{ExportedUser, UserExport, UserFilter};
use selvedge_broker_audit::totals::CLUSTER;
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::input::Input;
use selvedge_broker_core::background;
use selvedge_domain::rows::{Broker, User};

use crate::Context;
use crate::api::audit::totals::{TotalsRequest, collect};
use crate::api::people;
use crate::ask::{Answers, Api, Ask};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns all matching users, with the time of their last sign-in or session.
#[utoipa::path(post, operation_id = "export_users", path = "/api/v1/users/export", tag = "identity", request_body = UserFilter,
    responses((status = 200, body = UserExport), (status = 404, body = Problem)))]
pub(crate) async fn export(
    State(context): State<Arc<Context>>,
    Extension(api): Extension<Api>,
    caller: Caller,
    Input(filter): Input<UserFilter>,
) -> Result<Json<UserExport>, Problem> {
    of(&Ask::for_caller(&caller, &context, api), filter).await.map(Json)
}

/// Makes an export. Its question to the brokers checks the caller's credential.
pub async fn of(ask: &Ask, filter: UserFilter) -> Result<UserExport, Problem> {
    let request = TotalsRequest { subject: CLUSTER.to_owned(), span: None, last_activity: true, traffic_from_ms: None };
    let Answers { given, missing } = collect(ask, &request, ANSWER_TIMEOUT).await?;
    let state = ask.context.newest().await?;
    let caveats = state.rows::<Broker>().filter(|row| row.removed).map(|row| removed_broker_note(&row.name)).collect();
    let place = ask.context.admit_export()?;
    let listed = background::scan(move || -> Result<Vec<ExportedUser>, Problem> {
        let _place = place;
        let row = |user: User| {
            let principal = format!("user/{}", user.id());
            let recorded = given.iter().filter_map(|(_, totals)| totals.last_activity_ms.get(&principal).copied());
            // Sign-ins with a one-time code are not in the totals.
            let last_activity_ms = recorded.chain(state.logins_of(user.id()).into_iter().map(|it| it.login_ms)).max();
            let created_ms = user.created_ms;
            let address = selvedge_broker_jobs::notify::address_of(&user).map(|address| address.to_string());
            let view = people::view(&state, user);
            ExportedUser {
                status: view.status().to_owned(),
                id: view.id,
                user_name: view.user_name,
                display_name: view.display_name,
                address,
                directory: view.directory,
                groups: view.groups,
                expires_ms: view.expires_ms,
                created_ms,
                last_activity_ms,
            }
        };
        Ok(people::filtered(&state, &filter, None)?.map(row).collect())
    });
    Ok(UserExport { users: listed.await.map_err(|error| Problem::internal(&error))??, missing, caveats })
}
