//! Puts the planner's results and the machines' reports into the states that administrators see.

use selvedge_api::updates::{MachineState, RolloutState};
use selvedge_domain::rows::{EnrolKind, UpdateGroup, UpdateMachine, UpdatePlan};
use selvedge_domain::update::{Assessment, Fleet, Observed, Stage, Status, Wait};
use selvedge_domain::{State, words};
use selvedge_types::Version;

/// A longer soak time is not worth waiting for at a terminal.
const SHORT_SOAK_MS_MAX: u64 = 15 * 60_000;

/// A state, and its explanation.
pub(super) struct Progress<S> {
    pub state: S,
    pub detail: Option<String>,
}

/// The rollouts of all groups, which can wait for each other.
pub(super) struct Rollouts<'a> {
    pub state: &'a State,
    pub fleet: &'a Fleet,
    pub assessments: &'a [Assessment],
}

impl Rollouts<'_> {
    pub fn progress(&self, assessment: &Assessment) -> Progress<RolloutState> {
        let plan = &assessment.plan;
        let progress = |state: RolloutState, detail: Option<String>| Progress { state, detail };
        match &assessment.status {
            Status::Off => progress(RolloutState::Off, None),
            Status::Paused => progress(RolloutState::Paused, None),
            Status::Failed => progress(RolloutState::Failed, plan.failure.as_ref().map(ToString::to_string)),
            Status::Updating => {
                let names: Vec<String> = plan.attempts.iter().map(|it| it.machine.name(self.state)).collect();
                progress(RolloutState::Updating, (!names.is_empty()).then(|| words::some_of(&names)))
            }
            Status::Waiting(wait) => progress(self.classify(plan, wait), Some(wait.to_string())),
            Status::Done => match self.broker_left_behind(plan) {
                Some(name) => progress(RolloutState::Blocked, Some(format!("broker `{name}` needs a manual update"))),
                None => progress(RolloutState::Done, None),
            },
        }
    }

    /// Whether a wait ends shortly, at a later time, or only through an administrator.
    fn classify(&self, plan: &UpdatePlan, wait: &Wait) -> RolloutState {
        match wait {
            Wait::Window(_) | Wait::Sessions(_) => RolloutState::Scheduled,
            Wait::Soak(left_ms) if *left_ms > SHORT_SOAK_MS_MAX => RolloutState::Scheduled,
            // A laptop can be offline, or postpone its update, for any length of time.
            Wait::Retry(_) | Wait::Canary(_) if plan.group == UpdateGroup::CLIENTS => RolloutState::Scheduled,
            Wait::OlderBroker(_) if plan.group != UpdateGroup::BROKERS => {
                let brokers = self.assessments.iter().find(|it| it.plan.group == UpdateGroup::BROKERS);
                match brokers.map(|brokers| self.progress(brokers).state) {
                    Some(RolloutState::Updating | RolloutState::Waiting) => RolloutState::Waiting,
                    Some(RolloutState::Scheduled) => RolloutState::Scheduled,
                    _ => RolloutState::Blocked,
                }
            }
            Wait::WindowsApart { .. } => RolloutState::Blocked,
            Wait::SharedHost { group, .. } => {
                let other = self.assessments.iter().find(|it| it.plan.group.name(self.state) == *group);
                other.map_or(RolloutState::Waiting, |other| classify_shared_host(plan, other))
            }
            _ => RolloutState::Waiting,
        }
    }

    fn broker_left_behind(&self, plan: &UpdatePlan) -> Option<String> {
        let target = plan.target_version().filter(|_| plan.group == UpdateGroup::BROKERS)?;
        let mut brokers = self.fleet.machines.iter().filter(|(subject, _)| subject.kind() == EnrolKind::Broker);
        let (subject, _) = brokers.find(|(_, observed)| !observed.has_reached(&target))?;
        Some(UpdateMachine::from(*subject).name(self.state))
    }
}

