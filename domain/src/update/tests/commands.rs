use super::*;
use crate::RejectedCode;
use crate::command::{Apply, ApplyDelete, BeginAttempts, RaiseMinVersion, RewindTime};
use crate::decide::{BeginEpoch, Beyond};
use crate::spec::Kind;

#[test]
fn only_administrators_change_plans_and_only_with_valid_settings() {
    let mut replica = World::with_brokers_on(OLD).replica;
    assert_eq!(replica.refused(Actor::BROKER, command(&[], start())), RejectedCode::Forbidden);
    assert_eq!(replica.refused(replica.owner(), command(&[], resume(&[]))), RejectedCode::Conflict);
    let from = |version: &str, source: &str| {
        UpdateChange::Start(StartUpdate { version: version.into(), source: Some(source.into()), without_backup: false })
    };
    for change in [
        from("../2", ""),
        from(NEW, "file:///srv"),
        from(NEW, "https://ann:secret@releases.test/"),
        from(NEW, "https://releases.test/?token=secret"),
        with_window("at night"),
        canaries(&[LEADER], 0),
        canaries(&[], 101),
    ] {
        assert_eq!(replica.refused(replica.owner(), command(&[UpdateGroup::CLIENTS], change)), RejectedCode::Invalid);
    }
    replica.done(replica.owner(), command(&[UpdateGroup::CLIENTS], from(NEW, "https://releases.test/v{version}")));
    assert_eq!(replica.state.update_source().unwrap(), "https://releases.test/v{version}");
    assert!(!replica.state.update_plan(UpdateGroup::BROKERS).is_active());
}

#[test]
fn the_log_refuses_outdated_steps_and_a_second_restart_in_a_group() {
    let mut world = World::with_brokers_on(NEW);
    let [first, second] = [EnrolKind::Connector; 2].map(|kind| world.add(kind));
    let begin = |plan: &UpdatePlan, machine: Subject| {
        advance(plan, UpdateStep::Begin(BeginAttempts { machines: vec![machine.into()], cohosted: Vec::new() }))
    };
    world.change(&[], start());
    let outdated = world.plan(first);
    world.change(&[], canaries(&[], 1));
    assert_eq!(world.replica.refused(Actor::BROKER, begin(&outdated, first)), RejectedCode::Conflict);
    let current = world.plan(first);
    assert_eq!(world.replica.refused(world.replica.owner(), begin(&current, first)), RejectedCode::Forbidden);
    world.replica.done(Actor::BROKER, begin(&current, first));
    world.change(&[], UpdateChange::Off(()));
    world.change(&[], start());
    let restarted = world.plan(first);
    assert!(world.replica.state.update_offers().is_empty());
    assert_eq!(world.replica.refused(Actor::BROKER, begin(&restarted, second)), RejectedCode::Conflict);
}

#[test]
fn a_restore_pauses_every_plan() {
    let mut world = World::with_brokers_on(NEW);
    let connector = world.add(EnrolKind::Connector);
    world.change(&[], start());
    assert_eq!(world.after(0), [connector]);
    let begin = BeginEpoch {
        cluster_id: testing::CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(20),
        owner_sha256: [10; 32],
        holds: true,
        beyond: Beyond::default(),
        sealing_key: Vec::new(),
    };
    let Replica { state, changes, now_ms } = &mut world.replica;
    state.begin_epoch(*now_ms, &begin, changes).unwrap();
    assert!(state.rows::<UpdatePlan>().all(|plan| plan.paused && plan.attempts.is_empty()));
}

#[test]
fn an_attempt_from_a_false_future_still_times_out() {
    let mut world = World::with_brokers_on(OLD);
    let to_ms = world.replica.now_ms;
    world.change(&[], start());
    world.after(10_000);
    let from_ms = world.replica.now_ms;
    world.replica.done(Actor::BROKER, Body::RewindTime(RewindTime { from_ms, to_ms, seen_ms: from_ms }));
    world.replica.now_ms = to_ms;
    assert_eq!(world.after(19), [FOLLOWERS[0]]);
    world.after(1);
    assert_eq!(world.status(LEADER), Status::Failed);
}

#[test]
fn plans_are_deleted_with_their_site() {
    let mut replica = World::with_brokers_on(NEW).replica;
    let groups = ["agents/s", "gateways"].map(|name| UpdateGroup::named(&replica.state, name).unwrap()).concat();
    replica.done(replica.owner(), command(&groups, start()));
    assert_eq!(replica.state.rows::<UpdatePlan>().count(), 2);
    let deletes = vec![ApplyDelete { kind: Kind::Site as i32, name: "s".into() }];
    replica.done(replica.owner(), Body::Apply(Apply { deletes, ..Apply::default() }));
    assert!(replica.state.update_targets().is_empty());
    assert_eq!(replica.refused(replica.owner(), command(&groups, start())), RejectedCode::NotFound);
}

#[test]
fn an_upgrade_cannot_be_finalised_while_a_broker_can_still_switch_back() {
    let mut world = World::with_brokers_on(NEW);
    let finalise = || Body::RaiseMinVersion(RaiseMinVersion { version: crate::decide::VERSION });
    *world.machine(LEADER) = running(OLD);
    world.change(&[], start());
    world.after(0);
    world.report(LEADER, Stage::Installing);
    world.change(&[], UpdateChange::Off(()));
    world.after(1);
    assert_eq!(world.replica.refused(world.replica.owner(), finalise()), RejectedCode::Conflict);
    world.report(LEADER, Stage::Updated);
    world.after(0);
    world.replica.done(world.replica.owner(), finalise());
}
