//! The phases of a run, and their figures.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::future::try_join_all;
use selvedge_benches::machine::{Moment, cpu_seconds, median, p99, rss_bytes};
use selvedge_e2e::{Deployment, http_get, metric_sum, wait_for};
use tokio::time::sleep;

use crate::api::Api;
use crate::crowd::{Application, Process, ask_all};
use crate::generator::{Order, PATIENCE, Share, now_ms};
use crate::organisation::{Organisation, Size};
use crate::own_core::OwnCore;
use crate::{Args, BROKERS, disturb};

/// Processes with clients, and as many with connectors.
const PROCESSES: usize = 4;
const OPENS_PER_SECOND: usize = 100;
/// A tenth of the clients keep this many sessions open.
const SESSIONS_EACH: usize = 4;
const LEAVERS: usize = 200;
const CHANGES: usize = 20;
const SETTLE: Duration = Duration::from_secs(10);
/// How often sessions are timed under each condition.
const ROUNDS: u32 = 5;
/// Time for the brokers to close the strangers' connections.
const COOL_DOWN: Duration = Duration::from_millis(500);
const STREAMS: &str = "selvedge_edge_control_streams{";
const SHED: &str = "selvedge_overload_shed_total{";

pub type Figures = Vec<(&'static str, f64)>;

struct Run<'a> {
    deployment: &'a mut Deployment,
    api: &'a Api,
    organisation: &'a Organisation,
    application: Application,
    phase: Duration,
    machines: Vec<Process>,
    clients: Vec<Process>,
    figures: Figures,
    /// Timed sessions that could not be opened.
    failed: usize,
    killed: Option<usize>,
}

/// CPU seconds of each broker, and of all load generators, up to a moment.
struct Cpu {
    brokers: Vec<f64>,
    load: f64,
    at: Moment,
}

pub async fn all(deployment: &mut Deployment, api: &Api, size: Size, args: &Args) -> anyhow::Result<Figures> {
    let (begun, application) = (Moment::now(), Application::start().await?);
    let organisation = &Organisation::create(deployment, api, size, application.port).await?;
    disturb::add_denies(api, size, application.port).await?;
    println!("created and enrolled in {:.0?}", begun.elapsed());
    let share = Share { size, states: organisation.states(), port: application.port, connectors: 0..0, clients: 0..0 };
    let each = size.connectors / PROCESSES;
    let mut machines = Vec::new();
    for n in 0..PROCESSES {
        machines.push(Process::start(Share { connectors: n * each..(n + 1) * each, ..share.clone() }).await?);
    }
    let phase = Duration::from_secs(args.seconds);
    let mut run = Run {
        deployment,
        api,
        organisation,
        application,
        phase,
        machines,
        clients: Vec::new(),
        figures: Vec::new(),
        failed: 0,
        killed: None,
    };
    let outcome = run.phases(share, args).await;
    // These matter most if a phase has failed.
    run.note("failed_opens", run.failed as f64);
    run.count_lost_leases()?;
    outcome.map(|()| run.figures)
}

