//! Thin and long links, links that lose large packets, slow disks and slow commands.

use std::time::Duration;

use selvedge_cluster::{Cause, LogLimits, Preset, ProposeError, Trouble};
use selvedge_domain::command::{COMMAND_BYTES_MAX, PutDirectory, PutSettings, RevokeToken, UserFields};
use selvedge_domain::limits::LEASE_MS_DEFAULT;
use selvedge_domain::{Actor, Asker, Body, Credential, RejectedCode};
use tokio::time::{Instant, sleep};

use crate::brokers::{Broker, PATIENCE, Setup, leader_of, simulate, until, within};
use crate::common::padded::random_text;
use crate::network::Shape;

/// 1 Mbit/s and 300 ms, with a queue as short as BBR keeps it.
const THIN: Shape =
    Shape { latency: Duration::from_millis(150), bytes_per_second: 125_000, window: 72 << 10, ..Shape::FAST };
/// The same behind a deep buffer that CUBIC fills.
const BLOATED: Shape = Shape { window: 256 << 10, ..THIN };

fn wan() -> Setup {
    Setup { preset: Preset::Wan, ..Setup::new() }
}

/// Three voters with the default lease, the leader first.
async fn three(setup: &Setup) -> [Broker; 3] {
    let mut brokers = setup.voters(3).await;
    let settings = PutSettings { lease_ms: LEASE_MS_DEFAULT, hold_ms: 30_000 };
    brokers[0].cluster.propose(brokers[0].owner(), Body::PutSettings(settings), None).await.unwrap();
    let leader = leader_of(&brokers).await;
    brokers.swap(0, leader);
    until("all have long leases", || brokers.iter().all(|it| it.cluster.lease().left_ms() > LEASE_MS_DEFAULT / 2))
        .await;
    brokers.try_into().ok().unwrap()
}

/// Writes users of 8 KB, and returns their bytes.
async fn write_users(broker: &Broker, count: usize) -> usize {
    let credential = Credential::new("hr");
    let put = Body::PutDirectory(PutDirectory { name: "hr".to_owned(), token_sha256: credential.sha256().to_vec() });
    let directory = broker.cluster.propose(broker.owner(), put, None).await.unwrap().ids[0];
    let asker = Asker::holder(Actor::directory(directory, 1), credential);
    const TITLE_BYTES: usize = 8_000;
    let create = |number| {
        let user = UserFields {
            user_name: format!("user-{number}"),
            active: true,
            attributes: format!("{{\"title\":\"{}\"}}", random_text(number as u64, TITLE_BYTES)),
            ..UserFields::default()
        };
        broker.cluster.propose(asker.clone(), Body::CreateUser(user), None)
    };
    for numbers in Vec::from_iter(0..count).chunks(4) {
        futures::future::try_join_all(numbers.iter().copied().map(create)).await.unwrap();
    }
    count * TITLE_BYTES
}

/// Commits a command and an entry of this size.
async fn write_bytes(broker: &Broker, bytes: usize) {
    let before = broker.cluster.status().applied;
    let result = broker.cluster.propose(broker.owner(), crate::brokers::token(&"x".repeat(bytes)), None).await;
    assert!(matches!(&result, Err(ProposeError::Refused(it)) if it.code == RejectedCode::Invalid), "{result:?}");
    assert!(within(4 * PATIENCE, || broker.cluster.status().applied > before).await);
}

