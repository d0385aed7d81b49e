//! Freshness: leases, reads, and waiting until a change is enforced.

use std::sync::Arc;
use std::time::Duration;

use selvedge_cluster::{Enforced, Error, How, Mode};
use selvedge_domain::command::{InitCluster, PutSettings};
use selvedge_domain::{Body, Id};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::brokers::{Broker, Counting, PATIENCE, Setup, init, leader_of, simulate, until};

/// Longer than anything awaited meanwhile takes.
const LONG_LEASE: Duration = Duration::from_secs(10);

#[test]
fn a_broker_without_a_quorum_loses_its_lease_and_refuses_linearizable_reads() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(3).await;
        until("all hold a lease", || brokers.iter().all(|broker| broker.cluster.lease().open())).await;
        let leader = leader_of(&brokers).await;
        let alone = brokers.swap_remove(leader);
        for other in &brokers {
            other.cluster.stop().await;
        }
        let read = alone.cluster.linearizable(Duration::from_millis(500)).await;
        assert!(read.is_err(), "a leader that no quorum confirms must not answer");
        until("its lease has expired", || !alone.cluster.lease().open()).await;
        assert_eq!(alone.cluster.lease().left_ms(), 0);
        // The lease returns with the quorum.
        let mut back = Vec::new();
        for broker in brokers {
            back.push(broker.restart(&setup).await);
        }
        until("the lease is back", || alone.cluster.lease().open()).await;
        alone.cluster.linearizable(PATIENCE).await.unwrap();
    });
}

#[test]
fn a_broker_holds_no_lease_before_the_cluster_defines_its_length() {
    simulate(async {
        let setup = Setup::new();
        let broker = setup.start(TempDir::new().unwrap()).await;
        // Refused, so that this broker leads but there is no cluster yet.
        let refused = broker.cluster.initialize(InitCluster { lease_ms: 1, ..init(setup.cluster_id) }).await;
        assert!(refused.is_err());
        broker.cluster.linearizable(PATIENCE).await.unwrap();
        let mut renewed = broker.cluster.lease().changed();
        let is_given =
            tokio::time::timeout(Duration::from_millis(500), renewed.wait_for(|end_ms| *end_ms > 0)).await.is_ok();
        assert!(!is_given, "it holds a lease of {} ms", broker.cluster.lease().left_ms());
        broker.cluster.initialize(init(setup.cluster_id)).await.unwrap();
        until("it holds a lease", || broker.cluster.lease().open()).await;
        assert!(broker.cluster.lease().left_ms() <= init(setup.cluster_id).lease_ms);
    });
}

#[test]
fn a_change_is_enforced_once_every_broker_has_reported_it() {
    simulate(async {
        let mut setup = Setup::new();
        let counting = Arc::new(Counting::default());
        setup.enforcer = counting.clone();
        let brokers = setup.voters(3).await;
        long_leases(&brokers[0]).await;
        brokers[1].create_token("seen").await.unwrap();
        let position = brokers[1].cluster.state().position();
        let enforced = brokers[1].cluster.enforced(position, PATIENCE).await;
        assert!(enforced.complete, "{enforced:?}");
        assert_eq!(enforced.receipts.len(), 3);
        assert!(enforced.receipts.iter().all(|receipt| receipt.how == How::Reported), "{enforced:?}");
        assert!(!counting.seen.lock().unwrap().is_empty());
    });
}

#[test]
fn an_unreachable_broker_is_waited_for_until_its_lease_has_expired() {
    simulate(async {
        let setup = Setup::new();
        let brokers = setup.voters(3).await;
        long_leases(&brokers[0]).await;
        until("all hold a long lease", || {
            brokers.iter().all(|broker| broker.cluster.lease().left_ms() > init(setup.cluster_id).lease_ms)
        })
        .await;
        let leader = leader_of(&brokers).await;
        let (gone, here) = ((leader + 1) % 3, (leader + 2) % 3);
        brokers[gone].cluster.stop().await;
        let done =
            brokers[here].cluster.propose(brokers[here].owner(), crate::brokers::token("late"), None).await.unwrap();
        // A broker that is cut off before it has the change reports only what it knows.
        let beyond = Id { seq: done.position.seq + 1_000, ..done.position };
        let unseen = brokers[here].cluster.enforced(beyond, Duration::from_millis(100)).await;
        assert!(!unseen.complete && unseen.open.len() == 3, "{unseen:?}");
        let soon = brokers[here].cluster.enforced(done.position, Duration::from_secs(2)).await;
        assert!(!soon.complete, "{soon:?}");
        assert_eq!(soon.open.len(), 1, "{soon:?}");
        assert_eq!(soon.open[0].0, brokers[gone].node);
        let later = brokers[here].cluster.enforced(done.position, PATIENCE).await;
        assert!(later.complete, "{later:?}");
        let lease_over = |enforced: &Enforced| {
            enforced.receipts.iter().any(|receipt| receipt.node == brokers[gone].node && receipt.how == How::LeaseOver)
        };
        assert!(lease_over(&later), "{later:?}");
        // From now on the leader knows that this broker holds no lease, so nobody waits a whole lease again.
        let done =
            brokers[here].cluster.propose(brokers[here].owner(), crate::brokers::token("later"), None).await.unwrap();
        let again = brokers[here].cluster.enforced(done.position, LONG_LEASE).await;
        assert!(again.complete && lease_over(&again), "{again:?}");
    });
}

