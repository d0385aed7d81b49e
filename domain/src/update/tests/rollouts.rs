use super::*;
use crate::command::Revoke;
use crate::rows::EnrolKind::{Agent, Connector, Device};

#[test]
fn brokers_update_after_a_backup_with_the_leader_last_and_before_other_machines() {
    let mut world = World::with_brokers_on(OLD);
    let connector = world.add(Connector);
    assert!(world.after(0).is_empty());
    world.change(&[], UpdateChange::Start(StartUpdate { version: NEW.into(), ..StartUpdate::default() }));
    assert!(world.after(0).is_empty());
    assert_eq!(world.status(LEADER), Status::Waiting(Wait::Backup));
    let backed_up = advance(&world.plan(LEADER), UpdateStep::BackedUp(()));
    world.replica.done(Actor::BROKER, backed_up);
    for machine in [FOLLOWERS[0], FOLLOWERS[1], LEADER, connector] {
        assert_eq!(world.after(0), [machine]);
        world.report(machine, Stage::Installing);
        assert_eq!(world.after(1), [machine], "a build on trial can still be switched back");
        world.report(machine, Stage::Updated);
    }
    assert!(world.after(0).is_empty());
    assert_eq!(world.status(connector), Status::Done);
    let last = world.replica.changes.events.last().unwrap();
    let changes = crate::audit::changes(None, &world.replica.state, std::slice::from_ref(last));
    assert_eq!(changes[0].new["updated"], "connector m101 to 2.0.0");
}

#[test]
fn a_broker_loses_its_offer_when_another_becomes_unhealthy() {
    let mut world = World::with_brokers_on(OLD);
    world.change(&[], start());
    assert_eq!(world.after(0), [FOLLOWERS[0]]);
    world.fleet.machines.remove(&FOLLOWERS[1]);
    assert!(world.after(0).is_empty());
    assert!(world.after(60).is_empty());
    assert_eq!(world.status(LEADER), Status::Waiting(Wait::UnhealthyBroker("b9".into())));
}

#[test]
fn a_failed_server_stops_every_group_until_it_is_retried_or_skipped() {
    let mut world = World::with_brokers_on(NEW);
    let [first, second, agent] = [Connector, Connector, Agent].map(|kind| world.add(kind));
    world.change(&[], start());
    assert_eq!(world.after(0), [first, agent]);
    for (skip, next) in [(Vec::new(), first), (vec![first], second)] {
        world.report(first, Stage::Failed);
        assert!(world.after(0).is_empty());
        assert_eq!(world.plan(agent).failure.unwrap().to_string(), "connector `m101` failed to update: the cause");
        world.change(&[world.plan(first).group], resume(&skip));
        assert_eq!(world.after(1), [next, agent]);
    }
}

#[test]
fn a_silent_server_fails_but_not_because_of_a_slow_download_or_an_outage_of_the_brokers() {
    let mut world = World::with_brokers_on(NEW);
    let connector = world.add(Connector);
    world.change(&[], start());
    world.after(0);
    world.report(connector, Stage::Downloading);
    world.after(60);
    world.fleet.machines.remove(&connector);
    assert_eq!(world.after(19), [connector]);
    world.fleet.is_settled = false;
    assert_eq!(world.after(60), [connector]);
    world.fleet.is_settled = true;
    world.after(0);
    assert_eq!(world.status(connector), Status::Failed);
}

#[test]
fn a_server_that_keeps_postponing_is_retried_less_often_and_then_fails() {
    let mut world = World::with_brokers_on(NEW);
    let connector = world.add(Connector);
    world.change(&[], start());
    for minutes in [0, 1, 2, 4, 8] {
        assert!(minutes == 0 || world.after(minutes - 1).is_empty());
        assert_eq!(world.after(1), [connector]);
        world.report(connector, Stage::Postponed);
        world.after(0);
    }
    assert_eq!(world.plan(connector).failure.unwrap().reason, "postponed 5 times: the cause");
}

#[test]
fn a_laptop_may_go_offline_and_its_late_failure_stops_only_clients() {
    let mut world = World::with_brokers_on(NEW);
    let [first, second] = [Device, Device].map(|kind| world.add(kind));
    world.change(&[], start());
    world.after(0);
    world.report(first, Stage::Failed);
    let unsent = world.fleet.machines.remove(&first).unwrap();
    assert_eq!(world.after(5), [second]);
    world.fleet.machines.insert(first, unsent);
    assert!(world.after(60).is_empty());
    assert_eq!(world.status(first), Status::Failed);
    assert_eq!(world.status(LEADER), Status::Done);
}

