//! The search for the capacity, and the stages of the overload.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use selvedge_benches::load::api::Api;
use selvedge_benches::load::crowd::Application;
use selvedge_benches::load::generator::now_ms;
use selvedge_benches::load::offer::{Offered, Stage};
use selvedge_benches::load::organisation::Organisation;
use selvedge_e2e::{CpuCap, Deployment, http_get, metric_sum, wait};

use crate::figures::{Window, goodput, recover_s};
use crate::search::Search;
use crate::trace::{Sampler, Trace};
use crate::users::{SIZE, Users};
use crate::{Args, BROKERS};

/// The first rate that is tried, for each per cent of a core.
const FIRST_RATE: f64 = 4.0;
const RATE_MIN: f64 = 10.0;
/// A queue of one second hides a rate that is too high by one part in this many.
const PROBE_S: u32 = 10;
const WARM_UP_S: u32 = 2;
/// After a failed probe: a broker keeps its short waits for 5 s after its last refusal, which would fail the next one.
const COOL_DOWN_S: u32 = 6;
const WARM_UPS_MAX: usize = 15;
/// Length of each stage before and after the overload.
const STAGE_S: u32 = 10;
/// Time for orders to reach the load generators.
const LEAD_MS: f64 = 100.0;
/// Beyond either of these, a load generator may be the bottleneck.
const LAG_MS_MAX: f64 = 50.0;
const GENERATOR_PCT_MAX: f64 = 80.0;

type Figures = Vec<(&'static str, f64)>;

/// A capped broker and its users.
struct Run<'a> {
    args: &'a Args,
    users: Users,
    sampler: Sampler,
    cap: CpuCap,
}

pub async fn all(deployment: &mut Deployment, api: &Api, args: &Args) -> anyhow::Result<Figures> {
    let broker = deployment.leader();
    let others = || (0..BROKERS).filter(move |other| *other != broker);
    for other in others() {
        deployment.ok(&["cluster", "drain", &deployment.brokers[other].name, "--detach", "--wait", "enforced"]);
    }
    let application = Application::start().await?;
    let organisation = Organisation::create(deployment, api, SIZE, application.port).await?.without_retries();
    let users = || Users::start(&organisation, &application, args.even);
    let capacity = match args.capacity {
        Some(capacity) => f64::from(capacity),
        None => Run::new(deployment, broker, api, args, users().await?)?.find_capacity().await?,
    };
    // The search has overloaded the broker, which would inflate its memory at capacity.
    deployment.start_broker(broker);
    wait("the broker to lead again", || deployment.leader() == broker);
    let mut run = Run::new(deployment, broker, api, args, users().await?)?;
    let leases = || deployment.log_of(broker).matches("freshness lease regained").count();
    let leases_before = leases();
    ensure!(leases_before > 0, "the broker's log does not mention its lease");
    let mut figures = run.overload(capacity, &organisation, broker).await?;
    let is_stale = !deployment.brokers[broker].is_ready();
    figures.push(("lease_lost", (leases() - leases_before + usize::from(is_stale)) as f64));
    drop(run.cap);
    figures.push(("sessions_lost", run.users.sessions_lost().await?));
    for other in others() {
        let page = http_get(deployment.brokers[other].ops, "/metrics").context("a broker shows no metrics")?;
        let opened = metric_sum(&page, "selvedge_edge_opens_total{outcome=\"opened\"")?;
        ensure!(opened == 0.0, "a drained broker has opened {opened} sessions, which invalidates {figures:?}");
    }
    Ok(figures)
}

impl<'a> Run<'a> {
    fn new(
        deployment: &Deployment,
        broker: usize,
        api: &Api,
        args: &'a Args,
        mut users: Users,
    ) -> anyhow::Result<Self> {
        let pid = deployment.broker_pid(broker);
        let cores = f64::from(args.cpu_pct) / 100.0;
        let cap = CpuCap::new(&format!("selvedge-bench-{pid}"), pid, cores, Duration::from_millis(args.period_ms))?;
        let generators = users.processes().map(|process| process.pid);
        let sampler = Sampler { http: api.http.clone(), ops: deployment.brokers[broker].ops, broker: pid, generators };
        Ok(Self { args, users, sampler, cap })
    }

    async fn find_capacity(mut self) -> anyhow::Result<f64> {
        let mut search = Search::default();
        let mut next = Some(FIRST_RATE * f64::from(self.args.cpu_pct));
        let mut has_passed = true;
        while let Some(rate) = next {
            ensure!(rate >= RATE_MIN, "the broker does not keep up with any load: raise `--cpu-pct`");
            self.warm_up(rate / 4.0, if has_passed { WARM_UP_S } else { COOL_DOWN_S }).await?;
            let stages = schedule([(rate, PROBE_S)]);
            let ((mut sessions, quiet), trace) =
                tokio::try_join!(self.users.callers.offer(&stages), self.sampler.during(&stages))?;
            sessions.extend(quiet);
            self.report(&stages, &sessions, &trace);
            has_passed = Window::of(&sessions, &stages[0].during_ms).keeps_up();
            next = search.after(rate, has_passed);
        }
        for process in self.users.processes() {
            process.stop().await?;
        }
        Ok(search.passed.round())
    }

