//! Runs a selector against simulated brokers in virtual time.

use selvedge_proto::control::{MoveReason, Resume};
use selvedge_proto::liveness::{GRACE, REST_MAX, SILENCE_MAX};

use super::*;
use crate::dial::CONNECT_TIMEOUT;

const SEEDS: u64 = 40;
const SECOND: Duration = Duration::from_secs(1);
const FAULTS: [Failure; 6] =
    [Failure::Offline, Failure::Unreachable, Failure::Silent, Failure::Refused, Failure::Rejected, Failure::Closed];

struct World {
    seed: u64,
    selector: Selector,
    now: Instant,
    view: View,
    rest: Duration,
    /// How each broker fails, and since when.
    faults: BTreeMap<u64, (Failure, Instant)>,
    attempts: Vec<Attempt>,
    actions: Vec<Action>,
}

/// Its outcome is fixed when it begins, as if TCP never retransmitted.
struct Attempt {
    action: Action,
    began: Instant,
    ends: Instant,
    failure: Option<Failure>,
}

/// Each broker is much nearer than the next.
fn rtt(node: u64) -> Duration {
    Duration::from_millis(5 << node)
}

impl World {
    /// A machine that has had time to attach.
    fn new(seed: u64, brokers: u64, rest: Duration) -> Self {
        let now = Instant::now();
        let mut world = Self {
            seed,
            selector: Selector::new(if seed.is_multiple_of(2) { Kind::Client } else { Kind::Connector }, now, seed),
            now,
            view: View { listed: (1..=brokers).rev().collect(), ..View::default() },
            rest,
            faults: BTreeMap::new(),
            attempts: Vec::new(),
            actions: Vec::new(),
        };
        world.run(5 * SECOND);
        world.actions.clear();
        world
    }

    fn fail_all(&mut self, failure: Failure) {
        self.faults = self.view.listed.iter().map(|node| (*node, (failure, self.now))).collect();
    }

    fn run(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.finish_attempts();
            self.break_streams();
            for action in self.selector.step(&self.view, self.now) {
                self.perform(action);
            }
            self.view.has_slept = false;
            // A stream that ends would wake the selector.
            let wake = self.now + self.selector.pause(&self.view, self.now).min(SECOND);
            self.now = self.attempts.iter().map(|it| it.ends).fold(wake.min(until), Instant::min);
        }
    }

    fn finish_attempts(&mut self) {
        let now = self.now;
        for Attempt { action, began, failure, .. } in self.attempts.extract_if(.., |it| it.ends <= now) {
            match (action, failure) {
                (Action::Probe(node), _) => {
                    _ = self.selector.probed(node, began, failure.map_or(Ok(rtt(node)), Err), now)
                }
                (Action::Attach(node), Some(failure)) => self.selector.ended(node, None, failure, now),
                (Action::Attach(node), None) => {
                    self.view.streams.push(Stream { node, rtt: rtt(node), rest: self.rest, ..Stream::default() });
                }
                (Action::Close(..), _) => unreachable!("closing takes no time"),
            }
        }
    }

    fn break_streams(&mut self) {
        self.view.streams.retain_mut(|stream| {
            let failure = match self.faults.get(&stream.node) {
                _ if stream.is_closed => Some(Failure::Closed),
                Some((Failure::Offline | Failure::Unreachable | Failure::Silent, since)) => {
                    stream.is_in_doubt = self.now > *since + SILENCE_MAX;
                    (stream.is_in_doubt && self.now > *since + self.rest).then_some(Failure::Silent)
                }
                fault => fault.map(|(failure, _)| *failure),
            };
            if let Some(failure) = failure {
                self.selector.ended(stream.node, Some(SECOND), failure, self.now);
            }
            failure.is_none()
        });
    }

    fn perform(&mut self, action: Action) {
        let seed = self.seed;
        self.actions.push(action);
        let (Action::Probe(node) | Action::Attach(node) | Action::Close(node, _)) = action;
        let mut failure = self.faults.get(&node).map(|(failure, _)| *failure);
        let under_way = self.attempts.iter().filter(|it| it.action == action).count();
        match action {
            Action::Close(_, reason) => {
                assert!(reason != Reason::Surplus || !self.view.needs(node), "seed {seed}: closed a needed stream");
                self.view.streams.iter_mut().find(|it| it.node == node).unwrap().is_closed = true;
                return;
            }
            Action::Attach(_) => {
                assert!(under_way == 0 && self.view.stream(node).is_none(), "seed {seed}: two streams")
            }
            Action::Probe(_) => {
                assert!(under_way < URGENT_PROBES_MAX, "seed {seed}: too many probes");
                failure = failure.filter(|it| !matches!(it, Failure::Rejected | Failure::Closed));
            }
        }
        assert!(self.view.listed.contains(&node), "seed {seed}: dialled a removed broker");
        let hangs = matches!(failure, Some(Failure::Unreachable | Failure::Silent));
        let ends = self.now + if hangs { CONNECT_TIMEOUT } else { 3 * rtt(node) };
        self.attempts.push(Attempt { action, began: self.now, ends, failure });
    }

    fn attached(&self) -> Vec<u64> {
        let mut nodes: Vec<u64> = self.view.usable().map(|it| it.node).collect();
        nodes.sort_unstable();
        nodes
    }

    fn suffer_random_faults(&mut self) {
        let mut random = StdRng::seed_from_u64(self.seed);
        for _ in 0..60 {
            let node: u64 = random.random_range(1..=5);
            match random.random_range(0..10) {
                0..3 => _ = self.faults.insert(node, (FAULTS[random.random_range(0..FAULTS.len())], self.now)),
                3 => self.faults.clear(),
                4 => self.view.has_slept = true,
                5 => self.view.has_paused = !self.view.has_paused,
                6 => self.view.in_use = [node].into(),
                7 => self.view.demanded = [node].into(),
                8 => self.view.draining = [node].into(),
                _ => self.view.listed = (1..=5).filter(|it| *it != node).collect(),
            }
            self.run(Duration::from_millis(random.random_range(1..6_000)));
        }
    }
}