#[test]
fn a_laptop_with_sessions_updates_only_within_a_window() {
    let mut world = World::with_brokers_on(NEW);
    let laptop = world.add(Device);
    world.machine(laptop).has_sessions = true;
    world.change(&[], start());
    assert_eq!(world.status(laptop), Status::Waiting(Wait::Sessions("m101".into())));
    world.change(&[], with_window("01:00-02:00"));
    assert!(world.after(0).is_empty());
    assert_eq!(world.after(60), [laptop]);
    assert!(world.after(60).is_empty());
}

#[test]
fn a_canary_goes_first_and_an_interruption_restarts_its_soak_time_or_fails_it() {
    for recovers in [true, false] {
        let mut world = World::with_brokers_on(NEW);
        let [other, canary] = [Connector, Connector].map(|kind| world.add(kind));
        world.change(&[], canaries(&[canary], 0));
        world.change(&[], start());
        assert_eq!(world.after(0), [canary]);
        world.report(canary, Stage::Updated);
        assert!(world.after(0).is_empty());
        world.machine(canary).is_healthy = false;
        assert!(world.after(9).is_empty());
        world.machine(canary).is_healthy = recovers;
        assert!(world.after(1).is_empty());
        assert!(world.after(9).is_empty());
        assert_eq!(world.after(1).contains(&other), recovers);
        assert_eq!(world.plan(canary).failure.is_none(), recovers);
    }
}

#[test]
fn a_canary_fails_if_it_alone_cannot_reach_an_application() {
    for elsewhere in [Some(true), Some(false), None] {
        let is_lost = elsewhere == Some(true);
        let mut world = World::with_brokers_on(NEW);
        let [other, canary] = [Connector, Connector].map(|kind| world.add(kind));
        world.change(&[], canaries(&[canary], 0));
        world.change(&[], start());
        world.after(0);
        world.report(canary, Stage::Updated);
        world.after(0);
        world.machine(canary).reaches.insert("wiki:443".into(), false);
        world.machine(other).reaches.extend(elsewhere.map(|is_up| ("wiki:443".into(), is_up)));
        world.after(1);
        assert_eq!(world.after(10).contains(&other), !is_lost);
        assert_eq!(world.plan(canary).failure.is_some_and(|it| it.reason.contains("`wiki:443`")), is_lost);
    }
}

#[test]
fn windows_on_one_host_that_never_overlap_are_a_stall_at_any_hour() {
    let mut world = World::with_brokers_on(NEW);
    let connector = world.add(Connector);
    let broker = Observed { host: Some("shared".into()), ..running(OLD) };
    *world.machine(LEADER) = broker.clone();
    *world.machine(connector) =
        Observed { unsupported: Some("with its broker".into()), follows_broker: true, ..broker };
    world.change(&[world.plan(connector).group], with_window("03:00-04:00"));
    world.change(&[UpdateGroup::BROKERS], with_window("01:00-02:00"));
    world.change(&[UpdateGroup::BROKERS], start());
    for _ in 0..4 {
        assert!(world.after(60).is_empty());
        assert!(world.plan(LEADER).stall_reason.contains("`brokers` and `connectors/g`"));
    }
}

#[test]
fn revoked_machines_and_those_without_an_updater_block_nothing() {
    let mut world = World::with_brokers_on(NEW);
    let [container, revoked, last] = [Connector; 3].map(|kind| world.add(kind));
    world.machine(container).unsupported = Some("it runs in a container".into());
    world.change(&[], canaries(&[container, revoked], 0));
    world.change(&[], start());
    assert_eq!(world.after(0), [revoked]);
    world.replica.done(world.replica.owner(), Body::Revoke(Revoke { subject: Some(revoked) }));
    assert_eq!(world.after(0), [last]);
}

#[test]
fn roles_on_one_host_need_and_occupy_all_their_groups() {
    let mut world = World::with_brokers_on(NEW);
    let [connector, agent, other_agent] = [Connector, Agent, Agent].map(|kind| world.add(kind));
    world.machine(connector).host = Some("shared".into());
    world.machine(agent).host = Some("shared".into());
    world.change(&[world.plan(connector).group], start());
    let wait = Wait::SharedHost { machine: "m101".into(), group: "agents/s".into() };
    assert_eq!(world.status(connector), Status::Waiting(wait));
    world.change(&[], start());
    assert_eq!(world.after(0), [connector]);
    world.fleet.machines.remove(&agent);
    world.report(connector, Stage::Updated);
    assert!(world.after(1).is_empty(), "the agent is not back");
    world.fleet.machines.insert(agent, running(NEW));
    assert_eq!(world.after(0), [other_agent]);
}

