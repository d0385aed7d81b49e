//! Every machine's version, and where each rollout stands.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use selvedge_api::updates::{MachineState, MachineVersion, ReleaseView, RolloutState, UpdateGroupView, UpdateStatus};
use selvedge_broker_context::Problem;
use selvedge_broker_context::input::Params;
use selvedge_broker_jobs::{releases, updates};
use selvedge_domain::State as Applied;
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{Device, Sighting, UpdateGroup, UpdateMachine, User};
use selvedge_domain::update::{Assessment, Fleet, assess};
use selvedge_types::Version;
use serde::Deserialize;
use utoipa::IntoParams;

use super::members::{self, Member, find_groups, parse_id, sort_key};
use super::progress::{self, Rollouts};
use crate::Context;

/// More than in other lists, because each page asks all brokers and reads every machine's row.
const PAGE_ROWS_MAX: usize = 10_000;

/// Which groups and machines to return.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct Filter {
    /// Only these update groups or kinds, separated by commas.
    #[serde(default)]
    group: String,
    /// Only machines whose name, user, group or version contains this text, ignoring case.
    #[serde(default)]
    find: String,
    /// Only machines whose state is not `current`.
    #[serde(default)]
    outdated: bool,
    /// Maximum number of machines; 10,000 by default and at most.
    limit: Option<usize>,
    /// Only machines after this ID: `next` from the previous page.
    after: Option<String>,
}

/// Lists releases, update groups, and machines with their versions.
#[utoipa::path(get, operation_id = "show_updates", path = "/api/v1/updates", tag = "cluster", params(Filter),
    responses((status = 200, body = UpdateStatus), (status = 422, body = Problem)))]
pub(in crate::api) async fn show(
    State(context): State<Arc<Context>>,
    Params(filter): Params<Filter>,
) -> Result<Json<UpdateStatus>, Problem> {
    let (fleet, releases) = tokio::join!(updates::observe(&context.jobs), releases::releases(&context.jobs));
    let releases = releases.into_iter().map(|it| ReleaseView { version: it.version.to_string(), error: it.error });
    let releases: Vec<ReleaseView> = releases.collect();
    let state = context.cluster.state();
    let now_ms = context.cluster.now_ms();
    let task = tokio::task::spawn_blocking(move || report(&state, &fleet, now_ms, &filter, releases));
    task.await.map_err(|error| Problem::internal(&error))?.map(Json)
}

/// A selected group, and the count of its members.
struct Tally<'a> {
    assessment: &'a Assessment,
    name: String,
    /// The version that counts as current.
    expected: Version,
    machines: usize,
    current: usize,
    /// The other members, by the reason why a finished rollout has left them out.
    remaining: BTreeMap<&'static str, usize>,
}

fn report(
    state: &Applied,
    fleet: &Fleet,
    now_ms: u64,
    filter: &Filter,
    releases: Vec<ReleaseView>,
) -> Result<UpdateStatus, Problem> {
    let names: Vec<String> = filter.group.split_terminator(',').map(str::to_owned).collect();
    let selected = find_groups(state, &names)?;
    let parse =
        |id: &str| parse_id(id).ok_or_else(|| Problem::invalid("`after` must be `next` from the previous page"));
    let after = filter.after.as_deref().map(parse).transpose()?.map(sort_key);
    let limit = filter.limit.unwrap_or(PAGE_ROWS_MAX).min(PAGE_ROWS_MAX);
    let find = filter.find.to_lowercase();

    let assessments = assess(state, fleet, now_ms);
    let chosen = assessments.iter().filter(|it| selected.contains(&it.plan.group));
    let mut tallies: BTreeMap<UpdateGroup, Tally> = chosen.map(|it| (it.plan.group, Tally::new(state, it))).collect();
    let mut members = members::of(state, &selected);
    // Rollouts leave workloads out, and only the connected ones are known to run a client.
    for &subject in fleet.machines.keys().filter(|subject| matches!(subject, Subject::Workload(_))) {
        members.push(Member { subject, name: UpdateMachine::from(subject).name(state), group: UpdateGroup::CLIENTS });
    }
    members.sort_by_key(|member| sort_key(member.subject));
    let mut machines: Vec<MachineVersion> = Vec::new();
    for member in &members {
        let Some(tally) = tallies.get_mut(&member.group) else { continue };
        let observed = fleet.machines.get(&member.subject);
        let progress = progress::of_machine(&tally.assessment.plan, member.subject.into(), observed, &tally.expected);
        let is_current = progress.state == MachineState::Current;
        tally.machines += 1;
        tally.current += usize::from(is_current);
        if let Some(reason) = reason_left_out(progress.state) {
            *tally.remaining.entry(reason).or_default() += 1;
        }
        if machines.len() > limit || (filter.outdated && is_current) || Some(sort_key(member.subject)) <= after {
            continue;
        }
        let version = observed.map_or_else(|| last_version(state, member.subject), |it| it.version.clone());
        let machine = MachineVersion {
            id: member.subject.to_string(),
            name: member.name.clone(),
            user: user_of(state, member.subject),
            group: tally.name.clone(),
            version: version.as_ref().map(Version::to_string),
            state: progress.state.into(),
            detail: progress.detail,
        };
        let texts = [Some(&machine.name), machine.user.as_ref(), Some(&machine.group), machine.version.as_ref()];
        if texts.into_iter().flatten().any(|text| text.to_lowercase().contains(&find)) {
            machines.push(machine);
        }
    }
    let has_more = machines.len() > limit;
    machines.truncate(limit);
    let rollouts = Rollouts { state, fleet, assessments: &assessments };
    let in_order = assessments.iter().filter_map(|it| tallies.remove(&it.plan.group));
    Ok(UpdateStatus {
        releases,
        source: state.update_source(),
        groups: in_order.map(|tally| tally.into_view(&rollouts, &members)).collect(),
        next: machines.last().filter(|_| has_more).map(|last| last.id.clone()),
        machines,
    })
}

