//! Disks that are wiped, restored from old copies, damaged, full, stalled or read-only: refused with a code, while the
//! others continue.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use selvedge_cluster::{Cluster, Error, Fatal, LogLimits, ProposeError};
use selvedge_domain::state::{Meta, StateHash, Table};
use selvedge_domain::{Asker, Body};
use selvedge_proto::peer as wire;
use selvedge_storage::DataDir;
use selvedge_storage::engine::mem::{Disk, Moment};
use selvedge_storage::engine::{Engine as _, Space, View as _};
use selvedge_storage::engine::{rocks::Rocks, segments::Segments};
use selvedge_storage::inspect::identity;
use selvedge_storage::log::{Log, LogId, Payload, Record};
use selvedge_storage::room::Room;
use tempfile::TempDir;

use crate::brokers::{Broker, PATIENCE, Setup, bind, leader_of, listen, released, token, until};
use crate::crash::{self, Host};
use crate::links::Links;
use crate::snapshot::{push_users, unite};

const STALL_LIMIT: Duration = Duration::from_secs(5);

async fn fatal(cluster: &Cluster) -> Fatal {
    tokio::time::timeout(PATIENCE, cluster.fatal()).await.expect("it must stop")
}

/// Checks that two of three continue.
async fn go_on(brokers: &[Broker], name: &str) {
    brokers[0].create_token(name).await.unwrap();
    until("both have it", || brokers.iter().all(|broker| broker.has_token(name))).await;
}

