use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, proptest};
use proptest::sample::select;

use super::*;
use crate::rows::EnrolKind::{Agent, Connector, Device};

#[derive(Clone, Copy, Debug)]
enum Action {
    /// Machines with an offer begin to install.
    Install,
    /// Installations end with this result.
    Finish(Stage),
    Wait(u64),
    Pause,
    Off,
    Start,
    Canaries(u32),
}

fn actions() -> Vec<Action> {
    use Action::{Finish, Install, Off, Pause, Start};
    let mut actions = [Install, Finish(Stage::Updated), Start].repeat(6);
    actions.extend([Finish(Stage::Failed), Finish(Stage::Postponed), Pause, Off]);
    actions.extend([Action::Wait(1), Action::Wait(30), Action::Canaries(0), Action::Canaries(1)]);
    actions
}

fn act(world: &mut World, action: Action) {
    match action {
        Action::Install => world.after(0).into_iter().for_each(|machine| world.report(machine, Stage::Installing)),
        Action::Finish(stage) => {
            for observed in world.fleet.machines.values_mut().filter(|it| it.is_in(Stage::Installing)) {
                observed.report.as_mut().unwrap().stage = stage;
                observed.version = if stage == Stage::Updated { NEW } else { OLD }.parse().ok();
            }
        }
        Action::Wait(minutes) => drop(world.after(minutes)),
        Action::Pause => world.change(&[], UpdateChange::Pause(())),
        Action::Off => world.change(&[], UpdateChange::Off(())),
        Action::Start => world.change(&[], start()),
        Action::Canaries(count) => world.change(&[], canaries(&[], count)),
    }
    check_invariants(world);
}

fn check_invariants(world: &World) {
    let target: Version = NEW.parse().unwrap();
    let are_brokers_done = FOLLOWERS.iter().chain([&LEADER]).all(|it| world.fleet.machines[it].has_reached(&target));
    let mut restarting = BTreeSet::new();
    for (&machine, observed) in &world.fleet.machines {
        let plan = world.plan(machine);
        let is_offered = world.replica.state.update_offer(machine).is_some();
        assert!(!is_offered || plan.is_active(), "{machine} has an offer from a stopped plan");
        if is_offered || observed.is_in(Stage::Installing) {
            assert!(restarting.insert(plan.group), "{machine} is the second of its group");
            assert!(are_brokers_done || plan.group == UpdateGroup::BROKERS, "{machine} is ahead of the brokers");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_rollout_keeps_its_invariants_through_any_faults_and_then_finishes(faults in vec(select(actions()), 0..80)) {
        let mut world = World::with_brokers_on(OLD);
        for kind in [Connector, Connector, Agent, Agent, Device] {
            world.add(kind);
        }
        let recovery = [Action::Finish(Stage::Updated), Action::Wait(0), Action::Off, Action::Wait(1), Action::Start];
        let calm = [Action::Install, Action::Finish(Stage::Updated), Action::Wait(10)].repeat(10);
        for action in faults.into_iter().chain(recovery).chain(calm) {
            act(&mut world, action);
        }
        let target: Version = NEW.parse().unwrap();
        assert!(world.fleet.machines.values().all(|it| it.has_reached(&target)));
    }
}
