//! The controller in a deterministic queueing simulation.

mod model;

use super::work::{Level, Work};
use model::{MS, Model, SECOND};

const MINUTE: u64 = 60 * SECOND;

#[test]
fn at_three_times_its_capacity_a_broker_serves_quiet_users_and_then_recovers() {
    for (capacity, quiet_users, remote) in [(120, 50, 3 * MS), (240, 10, 3 * MS), (240, 50, 150 * MS), (600, 50, MS)] {
        let mut model = Model::new(capacity);
        model.remote = remote;
        model.offer(Work::Session, 0..10, capacity * 8 / 3, 0..MINUTE);
        model.offer(Work::Session, 10..10 + quiet_users, capacity / 3, 0..MINUTE);
        model.offer(Work::Session, 0..20, capacity / 2, MINUTE..MINUTE + 10 * SECOND);
        model.run();
        let goodput = 3.0 * model.served(|it| it.due < MINUTE);
        let quiet = model.served(|it| it.caller >= 10);
        let p99 = model.p99() - remote;
        let case = format!("capacity {capacity}: goodput {goodput}, quiet {quiet}, p99 {p99}");
        assert!(goodput >= 0.85 && quiet >= 0.99 && p99 <= 400 * MS, "{case}");
        assert!((0..10).all(|greedy| model.served(|it| it.caller == greedy) > 0.15), "{case}");
        assert_eq!(model.served(|it| it.due > MINUTE + 3 * SECOND), 1.0, "{case}");
    }
}

#[test]
fn a_crowd_of_light_callers_causes_no_collapse() {
    for work in [Work::Session, Work::Handshake] {
        let mut model = Model::new(240);
        model.offer(work, 0..10_000, 480, 0..MINUTE);
        model.run();
        // Reading the requests takes 40 % of the CPU, which leaves 0.75 at best.
        let goodput = 2.0 * model.served(|it| it.due > 10 * SECOND);
        assert!(goodput > 0.7, "{work:?}: {goodput}");
    }
}

#[test]
fn optional_work_is_shed_first_and_moves_last() {
    let mut model = Model::new(240);
    model.offer(Work::Session, 0..10, 720, 0..20 * SECOND);
    for work in [Work::Scan, Work::Api, Work::Move] {
        model.offer(work, 10..20, 20, 3 * SECOND..20 * SECOND);
    }
    model.run();
    let served = |work| model.served(|it| it.work == work);
    assert_eq!((served(Work::Scan), served(Work::Move)), (0.0, 1.0));
    assert!(served(Work::Api) > 0.9);
}

#[test]
fn a_flood_of_api_requests_leaves_room_for_other_callers_and_for_sessions() {
    let mut model = Model::new(240);
    model.offer(Work::Api, 0..2, 480, 0..30 * SECOND);
    model.offer(Work::Api, 10..20, 10, 10 * SECOND..30 * SECOND);
    model.offer(Work::Session, 10..20, 30, 10 * SECOND..30 * SECOND);
    model.run();
    assert!(model.served(|it| it.caller >= 10) >= 0.99);
}

#[test]
fn a_silent_application_or_a_distant_connector_is_not_overload() {
    for remote in [300 * MS, 10 * SECOND] {
        let mut model = Model::new(1_000);
        model.offer(Work::Session, 0..10, 100, 0..10 * SECOND);
        model.remote = remote;
        model.offer(Work::Session, 0..10, 700, 0..10 * SECOND);
        model.run();
        assert_eq!((model.served(|_| true), model.level_max), (1.0, Level::Normal));
        assert!(model.p99() < remote + 100 * MS);
    }
}

#[test]
fn a_burst_or_a_freeze_refuses_nothing() {
    for (capacity, burst, frozen_for) in [(240, 300, 0), (50, 120, 0), (240, 100, 20 * SECOND)] {
        let mut model = Model::new(capacity);
        model.frozen = 1_100 * MS..1_100 * MS + frozen_for;
        model.offer(Work::Session, 0..1, burst * 100, SECOND..SECOND + 10 * MS);
        for work in [Work::Session, Work::Handshake, Work::Scan] {
            model.offer(work, 0..5, 2, 0..30 * SECOND);
        }
        model.run();
        assert!(model.requests.iter().all(|it| it.took.is_some()), "{burst}");
        assert_eq!(model.level_max, Level::Normal, "{burst}");
    }
}

#[test]
fn overload_is_recognised_from_any_number_of_callers() {
    for callers in [1, 3, 10_000] {
        let mut model = Model::new(240);
        model.offer(Work::Session, 0..callers, 600, 0..3 * SECOND);
        model.run();
        assert_eq!(model.level_max, Level::Overloaded, "{callers}");
    }
}

#[test]
fn a_gateway_that_keeps_its_backlog_to_itself_is_recognised_by_its_waits() {
    for (capacity, at_a_time, level) in
        [(240, 96, Level::Overloaded), (160, 32, Level::Busy), (1_000, 32, Level::Normal)]
    {
        let mut model = Model::new(capacity);
        model.closed_loop_until = 15 * SECOND;
        model.offer(Work::Session, 0..1, at_a_time, 0..SECOND);
        model.run();
        assert_eq!(model.level_max, level, "{at_a_time} at capacity {capacity}");
    }
}

#[test]
fn background_work_waits_for_a_lasting_lull_but_not_for_ever() {
    let overload = super::Overload::default();
    let defers_after = |seconds| {
        let now = std::time::Instant::now();
        overload.defers(now, now + std::time::Duration::from_secs(seconds))
    };
    assert!(!defers_after(0));
    overload.force(Level::Busy);
    assert!(defers_after(119) && !defers_after(120));
    overload.force(Level::Normal);
    assert!(defers_after(0) && !defers_after(5));
}
