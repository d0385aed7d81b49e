//! Runs the planner and `decide` against simulated machines.

mod commands;
mod random;
mod rollouts;

use super::*;
use crate::command::{
    AdvanceUpdate, ChangeUpdates, ConfigureUpdates, CreateEnrolKey, Enrol, ResumeUpdates, StartUpdate, UpdateChange,
    UpdateStep,
};
use crate::rows::{Canaries, EnrolKind};
use crate::testing::{self, NODE, Replica};
use crate::{Actor, Body, Outcome};

const OLD: &str = "2.0.0-rc.1";
const NEW: &str = "2.0.0";
const LEADER: Subject = Subject::Broker(NODE);
const FOLLOWERS: [Subject; 2] = [Subject::Broker(NODE + 1), Subject::Broker(NODE + 2)];

/// Three brokers, the connector group `g` and the site `s`.
struct World {
    replica: Replica,
    fleet: Fleet,
    enrolled: u8,
}

impl World {
    fn with_brokers_on(version: &str) -> Self {
        let mut replica = Replica::new();
        replica.user("ann");
        replica.done(replica.owner(), testing::broker(NODE + 1));
        replica.done(replica.owner(), testing::broker(NODE + 2));
        replica.done(replica.owner(), testing::apply(testing::group_objects()));
        replica.done(replica.owner(), testing::apply(testing::objects("{kind: Site, name: s}")));
        let machines = FOLLOWERS.into_iter().chain([LEADER]).map(|broker| (broker, running(version))).collect();
        Self {
            replica,
            fleet: Fleet { machines, leader: Some(NODE), is_settled: true, is_partial: false },
            enrolled: 100,
        }
    }

    /// Enrols a machine that is connected and runs the old version.
    fn add(&mut self, kind: EnrolKind) -> Subject {
        self.enrolled += 1;
        let target = match kind {
            EnrolKind::Connector => "g",
            EnrolKind::Device => "ann",
            _ => "s",
        };
        let name = format!("m{}", self.enrolled);
        let secret_sha256 = vec![self.enrolled; 32];
        let Body::CreateEnrolKey(key) = testing::key(kind, target, 1) else { unreachable!() };
        let key = CreateEnrolKey { name: name.clone(), secret_sha256: secret_sha256.clone(), ..key };
        let key = self.replica.done(self.replica.owner(), Body::CreateEnrolKey(key))[0];
        let Body::Enrol(enrol) = testing::enrol(kind, self.enrolled) else { unreachable!() };
        self.replica.done(Actor::enrolment(key), Body::Enrol(Enrol { name, secret_sha256, ..enrol }));
        let subject = self.replica.state.all_enrolled(kind).last().unwrap().subject;
        self.fleet.machines.insert(subject, running(OLD));
        subject
    }

    fn change(&mut self, groups: &[UpdateGroup], change: UpdateChange) {
        self.replica.done(self.replica.owner(), command(groups, change));
    }

    /// Lets time pass and the leader act, and returns the machines that have an offer.
    fn after(&mut self, minutes: u64) -> Vec<Subject> {
        self.replica.now_ms += minutes * MINUTE_MS;
        for _ in 0..20 {
            let groups = assess(&self.replica.state, &self.fleet, self.replica.now_ms);
            let steps: Vec<_> = groups.into_iter().filter_map(|it| Some(advance(&it.plan, it.step?))).collect();
            if steps.is_empty() {
                return self.replica.state.update_offers().into_keys().collect();
            }
            for (index, step) in steps.into_iter().enumerate() {
                let outcome = self.replica.apply(NODE, Actor::BROKER, step);
                assert!(index > 0 || matches!(outcome, Outcome::Done { .. }), "only an outdated step may be refused");
            }
        }
        panic!("the planner does not come to rest");
    }

    fn report(&mut self, machine: Subject, stage: Stage) {
        let attempt = self.plan(machine).attempt_of(machine.into()).unwrap().number;
        let observed = self.machine(machine);
        observed.version = if matches!(stage, Stage::Installing | Stage::Updated) { NEW } else { OLD }.parse().ok();
        observed.report = Some(Report { attempt, stage, reason: "the cause".into() });
    }

    fn machine(&mut self, machine: Subject) -> &mut Observed {
        self.fleet.machines.entry(machine).or_insert_with(|| running(OLD))
    }

    fn plan(&self, machine: Subject) -> UpdatePlan {
        self.replica.state.update_plan(UpdateGroup::of(&self.replica.state, machine).unwrap())
    }

    fn status(&self, machine: Subject) -> Status {
        let groups = assess(&self.replica.state, &self.fleet, self.replica.now_ms);
        groups.into_iter().find(|it| it.plan.group == self.plan(machine).group).unwrap().status
    }
}

fn running(version: &str) -> Observed {
    Observed { version: version.parse().ok(), is_healthy: true, ..Observed::default() }
}

fn command(groups: &[UpdateGroup], change: UpdateChange) -> Body {
    Body::ChangeUpdates(ChangeUpdates { groups: groups.to_vec(), change: Some(change) })
}

fn advance(plan: &UpdatePlan, step: UpdateStep) -> Body {
    Body::AdvanceUpdate(AdvanceUpdate { group: plan.group, revision: plan.revision, step: Some(step) })
}

fn start() -> UpdateChange {
    UpdateChange::Start(StartUpdate { version: NEW.into(), source: None, without_backup: true })
}

fn resume(skip: &[Subject]) -> UpdateChange {
    UpdateChange::Resume(ResumeUpdates { skip: skip.iter().copied().map(UpdateMachine::from).collect() })
}

fn canaries(named: &[Subject], count: u32) -> UpdateChange {
    let canaries = Canaries { named: named.iter().copied().map(UpdateMachine::from).collect(), count };
    UpdateChange::Configure(ConfigureUpdates { canaries: Some(canaries), ..ConfigureUpdates::default() })
}

/// The simulated clock starts at 00:16 UTC.
fn with_window(text: &str) -> UpdateChange {
    UpdateChange::Configure(ConfigureUpdates { window: Some(text.into()), ..ConfigureUpdates::default() })
}