/// Classifies the wait for the group of another role on the same host.
fn classify_shared_host(plan: &UpdatePlan, other: &Assessment) -> RolloutState {
    match other.status {
        Status::Paused | Status::Failed => RolloutState::Blocked,
        _ if plan.group != UpdateGroup::BROKERS && other.plan.target != plan.target => RolloutState::Blocked,
        Status::Updating => RolloutState::Waiting,
        _ if !other.plan.window.is_empty() || other.plan.group == UpdateGroup::CLIENTS => RolloutState::Scheduled,
        _ => RolloutState::Waiting,
    }
}

/// `observed` is `None` for a machine that is not connected.
pub(super) fn of_machine(
    plan: &UpdatePlan,
    machine: UpdateMachine,
    observed: Option<&Observed>,
    expected: &Version,
) -> Progress<MachineState> {
    let progress = |state: MachineState, detail: Option<&str>| Progress { state, detail: detail.map(str::to_owned) };
    if let Some(failure) = plan.failure.as_ref().filter(|failure| failure.machine == Some(machine)) {
        return progress(MachineState::Failed, Some(failure.reason.as_str()));
    }
    let report = observed.and_then(|observed| observed.report.as_ref());
    let activity = match report.map(|report| report.stage) {
        Some(Stage::Downloading) => Some("downloading"),
        Some(Stage::Installing) => Some("installing"),
        _ => None,
    };
    if activity.is_some() || plan.attempt_of(machine).is_some() {
        return progress(MachineState::Updating, if observed.is_some() { activity } else { Some("not connected") });
    }
    let last_error = report.map(|report| report.reason.as_str()).filter(|reason| !reason.is_empty());
    match observed {
        Some(observed) if observed.has_reached(expected) => progress(MachineState::Current, None),
        _ if plan.skipped.contains(&machine) => progress(MachineState::Skipped, last_error),
        None => progress(MachineState::Offline, None),
        Some(Observed { unsupported: None, .. }) => progress(MachineState::Outdated, last_error),
        Some(observed) if observed.follows_broker => progress(MachineState::Outdated, observed.unsupported.as_deref()),
        Some(observed) => progress(MachineState::Manual, observed.unsupported.as_deref()),
    }
}

#[cfg(test)]
mod tests {
    use selvedge_domain::command::Subject;
    use selvedge_domain::update::Report;

    use super::*;

    #[test]
    fn a_group_that_waits_for_the_brokers_is_scheduled_or_blocked_with_them() {
        let assessment = |group: UpdateGroup, status: Status| {
            let plan = UpdatePlan { group, ..UpdatePlan::default() };
            Assessment { plan, status, step: None }
        };
        let clients = assessment(UpdateGroup::CLIENTS, Status::Waiting(Wait::OlderBroker("b1".to_owned())));
        for (brokers, expected) in [
            (Status::Waiting(Wait::Backup), RolloutState::Waiting),
            (Status::Waiting(Wait::Window("02:00-04:00".to_owned())), RolloutState::Scheduled),
            (Status::Waiting(Wait::Soak(SHORT_SOAK_MS_MAX + 1)), RolloutState::Scheduled),
            (Status::Paused, RolloutState::Blocked),
            (Status::Done, RolloutState::Blocked),
        ] {
            let assessments = [assessment(UpdateGroup::BROKERS, brokers)];
            let rollouts = Rollouts { state: &State::default(), fleet: &Fleet::default(), assessments: &assessments };
            assert_eq!(rollouts.progress(&clients).state, expected);
        }
    }

    #[test]
    fn a_machine_is_not_current_while_it_can_still_switch_back() {
        let version = Version::current();
        for (stage, expected) in [(Stage::Installing, MachineState::Updating), (Stage::Updated, MachineState::Current)]
        {
            let report = Some(Report { attempt: 1, stage, reason: String::new() });
            let observed = Observed { version: Some(version.clone()), report, ..Observed::default() };
            let progress = of_machine(&UpdatePlan::default(), Subject::Broker(1).into(), Some(&observed), &version);
            assert_eq!(progress.state, expected);
        }
    }
}