impl Run<'_> {
    async fn phases(&mut self, share: Share, args: &Args) -> anyhow::Result<()> {
        self.attach(share).await?;
        self.idle().await?;
        self.hold().await?;
        self.change().await?;
        self.compare().await?;
        let (api, organisation) = (self.api, self.organisation);
        during(disturb::administration(api, organisation), self.revoke()).await?;
        self.storm(args).await
    }

    async fn attach(&mut self, share: Share) -> anyhow::Result<()> {
        let Size { clients, connectors, agents, .. } = share.size;
        let each = self.each();
        let start = |n| Process::start(Share { clients: n * each..(n + 1) * each, ..share.clone() });
        // The first clients also make the brokers load every policy, which is not a cost of each.
        self.clients = try_join_all((0..PROCESSES / 2).map(start)).await?;
        self.attached(connectors + agents + clients / 2).await?;
        let (rss, streams, cpu) = (self.rss_kib()?, self.metric(STREAMS)?, self.cpu()?);
        self.clients.extend(try_join_all((PROCESSES / 2..PROCESSES).map(start)).await?);
        self.attached(connectors + agents + clients).await?;
        self.spent("attaching the second half", &cpu)?;
        let (rss_now, streams_now) = (self.rss_kib()?, self.metric(STREAMS)?);
        println!(
            "  all brokers: {streams_now} streams; {:.0} MiB, of which {:.0} before",
            rss_now / 1024.0,
            rss / 1024.0
        );
        self.note("control_kib", (rss_now - rss) / (streams_now - streams));
        Ok(())
    }

    /// Waits until so many ends have two streams each.
    async fn attached(&self, ends: usize) -> anyhow::Result<()> {
        let begun = Moment::now();
        while self.metric(STREAMS)? < 2.0 * ends as f64 {
            if begun.elapsed() > PATIENCE {
                println!("SHORTFALL: {ends} ends have only {} streams", self.metric(STREAMS)?);
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        sleep(SETTLE).await;
        Ok(())
    }

    async fn idle(&mut self) -> anyhow::Result<()> {
        // Until then, streams that attached early still have the shorter rest of that time.
        sleep(selvedge_proto::liveness::REST_MAX - SETTLE).await;
        let cpu = self.cpu()?;
        sleep(self.phase).await;
        let busiest = self.spent("idle", &cpu)?.into_iter().fold(0.0, f64::max);
        self.note("idle_cpu_pct", 100.0 * busiest / self.phase.as_secs_f64());
        Ok(())
    }

    async fn hold(&mut self) -> anyhow::Result<()> {
        let holders = self.each() / 10;
        // The first sessions also make connectors attach to a third broker, which is not a cost of each.
        ask_all(&mut self.clients, Order::Hold { clients: 0..holders, each: SESSIONS_EACH / 2 }).await?;
        sleep(SETTLE).await;
        let (rss, streams) = (self.rss_kib()?, self.metric(STREAMS)?);
        ask_all(&mut self.clients, Order::Hold { clients: 0..holders, each: SESSIONS_EACH / 2 }).await?;
        sleep(SETTLE).await;
        println!("idle sessions: {streams} streams before the second half, {} after", self.metric(STREAMS)?);
        self.note("idle_kib", (self.rss_kib()? - rss) / (PROCESSES * holders * SESSIONS_EACH / 2) as f64);
        Ok(())
    }

    /// Subtracts what the same time costs without changes.
    async fn change(&mut self) -> anyhow::Result<()> {
        let cpu = self.cpu()?;
        for n in 0..CHANGES {
            disturb::change_for_nobody(self.api, self.organisation, n).await?;
            sleep(Duration::from_millis(500)).await;
        }
        let (took, with) = (cpu.at.elapsed(), self.spent("changes", &cpu)?);
        let cpu = self.cpu()?;
        sleep(took).await;
        let without = self.spent("idle sessions", &cpu)?;
        let busiest = with.iter().zip(without).map(|(with, without)| with - without).fold(0.0, f64::max);
        self.note("change_cpu_ms", 1e3 * busiest / CHANGES as f64);
        Ok(())
    }

    /// Times new sessions with and without disturbances, in turn, so that a slow minute affects all alike. They go through
    /// the leader, which has a core to itself, as it would have on a machine of its own.
    async fn compare(&mut self) -> anyhow::Result<()> {
        let leader = self.deployment.leader();
        let followers = self.deployment.brokers.iter().enumerate().filter(|(broker, _)| *broker != leader);
        let unreachable = followers.map(|(_, broker)| broker.name.clone()).collect();
        let clients = self.timed();
        ask_all(&mut self.clients, Order::Confine { clients: clients.clone(), unreachable }).await?;
        let others = (0..BROKERS).filter(|broker| *broker != leader).map(|broker| self.deployment.broker_pid(broker));
        let own_core = OwnCore::give(self.deployment.broker_pid(leader), others.chain(self.load_pids()).collect())?;
        self.rounds().await?;
        drop(own_core);
        ask_all(&mut self.clients, Order::Confine { clients, unreachable: Vec::new() }).await.map(drop)
    }

    async fn rounds(&mut self) -> anyhow::Result<()> {
        let (api, organisation) = (self.api, self.organisation);
        let edges: Vec<_> = self.deployment.brokers.iter().map(|broker| broker.edge).collect();
        self.opens("warming up").await?;
        let shed = self.metric(SHED)?;
        let [mut quiet, mut busy, mut hostile] = [const { Vec::new() }; 3];
        for _ in 0..ROUNDS {
            quiet.push(self.opens("quiet").await?);
            // Never just before a quiet round, which its unfinished work would slow down.
            busy.push(during(disturb::administration(api, organisation), self.opens("with administration")).await?);
            hostile.push(during(disturb::strangers(&edges), self.opens("with strangers")).await?);
            sleep(COOL_DOWN).await;
        }
        // Without a baseline, the ratios must not look good.
        let quiet = Some(median_p99("quiet", &quiet)).filter(|ms| ms.is_finite()).unwrap_or(f64::NAN);
        self.note("hostile_p99_ratio", median_p99("with strangers", &hostile) / quiet);
        self.note("open_p99_ratio", median_p99("with administration", &busy) / quiet);
        self.note("shed", self.metric(SHED)? - shed);
        Ok(())
    }

    /// Returns the milliseconds of each session of one round; infinity if it failed.
    async fn opens(&mut self, what: &str) -> anyhow::Result<Vec<f64>> {
        // One more share pays for warming up.
        let within = self.phase / (ROUNDS + 1);
        let count = OPENS_PER_SECOND * within.as_millis() as usize / 1_000 / PROCESSES;
        let cpu = self.cpu()?;
        let order = Order::Open { clients: self.timed(), count, within };
        let mut times = ask_all(&mut self.clients, order).await?;
        self.spent(what, &cpu)?;
        for ms in times.iter_mut().filter(|ms| **ms >= PATIENCE.as_millis() as f64) {
            *ms = f64::INFINITY;
            self.failed += 1;
        }
        println!("  {} opens: median {:.1} ms, p99 {:.1} ms", times.len(), median(&times), p99(&times));
        Ok(times)
    }

    async fn revoke(&mut self) -> anyhow::Result<()> {
        let (follower, each, leaving) = (self.deployment.leader() + 1, self.each(), self.staying().end..self.each());
        let mut answered = Vec::new();
        for (number, process) in self.clients.iter_mut().enumerate() {
            for client in leaving.clone() {
                process.ask(&Order::Send { client }).await?;
                sleep(Duration::from_millis(50)).await;
                process.ask(&Order::StillSending).await?;
                self.organisation.patch(follower, number * each + client, "active", false.into()).await?;
                answered.push((number * each + client, now_ms()));
            }
        }
        let mut times = Vec::new();
        for ((user, answered_ms), last_ms) in
            answered.into_iter().zip(ask_all(&mut self.clients, Order::LastFrames).await?)
        {
            let last_ms = self.application.last_ms(user).context("the application has seen no frame")?.max(last_ms);
            times.push((last_ms - answered_ms).max(0.0));
        }
        self.note("revoke_p99_ms", p99(&times));
        Ok(())
    }

    /// Kills the leader, and counts what the whole run has lost.
    async fn storm(&mut self, args: &Args) -> anyhow::Result<()> {
        let leader = self.deployment.leader();
        let order = Order::Mark { clients: self.staying(), broker: self.deployment.brokers[leader].name.clone() };
        ask_all(&mut self.clients, order).await?;
        let (mut dropped, killed_ms) = (self.dropped(leader)?, now_ms());
        self.deployment.kill_broker(leader);
        self.killed = Some(leader);
        let mut times = Vec::new();
        for (key, spare) in [("storm_s", false), ("storm_with_spares_s", true)] {
            times.extend(ask_all(&mut self.clients, Order::Recover { spare }).await?);
            println!("after the leader was killed, {} clients have opened a session", times.len());
            self.note(key, (p99(&times) - killed_ms) / 1e3);
        }
        let lost = ask_all(&mut self.clients, Order::Lost).await?;
        self.note("sessions_lost", lost.iter().sum());
        if !args.skip_reattach {
            self.reattach(leader, killed_ms).await?;
        }
        for living in (0..BROKERS).filter(|broker| *broker != leader) {
            dropped += self.dropped(living)?;
        }
        let timed_out =
            [ask_all(&mut self.clients, Order::TimedOut).await?, ask_all(&mut self.machines, Order::TimedOut).await?];
        self.note("dropped", dropped + timed_out.concat().iter().sum::<f64>());
        Ok(())
    }

    /// Waits until the ends have replaced their streams to the killed leader.
    async fn reattach(&mut self, leader: usize, killed_ms: f64) -> anyhow::Result<()> {
        let Size { clients, connectors, agents, .. } = self.organisation.size;
        let streams = || {
            (0..BROKERS).filter(|it| *it != leader).map(|it| self.metric_of(it, STREAMS)).sum::<anyhow::Result<f64>>()
        };
        let reattach_s = loop {
            let took_s = (now_ms() - killed_ms) / 1e3;
            if streams()? >= 0.99 * 2.0 * (clients - LEAVERS + connectors + agents) as f64 {
                break took_s;
            }
            if took_s > 3.0 * PATIENCE.as_secs_f64() {
                println!("SHORTFALL: only {} streams are back after {took_s:.0} s", streams()?);
                break f64::INFINITY;
            }
            sleep(Duration::from_secs(1)).await;
        };
        self.note("reattach_s", reattach_s);
        Ok(())
    }

    fn count_lost_leases(&mut self) -> anyhow::Result<()> {
        // A broker starts without a lease.
        let lost = |log: String| {
            Some(log.split_once("freshness lease regained")?.1.matches("freshness lease regained").count())
        };
        let lost: Option<usize> = (0..BROKERS).map(|broker| lost(self.deployment.log_of(broker))).sum();
        let still =
            (0..BROKERS).filter(|it| Some(*it) != self.killed && !self.deployment.brokers[*it].is_ready()).count();
        self.note("lease_lost", (lost.context("a broker's log does not mention its lease")? + still) as f64);
        Ok(())
    }

    /// Streams that a broker has closed, as opposed to their ends.
    fn dropped(&self, broker: usize) -> anyhow::Result<f64> {
        let closed = |label| self.metric_of(broker, &format!("selvedge_edge_control_streams_closed_total{{{label}"));
        let by_ends = closed("why=\"gone\"")? + closed("why=\"failed\"")?;
        println!("  ends have closed {by_ends} streams to b{}", broker + 1);
        Ok(closed("")? - by_ends)
    }

    /// Clients of one process.
    fn each(&self) -> usize {
        self.organisation.size.clients / PROCESSES
    }

    /// Those of them whose users are never disabled.
    fn staying(&self) -> Range<usize> {
        0..self.each() - LEAVERS / PROCESSES
    }

    /// Those whose sessions are timed. They hold no idle sessions.
    fn timed(&self) -> Range<usize> {
        self.each() / 10..self.each() / 5
    }

    /// The load generators, and this process.
    fn load_pids(&self) -> impl Iterator<Item = u32> {
        self.clients.iter().chain(&self.machines).map(|it| it.pid).chain([std::process::id()])
    }

    fn note(&mut self, key: &'static str, value: f64) {
        let value = (value * 100.0).round() / 100.0;
        println!("  {key}={value}");
        self.figures.push((key, value));
    }

    fn metric(&self, start: &str) -> anyhow::Result<f64> {
        (0..BROKERS).map(|broker| self.metric_of(broker, start)).sum()
    }

    /// The sum of the series that start like this.
    fn metric_of(&self, broker: usize, start: &str) -> anyhow::Result<f64> {
        let page = wait_for("a broker's metrics", || http_get(self.deployment.brokers[broker].ops, "/metrics"));
        metric_sum(&page, start)
    }

    fn rss_kib(&self) -> anyhow::Result<f64> {
        (0..BROKERS).map(|broker| Ok(rss_bytes(self.deployment.broker_pid(broker))? as f64 / 1024.0)).sum()
    }

    fn cpu(&self) -> anyhow::Result<Cpu> {
        let brokers = (0..BROKERS).map(|broker| cpu_seconds(self.deployment.broker_pid(broker)));
        let load = self.load_pids().map(cpu_seconds);
        Ok(Cpu { brokers: brokers.collect::<Result<_, _>>()?, load: load.sum::<Result<_, _>>()?, at: Moment::now() })
    }

    /// Prints the CPU seconds since an earlier reading, and returns those of the brokers.
    fn spent(&self, what: &str, before: &Cpu) -> anyhow::Result<Vec<f64>> {
        let now = self.cpu()?;
        let brokers: Vec<f64> = now.brokers.iter().zip(&before.brokers).map(|(now, before)| now - before).collect();
        let (took, load) = (before.at.elapsed(), now.load - before.load);
        println!("{what}, {took:.0?}: CPU s of the brokers {brokers:.2?}, of the load {load:.2}");
        Ok(brokers)
    }
}

/// The median of the rounds' 99th percentiles.
fn median_p99(what: &str, rounds: &[Vec<f64>]) -> f64 {
    let each: Vec<f64> = rounds.iter().map(|times| p99(times)).collect();
    println!("{what}: p99 {:.1} ms in the median round, {:.1} ms over all", median(&each), p99(&rounds.concat()));
    median(&each)
}

/// Measures once a disturbance is in full swing.
pub async fn during<T>(
    disturbance: impl Future<Output = anyhow::Result<()>>,
    measurement: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        ended = disturbance => {
            ended?;
            bail!("a disturbance has ended early")
        }
        measured = async { sleep(disturb::RAMP).await; measurement.await } => measured,
    }
}