#[test]
fn a_change_waits_for_its_confirmation_but_the_lease_does_not() {
    simulate(async {
        let mut setup = Setup::new();
        let counting = Arc::new(Counting::default());
        setup.enforcer = counting.clone();
        let broker = setup.first().await;
        until("it holds a lease", || broker.cluster.lease().open()).await;
        let confirmed = CancellationToken::new();
        *counting.confirmed.lock().unwrap() = Some(confirmed.clone());
        broker.create_token("closes").await.unwrap();
        let closes = broker.cluster.state().position();
        let is_seen = || counting.seen.lock().unwrap().iter().any(|event| event.id == Some(closes));
        until("the change is enforced", is_seen).await;
        *counting.confirmed.lock().unwrap() = None;
        broker.create_token("later").await.unwrap();
        let later = broker.cluster.state().position();
        let until_ms = broker.cluster.lease().end_ms();
        until("the lease is renewed", || broker.cluster.lease().end_ms() > until_ms).await;
        for position in [closes, later] {
            let soon = broker.cluster.enforced(position, Duration::ZERO).await;
            assert_eq!(soon.open.iter().map(|(node, _)| *node).collect::<Vec<_>>(), [broker.node], "{soon:?}");
        }
        confirmed.cancel();
        let enforced = broker.cluster.enforced(later, PATIENCE).await;
        assert_eq!(enforced.receipts.iter().map(|receipt| receipt.how).collect::<Vec<_>>(), [How::Reported]);
    });
}

#[test]
fn a_change_that_is_never_confirmed_counts_once_every_earlier_lease_has_expired() {
    simulate(async {
        let mut setup = Setup::new();
        let counting = Arc::new(Counting::default());
        setup.enforcer = counting.clone();
        let broker = setup.first().await;
        until("it holds a lease", || broker.cluster.lease().open()).await;
        *counting.confirmed.lock().unwrap() = Some(CancellationToken::new());
        broker.create_token("closes").await.unwrap();
        let enforced = broker.cluster.enforced(broker.cluster.state().position(), PATIENCE).await;
        assert!(enforced.complete);
        assert_eq!(enforced.receipts.iter().map(|receipt| receipt.how).collect::<Vec<_>>(), [How::LeaseOver]);
        assert!(broker.cluster.lease().open());
    });
}

#[test]
fn a_leader_whose_links_drop_everything_is_deposed_and_comes_back() {
    simulate(async {
        let setup = Setup::new();
        let brokers = setup.voters(3).await;
        until("all hold a lease", || brokers.iter().all(|broker| broker.cluster.lease().open())).await;
        let leader = leader_of(&brokers).await;
        let (alone, rest) = (&brokers[leader], [&brokers[(leader + 1) % 3], &brokers[(leader + 2) % 3]]);

        setup.network.isolate(alone.node, true);
        rest[0].create_token("elsewhere").await.unwrap();
        assert!(alone.cluster.linearizable(Duration::from_millis(500)).await.is_err());
        assert!(!alone.has_token("elsewhere"));
        until("the isolated broker has lost its lease", || !alone.cluster.lease().open()).await;
        until("the others hold theirs", || rest.iter().all(|broker| broker.cluster.lease().open())).await;

        setup.network.isolate(alone.node, false);
        until("it has caught up", || alone.has_token("elsewhere")).await;
        until("it holds a lease again", || alone.cluster.lease().open()).await;
        alone.create_token("back").await.unwrap();
    });
}

