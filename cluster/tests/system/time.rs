//! Cluster time when clocks step.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use selvedge_cluster::{Clock, ProposeError, ShiftedClock, SystemClock};
use selvedge_domain::command::{PutSettings, SetTime};
use selvedge_domain::state::Table;
use selvedge_domain::{Body, RejectedCode};

use crate::brokers::{Broker, PATIENCE, Setup, leader_of, token, until};

const HOUR_MS: u64 = 3_600_000;

/// The system's clocks, with a wall clock that can be stepped.
#[derive(Default)]
struct Stepped(AtomicU64);

impl Clock for Stepped {
    fn wall_ms(&self) -> u64 {
        SystemClock.wall_ms() + self.0.load(Ordering::SeqCst)
    }

    fn boottime_ms(&self) -> u64 {
        SystemClock.boottime_ms()
    }
}

/// A cluster of one broker with this clock.
async fn alone(clock: Arc<dyn Clock>) -> Broker {
    let broker = Setup { clock, ..Setup::new() }.first().await;
    until("it holds a lease", || broker.cluster.lease().open()).await;
    broker.create_token("since then").await.unwrap();
    broker
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_follows_a_step_of_more_than_an_hour_only_when_an_owner_sets_it() {
    let clock = Arc::new(Stepped::default());
    let broker = alone(clock.clone()).await;
    clock.0.store(2 * HOUR_MS, Ordering::SeqCst);
    broker.create_token("after the step").await.unwrap();
    assert!(broker.cluster.now_ms() < broker.cluster.wall_ms() - HOUR_MS, "it does not follow by itself");
    let to_ms = broker.cluster.wall_ms();
    broker.cluster.propose(broker.owner(), Body::SetTime(SetTime { time_ms: to_ms }), None).await.unwrap();
    assert!(broker.cluster.now_ms() >= to_ms);
    broker.create_token("after that").await.unwrap();
    assert!(broker.cluster.now_ms().abs_diff(broker.cluster.wall_ms()) < HOUR_MS / 60, "and then it follows");

    let back = broker.cluster.propose(broker.owner(), Body::SetTime(SetTime { time_ms: to_ms - HOUR_MS }), None).await;
    let Err(ProposeError::Refused(refused)) = back else { panic!("{back:?}") };
    assert_eq!(refused.code, RejectedCode::Invalid);
    broker.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_that_nobody_can_ask_for_any_longer_are_removed() {
    let clock = Arc::new(ShiftedClock::default());
    let broker = alone(clock.clone()).await;
    let kept = || broker.cluster.state().count(Table::Idempotency);
    broker.cluster.propose(broker.owner(), token("once"), Some([9; 32])).await.unwrap();
    assert_eq!(kept(), 1);
    clock.advance(24 * HOUR_MS);
    until("the outcome is removed", || kept() == 0).await;
    broker.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_clock_jumps_transfers_leadership_and_cluster_time_does_not_follow_it() {
    let (mut setup, mut brokers) = (Setup::new(), Vec::new());
    let clocks = [(); 3].map(|()| Arc::new(Stepped::default()));
    for clock in &clocks {
        setup.clock = clock.clone();
        match brokers.is_empty() {
            true => brokers.push(setup.first().await),
            false => setup.add_voter(&mut brokers).await,
        }
    }
    let leader = leader_of(&brokers).await;
    let (jumps, other) = (&brokers[leader], &brokers[(leader + 1) % 3]);
    clocks[leader].0.store(HOUR_MS / 2, Ordering::SeqCst);
    let (begun, mut number) = (Instant::now(), 0);
    while jumps.cluster.leads() {
        assert!(begun.elapsed() < PATIENCE, "it still leads");
        other.create_token(&format!("token-{number}")).await.unwrap();
        number += 1;
    }
    jumps.create_token("after").await.unwrap();
    let ahead_ms = other.cluster.now_ms().saturating_sub(other.cluster.wall_ms());
    assert!(ahead_ms < HOUR_MS / 4, "{ahead_ms} ms");
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_time_advances_in_the_log_when_there_is_nothing_to_write() {
    let clock = Arc::new(ShiftedClock::default());
    let broker = alone(clock.clone()).await;
    let before_ms = broker.cluster.state().time_ms();
    clock.advance(HOUR_MS);
    until("an entry carries the new time", || broker.cluster.state().time_ms() >= before_ms + HOUR_MS).await;
    broker.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_of_the_wall_clock_closes_the_lease_and_triggers_an_immediate_renewal() {
    let clock = Arc::new(Stepped::default());
    let broker = alone(clock.clone()).await;
    let (lease, lease_ms) = (broker.cluster.lease(), 120_000);
    broker
        .cluster
        .propose(broker.owner(), Body::PutSettings(PutSettings { lease_ms, hold_ms: 30_000 }), None)
        .await
        .unwrap();
    until("the long lease is held", || lease.left_ms() > lease_ms / 2).await;
    clock.0.store(5_000, Ordering::SeqCst);
    assert!(!lease.open(), "the machine may have been stopped");
    let begun = Instant::now();
    until("it is open again", || lease.open()).await;
    assert!(begun.elapsed().as_millis() < u128::from(lease_ms / 8), "the next regular renewal would be later");
    broker.cluster.stop().await;
}
