//! Snapshots: saved, sent, interrupted, installed; and a log that is purged all the time.

use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::join_all;
use selvedge_cluster::{Error, LogLimits, SnapshotHead};
use selvedge_domain::command::{PutDirectory, RevokeToken, UserFields};
use selvedge_domain::{Actor, Asker, Body, Credential};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::brokers::{Broker, PATIENCE, Setup, init, leader_of, token, until, within};
use crate::crash::{self, Host};
use crate::links::Links;

#[tokio::test(flavor = "multi_thread")]
async fn a_saved_snapshot_describes_its_content_and_a_modified_one_is_refused() {
    let broker = Setup::new().first().await;
    broker.create_token("kept").await.unwrap();
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("state.snapshot");
    let saved = broker.cluster.save_snapshot(path.clone()).await.unwrap();
    let status = broker.cluster.status();
    assert_eq!((saved.position, &saved.state_hash), (status.position, &status.state_hash));
    assert_eq!((saved.index, &saved.voters), (status.applied.unwrap(), &vec![broker.node]));
    assert_eq!((saved.cluster_id.as_str(), saved.bytes > 0), (status.cluster_id.as_str(), true));
    assert_eq!(SnapshotHead::read(&path).unwrap(), saved);
    assert_eq!(names(dir.path()), ["state.snapshot"], "no other file is left");

    match broker.cluster.save_snapshot(path.clone()).await {
        Err(Error::State(error)) => assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists),
        other => panic!("{other:?}"),
    }
    let bytes = std::fs::read(&path).unwrap();
    for at in (0..bytes.len()).step_by(bytes.len() / 50) {
        let mut changed = bytes.clone();
        changed[at] ^= 1;
        std::fs::write(&path, &changed).unwrap();
        assert!(SnapshotHead::read(&path).is_err(), "byte {at}");
    }
}

fn names(dir: &Path) -> Vec<String> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// Bytes of one user's attributes.
const USER_BYTES: usize = 60_000;
/// Enough users for a snapshot of many chunks.
const USERS: usize = 400;

/// Three voters that reach each other only through links.
async fn linked(setup: &mut Setup) -> (Vec<Broker>, Links) {
    let links = Links::default();
    setup.links = Some(links.clone());
    let mut brokers = Vec::new();
    for _ in 0..3 {
        brokers.push(setup.start(TempDir::new().unwrap()).await);
    }
    for (from, broker) in brokers.iter().enumerate() {
        for other in brokers.iter().filter(|other| other.node != broker.node) {
            links.add(from, other.node, &other.address).await;
        }
    }
    unite(setup, &brokers).await;
    (brokers, links)
}

/// Forms a cluster of voters from brokers that have started.
pub async fn unite(setup: &Setup, brokers: &[Broker]) {
    let first = &brokers[0];
    first.cluster.initialize(init(setup.cluster_id)).await.unwrap();
    first.register().await;
    for next in &brokers[1..] {
        first.enrol(next).await;
        next.cluster.join(std::slice::from_ref(&first.address), &next.address).await.unwrap();
        next.register().await;
        first.cluster.promote(&first.owner(), next.node).await.unwrap();
    }
}

/// Creates users with so many attributes that the state grows; returns how many were accepted before one was refused.
pub async fn push_users(broker: &Broker, directory: &str, count: usize) -> usize {
    let credential = Credential::new(directory);
    let put =
        Body::PutDirectory(PutDirectory { name: directory.to_owned(), token_sha256: credential.sha256().to_vec() });
    let Ok(done) = broker.cluster.propose(broker.owner(), put, None).await else { return 0 };
    let asker = Asker::holder(Actor::directory(done.ids[0], 1), credential);
    let mut taken = 0;
    while taken < count {
        let round = (taken..count.min(taken + 32)).map(|number| {
            let user = UserFields {
                user_name: format!("{directory}-{number}"),
                external_id: String::new(),
                display_name: String::new(),
                active: true,
                attributes: format!(
                    "{{\"title\":\"{}\"}}",
                    crate::common::padded::random_text(number as u64, USER_BYTES)
                ),
            };
            broker.cluster.propose(asker.clone(), Body::CreateUser(user), None)
        });
        let done = join_all(round).await;
        taken += done.iter().filter(|done| done.is_ok()).count();
        if done.iter().any(Result::is_err) {
            return taken;
        }
    }
    taken
}