#[test]
fn a_follower_that_is_cut_off_only_from_the_leader_keeps_its_lease_and_can_write() {
    simulate(async {
        let setup = Setup::new();
        let brokers = setup.voters(3).await;
        long_leases(&brokers[0]).await;
        let at = leader_of(&brokers).await;
        let [leader, follower, third] = [0, 1, 2].map(|next| &brokers[(at + next) % 3]);
        let lease = follower.cluster.lease();
        until("it has a long lease", || u128::from(lease.left_ms()) > LONG_LEASE.as_millis() * 3 / 4).await;
        let (beginnings, end_ms) = (lease.beginnings(), lease.end_ms());
        setup.network.sever(leader.node, follower.node, true);
        until("its lease is renewed", || u128::from(lease.end_ms() - end_ms) > LONG_LEASE.as_millis() / 3).await;
        assert_eq!(lease.beginnings(), beginnings, "the lease expired in between");
        follower.create_token("apart").await.unwrap();
        assert!(follower.has_token("apart"));

        let detours = || follower.cluster.status().members.iter().filter_map(|member| member.via).collect::<Vec<_>>();
        until("the detour is shown", || detours() == [third.node]).await;
        setup.network.sever(leader.node, follower.node, false);
        until("the direct way is used again", || detours().is_empty()).await;
        follower.create_token("together").await.unwrap();
    });
}

#[test]
fn a_broker_that_is_cut_off_does_not_raise_its_term() {
    simulate(async {
        let setup = Setup::new();
        let brokers = setup.voters(3).await;
        until("all hold a lease", || brokers.iter().all(|broker| broker.cluster.lease().open())).await;
        let place = (leader_of(&brokers).await + 1) % 3;
        let alone = &brokers[place];
        setup.network.isolate(alone.node, true);
        let term = alone.cluster.status().term;
        until("several election timeouts have passed", || !alone.cluster.lease().open()).await;
        assert_eq!(alone.cluster.status().term, term, "with a higher term it would depose the leader when it returns");
    });
}

#[test]
fn a_caller_that_has_seen_a_position_reads_nothing_older_from_a_broker_that_is_cut_off() {
    simulate(async {
        let setup = Setup::new();
        let brokers = setup.voters(3).await;
        until("all hold a lease", || brokers.iter().all(|broker| broker.cluster.lease().open())).await;
        let leader = leader_of(&brokers).await;
        let (behind, here) = ((leader + 1) % 3, &brokers[leader].cluster);
        let (cut, node) = (&brokers[behind].cluster, brokers[behind].node);
        brokers[leader].create_token("before").await.unwrap();
        let before = here.state().position();
        until("it has everything before the cut", || cut.state().position() >= before).await;
        setup.network.isolate(node, true);
        brokers[leader].create_token("after").await.unwrap();
        let seen = here.state().position();

        let soon = Duration::from_millis(300);
        let old = cut.read(Mode::Local, None, PATIENCE).await.unwrap();
        assert!(old.state.position() < seen, "it answers with what it has");
        let age_ms = old.age_ms.expect("it has asked a leader before");
        let stale = cut.read(Mode::Local, Some(seen), soon).await.err().expect("it does not have that position");
        assert!(matches!(stale, Error::Behind { seen: at, .. } if at == seen), "{stale}");
        assert!(cut.read(Mode::Linearizable, None, soon).await.is_err(), "no leader confirms what is newest");
        let older = cut.read(Mode::Local, Some(before), soon).await.unwrap();
        assert!(older.state.position() >= before && older.age_ms.unwrap() >= age_ms + 300, "and its age grows");
        let other = here.read(Mode::Linearizable, Some(seen), PATIENCE).await.unwrap();
        assert!(other.state.position() >= seen);

        let waiting = tokio::spawn({
            let cut = cut.clone();
            async move { cut.read(Mode::Local, Some(seen), PATIENCE).await.map(|read| read.state) }
        });
        setup.network.isolate(node, false);
        let state = waiting.await.unwrap().unwrap();
        assert!(crate::brokers::has_token(&state, "after"), "it waits until it has the position");
        let reset = cut.read(Mode::Local, Some(Id::new(0, 9)), PATIENCE).await.err().expect("that epoch has ended");
        assert!(matches!(reset, Error::Reset { .. }), "{reset}");
    });
}

async fn long_leases(broker: &Broker) {
    let lease_ms = LONG_LEASE.as_millis() as u64;
    broker
        .cluster
        .propose(broker.owner(), Body::PutSettings(PutSettings { lease_ms, hold_ms: 30_000 }), None)
        .await
        .unwrap();
}