#[test]
fn a_role_on_a_brokers_host_needs_no_target_but_keeps_its_window() {
    let mut world = World::with_brokers_on(NEW);
    let connector = world.add(Connector);
    let broker = Observed { host: Some("shared".into()), ..running(OLD) };
    *world.machine(LEADER) = broker.clone();
    *world.machine(connector) =
        Observed { unsupported: Some("with its broker".into()), follows_broker: true, ..broker };
    world.change(&[world.plan(connector).group], with_window("01:00-02:00"));
    world.change(&[UpdateGroup::BROKERS], start());
    assert!(world.after(0).is_empty());
    assert_eq!(world.after(60), [LEADER]);
}

#[test]
fn canaries_on_different_shared_hosts_do_not_wait_for_each_other() {
    let mut world = World::with_brokers_on(NEW);
    let machines = [Connector, Agent, Connector, Agent].map(|kind| world.add(kind));
    for (machine, host) in machines.into_iter().zip(["a", "a", "b", "b"]) {
        world.machine(machine).host = Some(host.into());
    }
    world.change(&[], canaries(&[machines[0], machines[3]], 0));
    world.change(&[], start());
    assert_eq!(world.after(0), [machines[0]]);
}

#[test]
fn laptop_canaries_pass_only_while_one_is_connected() {
    let mut world = World::with_brokers_on(NEW);
    let [canary, other] = [Device; 2].map(|kind| world.add(kind));
    world.change(&[], canaries(&[], 1));
    world.change(&[], start());
    world.after(0);
    world.report(canary, Stage::Updated);
    world.after(0);
    world.fleet.machines.remove(&canary);
    assert!(world.after(60).is_empty());
    world.fleet.machines.insert(canary, running(NEW));
    assert_eq!(world.after(0), [other]);
}

#[test]
fn nothing_begins_on_a_partial_list_and_no_broker_restarts_during_a_servers_update() {
    let mut world = World::with_brokers_on(NEW);
    let connector = world.add(Connector);
    world.change(&[], start());
    world.fleet.is_partial = true;
    assert!(world.after(0).is_empty());
    assert_eq!(world.status(LEADER), Status::Waiting(Wait::Reconnecting));
    world.fleet.is_partial = false;
    assert_eq!(world.after(0), [connector]);
    *world.machine(LEADER) = running(OLD);
    assert_eq!(world.after(0), [connector]);
}

#[test]
fn a_broker_gets_a_new_backup_after_a_long_pause() {
    let mut world = World::with_brokers_on(OLD);
    world.change(&[], UpdateChange::Start(StartUpdate { version: NEW.into(), ..StartUpdate::default() }));
    for broker in FOLLOWERS {
        assert!(world.after(0).is_empty());
        let backed_up = advance(&world.plan(LEADER), UpdateStep::BackedUp(()));
        world.replica.done(Actor::BROKER, backed_up);
        assert_eq!(world.after(0), [broker]);
        world.report(broker, Stage::Updated);
        world.change(&[], UpdateChange::Pause(()));
        world.after(61);
        world.change(&[], resume(&[]));
    }
    world.change(&[], start());
    assert_eq!(world.after(0), [LEADER], "the last start asked for no backup");
}

#[test]
fn waiting_for_a_manual_broker_is_a_stall_but_waiting_for_a_window_or_a_laptop_is_not() {
    let mut world = World::with_brokers_on(NEW);
    let [connector, laptop, canary] = [Connector, Device, Device].map(|kind| world.add(kind));
    world.fleet.machines.remove(&canary);
    *world.machine(LEADER) = Observed { unsupported: Some("it runs in a container".into()), ..running(OLD) };
    world.change(&[UpdateGroup::BROKERS], with_window("05:00-06:00"));
    world.change(&[], canaries(&[canary], 0));
    world.change(&[], start());
    let since_ms = world.replica.now_ms;
    world.after(0);
    world.after(60);
    assert_eq!(world.plan(connector).stall_reason, Wait::OlderBroker("b7".into()).to_string());
    assert_eq!(world.plan(connector).stalled_ms, since_ms);
    world.machine(LEADER).unsupported = None;
    assert!(world.after(0).is_empty());
    assert!([LEADER, connector, laptop].iter().all(|machine| world.plan(*machine).stall_reason.is_empty()));
}
