//! A large organisation: memory per user, and how long a broker takes to restart and to save the state.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use selvedge_benches::machine::{Moment, cpu_seconds, rss_bytes};
use selvedge_domain::command::{ChangeGroup, Enrol, GroupFields};
use selvedge_domain::rows::EnrolKind;
use selvedge_domain::{Actor, Body, Id};
use selvedge_e2e::text;
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::Findings;
use crate::brokers::{Asker, BROKERS, Brokers, Client, OUTSTANDING_MAX};
use crate::load::answered;
use crate::scim::{self, Groups};

/// Number of groups, segments and connectors for a million users.
const GROUPS: usize = 100_000;
const SEGMENTS: usize = 20_000;
const CONNECTORS: usize = 10_000;
/// Members per command.
const MEMBERS_PER_COMMAND: usize = 5_000;
/// Maximum number of members in the commands in flight.
const MEMBERS_UNDER_WAY_MAX: usize = 15_000;
/// Segments per `apply`.
const SEGMENTS_PER_APPLY: usize = 5_000;
/// Memory has settled if it changes by less than this, or than 1 %, within [`SETTLED_AFTER`].
const SETTLED_BYTES: u64 = 2 << 20;
const SETTLED_AFTER: Duration = Duration::from_secs(10);
const SETTLED_WITHIN: Duration = Duration::from_secs(60);
const RESTART_LIMIT: Duration = Duration::from_secs(600);
/// Number of users compared on every broker.
const COMPARED: usize = 200;
const BYTES_PER_USER_AIM: f64 = 1_536.0;
const RESTART_AIM_S: f64 = 10.0;