    /// Offers a low rate until the broker keeps up with it, so that earlier load does not affect what follows.
    async fn warm_up(&mut self, rate: f64, seconds: u32) -> anyhow::Result<()> {
        for _ in 0..WARM_UPS_MAX {
            let stages = schedule([(rate, seconds)]);
            let (mut sessions, quiet) = self.users.callers.offer(&stages).await?;
            sessions.extend(quiet);
            let window = Window::of(&sessions, &stages[0].during_ms);
            if window.keeps_up() {
                return Ok(());
            }
            println!("warming up at {rate:.0}/s: {window}");
        }
        anyhow::bail!("the broker does not keep up with {rate:.0} sessions per second")
    }

    async fn overload(&mut self, capacity: f64, organisation: &Organisation, broker: usize) -> anyhow::Result<Figures> {
        println!("capacity: {capacity} sessions per second");
        self.warm_up(capacity / 2.0, WARM_UP_S).await?;
        let loads = [(0.5, STAGE_S), (1.0, STAGE_S), (3.0, self.args.seconds), (0.5, STAGE_S)];
        let stages = schedule(loads.map(|(factor, seconds)| (factor * capacity, seconds)));
        let [half, full, overload, recovery] = &stages;
        let ((mut sessions, quiet), trace, revocations) = tokio::try_join!(
            self.users.callers.offer(&stages),
            self.sampler.during(&stages),
            self.users.leavers.revoke(organisation, broker, overload),
        )?;
        let window = Window::of(&quiet, &overload.during_ms);
        println!("quiet users in overload: {window}");
        let quiet_ok_pct = window.answered_pct();
        sessions.extend(quiet);
        self.report(&stages, &sessions, &trace);
        let [calm, overloaded] = [half, overload].map(|stage| Window::of(&sessions, &stage.during_ms));
        let opens = |label: &str| trace.rate(overload, &format!("selvedge_edge_opens_total{{{label}"));
        let reached = opens("")?;
        let failed = reached - opens("outcome=\"opened\"")? - opens("outcome=\"busy\"")?;
        Ok(vec![
            ("capacity_per_s", capacity),
            ("goodput_ratio", goodput(&sessions, overload) / capacity),
            ("admitted_p99_ratio", overloaded.admitted_p99_ms() / calm.admitted_p99_ms()),
            ("quiet_ok_pct", quiet_ok_pct),
            ("revoke_p99_ms", revocations.cut_p99_ms),
            ("scim_p99_ms", revocations.response_p99_ms),
            ("recover_s", recover_s(&sessions, recovery)),
            ("rss_ratio", trace.usage(overload).peak_mib / trace.usage(full).peak_mib),
            ("answered_p99_ms", overloaded.answered_p99_ms()),
            ("answered_p99_ratio", overloaded.answered_p99_ms() / calm.answered_p99_ms()),
            ("half_load_p99_ms", calm.admitted_p99_ms()),
            ("failed_opens", overloaded.failed() as f64),
            ("failed_attempts", (failed * overload.seconds()).abs().round()),
            ("reached_ratio", reached / capacity),
            ("generator_lag_p99_ms", overloaded.lag_p99_ms()),
        ])
    }

    fn report(&self, stages: &[Stage], sessions: &[Offered], trace: &Trace) {
        if self.args.trace {
            trace.print(sessions);
        }
        for stage in stages {
            let window = Window::of(sessions, &stage.during_ms);
            let usage = trace.usage(stage);
            println!("{:.0}/s for {:.0} s: {window}; {usage}", stage.rate, stage.seconds());
            let lag_ms = window.lag_p99_ms();
            if lag_ms > LAG_MS_MAX || usage.generators_pct.iter().any(|pct| *pct > GENERATOR_PCT_MAX) {
                println!("WARNING: the load generators lacked CPU, and lagged by {lag_ms:.0} ms: lower `--cpu-pct`");
            }
        }
    }
}

/// Consecutive stages from now on, each given as a rate and a number of seconds.
fn schedule<const N: usize>(loads: [(f64, u32); N]) -> [Stage; N] {
    let mut end_ms = now_ms() + LEAD_MS;
    loads.map(|(rate, seconds)| {
        let start_ms = end_ms;
        end_ms += 1e3 * f64::from(seconds);
        Stage { during_ms: start_ms..end_ms, rate }
    })
}
