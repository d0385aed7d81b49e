//! Kills, partitions and membership changes, all while clients write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use selvedge_storage::engine::mem::Moment;

use crate::brokers::{PATIENCE, Setup, lead, seed, until};
use crate::crash::{self, Host, Writer, check};
use crate::links::Links;
use crate::process::{Process, Processes};

/// How often processes are killed.
const ROUNDS: u64 = 2;
const ROUNDS_LONG: u64 = 30;

fn rounds() -> u64 {
    if std::env::var_os("SELVEDGE_LONG").is_some() { ROUNDS_LONG } else { ROUNDS }
}

/// A number below `end`, different in each round.
fn below(round: u64, end: u64) -> u64 {
    let seed = seed() ^ (round + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    ((seed ^ (seed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 33) % end.max(1)
}

// SIGKILL of the leader's process, which restarts a while later.
#[test]
fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let mut cluster = Processes::new();
    let mut brokers = cluster.voters(3);
    for round in 0..rounds() {
        let leader = cluster.leader(&brokers);
        let killed = brokers.remove(leader);
        let place = killed.place;
        killed.kill();
        // The two that are left write through another leader.
        cluster.work(&mut brokers, 3);
        std::thread::sleep(Duration::from_millis(below(round, 3_000)));
        let mut back = cluster.start(place, &Processes::this_build());
        back.ready();
        brokers.insert(leader, back);
        cluster.work(&mut brokers, 3);
    }
    cluster.check(brokers);
}

// SIGKILL of all processes at once, which restart in a different order each time.
#[test]
fn brokers_that_are_all_killed_at_once_restart_in_any_order_with_everything_acknowledged() {
    let mut cluster = Processes::new();
    let mut brokers = cluster.voters(3);
    for round in 0..rounds() {
        cluster.work(&mut brokers, 3);
        std::thread::sleep(Duration::from_millis(below(round, 200)));
        let mut places: Vec<usize> = brokers.iter().map(|broker| broker.place).collect();
        brokers.into_iter().for_each(Process::kill);
        places.rotate_left(below(round, 3) as usize);
        if round % 2 == 1 {
            places.swap(0, 1);
        }
        brokers = places.into_iter().map(|place| cluster.start(place, &Processes::this_build())).collect();
        brokers.iter_mut().for_each(Process::ready);
    }
    cluster.work(&mut brokers, 3);
    cluster.check(brokers);
}

/// Cuts off the leader and the brokers after it, `count` in all, from the others. Returns the leader's place, and the
/// brokers on its side.
async fn part_leader(setup: &Setup, links: &Links, hosts: &[Host], count: usize) -> (usize, Vec<(usize, u64)>) {
    loop {
        let leader = crash::leader_of(hosts).await;
        let nodes = (0..count).map(|at| hosts[(leader + at) % hosts.len()].broker.node);
        let side: Vec<_> = nodes.map(|node| (setup.place(node), node)).collect();
        links.part(&side, true);
        // Another broker may lead by now. One that led when it was cut off goes on believing that it does.
        if hosts[leader].broker.cluster.leads() {
            return (leader, side);
        }
        links.part(&side, false);
    }
}

// The leader is on the smaller side, with three voters and with five.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_on_the_smaller_side_of_a_partition_answers_nothing_and_forwards_nothing_beyond_its_lease() {
    for count in [3, 5] {
        let mut setup = Setup::new();
        let links = Links::default();
        setup.links = Some(links.clone());
        let hosts = crash::voters(&setup, &links, count).await;
        let writer = Writer::default();
        let writers = writer.start(&hosts, 4);
        until("all hold a lease", || hosts.iter().all(|host| host.broker.cluster.lease().open())).await;
        let (leader, side) = part_leader(&setup, &links, &hosts, count / 2).await;
        let small: Vec<&Host> = (0..count / 2).map(|at| &hosts[(leader + at) % count]).collect();
        let large: Vec<&Host> = (count / 2..count).map(|at| &hosts[(leader + at) % count]).collect();
        let term = small[0].broker.cluster.status().term;
        small.iter().for_each(|host| writer.remove(host.broker.node));

        // The larger side elects a leader and writes; the smaller one does not learn of it.
        until("another broker leads", || large.iter().any(|host| host.broker.cluster.leads())).await;
        large[0].broker.create_token("during").await.unwrap();
        let revoked = large[0].broker.cluster.state().position();
        assert!(large[0].broker.cluster.status().term > term);
        for host in &small {
            assert!(!host.broker.has_token("during"), "it is cut off from the others");
            let read = host.broker.cluster.linearizable(Duration::from_millis(300)).await;
            assert!(read.is_err(), "its state may be old");
        }
        // A change counts as enforced only once the brokers that cannot have heard of it no longer forward anything.
        let enforced = large[0].broker.cluster.enforced(revoked, PATIENCE).await;
        assert!(enforced.complete, "{enforced:?}");
        for host in &small {
            assert!(!host.broker.cluster.lease().open(), "it holds a lease after the change counts as enforced");
        }
        let written = writer.acknowledged();
        until("writes continue", || writer.acknowledged() > written + 20).await;

        links.part(&side, false);
        for host in &small {
            until("it follows again", || host.broker.has_token("during")).await;
            writer.add(&host.broker);
        }
        let written = writer.acknowledged();
        until("writes continue", || writer.acknowledged() > written + 20).await;
        writer.stop(writers).await;
        check(&hosts, &writer).await;
        until("all hold a lease again", || hosts.iter().all(|host| host.broker.cluster.lease().open())).await;
    }
}

fn voters(host: &Host) -> usize {
    let status = host.broker.cluster.status();
    if status.joint { 0 } else { status.members.iter().filter(|member| member.voter).count() }
}

async fn all_know(hosts: &[Host], count: usize) {
    until("all know the voters", || hosts.iter().all(|host| voters(host) == count)).await;
}

// Add, promote and remove brokers, remove the leader and replace a dead broker, while leaders lose power halfway
// and are cut off.
#[tokio::test(flavor = "multi_thread")]
async fn the_membership_changes_while_leaders_die_and_are_cut_off_and_nothing_acknowledged_is_lost() {
    let mut setup = Setup::new();
    let links = Links::default();
    setup.links = Some(links.clone());
    let mut hosts = crash::voters(&setup, &links, 3).await;
    let writer = Writer::default();
    let writers = writer.start(&hosts, 2);

    // A fourth broker: the leader loses power as it applies the first half of the change.
    let fourth = Host::new(&setup, &links, &hosts).await;
    crash::join(&hosts[0].broker, &fourth.broker).await;
    hosts.push(fourth);
    let (asked, owner, node) = (hosts[3].broker.cluster.clone(), hosts[3].broker.owner(), hosts[3].broker.node);
    let is_sprung = Arc::new(AtomicBool::new(false));
    for host in &hosts[..3] {
        // Whichever broker leads by then, and only one.
        let (cluster, is_sprung) = (host.broker.cluster.clone(), is_sprung.clone());
        host.state.set_trap(Moment::Before, &host.log, move |step| {
            crash::votes_then(step, node) && cluster.leads() && !is_sprung.swap(true, Ordering::SeqCst)
        });
    }
    let promoting = tokio::spawn(async move { asked.promote(&owner, node).await });
    let without_power = || hosts[..3].iter().position(|host| !host.state.has_trap());
    until("the leader has lost power", || without_power().is_some()).await;
    let leader = without_power().expect("awaited above");
    hosts[..3].iter().for_each(|host| host.state.clear_trap());
    writer.remove(hosts[leader].broker.node);
    promoting.await.unwrap().unwrap();
    let host = hosts.remove(leader).restart(&setup).await;
    writer.add(&host.broker);
    hosts.insert(leader, host);
    all_know(&hosts, 4).await;

    // A fifth broker: the leader is cut off in the meantime.
    let fifth = Host::new(&setup, &links, &hosts).await;
    crash::join(&hosts[0].broker, &fifth.broker).await;
    hosts.push(fifth);
    let (leader, side) = part_leader(&setup, &links, &hosts, 1).await;
    writer.remove(hosts[leader].broker.node);
    let asked = &hosts[(leader + 1) % 4].broker;
    asked.cluster.promote(&asked.owner(), hosts[4].broker.node).await.unwrap();
    assert_ne!(voters(&hosts[leader]), 5, "it is cut off");
    links.part(&side, false);
    writer.add(&hosts[leader].broker);
    all_know(&hosts, 5).await;

    // The leader itself is permanently removed.
    let leader = crash::leader_of(&hosts).await;
    let gone = hosts.remove(leader);
    writer.remove(gone.broker.node);
    hosts[0].broker.remove(gone.broker.node).await;
    let ended = tokio::time::timeout(PATIENCE, gone.broker.cluster.fatal()).await.expect("it is told, and stops");
    assert_eq!(ended.code(), "SE0104");
    all_know(&hosts, 4).await;

    // One broker dies for good, and a new one takes its place.
    let dead = hosts.pop().expect("four are left");
    writer.remove(dead.broker.node);
    dead.broker.cluster.stop().await;
    crash::leader_of(&hosts).await;
    let new = Host::new(&setup, &links, &hosts).await;
    crash::join(&hosts[0].broker, &new.broker).await;
    hosts[0].broker.cluster.promote(&hosts[0].broker.owner(), new.broker.node).await.unwrap();
    hosts[0].broker.remove(dead.broker.node).await;
    hosts.push(new);
    all_know(&hosts, 4).await;

    // Back to three.
    let last = hosts.remove(0);
    writer.remove(last.broker.node);
    if last.broker.cluster.leads() {
        lead(&hosts[0].broker, &hosts[1].broker).await;
    }
    hosts[0].broker.remove(last.broker.node).await;
    all_know(&hosts, 3).await;

    let written = writer.acknowledged();
    until("writes continue", || writer.acknowledged() > written + 20).await;
    writer.stop(writers).await;
    check(&hosts, &writer).await;
}
