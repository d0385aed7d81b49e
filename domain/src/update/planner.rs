//! Chooses the machines that update next.

use std::collections::BTreeMap;

use selvedge_types::Version;

use super::canary::Gate;
use super::{Assessment, Fleet, MINUTE_MS, Observed, Stage, Status, Wait, Window};
use crate::State;
use crate::command::{BeginAttempts, FailUpdate, Subject, UpdateStep};
use crate::rows::{Broker, UpdateGroup, UpdateMachine, UpdatePlan};

/// One of this many connected clients updates at a time.
const CLIENTS_PER_ATTEMPT: usize = 20;
const BACKUP_TIMEOUT_MS: u64 = 30 * MINUTE_MS;
/// After a longer pause or wait, the next broker gets a new backup.
const BACKUP_AGE_MS_MAX: u64 = 60 * MINUTE_MS;

/// Says where each group stands and what its next step is, brokers first. Slow: reads each connected machine's row.
pub fn assess(state: &State, fleet: &Fleet, now_ms: u64) -> Vec<Assessment> {
    let mut planner = Planner { state, fleet, now_ms, groups: BTreeMap::new(), hosts: BTreeMap::new() };
    for (&subject, observed) in &fleet.machines {
        let Some(group) = UpdateGroup::of(state, subject) else { continue };
        let member = Member { machine: subject.into(), group, observed };
        planner.groups.entry(group).or_default().push(member);
        if let Some(host) = observed.host.as_deref().filter(|_| group != UpdateGroup::BROKERS) {
            planner.hosts.entry(host).or_default().push(member);
        }
    }
    let plans = UpdateGroup::all(state).into_iter().map(|group| state.update_plan(group));
    let mut groups: Vec<_> = plans.map(|plan| planner.assess(plan)).collect();
    let stalls: Vec<_> = groups.iter().map(|group| planner.stall_step(group, &groups)).collect();
    for (group, stall) in groups.iter_mut().zip(stalls) {
        group.step = group.step.take().or(stall);
    }
    groups
}

pub(super) struct Planner<'a> {
    pub state: &'a State,
    pub fleet: &'a Fleet,
    pub now_ms: u64,
    groups: BTreeMap<UpdateGroup, Vec<Member<'a>>>,
    /// The roles on each host, other than a broker.
    hosts: BTreeMap<&'a str, Vec<Member<'a>>>,
}

/// A connected member of a group.
#[derive(Clone, Copy)]
pub(super) struct Member<'a> {
    pub machine: UpdateMachine,
    pub group: UpdateGroup,
    pub observed: &'a Observed,
}

impl<'a> Planner<'a> {
    fn assess(&self, plan: UpdatePlan) -> Assessment {
        let mut step = self.settle(&plan);
        let Some(target) = plan.target_version() else {
            return Assessment { plan, status: Status::Off, step };
        };
        let mut pending = self.participants(&plan);
        pending.retain(|member| !member.observed.has_reached(&target));
        let status = if plan.failure.is_some() {
            Status::Failed
        } else if plan.paused {
            Status::Paused
        } else if step.is_some() {
            Status::Updating
        } else {
            match self.next_step(&plan, &target, &pending) {
                Ok(Some(next)) => {
                    step = Some(next);
                    Status::Updating
                }
                _ if !plan.attempts.is_empty() => Status::Updating,
                Ok(None) => Status::Done,
                Err(wait) => Status::Waiting(wait),
            }
        };
        Assessment { plan, status, step }
    }