impl<'a> Tally<'a> {
    fn new(state: &Applied, assessment: &'a Assessment) -> Self {
        let expected = assessment.plan.target_version().unwrap_or_else(Version::current);
        Self {
            assessment,
            name: assessment.plan.group.name(state),
            expected,
            machines: 0,
            current: 0,
            remaining: BTreeMap::new(),
        }
    }

    fn into_view(self, rollouts: &Rollouts, members: &[Member]) -> UpdateGroupView {
        let plan = &self.assessment.plan;
        let mut progress = rollouts.progress(self.assessment);
        if progress.state == RolloutState::Done && !self.remaining.is_empty() {
            let counts: Vec<String> =
                self.remaining.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
            progress.detail = Some(counts.join(", "));
        }
        let own_failure = plan.failure.as_ref().filter(|failure| failure.group == plan.group);
        let canary = |machine: &UpdateMachine| {
            let member = members.iter().find(|it| Some(it.subject) == machine.subject && it.group == plan.group)?;
            let is_unique = members::matching(members, &member.name) == [member.subject];
            Some(if is_unique { member.name.clone() } else { machine.to_string() })
        };
        let canaries: Vec<String> = plan.canaries.named.iter().filter_map(canary).collect();
        // Any one member replaces named canaries that have all left the group.
        let has_substitute = canaries.is_empty() && !plan.canaries.named.is_empty();
        UpdateGroupView {
            name: self.name,
            target: plan.target_version().as_ref().map(Version::to_string),
            state: progress.state.into(),
            detail: progress.detail,
            failed_machine: own_failure.and_then(|failure| failure.machine).map(|machine| machine.to_string()),
            machines: self.machines,
            current: self.current,
            window: (!plan.window.is_empty()).then(|| plan.window.clone()),
            canaries,
            canary_count: plan.canaries.count.max(u32::from(has_substitute)),
            soak_s: plan.soak_ms / 1_000,
        }
    }
}

fn reason_left_out(state: MachineState) -> Option<&'static str> {
    match state {
        MachineState::Current => None,
        // Any other outdated machine would keep the rollout going.
        MachineState::Outdated => Some("to update with a broker"),
        MachineState::Updating => Some("updating"),
        MachineState::Failed | MachineState::Skipped => Some("skipped"),
        MachineState::Manual => Some("to update by hand"),
        MachineState::Offline => Some("offline"),
    }
}

/// The version that an offline device last reported. Those of other machines are not stored.
fn last_version(state: &Applied, subject: Subject) -> Option<Version> {
    let Subject::Device(id) = subject else { return None };
    state.by_id::<Sighting>(id)?.client_version.parse().ok()
}

fn user_of(state: &Applied, subject: Subject) -> Option<String> {
    let Subject::Device(id) = subject else { return None };
    state.by_id::<User>(state.by_id::<Device>(id)?.user?).map(|user| user.user_name)
}