/// Waits until brokers have purged more of their logs than another one has.
async fn cut_beyond(brokers: &[&Broker], last_log: Option<u64>) {
    let begun = Instant::now();
    let mut number = 0;
    while brokers.iter().any(|broker| broker.cluster.status().purged <= last_log) {
        assert!(begun.elapsed() < PATIENCE, "the logs are not purged");
        // The log must grow to be purged.
        let name = format!("cut-{}-{number}", last_log.unwrap_or(0));
        brokers[0].create_token(&name).await.unwrap();
        // A refused command fills the log but not the state.
        brokers[0].create_token(&"x".repeat(4_000)).await.unwrap_err();
        tokio::time::sleep(Duration::from_millis(100)).await;
        number += 1;
    }
}

/// Waits until a broker has received this percentage of a snapshot. The end is slowed down, or it would be over before
/// anyone looks.
async fn received(broker: &Broker, links: &Links, percent: usize) {
    let dir = broker.dir.path().join("snapshots");
    let has = |percent: usize| {
        let files = std::fs::read_dir(&dir).into_iter().flatten().flatten();
        let bytes = (USERS * USER_BYTES * percent / 100) as u64;
        files.filter_map(|file| file.metadata().ok()).any(|file| file.is_file() && file.len() >= bytes)
    };
    links.slow(broker.node, Duration::from_millis(4));
    if percent > 90 {
        until("the end is near", || has(90)).await;
        links.slow(broker.node, Duration::from_millis(50));
        // A complete snapshot is installed and removed at once, so the last hundredth has to outlast any pause in which
        // a busy machine does not get to look.
        until("the end is very near", || has(97)).await;
        links.slow(broker.node, Duration::from_secs(1));
    }
    until("the snapshot has got that far", || has(percent)).await;
}