/// Runs `work` and returns the troubles that `observer` showed meanwhile. No election may happen, and no lease of
/// `current` may expire.
async fn undisturbed(observer: &Broker, current: &[&Broker], work: impl Future<Output = ()>) -> Vec<Trouble> {
    let term = observer.cluster.status().term;
    let mut troubles = Vec::new();
    let watch = async {
        loop {
            assert_eq!(observer.cluster.status().term, term, "there was an election");
            assert!(current.iter().all(|it| it.cluster.lease().open()), "a lease has expired");
            troubles.extend(observer.cluster.troubles());
            sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        () = work => {}
        () = watch => {}
    }
    troubles
}

async fn troubles_clear(brokers: &[&Broker]) {
    until("no broker shows a trouble", || brokers.iter().all(|it| it.cluster.troubles().is_empty())).await;
}

async fn catches_up_at_the_speed_of_the_link(setup: Setup, is_by_snapshot: bool) {
    let [leader, other, behind] = three(&setup).await;
    setup.network.isolate(behind.node, true);
    let bytes = write_users(&leader, 250).await;
    // Entries are compressed.
    let bytes = if is_by_snapshot { bytes } else { bytes / 4 * 3 };
    until("its lease has expired", || !behind.cluster.lease().open()).await;
    let needs_snapshot = || leader.cluster.status().purged > behind.cluster.status().last_log;
    until("the log is purged only for a snapshot", || needs_snapshot() == is_by_snapshot).await;
    setup.network.shape(leader.node, behind.node, THIN);
    setup.network.shape(other.node, behind.node, THIN);
    let sent = || setup.network.bytes(leader.node, behind.node) + setup.network.bytes(other.node, behind.node);
    let before = sent();
    let begun = Instant::now();
    setup.network.isolate(behind.node, false);
    let position = leader.cluster.state().position();
    let caught_up = async { assert!(within(4 * PATIENCE, || behind.cluster.state().position() >= position).await) };
    let troubles = undisturbed(&other, &[&leader, &other], caught_up).await;

    let time = begun.elapsed().as_secs_f64() / (bytes as f64 / THIN.bytes_per_second as f64);
    let traffic = (sent() - before) as f64 / bytes as f64;
    println!("{time:.2} times the time, {traffic:.2} times the bytes");
    assert!(time <= 1.5 && traffic <= 1.3);
    let is_named = |it: &Trouble| matches!(it.cause, Cause::ThinLink(link) if link.node == behind.node && (900_000..1_100_000).contains(&link.bits_per_second));
    assert!(troubles.iter().any(is_named), "{troubles:?}");
    troubles_clear(&[&leader, &other, &behind]).await;
}

#[test]
fn a_follower_catches_up_by_log_at_the_speed_of_a_thin_link() {
    simulate(async { catches_up_at_the_speed_of_the_link(wan(), false).await });
}

#[test]
fn a_follower_catches_up_by_snapshot_at_the_speed_of_a_thin_link() {
    let log_limits = LogLimits { snapshot_bytes: 500_000, keep_entries: 5, ..LogLimits::default() };
    simulate(async { catches_up_at_the_speed_of_the_link(Setup { log_limits, ..wan() }, true).await });
}

#[test]
fn a_large_command_crosses_thin_links_once_and_causes_no_election() {
    simulate(async {
        let setup = wan();
        let [leader, one, two] = three(&setup).await;
        setup.network.shape(leader.node, one.node, THIN);
        setup.network.shape(leader.node, two.node, THIN);
        // Either takes longer than every timeout; the larger one needs 15 s of CPU time.
        let bytes = if std::env::var_os("SELVEDGE_LONG").is_some() { COMMAND_BYTES_MAX - 10_000 } else { 2 << 20 };
        undisturbed(&leader, &[&leader, &one, &two], write_bytes(&one, bytes)).await;
        for (from, to) in [(&one, &leader), (&leader, &one), (&leader, &two)] {
            assert!(setup.network.bytes(from.node, to.node) < bytes + bytes / 10);
        }
    });
}

#[test]
fn heartbeats_that_wait_in_a_routers_queue_cause_no_election() {
    simulate(async {
        let setup = wan();
        let [leader, one, two] = three(&setup).await;
        setup.network.shape(leader.node, one.node, BLOATED);
        setup.network.shape(leader.node, two.node, BLOATED);
        undisturbed(&leader, &[], write_bytes(&leader, 1 << 20)).await;
    });
}

#[test]
fn a_link_that_loses_large_packets_is_named_and_avoided() {
    simulate(async {
        let setup = wan();
        let [leader, other, behind] = three(&setup).await;
        setup.network.shape(leader.node, behind.node, Shape { packet_bytes_max: 1_400, ..Shape::FAST });
        write_users(&leader, 3).await;
        let position = leader.cluster.state().position();
        until("it gets them through the other one", || behind.cluster.state().position() >= position).await;
        let trouble = Trouble { node: leader.node, cause: Cause::LargePacketsLostTo(behind.node) };
        until("the link is named", || other.cluster.troubles().contains(&trouble)).await;
        setup.network.shape(leader.node, behind.node, Shape::FAST);
        troubles_clear(&[&leader, &other, &behind]).await;
    });
}

#[test]
fn a_leader_whose_large_packets_reach_nobody_is_replaced() {
    simulate(async {
        let setup = wan();
        let [leader, one, two] = three(&setup).await;
        for other in [&one, &two] {
            setup.network.shape(leader.node, other.node, Shape { packet_bytes_max: 1_400, ..Shape::FAST });
        }
        let write = tokio::time::timeout(Duration::from_secs(2), write_users(&leader, 3));
        assert!(write.await.is_err(), "no follower can get the entries");
        until("another broker leads", || one.cluster.leads() || two.cluster.leads()).await;
        one.create_token("after").await.unwrap();
    });
}

#[test]
fn survivors_that_are_650_ms_apart_keep_working_and_say_so() {
    simulate(async {
        let setup = wan();
        let [leader, one, two] = three(&setup).await;
        setup.network.shape(
            one.node,
            two.node,
            Shape { latency: Duration::from_millis(325), window: 1 << 20, ..Shape::FAST },
        );
        leader.cluster.stop().await;
        let survivors = [one, two];
        let stopped = Instant::now();
        let is_renewed = |it: &Broker| {
            let lease = it.cluster.lease();
            lease.open() && lease.left_ms() + stopped.elapsed().as_millis() as u64 > LEASE_MS_DEFAULT
        };
        until("both have new leases", || survivors.iter().all(is_renewed)).await;
        let [one, two] = &survivors;
        let write = async {
            for number in 0..10 {
                survivors[number % 2].create_token(&format!("token-{number}")).await.unwrap();
                sleep(Duration::from_secs(2)).await;
            }
        };
        let troubles = undisturbed(one, &[one, two], write).await;
        assert!(
            troubles.iter().any(|it| matches!(it.cause, Cause::LongRoundTrip(trip) if (650..700).contains(&trip.ms)))
        );
        for survivor in &survivors {
            let dead = survivor.cluster.status().members.into_iter().find(|it| it.node == leader.node).unwrap();
            assert!(dead.last_contact_ms > Some(LEASE_MS_DEFAULT) && dead.has_lease.is_none(), "{dead:?}");
        }
    });
}

#[test]
fn a_leader_that_reaches_only_one_of_four_followers_lets_them_elect_another() {
    simulate(async {
        let setup = wan();
        let mut brokers = setup.voters(5).await;
        let leader = brokers.remove(leader_of(&brokers).await);
        let gone = brokers.pop().unwrap();
        gone.cluster.stop().await;
        // The other two need the vote of the one that still hears the leader.
        brokers[1..].iter().for_each(|other| setup.network.sever(leader.node, other.node, true));
        until("another broker leads", || brokers.iter().any(|it| it.cluster.leads())).await;
    });
}

#[test]
fn a_slow_disk_loses_leadership_is_named_and_recovers_without_writes() {
    simulate(async {
        let setup = wan();
        let [slow, one, two] = three(&setup).await;
        setup.set_sync_time(slow.node, Duration::from_millis(400));
        for number in 0..5 {
            slow.create_token(&format!("token-{number}")).await.unwrap();
            sleep(Duration::from_millis(450)).await;
        }
        until("another broker leads", || one.cluster.leads() || two.cluster.leads()).await;
        assert!(slow.cluster.has_faster_disk(one.node) && !one.cluster.has_faster_disk(slow.node));
        assert_eq!(two.cluster.troubles(), [Trouble { node: slow.node, cause: Cause::SlowDiskMs(400) }]);
        setup.set_sync_time(slow.node, Duration::from_millis(1));
        troubles_clear(&[&slow, &one, &two]).await;
    });
}

#[test]
fn leases_and_the_leader_outlast_a_stall_of_every_disk() {
    for count in [1, 3] {
        simulate(async {
            let setup = wan();
            let brokers = if count == 3 { three(&setup).await.into() } else { setup.voters(1).await };
            until("all have leases", || brokers.iter().all(|it| it.cluster.lease().open())).await;
            brokers.iter().for_each(|it| setup.set_sync_time(it.node, Duration::from_secs(30)));
            let all = Vec::from_iter(&brokers);
            let stall = async {
                assert_eq!(brokers[0].create_token("during").await, Err(ProposeError::Unknown));
                assert!(
                    brokers.iter().all(|it| !brokers[0].cluster.has_faster_disk(it.node)),
                    "users have nowhere to go"
                );
                brokers.iter().for_each(|it| setup.set_sync_time(it.node, Duration::from_millis(1)));
                until("the write completes", || brokers.iter().all(|it| it.has_token("during"))).await;
            };
            let troubles = undisturbed(&brokers[0], &all, stall).await;
            assert!(brokers.iter().all(|it| troubles.iter().any(|trouble| trouble.node == it.node)), "{troubles:?}");
            troubles_clear(&all).await;
            brokers[0].create_token("after").await.unwrap();
        });
    }
}

#[test]
fn a_stalled_leader_hands_over_early_and_stops_late() {
    simulate(async {
        let setup = wan();
        let [stalled, one, two] = three(&setup).await;
        stalled.cluster.set_disk_stall_limit(Duration::from_secs(20));
        setup.set_sync_time(stalled.node, Duration::from_secs(100));
        let begun = Instant::now();
        one.create_token("during").await.unwrap();
        assert!(within(Duration::from_secs(3), || one.cluster.leads() || two.cluster.leads()).await);
        one.create_token("after").await.unwrap();
        assert_eq!(stalled.cluster.fatal().await.code(), "SE0112");
        assert_eq!(begun.elapsed().as_secs(), 20);
    });
}

#[test]
fn a_command_over_the_budget_never_enters_the_log_unless_it_revokes_or_was_applied_before() {
    simulate(async {
        let setup = wan();
        let [leader, follower, _] = &three(&setup).await;
        let propose = |name, key| follower.cluster.propose(follower.owner(), crate::brokers::token(name), key);
        let first = propose("first", Some([1; 32])).await.unwrap();
        setup.clock.set_cpu_per_reading(Duration::from_secs(8));
        let last_log = leader.cluster.status().last_log;
        for key in [None, Some([2; 32])] {
            let refused = propose("second", key).await.unwrap_err();
            assert!(matches!(&refused, ProposeError::Refused(it) if it.code == RejectedCode::Limit), "{refused}");
        }
        assert_eq!(leader.cluster.status().last_log, last_log);
        assert_eq!(propose("first", Some([1; 32])).await.unwrap(), first);
        let revoke = Body::RevokeToken(RevokeToken { id: first.ids[0] });
        follower.cluster.propose(follower.owner(), revoke, None).await.unwrap();

        let trouble = Trouble { node: follower.node, cause: Cause::RefusedSlowMs(8_000) };
        until("the leader knows", || leader.cluster.troubles() == [trouble]).await;
        assert!(within(3 * PATIENCE, || leader.cluster.troubles().is_empty()).await);
    });
}