#[test]
fn after_any_faults_a_machine_settles_on_the_two_nearest_brokers() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, 5, Duration::ZERO);
        assert_eq!(world.attached(), [1, 2], "seed {seed}");
        world.suffer_random_faults();
        world.faults.clear();
        world.view = View { listed: (1..=5).collect(), streams: world.view.streams.clone(), ..View::default() };
        world.run(90 * SECOND);
        assert_eq!(world.attached(), [1, 2], "seed {seed}");
        world.actions.clear();
        world.run(30 * SECOND);
        assert!(world.actions.iter().all(|it| matches!(it, Action::Probe(3..))), "seed {seed}");
    }
}

#[test]
fn a_seed_determines_every_action() {
    let [first, second] = [7, 7].map(|seed| {
        let mut world = World::new(seed, 5, REST_MAX);
        world.suffer_random_faults();
        world.actions
    });
    assert_eq!(first, second);
}

#[test]
fn a_machine_with_paused_sessions_is_back_soon_after_an_outage_of_any_length() {
    let few = FAULTS[..4].iter().map(|failure| (*failure, Duration::ZERO));
    for (failure, rest) in few.chain([(Failure::Offline, REST_MAX), (Failure::Unreachable, REST_MAX)]) {
        for seed in 0..SEEDS {
            let mut world = World::new(seed, 1 + seed % 3, rest);
            world.view.has_paused = true;
            world.fail_all(failure);
            world.run(if seed == 0 { 7_200 * SECOND } else { Duration::from_millis(10_000 + 777 * seed) });
            assert!(world.view.is_cut_off());
            world.faults.clear();
            world.run(Duration::from_millis(1_500));
            assert!(!world.view.is_cut_off(), "seed {seed}, {failure:?}, rest {rest:?}");
        }
    }
}

#[test]
fn a_broker_that_carries_sessions_is_back_soon_although_others_are_nearer() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, 3, REST_MAX);
        world.view.in_use = [3].into();
        world.faults.insert(3, (Failure::Unreachable, world.now));
        world.run(60 * SECOND);
        world.faults.clear();
        world.run(Duration::from_millis(1_500));
        assert_eq!(world.attached(), [1, 2, 3], "seed {seed}");
    }
}

#[test]
fn retries_stay_rare_if_nothing_waits_or_the_broker_is_overloaded_or_rejects_the_machine() {
    for (failure, has_paused) in [(Failure::Unreachable, false), (Failure::Silent, true), (Failure::Rejected, true)] {
        let mut world = World::new(1, 1, REST_MAX);
        world.view.has_paused = has_paused;
        world.fail_all(failure);
        world.run(600 * SECOND);
        assert!(world.actions.len() < 100, "{failure:?}: {}", world.actions.len());
    }
}