/// Where the transfer of a snapshot is interrupted, percent.
const PARTS: [usize; 3] = [10, 50, 99];

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_sent_again_if_either_end_dies_and_so_is_the_next_one() {
    let (mut setup, links) = (Setup::new(), Links::default());
    setup.log_limits = LogLimits { snapshot_bytes: 20_000, keep_entries: 2, ..LogLimits::default() };
    setup.links = Some(links.clone());
    let mut hosts = crash::three(&setup, &links).await;
    let leader = crash::leader_of(&hosts).await;
    let away = hosts.remove((leader + 1) % 3);
    away.broker.cluster.stop().await;
    let missed = away.broker.cluster.status().last_log;
    assert_eq!(push_users(&hosts[0].broker, "people", USERS).await, USERS);
    // A snapshot from before the last user would be complete too early.
    cut_beyond(&brokers_of(&hosts), hosts[0].broker.cluster.status().last_log).await;

    let (from, to) = ([0, 1].map(|host: usize| setup.place(hosts[host].broker.node)), away.broker.node);
    let made = || from.map(|from| links.connections(from, to));
    let before = made();
    let has_three = || made().iter().zip(before).any(|(made, before)| *made >= before + 3);
    let mut away = away.restart(&setup).await;
    for percent in PARTS {
        received(&away.broker, &links, percent).await;
        if percent == PARTS[0] {
            // The snapshot takes long enough for each of them to be needed meanwhile.
            links.slow(to, Duration::from_secs(1));
            until("Raft, control and snapshots have connections of their own", has_three).await;
        }
        assert_eq!(away.broker.cluster.status().last_log, missed, "nothing is installed before it is complete");
        away = away.kill(&setup).await;
    }
    for percent in PARTS {
        received(&away.broker, &links, percent).await;
        assert_eq!(away.broker.cluster.status().last_log, missed, "nothing is installed before it is complete");
        // Another broker may lead, and send the snapshot again, before the dead one is back.
        links.slow(to, Duration::from_secs(1));
        let leader = crash::leader_of(&hosts).await;
        let sender = hosts.remove(leader).kill(&setup).await;
        hosts.push(sender);
    }
    links.slow(away.broker.node, Duration::ZERO);
    let position = |host: &Host| host.broker.cluster.state().position();
    until("it has what it missed", || position(&away) == position(&hosts[0])).await;
    assert_eq!(away.broker.cluster.state().state_hash(), hosts[0].broker.cluster.state().state_hash());

    // And another one right after it.
    away.broker.cluster.stop().await;
    let missed = away.broker.cluster.status().last_log;
    cut_beyond(&brokers_of(&hosts), missed).await;
    hosts.push(away.restart(&setup).await);
    hosts[0].broker.create_token("after all").await.unwrap();
    until("all have the same", || hosts.iter().all(|host| position(host) == position(&hosts[0]))).await;
    for host in &hosts {
        let state = host.broker.cluster.linearizable(PATIENCE).await.unwrap();
        assert!(state.adds_up() && crate::brokers::has_token(&state, "after all"));
        assert_eq!(state.rows::<selvedge_domain::rows::User>().count(), USERS);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_gets_through_a_link_of_256_kilobits_per_second() {
    let mut setup = Setup::new();
    setup.log_limits = LogLimits { snapshot_bytes: 20_000, keep_entries: 2, ..LogLimits::default() };
    let (brokers, links) = linked(&mut setup).await;
    let at = (leader_of(&brokers).await + 1) % 3;
    let (away, others) = (&brokers[at], [&brokers[(at + 1) % 3], &brokers[(at + 2) % 3]]);
    links.cut(at, away.node, true);
    assert_eq!(push_users(others[0], "people", 10).await, 10);
    cut_beyond(&others, others[0].cluster.status().last_log).await;
    links.slow(away.node, Duration::from_secs(2));
    links.cut(at, away.node, false);
    let has_all = || away.cluster.state().rows::<selvedge_domain::rows::User>().count() == 10;
    // It takes 20 s, and starts over if the leader changes.
    assert!(within(4 * PATIENCE, has_all).await, "it has what it missed");
    others[0].create_token("meanwhile").await.unwrap();
    until("it follows", || crate::brokers::has_token(&away.cluster.state(), "meanwhile")).await;
}

fn brokers_of(hosts: &[Host]) -> Vec<&Broker> {
    hosts.iter().map(|host| &host.broker).collect()
}

/// How long writes run, normally and in a long run.
const SUSTAINED: Duration = Duration::from_secs(4);
const SUSTAINED_LONG: Duration = Duration::from_secs(600);
/// More writes than fill the log to twice its limit, at which a broker purges it even out of turn.
const WRITES_PER_PURGE_MAX: u64 = 1_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_logs_are_constantly_purged_and_whose_followers_come_and_go_still_commits() {
    let time = if std::env::var_os("SELVEDGE_LONG").is_some() { SUSTAINED_LONG } else { SUSTAINED };
    let mut setup = Setup::new();
    setup.log_limits = LogLimits { snapshot_bytes: 50_000, keep_entries: 5, ..LogLimits::default() };
    let (brokers, links) = linked(&mut setup).await;
    let stop = CancellationToken::new();
    let writers: Vec<_> = (0..6)
        .map(|writer| {
            let (cluster, owner) = (brokers[writer % 3].cluster.clone(), brokers[0].owner());
            let stop = stop.clone();
            tokio::spawn(async move {
                let mut made = 0_u64;
                // Each attempt has a new name: one whose outcome is unknown may have taken its name.
                for attempt in (0_u64..).take_while(|_| !stop.is_cancelled()) {
                    // One token, created and revoked: much is written, little is kept.
                    let Ok(done) = cluster.propose(owner.clone(), token(&format!("w{writer}-{attempt}")), None).await
                    else {
                        continue;
                    };
                    let revoke = Body::RevokeToken(RevokeToken { id: done.ids[0] });
                    drop(cluster.propose(owner.clone(), revoke, None).await);
                    made += 1;
                }
                made
            })
        })
        .collect();
    let begun = Instant::now();
    let mut isolated = 0;
    while begun.elapsed() < time {
        let leader = leader_of(&brokers).await;
        let (at, here) = ((leader + 1 + isolated % 2) % 3, leader);
        links.cut(at, brokers[at].node, true);
        let missed = brokers[at].cluster.status().last_log;
        let has_purged = || brokers[here].cluster.status().purged > missed;
        // The log is purged by size, and filling it takes as long as the machine needs: each write has its own deadline.
        let written = || brokers[here].cluster.state().position().seq;
        for seq in written()..written() + WRITES_PER_PURGE_MAX {
            until("writes continue", || written() > seq || has_purged()).await;
        }
        until("the others have purged what it misses", has_purged).await;
        links.cut(at, brokers[at].node, false);
        let target = brokers[here].cluster.state().position();
        until("it has caught up", || brokers[at].cluster.state().position() >= target).await;
        isolated += 1;
    }
    stop.cancel();
    let mut made = 0;
    for writer in writers {
        made += writer.await.unwrap();
    }
    println!("{made} writes, {isolated} followers isolated until they needed a snapshot");
    assert!(made > 100 * isolated as u64 && isolated > 0, "writes continue between the interruptions");
    brokers[0].create_token("still here").await.unwrap();
    for broker in &brokers {
        let state = broker.cluster.linearizable(PATIENCE).await.unwrap();
        assert!(state.adds_up() && crate::brokers::has_token(&state, "still here"));
    }
}