pub fn run(bin: &Path, runtime: &Runtime, users: usize, seed: u64, findings: &mut Findings) -> anyhow::Result<()> {
    let part = |of: usize| (of * users / 1_000_000).max(1);
    let groups = Groups::new(seed, users, part(GROUPS).max(2));
    println!(
        "scale: {users} users of {} bytes of SCIM JSON in {} groups with {} memberships, {} segments, {} connectors, seed {seed}",
        scim::USER_BYTES,
        groups.sizes.len(),
        groups.memberships(),
        part(SEGMENTS),
        part(CONNECTORS)
    );
    let mut ours = Brokers::start(bin, "lan")?;
    let client = Arc::new(runtime.block_on(ours.client())?);
    let empty = settled_memory(&ours)?;
    let begun = Moment::now();
    // First, because the command line gives up on brokers that are still catching up with a bulk load.
    apply_segments(&ours, part(SEGMENTS))?;
    enrol_connectors(&ours, runtime, &client, part(CONNECTORS))?;
    let ids = Arc::new(runtime.block_on(load_users(&client, users, seed))?);
    runtime.block_on(load_groups(&client, &groups, &ids))?;
    println!("  loaded in {:.0} s; CPU s of the brokers {:.0?}", begun.elapsed().as_secs_f64(), cpu(&ours)?);

    // Linearizable reads wait until every broker has caught up, which is not part of a snapshot's time.
    runtime.block_on(compare(&client, &ids[..1], seed))?;
    let snapshot = save_snapshot(&ours);
    let loaded = settled_memory(&ours)?;
    let follower = (ours.deployment.leader() + 1) % BROKERS;
    for broker in 0..BROKERS {
        println!(
            "  memory of b{}: {} MiB empty, {} MiB loaded{}",
            broker + 1,
            empty[broker] >> 20,
            loaded[broker] >> 20,
            if broker == follower { ", a follower" } else { "" }
        );
    }
    let bytes_per_user = loaded[follower].saturating_sub(empty[follower]) as f64 / users as f64;

    let killed = Moment::now();
    ours.deployment.kill_broker(follower);
    ours.deployment.spawn_broker(follower);
    while !ours.deployment.brokers[follower].is_ready() {
        ensure!(killed.elapsed() < RESTART_LIMIT, "the broker was not ready within {RESTART_LIMIT:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
    let restart = killed.elapsed().as_secs_f64();
    let again = rss_bytes(ours.deployment.broker_pid(follower))?;
    println!("  SIGKILL to readyz {restart:.2} s; {} MiB afterwards", again >> 20);
    runtime.block_on(compare(&client, &ids, seed))?;

    findings.key("bytes_per_user", bytes_per_user, 0);
    findings.key("restart_s", restart, 2);
    match snapshot {
        Ok(took) => findings.key("snapshot_s", took, 2),
        Err(error) => findings.must(false, || format!("{error:#}")),
    }
    findings.must(bytes_per_user < BYTES_PER_USER_AIM, || {
        format!("bytes_per_user is {bytes_per_user:.0}, expected less than {BYTES_PER_USER_AIM:.0}")
    });
    findings
        .must(restart < RESTART_AIM_S, || format!("restart_s is {restart:.1}, expected less than {RESTART_AIM_S:.0}"));
    Ok(())
}

async fn load_users(client: &Arc<Client>, users: usize, seed: u64) -> anyhow::Result<Vec<Id>> {
    let mut ids = vec![Id::default(); users];
    let mut progress = Progress::new("users", users);
    let mut flight = JoinSet::new();
    let mut next = 0;
    while next < users || !flight.is_empty() {
        if next < users && flight.len() < OUTSTANDING_MAX {
            let (client, number) = (client.clone(), next);
            next += 1;
            flight.spawn(async move {
                let done = client.propose(Body::CreateUser(scim::user(seed, number))).await?;
                Ok::<_, anyhow::Error>((number, done.ids.first().copied().context("the new user has no ID")?))
            });
        } else if let Some(made) = flight.join_next().await {
            let (number, id) = made.context("a task panicked")??;
            ids[number] = id;
            progress.add(1);
        }
    }
    progress.end();
    Ok(ids)
}

async fn load_groups(client: &Arc<Client>, groups: &Groups, ids: &Arc<Vec<Id>>) -> anyhow::Result<()> {
    let mut progress = Progress::new("memberships", groups.memberships());
    let room = Arc::new(Semaphore::new(MEMBERS_UNDER_WAY_MAX));
    let mut flight = JoinSet::new();
    for group in 0..groups.sizes.len() {
        while let Some(made) = flight.try_join_next() {
            progress.add(made.context("a task panicked")??);
        }
        if flight.len() >= OUTSTANDING_MAX
            && let Some(made) = flight.join_next().await
        {
            progress.add(made.context("a task panicked")??);
        }
        let members: Vec<Id> = groups.members(group).map(|number| ids[number]).collect();
        let weight = u32::try_from(members.len().clamp(MEMBERS_PER_COMMAND / 100, MEMBERS_PER_COMMAND))?;
        let place = room.clone().acquire_many_owned(weight).await?;
        let client = client.clone();
        flight.spawn(async move {
            let _place = place;
            let mut parts = members.chunks(MEMBERS_PER_COMMAND);
            let first = parts.next().unwrap_or_default().to_vec();
            let display_name = format!("group-{group:06}");
            let made = client.propose(Body::CreateGroup(GroupFields {
                display_name,
                external_id: String::new(),
                members: first,
            }));
            let id = made.await?.ids.first().copied().context("the new group has no ID")?;
            for part in parts {
                let change = ChangeGroup { id, add: part.to_vec(), ..ChangeGroup::default() };
                client.propose(Body::ChangeGroup(change)).await?;
            }
            Ok::<_, anyhow::Error>(members.len())
        });
    }
    while let Some(made) = flight.join_next().await {
        progress.add(made.context("a task panicked")??);
    }
    progress.end();
    Ok(())
}

fn apply_segments(ours: &Brokers, segments: usize) -> anyhow::Result<()> {
    let mut progress = Progress::new("segments", segments);
    let numbers: Vec<usize> = (0..segments).collect();
    for part in numbers.chunks(SEGMENTS_PER_APPLY) {
        let names: Vec<_> = part
            .iter()
            .map(|n| (format!("app-{n:05}"), format!("app-{n:05}.internal"), 1_024 + (*n % 60_000) as u16))
            .collect();
        let names: Vec<_> = names.iter().map(|(name, host, port)| (name.as_str(), host.as_str(), *port)).collect();
        ours.deployment.apply_segments(&names);
        progress.add(part.len());
    }
    progress.end();
    Ok(())
}

/// Proposes the same commands as an enrolment, without certificates, which are not part of a connector's state.
fn enrol_connectors(ours: &Brokers, runtime: &Runtime, client: &Arc<Client>, connectors: usize) -> anyhow::Result<()> {
    let key = ours.deployment.json(&[
        "key",
        "create",
        "--kind",
        "connector",
        "--name",
        "scale",
        "--target",
        "here",
        "--uses",
        &connectors.to_string(),
        "--json",
    ]);
    let secret = key["secret"].as_str().context("no secret")?;
    let asker = Asker {
        actor: Actor::enrolment(key["id"].as_str().context("no key ID")?.parse()?),
        credential: secret.to_owned(),
    };
    let secret_sha256 = selvedge_proto::identity::sha256(secret.as_bytes());
    let mut progress = Progress::new("connectors", connectors);
    runtime.block_on(async {
        let mut flight = JoinSet::new();
        for number in 0..connectors {
            if flight.len() >= OUTSTANDING_MAX / 4
                && let Some(made) = flight.join_next().await
            {
                made.context("a task panicked")??;
                progress.add(1);
            }
            let (client, asker) = (client.clone(), asker.clone());
            flight.spawn(async move {
                let body = Body::Enrol(Enrol {
                    secret_sha256: secret_sha256.to_vec(),
                    kind: EnrolKind::Connector as i32,
                    key_sha256: selvedge_proto::identity::sha256(&number.to_be_bytes()).to_vec(),
                    name: format!("connector-{number:05}"),
                    node: 0,
                });
                client.propose_as(&asker, body).await.map(drop)
            });
        }
        while let Some(made) = flight.join_next().await {
            made.context("a task panicked")??;
            progress.add(1);
        }
        progress.end();
        Ok(())
    })
}

/// Saves the state with the operator's command; returns how long it took.
fn save_snapshot(ours: &Brokers) -> anyhow::Result<f64> {
    let path = ours.deployment.path("saved.snapshot");
    let begun = Moment::now();
    let config = ours.deployment.path("b1.toml");
    let saved = ours.deployment.run(&["cluster", "snapshot", "save", text(&path), "--config", text(&config)]);
    let took = begun.elapsed().as_secs_f64();
    ensure!(saved.status.success(), "cannot save the snapshot: {}", String::from_utf8_lossy(&saved.stderr));
    println!("  snapshot of {} MiB saved in {took:.2} s", std::fs::metadata(&path)?.len() >> 20);
    Ok(took)
}

/// Waits until the memory of all brokers has settled.
fn settled_memory(ours: &Brokers) -> anyhow::Result<Vec<u64>> {
    let read = || ours.pids().into_iter().map(rss_bytes).collect::<anyhow::Result<Vec<_>>>();
    let begun = Moment::now();
    let mut before = read()?;
    loop {
        std::thread::sleep(SETTLED_AFTER);
        let now = read()?;
        let settled = before.iter().zip(&now).all(|(old, new)| old.abs_diff(*new) < SETTLED_BYTES.max(*new / 100));
        if settled || begun.elapsed() > SETTLED_WITHIN {
            if !settled {
                println!("  WARNING: memory has not settled: {before:?} bytes, then {now:?}");
            }
            return Ok(now);
        }
        before = now;
    }
}

fn cpu(ours: &Brokers) -> anyhow::Result<Vec<f64>> {
    ours.pids().into_iter().map(cpu_seconds).collect()
}

/// Checks that every broker has the users that were generated from the seed.
async fn compare(client: &Arc<Client>, ids: &[Id], seed: u64) -> anyhow::Result<()> {
    let step = ids.len().div_ceil(COMPARED);
    for (number, id) in ids.iter().enumerate().step_by(step) {
        let wanted = scim::user(seed, number);
        for broker in 0..BROKERS {
            let user = answered(|| client.read(broker, *id)).await?;
            ensure!(
                user.user_name == wanted.user_name && user.attributes == wanted.attributes && !user.groups.is_empty(),
                "b{} has different data for user {number}",
                broker + 1
            );
        }
    }
    println!("  all brokers have the expected data for {} users", ids.len().div_ceil(step));
    Ok(())
}

/// Prints the progress of a load from time to time.
struct Progress {
    what: &'static str,
    total: usize,
    done: usize,
    begun: Moment,
    said: Moment,
}

impl Progress {
    fn new(what: &'static str, total: usize) -> Self {
        Self { what, total, done: 0, begun: Moment::now(), said: Moment::now() }
    }

    fn add(&mut self, done: usize) {
        self.done += done;
        if self.said.elapsed() > Duration::from_secs(15) {
            self.said = Moment::now();
            self.say();
        }
    }

    fn say(&self) {
        let per_second = self.done as f64 / self.begun.elapsed().as_secs_f64();
        println!("  {} of {} {}, {per_second:.0}/s", self.done, self.total, self.what);
    }

    fn end(&self) {
        self.say();
    }
}
