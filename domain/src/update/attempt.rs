//! Follows the updates in progress to their end, also in plans that are paused, stopped or off.

use selvedge_types::Version;

use super::planner::Planner;
use super::{MINUTE_MS, Observed, Stage};
use crate::command::{FailUpdate, SettleAttempts, UpdateStep};
use crate::rows::{UpdateAttempt, UpdateGroup, UpdatePlan};

/// Time after the download to install, switch back and perhaps reboot.
const TIMEOUT_MS: u64 = 20 * MINUTE_MS;
/// How long a laptop that went offline keeps its slot.
const OFFLINE_TIMEOUT_MS: u64 = 5 * MINUTE_MS;
/// How often a running download restarts those timeouts, and for how long.
const EXTEND_EVERY_MS: u64 = 2 * MINUTE_MS;
const DOWNLOAD_MS_MAX: u64 = 120 * MINUTE_MS;
/// Time for a machine to report an installation that it began just before its offer was withdrawn.
const WITHDRAWAL_MS: u64 = 10_000;
/// A server that postpones this often needs an administrator.
const POSTPONEMENTS_MAX: u32 = 5;

enum Verdict {
    Keep,
    Extend,
    Withdraw,
    End,
    Postpone,
    Fail(String),
}

impl Planner<'_> {
    /// The step that brings a plan's attempts up to date, if they are not.
    pub fn settle(&self, plan: &UpdatePlan) -> Option<UpdateStep> {
        let mut settle = SettleAttempts::default();
        for attempt in &plan.attempts {
            let machine = attempt.machine;
            let is_wanted = attempt.version == plan.target && !plan.skipped.contains(&machine);
            match self.judge(plan, attempt) {
                Verdict::Keep => {}
                Verdict::Extend => settle.extended.push(machine),
                Verdict::Withdraw => settle.withdrawn.push(machine),
                Verdict::Postpone if is_wanted => settle.postponed.push(machine),
                Verdict::Fail(reason) if is_wanted => {
                    return Some(UpdateStep::Fail(FailUpdate { machine: Some(machine), reason }));
                }
                Verdict::End if self.has_succeeded(attempt) => {
                    settle.ended.push(machine);
                    settle.updated.push(machine);
                }
                Verdict::End | Verdict::Postpone | Verdict::Fail(_) => settle.ended.push(machine),
            }
        }
        // A laptop can come back with a failure after it has lost its slot.
        let late_failure = plan.retries.iter().find_map(|retry| {
            let report =
                self.fleet.get(retry.machine)?.report_of(retry.number).filter(|it| it.stage == Stage::Failed)?;
            Some(UpdateStep::Fail(FailUpdate { machine: Some(retry.machine), reason: report.reason.clone() }))
        });
        late_failure.or((settle != SettleAttempts::default()).then_some(UpdateStep::Settle(settle)))
    }

    fn judge(&self, plan: &UpdatePlan, attempt: &UpdateAttempt) -> Verdict {
        let machine = attempt.machine;
        if machine.group(self.state) != Some(plan.group) {
            return Verdict::End;
        }
        if let Some(other) = attempt.restarts_with
            && other.group(self.state).is_some_and(|group| self.state.update_plan(group).attempt_of(other).is_some())
        {
            return self.extend(attempt);
        }
        let observed = self.fleet.get(machine);
        if let Some(verdict) = observed.and_then(|observed| self.judge_report(plan, attempt, observed)) {
            return verdict;
        }
        let may_be_offline = machine.may_be_offline(self.state);
        let timeout_ms = if may_be_offline && observed.is_none() { OFFLINE_TIMEOUT_MS } else { TIMEOUT_MS };
        match observed {
            None if plan.skipped.contains(&machine) => Verdict::End,
            _ if !self.has_timed_out(attempt.extended_ms, timeout_ms) => Verdict::Keep,
            _ if may_be_offline => Verdict::Postpone,
            Some(_) => Verdict::Fail("timed out before it was healthy on the new version".to_owned()),
            None => Verdict::Fail("it went offline during the update, and has not reconnected".to_owned()),
        }
    }

    /// None if only a timeout can end the attempt.
    fn judge_report(&self, plan: &UpdatePlan, attempt: &UpdateAttempt, observed: &Observed) -> Option<Verdict> {
        if observed.is_in(Stage::Installing) {
            return None;
        }
        if attempt.restarts_with.is_some() {
            return Some(Verdict::End);
        }
        let report = observed.report_of(attempt.number);
        if let Some(failed) = report.filter(|report| report.stage == Stage::Failed) {
            return Some(Verdict::Fail(failed.reason.clone()));
        }
        if self.has_succeeded(attempt) {
            return (observed.is_healthy || plan.group != UpdateGroup::BROKERS).then_some(Verdict::End);
        }
        if observed.unsupported.is_some() {
            return Some(Verdict::End);
        }
        if attempt.withdrawn_ms != 0 {
            let verdict = if plan.spares_sessions_of(observed) { Verdict::Postpone } else { Verdict::End };
            let is_over = self.now_ms.saturating_sub(attempt.withdrawn_ms) >= WITHDRAWAL_MS;
            return Some(if is_over { verdict } else { Verdict::Keep });
        }
        if let Some(postponed) = report.filter(|report| report.stage == Stage::Postponed) {
            let count = plan.retries.iter().find(|it| it.machine == attempt.machine).map_or(1, |it| it.count + 1);
            if count >= POSTPONEMENTS_MAX && plan.group != UpdateGroup::CLIENTS {
                return Some(Verdict::Fail(format!("postponed {count} times: {}", postponed.reason)));
            }
            return Some(Verdict::Postpone);
        }
        if self.must_withdraw(plan, attempt, observed) {
            return Some(Verdict::Withdraw);
        }
        let is_downloading = report.is_some_and(|report| report.stage == Stage::Downloading);
        (is_downloading && !self.has_timed_out(attempt.started_ms, DOWNLOAD_MS_MAX)).then(|| self.extend(attempt))
    }

    /// A download takes time, in which the conditions for a restart can end.
    fn must_withdraw(&self, plan: &UpdatePlan, attempt: &UpdateAttempt, observed: &Observed) -> bool {
        let objects = |other: UpdatePlan| {
            let cohosted = other.attempts.iter().find(|it| it.restarts_with == Some(attempt.machine));
            cohosted.is_some_and(|it| it.withdrawn_ms != 0 || !other.is_in_window(self.now_ms))
        };
        !plan.is_in_window(self.now_ms)
            || plan.spares_sessions_of(observed)
            || (plan.group == UpdateGroup::BROKERS && self.check_brokers_healthy(Some(attempt.machine)).is_err())
            || self.state.rows::<UpdatePlan>().any(objects)
    }

    fn has_succeeded(&self, attempt: &UpdateAttempt) -> bool {
        let Ok(version) = attempt.version.parse::<Version>() else { return false };
        self.fleet.get(attempt.machine).is_some_and(|observed| observed.has_reached(&version))
    }

    fn extend(&self, attempt: &UpdateAttempt) -> Verdict {
        if self.now_ms.saturating_sub(attempt.extended_ms) >= EXTEND_EVERY_MS { Verdict::Extend } else { Verdict::Keep }
    }
}