    /// The connected members that can update themselves and are not skipped.
    pub fn participants(&self, plan: &UpdatePlan) -> Vec<Member<'a>> {
        let members = self.members(plan.group).iter().copied();
        members.filter(|it| it.observed.unsupported.is_none() && !plan.skipped.contains(&it.machine)).collect()
    }

    /// Checks that every broker is healthy, apart from one that is restarting.
    pub fn check_brokers_healthy(&self, except: Option<UpdateMachine>) -> Result<(), Wait> {
        let is_healthy = |broker| self.fleet.get(broker).is_some_and(|it| it.is_healthy);
        let unhealthy = self.brokers().into_iter().find(|broker| Some(*broker) != except && !is_healthy(*broker));
        unhealthy.map_or(Ok(()), |broker| Err(Wait::UnhealthyBroker(broker.name(self.state))))
    }

    /// Returns true if this long has passed, and an outage of the brokers cannot be the reason for a silence.
    pub fn has_timed_out(&self, since_ms: u64, timeout_ms: u64) -> bool {
        self.fleet.is_settled && !self.fleet.is_partial && self.now_ms.saturating_sub(since_ms) >= timeout_ms
    }

    fn next_step(
        &self,
        plan: &UpdatePlan,
        target: &Version,
        pending: &[Member<'a>],
    ) -> Result<Option<UpdateStep>, Wait> {
        if let Some(attempt) = self.state.update_plan(UpdateGroup::BROKERS).attempts.first() {
            return Err(Wait::Busy(attempt.machine.name(self.state)));
        }
        if self.fleet.is_partial {
            return Err(Wait::Reconnecting);
        }
        if pending.is_empty() {
            return self.check_nobody_missing(plan).map(|()| None);
        }
        let mut candidates = pending.to_vec();
        let mut slots = self.slots(plan)?;
        match self.canary_gate(plan, target)? {
            Gate::Open => {}
            Gate::Step(step) => return Ok(Some(step)),
            Gate::Named(canaries) => candidates.retain(|member| canaries.contains(&member.machine)),
            Gate::Any(count) => slots = slots.min(count.saturating_sub(plan.attempts.len())),
        }
        if !plan.is_in_window(self.now_ms) {
            candidates.iter().try_for_each(|member| self.check_windows(plan, member))?;
            return Err(Wait::Window(plan.window.clone()));
        }
        if plan.group == UpdateGroup::BROKERS {
            self.check_brokers_healthy(None)?;
            // A broker's restart could make a server's new version look unready.
            let servers = self.state.rows::<UpdatePlan>().filter(|other| other.group != UpdateGroup::CLIENTS);
            if let Some(attempt) = servers.flat_map(|other| other.attempts).next() {
                return Err(Wait::Busy(attempt.machine.name(self.state)));
            }
            // The leader goes last, so that the leadership moves only once.
            if candidates.len() > 1 {
                candidates.retain(|member| member.machine.subject != self.fleet.leader.map(Subject::Broker));
            }
        } else {
            self.check_brokers_run(target)?;
        }
        candidates.retain(|member| plan.attempt_of(member.machine).is_none());
        // Machines that postponed go last, so that they cannot starve the rest. Restarting an unhealthy one costs least.
        candidates.sort_by_key(|member| (member.observed.is_in(Stage::Postponed), member.observed.is_healthy));
        let is_backup_old = plan.backed_up_ms != 0 && self.now_ms.saturating_sub(plan.backed_up_ms) > BACKUP_AGE_MS_MAX;
        match self.choose(plan, &candidates, slots)? {
            Some(_) if plan.needs_backup || is_backup_old => self.backup_step(plan).map(Some),
            begin => Ok(begin.map(UpdateStep::Begin)),
        }
    }

    /// A group is not done just because its members are absent during the brokers' restarts.
    fn check_nobody_missing(&self, plan: &UpdatePlan) -> Result<(), Wait> {
        if plan.group == UpdateGroup::BROKERS {
            let absent = self.brokers().into_iter().find(|broker| self.fleet.get(*broker).is_none());
            return absent.map_or(Ok(()), |broker| Err(Wait::UnhealthyBroker(broker.name(self.state))));
        }
        let has_restarted = self.members(UpdateGroup::BROKERS).iter().any(|it| it.observed.is_in(Stage::Updated));
        if has_restarted && !self.fleet.is_settled { Err(Wait::Reconnecting) } else { Ok(()) }
    }

    /// How many more members may update now; at least one.
    fn slots(&self, plan: &UpdatePlan) -> Result<usize, Wait> {
        let members = self.members(plan.group);
        let most = (members.len() / CLIENTS_PER_ATTEMPT).clamp(1, plan.group.attempts_max());
        let mut busy: Vec<_> = plan.attempts.iter().map(|attempt| attempt.machine).collect();
        // A server can be installing without an attempt: after a restore, or a move from another group.
        if plan.group != UpdateGroup::CLIENTS {
            let installing = members.iter().filter(|it| it.observed.is_in(Stage::Installing)).map(|it| it.machine);
            busy.extend(installing.filter(|machine| !plan.skipped.contains(machine)));
        }
        busy.get(most - 1).map_or_else(|| Ok(most - busy.len()), |machine| Err(Wait::Busy(machine.name(self.state))))
    }

    fn check_brokers_run(&self, target: &Version) -> Result<(), Wait> {
        self.brokers().into_iter().try_for_each(|broker| match self.fleet.get(broker) {
            Some(observed) if observed.has_reached(target) => Ok(()),
            Some(_) => Err(Wait::OlderBroker(broker.name(self.state))),
            None => Err(Wait::UnhealthyBroker(broker.name(self.state))),
        })
    }

    /// Takes the first candidates that may restart. If none may, returns the first one's reason.
    fn choose(
        &self,
        plan: &UpdatePlan,
        candidates: &[Member<'a>],
        slots: usize,
    ) -> Result<Option<BeginAttempts>, Wait> {
        let mut begin = BeginAttempts::default();
        let mut first_wait = None;
        for member in candidates {
            if begin.machines.len() == slots || !begin.cohosted.is_empty() {
                break;
            }
            match self.check_available(plan, member).and_then(|()| self.cohosted(plan, member)) {
                Ok(cohosted) => {
                    begin.machines.push(member.machine);
                    begin.cohosted = cohosted;
                }
                Err(wait) => first_wait = first_wait.or(Some(wait)),
            }
        }
        if begin.machines.is_empty() { first_wait.map_or(Ok(None), Err) } else { Ok(Some(begin)) }
    }

    fn check_available(&self, plan: &UpdatePlan, member: &Member<'a>) -> Result<(), Wait> {
        let wait: fn(String) -> Wait = if member.observed.is_in(Stage::Installing) {
            Wait::Busy
        } else if plan.spares_sessions_of(member.observed) {
            Wait::Sessions
        } else if plan.retries.iter().any(|retry| retry.machine == member.machine && retry.at_ms > self.now_ms) {
            Wait::Retry
        } else {
            return Ok(());
        };
        Err(wait(member.machine.name(self.state)))
    }

    /// The other roles that restart with a member, if all their groups allow that.
    fn cohosted(&self, plan: &UpdatePlan, member: &Member<'a>) -> Result<Vec<UpdateMachine>, Wait> {
        self.check_windows(plan, member)?;
        let is_broker = plan.group == UpdateGroup::BROKERS;
        let mut cohosted = Vec::new();
        for (other, other_plan) in self.restarting_with(member) {
            let is_left_out = other_plan.leaves_out(other.machine);
            // A named canary takes its whole host along, or the canaries of two groups could wait for each other.
            let is_due = || plan.canaries.named.contains(&member.machine) || self.is_due(&other_plan, other.machine);
            // Brokers go first, so the other group's target and canaries cannot count for them.
            let accepts_version = is_broker || (other_plan.target == plan.target && !is_left_out && is_due());
            if !accepts_version || !self.may_restart(&other_plan, &other) {
                let machine = member.machine.name(self.state);
                return Err(Wait::SharedHost { machine, group: other.group.name(self.state) });
            }
            cohosted.push(other.machine);
        }
        Ok(cohosted)
    }

    /// The other roles on a member's host that its update restarts, with their plans.
    fn restarting_with(&self, member: &Member<'a>) -> Vec<(Member<'a>, UpdatePlan)> {
        let is_broker = member.group == UpdateGroup::BROKERS;
        let on_host = member.observed.host.as_deref().and_then(|host| self.hosts.get(host));
        // A host has one service of each kind: more are clones that report the same host.
        let mut kinds = vec![member.group.kind];
        let mut others = Vec::new();
        for other in on_host.into_iter().flatten() {
            let restarts = if is_broker { other.observed.follows_broker } else { other.observed.unsupported.is_none() };
            if !restarts || kinds.contains(&other.group.kind) {
                continue;
            }
            let plan = self.state.update_plan(other.group);
            // The leader does not list the clients while their updates are off. Skipping one overrides a false host ID.
            if other.group != UpdateGroup::CLIENTS || !plan.leaves_out(other.machine) {
                kinds.push(other.group.kind);
                others.push((*other, plan));
            }
        }
        others
    }

    /// Checks that the windows of all roles on a member's host are open together at some time.
    fn check_windows(&self, plan: &UpdatePlan, member: &Member<'a>) -> Result<(), Wait> {
        let others = self.restarting_with(member);
        let plans =
            || std::iter::once(plan).chain(others.iter().map(|(_, plan)| plan)).filter(|it| !it.window.is_empty());
        if others.is_empty() || Window::overlap(&Vec::from_iter(plans().flat_map(|it| it.window.parse())), self.now_ms)
        {
            return Ok(());
        }
        let groups = Vec::from_iter(plans().map(|it| format!("`{}`", it.group.name(self.state)))).join(" and ");
        Err(Wait::WindowsApart { machine: member.machine.name(self.state), groups })
    }

    fn may_restart(&self, plan: &UpdatePlan, member: &Member<'a>) -> bool {
        (plan.is_active() || plan.target.is_empty())
            && plan.is_in_window(self.now_ms)
            && self.slots(plan).is_ok()
            && self.check_available(plan, member).is_ok()
    }

    fn backup_step(&self, plan: &UpdatePlan) -> Result<UpdateStep, Wait> {
        if plan.backup_requested_ms == 0 {
            Ok(UpdateStep::RequestBackup(()))
        } else if self.has_timed_out(plan.backup_requested_ms, BACKUP_TIMEOUT_MS) {
            let reason = "no broker wrote it in time: check that one has a recovery key".to_owned();
            Ok(UpdateStep::Fail(FailUpdate { machine: None, reason }))
        } else {
            Err(Wait::Backup)
        }
    }

    fn members(&self, group: UpdateGroup) -> &[Member<'a>] {
        self.groups.get(&group).map(Vec::as_slice).unwrap_or_default()
    }

    /// All brokers, including unreachable ones.
    fn brokers(&self) -> Vec<UpdateMachine> {
        self.state.rows::<Broker>().filter(|row| !row.removed).map(|row| Subject::Broker(row.node).into()).collect()
    }
}
