//! The routes that start and steer rollouts. The leader carries them out: see [`selvedge_broker_jobs::updates`].

mod members;
mod progress;
pub(crate) mod status;

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use selvedge_api::change::ChangedInfo;
use selvedge_api::updates::{NewRollout, ResumeRollouts, UpdateSettings, WhichRollouts};
use selvedge_broker_context::Problem;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_context::change::Wanted;
use selvedge_broker_context::input::Input;
use selvedge_broker_jobs::{releases, updates};
use selvedge_domain::command::{ChangeUpdates, ConfigureUpdates, ResumeUpdates, StartUpdate, UpdateChange};
use selvedge_domain::rows::{Canaries, UpdateGroup};
use selvedge_domain::update::Fleet;
use selvedge_domain::{Body, Command, State as Applied};
use selvedge_types::Version;

use self::members::{Member, find_groups, find_machines};
use crate::Context;

type Shared = State<Arc<Context>>;
type Answer = Result<Response, Problem>;

/// Sets the target of update groups. Refuses a release that is missing, unsigned or a downgrade.
#[utoipa::path(post, operation_id = "start_update", path = "/api/v1/updates/start", tag = "cluster",
    request_body = NewRollout,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn start(
    State(context): Shared,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<NewRollout>,
) -> Answer {
    let NewRollout { version, groups: names, source, without_backup } = request;
    let target = version.parse::<Version>().map_err(|error| Problem::invalid(error.to_string()))?;
    let state = context.newest().await?;
    let url = source.clone().or_else(|| state.update_source()).filter(|url| !url.is_empty());
    let change = UpdateChange::Start(StartUpdate { version, source, without_backup });
    // Nothing is fetched for a request that the log would refuse.
    let command =
        Command::new(caller.actor.clone(), context.cluster.node(), None, body(&state, &names, change.clone())?);
    state.check(context.cluster.now_ms(), &command)?;

    let groups = find_groups(&state, &names)?;
    let updates_broker = check_order(&state, &updates::observe(&context.jobs).await, &groups, &target)?;
    let release = releases::check_release(&context.jobs, &target, url.as_deref()).await;
    release.map_err(|error| Problem::conflict(error.to_string()))?;
    if updates_broker && !without_backup {
        updates::check_backup(&context.jobs)?;
    }
    propose(&context, &caller, &wanted, &names, change).await
}

/// Sets the window and the canaries of an update group.
#[utoipa::path(post, operation_id = "configure_updates", path = "/api/v1/updates/settings", tag = "cluster",
    request_body = UpdateSettings,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn configure(
    State(context): Shared,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<UpdateSettings>,
) -> Answer {
    let UpdateSettings { group, window, canaries, canary_count, soak_s } = request;
    let names = [group];
    let state = context.newest().await?;
    let named = find_machines(&state, &names, canaries.as_deref().unwrap_or(&[]))?;
    let sets_canaries = canaries.is_some() || canary_count.is_some();
    let settings = ConfigureUpdates {
        window,
        canaries: sets_canaries.then_some(Canaries { named, count: canary_count.unwrap_or(0) }),
        soak_ms: soak_s.map(|soak_s| soak_s.saturating_mul(1_000)),
    };
    propose(&context, &caller, &wanted, &names, UpdateChange::Configure(settings)).await
}

/// Pauses rollouts. Installations in progress finish.
#[utoipa::path(post, operation_id = "pause_updates", path = "/api/v1/updates/pause", tag = "cluster",
    request_body = WhichRollouts,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn pause(
    State(context): Shared,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<WhichRollouts>,
) -> Answer {
    propose(&context, &caller, &wanted, &request.groups, UpdateChange::Pause(())).await
}

/// Continues paused rollouts, and retries failed ones.
#[utoipa::path(post, operation_id = "resume_updates", path = "/api/v1/updates/resume", tag = "cluster",
    request_body = ResumeRollouts,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn resume(
    State(context): Shared,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<ResumeRollouts>,
) -> Answer {
    let state = context.newest().await?;
    let skip = find_machines(&state, &request.groups, &request.skip)?;
    propose(&context, &caller, &wanted, &request.groups, UpdateChange::Resume(ResumeUpdates { skip })).await
}

/// Removes the target of update groups, and keeps their settings.
#[utoipa::path(post, operation_id = "turn_off_updates", path = "/api/v1/updates/off", tag = "cluster",
    request_body = WhichRollouts,
    responses((status = 200, body = ChangedInfo), (status = 409, body = Problem), (status = 422, body = Problem)))]
pub(crate) async fn turn_off(
    State(context): Shared,
    caller: Caller,
    wanted: Wanted,
    Input(request): Input<WhichRollouts>,
) -> Answer {
    propose(&context, &caller, &wanted, &request.groups, UpdateChange::Off(())).await
}

/// Refuses a downgrade, and a target that the brokers will not reach. Returns true if a broker may update itself.
fn check_order(state: &Applied, fleet: &Fleet, groups: &[UpdateGroup], target: &Version) -> Result<bool, Problem> {
    let version_of = |member: &Member| fleet.machines.get(&member.subject)?.version.clone();
    let includes_brokers = groups.contains(&UpdateGroup::BROKERS);
    let brokers = members::of(state, &[UpdateGroup::BROKERS]);
    let oldest_broker = brokers.iter().filter_map(version_of).min();
    let oldest = match includes_brokers {
        true => oldest_broker.clone(),
        false => members::of(state, groups).iter().filter_map(version_of).min(),
    };
    if let Some(oldest) = oldest.filter(|oldest| oldest > target) {
        let machines = if includes_brokers { "the brokers" } else { "these machines" };
        return Err(Problem::conflict(format!(
            "version `{target}` is older than {oldest}, which {machines} run: updates never downgrade a machine"
        )));
    }
    let is_planned = state.update_plan(UpdateGroup::BROKERS).target_version().is_some_and(|own| own >= *target);
    if let Some(oldest) = oldest_broker.filter(|oldest| oldest < target && !includes_brokers && !is_planned) {
        return Err(Problem::conflict(format!(
            "a broker runs {oldest}, and brokers update first: include the group `brokers`"
        )));
    }
    let may_update = |broker: &Member| {
        let seen = fleet.machines.get(&broker.subject);
        seen.is_none_or(|seen| seen.unsupported.is_none() && seen.version.as_ref() < Some(target))
    };
    Ok(includes_brokers && brokers.iter().any(may_update))
}

async fn propose(
    context: &Arc<Context>,
    caller: &Caller,
    wanted: &Wanted,
    names: &[String],
    change: UpdateChange,
) -> Answer {
    let action = match change {
        UpdateChange::Start(_) => "update.start",
        UpdateChange::Configure(_) => "update.set",
        UpdateChange::Pause(()) => "update.pause",
        UpdateChange::Resume(_) => "update.resume",
        UpdateChange::Off(()) => "update.off",
    };
    let target = if names.is_empty() { "all groups".to_owned() } else { names.join(", ") };
    let state = context.newest().await?;
    let changed = context.change(caller, wanted, action, &target, body(&state, names, change)?).await?;
    Ok(changed.answer(StatusCode::OK, changed.info(context)))
}

fn body(state: &Applied, names: &[String], change: UpdateChange) -> Result<Body, Problem> {
    let groups = if names.is_empty() { Vec::new() } else { find_groups(state, names)? };
    Ok(Body::ChangeUpdates(ChangeUpdates { groups, change: Some(change) }))
}