#[test]
fn idle_clients_spread_their_reconnections_after_losing_a_region() {
    let back_within = |time: Duration, has_waiters: bool| {
        let is_back = |seed: &u64| {
            let mut world = World::new(2 * seed, 3, REST_MAX);
            world.view.has_waiters = has_waiters;
            world.faults = [1, 2].map(|node| (node, (Failure::Refused, world.now))).into();
            world.run(time);
            world.attached() == [3]
        };
        (0..SEEDS).filter(is_back).count() as u64
    };
    assert!((1..SEEDS * 2 / 3).contains(&back_within(SECOND, false)));
    assert_eq!(back_within(5 * SECOND, false), SEEDS);
    assert_eq!(back_within(SECOND, true), SEEDS);
}

#[test]
fn a_stream_is_reopened_without_a_wait_or_a_probe() {
    let mut world = World::new(1, 1, Duration::ZERO);
    world.selector.reopens(&world.view.streams[0]);
    world.view.streams[0].is_closed = true;
    world.run(Duration::from_millis(1));
    assert_eq!(world.actions, [Action::Attach(1)]);
}

#[test]
fn a_session_resumes_at_the_nearest_broker_unless_there_is_a_reason_not_to() {
    let mut streams = [1, 2, 3].map(|node| Stream { node, rtt: rtt(node), ..Stream::default() });
    let broken = Resume { from: 1, ..Resume::default() };
    assert_eq!(to_resume(&streams, &broken, None, None), Some(1));
    assert_eq!(to_resume(&streams, &broken, Some(3), None), Some(3));
    assert_eq!(to_resume(&streams, &broken, Some(1), Some(1)), Some(2));
    assert_eq!(to_resume(&streams[..1], &broken, None, Some(1)), Some(1));
    let draining = Resume { reason: MoveReason::BrokerDraining.into(), ..broken };
    assert_eq!(to_resume(&streams[..1], &draining, None, None), None);
    streams[2].started_ms = 1;
    assert_eq!(to_resume(&streams, &draining, None, None), Some(3), "it has been upgraded already");
}

#[test]
fn a_broker_is_replaced_only_by_one_that_is_much_nearer() {
    let ms = Duration::from_millis;
    assert!(is_much_better(ms(10), ms(80)));
    assert!(!is_much_better(ms(60), ms(80)));
    assert!(!is_much_better(ms(1), ms(5)));
    assert!(!is_much_better(ms(80), ms(80)));
}

#[test]
fn a_broker_that_failed_is_not_retried_immediately() {
    let now = Instant::now();
    let mut known = Known::default();
    assert!(known.may_try(now));
    known.failed(now, Failure::Closed, None, 0.5);
    assert!(!known.may_try(now));
    assert!(known.may_try(now + Duration::from_millis(150)));
    known.is_dialled = true;
    assert!(!known.may_try(now + Duration::from_secs(10)));
}

#[test]
fn a_broker_is_lost_only_if_it_stays_silent() {
    let (now, mut known) = (Instant::now(), Known::default());
    known.failed(now, Failure::Silent, Some(Duration::from_secs(60)), 0.5);
    assert_eq!(known.contact(now), Contact { breaks: 1, is_lost: false, ..Contact::default() });
    known.failed(now + GRACE / 2, Failure::Unreachable, None, 0.5);
    assert_eq!(known.contact(now + GRACE), Contact { breaks: 1, is_lost: true, ..Contact::default() });
    known.failed(now + GRACE, Failure::Closed, None, 0.5);
    assert!(!known.contact(now + 2 * GRACE).is_lost, "it has answered");
}

#[test]
fn a_rejected_identity_waits_longer_each_time_until_a_stream_lasts() {
    let (now, mut known) = (Instant::now(), Known::default());
    let mut wait = |failure, lasted| {
        known.failed(now, failure, Some(Duration::from_secs(lasted)), 0.5);
        known.retry_at.expect("planned").duration_since(now)
    };
    for _ in 0..10 {
        wait(Failure::Rejected, 5);
    }
    assert!(wait(Failure::Rejected, 5) >= Duration::from_secs(30), "two machines take turns once a minute");
    assert!(wait(Failure::Closed, 5) <= Duration::from_millis(100), "a broker that restarts is found at once");
    assert!(wait(Failure::Rejected, 1_000) <= Duration::from_secs(1));
}