fn copy(from: &Path, to: &Path) {
    for part in ["log", "state"] {
        let _ = std::fs::remove_dir_all(to.join(part));
        if from.join(part).exists() {
            assert!(Command::new("cp").arg("-r").arg(from.join(part)).arg(to).status().unwrap().success());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_whose_disk_was_wiped_or_restored_from_an_old_copy_is_told_by_the_others_and_stops() {
    let setup = Setup::new();
    let mut brokers = setup.voters(3).await;
    let leader = leader_of(&brokers).await;
    let victim = brokers.remove((leader + 1) % 3);
    until("it has all", || victim.cluster.state().position() == brokers[0].cluster.state().position()).await;
    let victim = Down::new(victim).await;
    let (backup, empty) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    copy(victim.dir.path(), backup.path());
    let victim = victim.start(&setup).await;
    go_on(&brokers, "after the backup").await;
    until("it has it too", || victim.has_token("after the backup")).await;
    // The others know that it holds this once the next write is acknowledged.
    go_on(&brokers, "and more").await;
    until("it has that too", || victim.has_token("and more")).await;

    // Its directory is restored from an old copy.
    let victim = Down::new(victim).await;
    let newest = TempDir::new().unwrap();
    copy(victim.dir.path(), newest.path());
    copy(backup.path(), victim.dir.path());
    let victim = victim.start(&setup).await;
    let why = fatal(&victim.cluster).await;
    assert_eq!(why.code(), "SE0113", "{why}");
    go_on(&brokers, "without it").await;

    // Its databases are gone, its identity is not.
    let victim = Down::new(victim).await;
    copy(empty.path(), victim.dir.path());
    let victim = victim.start(&setup).await;
    let why = fatal(&victim.cluster).await;
    assert_eq!(why.code(), "SE0113", "{why}");
    assert!(!victim.has_token("without it"), "it received nothing");
    go_on(&brokers, "still without it").await;

    // The same after all the others have restarted: the leader has kept what it remembers. Another leader, elected
    // without it, would send the broker everything before anyone noticed a loss.
    let victim = Down::new(victim).await;
    let remembers = leader_of(&brokers).await;
    let mut restarted = Vec::new();
    for broker in brokers {
        restarted.push(broker.restart(&setup).await);
    }
    let leads = leader_of(&restarted).await;
    if leads != remembers {
        restarted[leads].cluster.hand_over(Some(restarted[remembers].cluster.node())).await.unwrap();
        until("it leads again", || restarted[remembers].cluster.leads()).await;
    }
    let victim = victim.start(&setup).await;
    let why = fatal(&victim.cluster).await;
    assert_eq!(why.code(), "SE0113", "{why}");

    // With its real data it is accepted.
    let victim = Down::new(victim).await;
    copy(newest.path(), victim.dir.path());
    let victim = victim.start(&setup).await;
    until("it has caught up", || victim.has_token("still without it")).await;
    go_on(&restarted, "with it").await;
    until("its copy counts as the original", || !identity(victim.dir.path()).unwrap().copied).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_are_all_restored_from_old_copies_stop_and_bring_nothing_back() {
    let setup = Setup::new();
    let down = stop_all(setup.voters(3).await).await;
    let copies = |of: &[Down]| -> Vec<TempDir> {
        let copied = of.iter().map(|broker| {
            let backup = TempDir::new().unwrap();
            copy(broker.dir.path(), backup.path());
            backup
        });
        copied.collect()
    };
    let old = copies(&down);
    let brokers = start_all(down, &setup).await;
    go_on(&brokers, "after the copies were made").await;
    let down = stop_all(brokers).await;
    let newest = copies(&down);

    // All brokers are restored from old copies: none of them remembers that anything is missing.
    old.iter().zip(&down).for_each(|(old, broker)| copy(old.path(), broker.dir.path()));
    let brokers = start_all(down, &setup).await;
    for broker in &brokers {
        let why = fatal(&broker.cluster).await;
        assert_eq!(why.code(), "SE0121", "{why}");
    }
    for broker in &brokers {
        assert!(!broker.cluster.leads() && broker.cluster.linearizable(Duration::from_secs(1)).await.is_err());
    }

    // An operator confirms that these copies are the newest.
    let down = stop_all(brokers).await;
    for (newest, broker) in newest.iter().zip(&down) {
        copy(newest.path(), broker.dir.path());
        std::fs::remove_file(broker.dir.path().join("original")).unwrap();
    }
    let brokers = start_all(down, &setup).await;
    go_on(&brokers, "with all of them").await;
    assert!(brokers.iter().all(|broker| broker.has_token("after the copies were made")));
}

async fn stop_all(brokers: Vec<Broker>) -> Vec<Down> {
    let mut down = Vec::new();
    for broker in brokers {
        down.push(Down::new(broker).await);
    }
    down
}

async fn start_all(down: Vec<Down>, setup: &Setup) -> Vec<Broker> {
    let mut brokers = Vec::new();
    for broker in down {
        brokers.push(broker.start(setup).await);
    }
    brokers
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_whose_state_can_no_longer_be_written_stops() {
    let (_setup, host) = crash::alone().await;
    host.broker.cluster.set_disk_stall_limit(STALL_LIMIT);
    let (let_write, held) = std::sync::mpsc::sync_channel::<()>(0);
    // Returns when the other side is dropped.
    host.state.set_trap(Moment::Before, &host.log, move |_| tokio::task::block_in_place(|| held.recv().is_ok()));
    let (cluster, owner) = (host.broker.cluster.clone(), host.broker.owner());
    let write = tokio::spawn(async move { cluster.propose(owner, token("never"), None).await });
    let why = fatal(&host.broker.cluster).await;
    assert!(why.code() == "SE0112" && why.to_string().contains("state"), "{why}");
    drop(let_write);
    let _ = write.await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_ends_before_its_log_begins_is_refused() {
    let mut setup = Setup::new();
    setup.log_limits = LogLimits { snapshot_bytes: 5_000, keep_entries: 2, ..LogLimits::default() };
    let broker = setup.first().await;
    let mut number = 0;
    while broker.cluster.status().purged.is_none() {
        broker.create_token(&format!("token-{number}")).await.unwrap();
        number += 1;
    }
    let broker = Down::new(broker).await;
    std::fs::remove_dir_all(broker.dir.path().join("state")).unwrap();
    let options = setup.options(broker.dir.path(), bind(&broker.address).await, None).await;
    let refused = Cluster::start(options).await.err().expect("what it lacks is not on this broker");
    let Error::Storage(refused) = refused else { panic!("{refused}") };
    assert_eq!(refused.code(), Some("SE0114"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_starts_however_much_it_has_to_reapply() {
    const ENTRIES: u64 = 70_000;
    let (setup, dir) = (Setup::new(), TempDir::new().unwrap());
    let path = DataDir::open(dir.path()).unwrap().log_path();
    let log = Log::open(Arc::new(Segments::open(&path).unwrap())).unwrap();
    let id = |index| LogId { term: 1, node: 99, index };
    let (tell, told) = std::sync::mpsc::sync_channel(1);
    log.save_committed(Some(id(ENTRIES - 1)));
    let records = (0..ENTRIES).map(|index| Record { id: id(index), payload: Payload::Blank });
    log.append(records.collect(), Box::new(move |result| tell.send(result).unwrap()));
    told.recv().unwrap().unwrap();
    drop(log);
    released(dir.path()).await;
    let broker = tokio::time::timeout(10 * PATIENCE, setup.start(dir)).await.expect("it starts");
    assert_eq!(broker.cluster.status().applied, Some(ENTRIES - 1));
}

/// A stopped broker that has released its directory.
struct Down {
    dir: TempDir,
    address: String,
}

impl Down {
    async fn new(broker: Broker) -> Self {
        let Broker { cluster, address, dir, .. } = broker;
        cluster.stop().await;
        drop(cluster);
        let free = || {
            let parts = (Segments::open(&dir.path().join("log")), Rocks::open_state(&dir.path().join("state")));
            parts.0.is_ok() && parts.1.is_ok()
        };
        until("nothing has the stores open", free).await;
        Self { dir, address }
    }

    async fn start(self, setup: &Setup) -> Broker {
        setup.start_at(self.dir, bind(&self.address).await, None).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_lost_the_end_of_its_log_elects_no_leader_that_lacks_it() {
    let mut setup = Setup::new();
    let links = Links::default();
    setup.links = Some(links.clone());
    let mut hosts = crash::three(&setup, &links).await;
    let leader = crash::leader_of(&hosts).await;
    // One broker is away while the other two write; then those two stop as well.
    let mut behind = hosts.remove((leader + 1) % 3);
    behind.broker.cluster.stop().await;
    let (ahead, suspect) = if hosts[0].broker.cluster.leads() { (0, 1) } else { (1, 0) };
    hosts[ahead].broker.create_token("acknowledged").await.unwrap();
    until("both have it", || hosts[suspect].broker.has_token("acknowledged")).await;
    for host in &hosts {
        host.broker.cluster.stop().await;
    }
    let last = hosts[suspect].broker.cluster.status().last_log.unwrap();
    let mut suspect = hosts.remove(suspect);
    let mut ahead = hosts.remove(0);
    suspect.log.corrupt(Space::Log, &last.to_be_bytes(), |value| value[20] ^= 1);

    behind = behind.restart(&setup).await;
    suspect = suspect.restart(&setup).await;
    // These two are a majority, but must not act as one: one of them lacks an acknowledged write, the other knows that
    // it may have acknowledged it. Many election timeouts pass.
    let begun = std::time::Instant::now();
    while begun.elapsed() < Duration::from_secs(4) {
        for host in [&behind, &suspect] {
            assert!(!host.broker.cluster.leads(), "a leader lacks an acknowledged write");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // All voters are present: the one that has the write leads.
    ahead = ahead.restart(&setup).await;
    for host in [&behind, &suspect, &ahead] {
        let state = host.broker.cluster.linearizable(PATIENCE).await.unwrap();
        assert!(crate::brokers::has_token(&state, "acknowledged"));
    }
    // The broker that lost the end of its log counts again.
    suspect.broker.create_token("later").await.unwrap();
    behind.broker.cluster.stop().await;
    ahead.broker.create_token("of two").await.unwrap();
    until("both have it", || suspect.broker.has_token("of two")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_state_differs_from_the_others_transfers_leadership_and_stops() {
    let mut setup = Setup::new();
    let links = Links::default();
    setup.links = Some(links.clone());
    let mut hosts = crash::three(&setup, &links).await;
    hosts[0].broker.create_token("kept").await.unwrap();
    until("all have it", || hosts.iter().all(|host| host.broker.has_token("kept"))).await;
    let leader = crash::leader_of(&hosts).await;
    let victim = hosts.remove((leader + 1) % 3);
    victim.broker.cluster.stop().await;
    change_row(&victim, true);
    let victim = victim.restart(&setup).await;
    until("it has what the others have", || {
        victim.broker.cluster.state().position() == hosts[0].broker.cluster.state().position()
    })
    .await;
    drop(hosts[0].broker.cluster.transfer_leader(&hosts[0].broker.owner(), Some(victim.broker.node)).await);
    let why = fatal(&victim.broker.cluster).await;
    assert_eq!(why.code(), "SE0102", "{why}");
    assert!(!victim.broker.cluster.leads(), "another broker leads before it stops");
    hosts[0].broker.create_token("without it").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rows_that_do_not_match_their_hash_are_detected_while_they_are_in_use() {
    let mut setup = Setup::new();
    let links = Links::default();
    setup.links = Some(links.clone());
    let mut hosts = crash::three(&setup, &links).await;
    hosts[0].broker.create_token("kept").await.unwrap();
    until("all have it", || hosts.iter().all(|host| host.broker.has_token("kept"))).await;
    let victim = hosts.remove(1);
    victim.broker.cluster.stop().await;
    change_row(&victim, false);
    let victim = victim.restart(&setup).await;
    let why = fatal(&victim.broker.cluster).await;
    assert_eq!(why.code(), "SE0114", "{why}");
}

/// Changes the row of the token `kept` behind the broker's back; its hash too, if the change is to look right.
fn change_row(host: &Host, with_hash: bool) {
    let (mut old, mut key) = (Vec::new(), Vec::new());
    {
        // Nothing is lost here: the broker was stopped cleanly.
        host.state.cut_power(usize::MAX);
        let engine = host.state.open().unwrap();
        let from = [Table::Token as u8];
        let mut find = |at: &[u8], value: &[u8]| {
            if value.windows(4).any(|part| part == b"kept") {
                (key, old) = (at.to_vec(), value.to_vec());
            }
            std::ops::ControlFlow::Continue(())
        };
        engine.iterate(Space::StateA, &from, Some(&[Table::Token as u8 + 1]), &mut find).unwrap();
        engine.sync().unwrap();
    }
    let at = old.windows(4).position(|part| part == b"kept").expect("the token exists");
    let mut new = old.clone();
    new[at..at + 4].copy_from_slice(b"lost");
    host.state.corrupt(Space::StateA, &key, |value| *value = new.clone());
    if with_hash {
        host.state.corrupt(Space::StateMeta, b"meta", |value| {
            let mut meta = wire::StateMeta::decode(&**value).unwrap();
            let mut domain = Meta::decode(&*meta.domain).unwrap();
            let mut hash = StateHash::from_bytes(&domain.state_hash).unwrap();
            hash.remove(key[0], &key[1..], &old);
            hash.add(key[0], &key[1..], &new);
            domain.state_hash = hash.to_array().to_vec();
            meta.domain = domain.encode_to_vec();
            *value = meta.encode_to_vec();
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_disk_stalls_transfers_leadership_and_stops_while_the_others_write() {
    let mut setup = Setup::new();
    let links = Links::default();
    setup.links = Some(links.clone());
    let mut hosts = crash::three(&setup, &links).await;
    let leader = crash::leader_of(&hosts).await;
    let victim = hosts.remove(leader);
    victim.broker.cluster.set_disk_stall_limit(STALL_LIMIT);
    let stall = victim.log.stall();
    // Something has to wait for the disk: a write that the others acknowledge.
    let (cluster, owner) = (hosts[0].broker.cluster.clone(), hosts[0].broker.owner());
    drop(cluster.propose(owner, crate::brokers::token("during"), None).await);
    until("another broker leads", || hosts.iter().any(|host| host.broker.cluster.leads())).await;
    hosts[1].broker.create_token("after").await.unwrap();
    let why = fatal(&victim.broker.cluster).await;
    assert_eq!(why.code(), "SE0112", "{why}");
    drop(stall);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_disk_stops_a_broker_even_if_it_blocks_rafts_only_thread() {
    let setup = Setup::new();
    let (dir, log, state) = (TempDir::new().unwrap(), Disk::new(), Disk::new());
    let mut options = setup.options(dir.path(), listen(), None).await;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let raft = runtime.handle().clone();
    options.runtime = Some(raft.clone());
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let thread = std::thread::spawn(move || runtime.block_on(ended).unwrap_err());
    let engines = (Arc::new(log.open().unwrap()), Arc::new(state.open().unwrap()));
    let cluster = Cluster::start_on(options, engines.0, engines.1).await.unwrap();
    cluster.initialize(crate::brokers::init(setup.cluster_id)).await.unwrap();

    cluster.set_disk_stall_limit(STALL_LIMIT);
    let stall = log.stall();
    let (before, writer) = (cluster.status().last_log, cluster.clone());
    let write = tokio::spawn(async move { writer.propose(Asker::BROKER, Body::Tick(()), None).await });
    until("a write waits for the disk", || cluster.status().last_log != before).await;
    let (go_on, wait) = std::sync::mpsc::sync_channel::<()>(1);
    raft.spawn(async move { wait.recv().unwrap_err() });
    let why = fatal(&cluster).await;
    assert_eq!(why.code(), "SE0112", "{why}");

    drop(stall);
    drop(go_on);
    write.abort();
    cluster.stop().await;
    drop(end);
    thread.join().unwrap();
}

/// A tmpfs that is unmounted with its directory.
struct Tmpfs(TempDir);

impl Tmpfs {
    fn new(megabytes: u32) -> Self {
        let dir = TempDir::new().unwrap();
        let size = format!("size={megabytes}m,mode=0700");
        let is_mounted = mount(&["-t", "tmpfs", "-o", &size, "tmpfs"], dir.path());
        assert!(is_mounted, "cannot mount a tmpfs: run this test as root");
        Self(dir)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn filler(&self) -> PathBuf {
        self.path().join("filler")
    }

    /// Fills it until only this many bytes are left.
    fn fill(&self, left: u64) {
        let file = std::fs::File::options().write(true).create(true).truncate(false).open(self.filler()).unwrap();
        loop {
            let usage = selvedge_storage::room::Usage::of(self.path()).unwrap();
            let bytes = file.metadata().unwrap().len() + usage.free_bytes.saturating_sub(left);
            match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
                // A broker has written in the meantime.
                Err(rustix::io::Errno::NOSPC) => {}
                done => return done.unwrap(),
            }
        }
    }

    fn free(&self) {
        std::fs::remove_file(self.filler()).unwrap();
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Lazily: a broker may still be releasing it.
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

fn mount(args: &[&str], at: &Path) -> bool {
    Command::new("mount")
        .args(args)
        .arg(at)
        .stderr(std::process::Stdio::null())
        .status()
        .is_ok_and(|done| done.success())
}

/// Three voters, each on a small disk of its own.
async fn small_disks(setup: &Setup, megabytes: u32) -> (Vec<Broker>, Vec<Tmpfs>) {
    let disks: Vec<Tmpfs> = (0..3).map(|_| Tmpfs::new(megabytes)).collect();
    let mut brokers = Vec::new();
    for disk in &disks {
        let dir = tempfile::Builder::new().prefix("broker").tempdir_in(disk.path()).unwrap();
        brokers.push(setup.start(dir).await);
    }
    unite(setup, &brokers).await;
    (brokers, disks)
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disks_refuse_writes_with_a_code_until_there_is_room_and_lose_nothing() {
    let setup = Setup { watches_disk_usage: true, ..Setup::new() };
    // On each disk, the space that the databases reserve for their logs takes up a third.
    let (mut brokers, disks) = small_disks(&setup, 512).await;
    let nearly_full = 5 << 20;
    brokers[0].create_token("before").await.unwrap();

    // The leader's disk is nearly full: another broker leads, and writes continue.
    let leader = leader_of(&brokers).await;
    disks[leader].fill(nearly_full);
    until("a broker with room leads", || {
        brokers.iter().enumerate().any(|(at, broker)| at != leader && broker.cluster.leads())
    })
    .await;
    brokers[leader].create_token("through the full one").await.unwrap();

    // All disks are nearly full: nothing can be written, everything can be read, and once there is room again, no
    // restart is needed.
    disks.iter().enumerate().filter(|(at, _)| *at != leader).for_each(|(_, disk)| disk.fill(nearly_full));
    let begun = std::time::Instant::now();
    let mut number = 0;
    loop {
        number += 1;
        match brokers[0].create_token(&format!("filling {number}")).await {
            Err(ProposeError::NoRoom) => break,
            other => assert!(begun.elapsed() < PATIENCE, "writes are not refused: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for broker in &brokers {
        let state = broker.cluster.linearizable(PATIENCE).await.unwrap();
        assert!(crate::brokers::has_token(&state, "through the full one"));
        assert!(!crate::brokers::has_token(&state, &format!("filling {number}")), "a refused write is not applied");
    }
    disks.iter().for_each(Tmpfs::free);
    let begun = std::time::Instant::now();
    while let Err(error) = brokers[0].create_token("with room").await {
        assert!(begun.elapsed() < PATIENCE, "{error}");
    }

    // A follower's disk is completely full: it stops with a code, releases its ballast, and returns once there is room.
    let leader = leader_of(&brokers).await;
    let victim = (leader + 1) % 3;
    let ballast = brokers[victim].dir.path().join("ballast");
    assert!(ballast.exists());
    disks[victim].fill(0);
    let mut pushed = 0;
    let mut round = 0;
    let why = loop {
        pushed += push_users(&brokers[leader], &format!("people-{round}"), 200).await;
        round += 1;
        match tokio::time::timeout(Duration::from_millis(100), brokers[victim].cluster.fatal()).await {
            Ok(why) => break why,
            Err(_) => assert!(round < 12, "the full disk took {pushed} more users"),
        }
        if round == 3 {
            // Uses up what the database had reserved, too.
            disks[victim].fill(0);
        }
    };
    assert_eq!(why.code(), "SE0111", "{why}");
    assert!(!ballast.exists(), "the ballast was released");
    let broker = brokers.remove(victim);
    go_on(&brokers, "without it").await;
    broker.cluster.stop().await;
    disks[victim].free();
    let back = broker.restart(&setup).await;
    until("it has caught up", || back.has_token("without it")).await;
    assert_eq!(back.cluster.state().rows::<selvedge_domain::rows::User>().count(), pushed);
    assert!(ballast.exists(), "the ballast is back");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_disk_is_refused_with_a_code_and_nothing_is_half_done() {
    let setup = Setup { watches_disk_usage: true, ..Setup::new() };
    // On each disk, the space that the databases reserve for their logs takes up a third.
    let (mut brokers, disks) = small_disks(&setup, 512).await;
    let leader = leader_of(&brokers).await;
    let victim = (leader + 1) % 3;
    let broker = brokers.remove(victim);
    broker.cluster.stop().await;
    let Broker { cluster, address, dir, .. } = broker;
    drop(cluster);
    // Possible once nothing is open for writing.
    let read_only = ["-o", "remount,ro"];
    until("it can be mounted read-only", || mount(&read_only, disks[victim].path())).await;
    let refused = DataDir::open(dir.path()).err().expect("nothing can be written");
    assert_eq!(refused.code(), Some("SE0115"), "{refused}");
    let is_read_only = || Room::new(&[dir.path()], 0).unwrap().is_read_only();
    assert!(is_read_only(), "a running broker reports it too");
    go_on(&brokers, "without it").await;
    assert!(mount(&["-o", "remount,rw"], disks[victim].path()));
    assert!(!is_read_only());
    let back = setup.start_at(dir, bind(&address).await, None).await;
    until("it has caught up", || back.has_token("without it")).await;
}
