//! One run, from the empty machines to the verdict.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use futures::future::join_all;
use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::inject::{inject, lacks};
use crate::judge;
use crate::lab::{Directory, Lab, OpenSsh, user_name};
use crate::load::applications::Applications;
use crate::load::offboarding::Offboarding;
use crate::load::{self, transfer, watch};
use crate::observed::Observed;
use crate::plan::{self, Action, Application, Deployment, Fault, Kind, Roles, Scenario};
use crate::report::Outcome;
use crate::sandbox::Job;

/// Time limit for everything to work before the first fault, and again after the last.
const WORKING_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for audit records to arrive: a broker writes those of another after up to half a minute.
/// A session that its client has given up ends only after its hold time.
const AUDIT_LIMIT: Duration = Duration::from_secs(60 + selvedge_domain::limits::SEGMENT_HOLD_S_DEFAULT as u64);
/// Time limit for the brokers to reach the same state.
const STATE_LIMIT: Duration = Duration::from_secs(30);
/// Time between one fault and the next.
const REST: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// What all tasks of a run share.
pub(crate) struct Run {
    pub(crate) lab: Lab,
    pub(crate) directory: Directory,
    pub(crate) applications: Applications,
    /// Set if the scenario has `ssh`.
    pub(crate) openssh: Option<OpenSsh>,
    pub(crate) observed: Mutex<Observed>,
    /// Ends the load.
    pub(crate) stop: CancellationToken,
    /// Cancelled when a fault cannot be injected. Faults that are in force are healed, and no other begins.
    pub(crate) aborted: CancellationToken,
    pub(crate) tasks: TaskTracker,
    /// Tells the load to revoke its leavers.
    pub(crate) revoke: tokio::sync::watch::Sender<()>,
    /// Leavers are revoked by disabling them.
    pub(crate) disables_users: bool,
    /// Leavers are deactivated with a single request, instead of during each fault.
    deactivates_once: bool,
    /// Locked while a machine has a fault.
    pub(crate) faulty: Vec<tokio::sync::Mutex<()>>,
    /// For the brokers' `ops` listeners.
    pub(crate) plain: reqwest::Client,
    origin: Instant,
}

/// Reports progress.
pub(crate) fn say(text: &str) {
    use std::io::Write as _;
    // If nobody listens, the run is about to end.
    let _ = writeln!(std::io::stderr(), "{text}");
}

pub(crate) async fn run(job: Job, dir: &Path) -> anyhow::Result<Outcome> {
    let deployment = Deployment::parse("chaos.yaml", &job.deployment)?;
    let scenario = Scenario::parse(&job.name, &job.scenario, &deployment)?;
    let outcome = match carry_out(&job, &scenario, scenario.deployment(&deployment), dir).await {
        Ok(run) => {
            let outcome = Outcome::of(&job, &scenario, &run.lab.deployment, &run.observed.lock());
            for service in &run.lab.services {
                service.lock().await.kill().await?;
            }
            outcome
        }
        Err(error) => Outcome::invalid(&job, &scenario, format!("{error:#}")),
    };
    Ok(outcome)
}

async fn carry_out(job: &Job, scenario: &Scenario, deployment: Deployment, dir: &Path) -> anyhow::Result<Arc<Run>> {
    if scenario.needs_released() {
        let released = job.released.as_ref();
        let released =
            released.context("the scenario needs the binary of an earlier build: pass it with `--released`")?;
        if is_this_program(released).with_context(|| format!("cannot read `{}`", released.display()))? {
            bail!("`{}` is this build: pass an earlier one with `--released`", released.display());
        }
    }
    if let Some(program) = scenario.missing_program() {
        bail!("the scenario needs {program}");
    }
    let released = scenario
        .released
        .iter()
        .flat_map(|target| target.resolve(&deployment, Roles::first(&deployment)))
        .flatten()
        .collect();
    let lab = Lab::build(job, deployment, &released, dir).await.context("cannot create the machines")?;
    let mut rng = StdRng::seed_from_u64(job.seed);
    let faults = plan::expand(&scenario.faults, &lab.deployment, lab.network.has_packets(), &mut rng);
    if let Some((key, what)) = faults.iter().find_map(|fault| Some((fault.action.key(), lacks(&lab, fault.action)?))) {
        bail!("`{key}` needs {what}");
    }
    if faults.iter().any(|fault| matches!(fault.action, Action::SlowDisk(_))) {
        lab.syncs.intercept()?;
    }
    let openssh = if scenario.ssh { Some(OpenSsh::prepare(dir.join(".ssh"), &job.logs).await?) } else { None };
    say("starting the deployment");
    let directory = lab.provision(&job.policy).await.context("cannot start the deployment")?;
    let origin_unix_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
    let run = Arc::new(Run {
        observed: Mutex::new(Observed { origin_unix_ms, ..Observed::default() }),
        faulty: lab.services.iter().map(|_| tokio::sync::Mutex::default()).collect(),
        plain: selvedge_proto::http_client::plain().timeout(Duration::from_secs(1)).build()?,
        stop: CancellationToken::new(),
        aborted: CancellationToken::new(),
        tasks: TaskTracker::new(),
        revoke: tokio::sync::watch::Sender::new(()),
        disables_users: scenario.disable_users,
        deactivates_once: scenario.deactivate_once_at.is_some(),
        origin: Instant::now(),
        applications: Applications::listen(&lab, &faults)?,
        lab,
        directory,
        openssh,
    });
    load::start(&run);
    for Application { host, port } in run.lab.deployment.applications.iter().filter(|_| scenario.http_checks) {
        run.lab.cli.ok(&["app", "set", host, "--check", "http", "--check-port", &port.to_string()]).await?;
    }
    if let Some(period) = scenario.offline_for {
        let (host, period) = (&run.lab.deployment.applications[0].host, format!("{}s", period.0.as_secs()));
        run.lab.cli.ok(&["app", "set", host, "--offline-for", &period]).await?;
    }
    run.warm_up().await?;
    let offboarding = match scenario.deactivate_once_at {
        Some(at) => Some(Offboarding::prepare(&run, at.0).await?),
        None => None,
    };
    let injecting = Box::pin(async {
        let all_faults = Box::pin(run.inject_all(&faults, rng));
        match offboarding {
            Some(offboarding) => offboarding.during(&run, all_faults).await,
            None => all_faults.await,
        }
        if !run.aborted.is_cancelled() {
            say("waiting for recovery");
            let recovery = run.until_working(run.now_ms()).await;
            run.observed.lock().recovery = Some(recovery);
            if let Some(limit) = scenario.expect.reused_within {
                let unused = || judge::not_reused(&run.lab.deployment, &run.observed.lock(), limit.ms());
                until(limit.0, async || unused().is_empty()).await;
            }
        }
    });
    let applications = if scenario.offline_for.is_some() { 1 } else { run.lab.deployment.applications.len() };
    transfer::during(&run, applications, injecting).await?;
    run.observed.lock().end_ms = run.now_ms();
    run.stop.cancel();
    if !run.aborted.is_cancelled() {
        run.wind_down().await?;
    }
    watch::panics(&run).await;
    Ok(run)
}

fn is_this_program(path: &Path) -> std::io::Result<bool> {
    let own = "/proc/self/exe";
    Ok(fs::metadata(path)?.len() == fs::metadata(own)?.len() && fs::read(path)? == fs::read(own)?)
}

impl Run {
    pub(crate) fn now_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }

    /// Starts a part of the load.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Tells the load to revoke its leavers, unless the scenario sets a time for that.
    pub(crate) fn revoke_during_fault(&self) {
        if !self.deactivates_once {
            self.revoke.send_replace(());
        }
    }

    /// Makes sure that everything works without faults, also a revocation.
    async fn warm_up(&self) -> anyhow::Result<()> {
        let deployment = &self.lab.deployment;
        if let Err(troubles) = self.until_working(0).await {
            if let Some(overload) = self.observed.lock().overload() {
                bail!("even without a fault, {overload}");
            }
            let (user, Application { host, port }) =
                (user_name(deployment, Roles::first(deployment).laptop, false), &deployment.applications[0]);
            let why = self
                .lab
                .cli
                .run(["explain", "--user", &user, "--host", host, "--port", &port.to_string()], b"")
                .await?;
            bail!("even without a fault: {}\n`selvedge explain` says:\n{}", troubles.join("; "), why.text().trim());
        }
        self.revoke.send_replace(());
        let laptops = deployment.of_kind(Kind::Laptop).len();
        let is_over = || self.observed.lock().revocations.iter().filter(|it| !it.is_in_force).count() >= laptops;
        if !until(WORKING_LIMIT, async || is_over()).await || self.until_working(self.now_ms()).await.is_err() {
            bail!("even without a fault, user access could not be revoked and restored");
        }
        Ok(())
    }

    /// Waits until every part of the load has succeeded since a time. Returns when that was, or what has not.
    async fn until_working(&self, since_ms: u64) -> Result<u64, Vec<String>> {
        let troubles = || judge::troubles(&self.lab.deployment, &self.observed.lock(), since_ms, self.now_ms());
        if until(WORKING_LIMIT, async || troubles().is_empty()).await { Ok(self.now_ms()) } else { Err(troubles()) }
    }

    async fn inject_all(&self, faults: &[Fault], rng: StdRng) {
        let (rng, deployment) = (&Mutex::new(rng), &self.lab.deployment);
        let ended: &Vec<CancellationToken> = &faults.iter().map(|_| CancellationToken::new()).collect();
        let each = faults.iter().enumerate().map(|(nth, fault)| async move {
            let due = async {
                match (fault.at, nth.checked_sub(1)) {
                    (Some(at), _) => sleep(at).await,
                    (None, Some(before)) => {
                        ended[before].cancelled().await;
                        sleep(REST).await;
                    }
                    (None, None) => {}
                }
            };
            self.aborted.run_until_cancelled(due).await;
            let roles = self.roles(&mut rng.lock());
            let [hit, from] = [&fault.target, &fault.from]
                .map(|target| target.resolve(deployment, roles).expect("checked with the scenario"));
            inject(self, fault.action, hit, from, fault.lasts).await;
            ended[nth].cancel();
        });
        join_all(each).await;
    }

    fn roles(&self, rng: &mut StdRng) -> Roles {
        let (deployment, observed) = (&self.lab.deployment, self.observed.lock());
        let first = Roles::first(deployment);
        let last_leader = observed.statuses.iter().rev().find(|sample| sample.leads).map(|sample| sample.broker);
        let leader = observed.leader(self.now_ms()).or(last_leader).unwrap_or(first.leader);
        let voters = deployment.with(|machine| machine.kind == Kind::Broker && !machine.is_learner);
        let open = |connector| {
            observed
                .sessions
                .iter()
                .filter(|it| !it.is_leaver && it.connector == Some(connector) && it.at_laptop.ending.is_none())
                .count()
        };
        let has_sibling =
            |connector: usize| deployment.with(|it| it.group == deployment.machines[connector].group).len() > 1;
        Roles {
            leader,
            follower: voters.into_iter().filter(|voter| *voter != leader).choose(rng),
            connector: deployment
                .of_kind(Kind::Connector)
                .into_iter()
                .max_by_key(|it| (has_sibling(*it), open(*it)))
                .unwrap_or(first.connector),
            laptop: deployment.of_kind(Kind::Laptop).into_iter().choose(rng).unwrap_or(first.laptop),
        }
    }

    /// Waits for the stopped load, and collects what is left of it.
    async fn wind_down(&self) -> anyhow::Result<()> {
        say("comparing broker state, audit logs and delivered records");
        self.tasks.close();
        // Every request has a time limit of its own, which is shorter.
        let _ = timeout(2 * WORKING_LIMIT, self.tasks.wait()).await;
        let brokers = self.lab.deployment.of_kind(Kind::Broker);
        until(STATE_LIMIT, async || {
            let statuses = join_all(brokers.iter().map(|broker| watch::status(self, *broker))).await;
            let mut observed = self.observed.lock();
            observed.states = statuses
                .into_iter()
                .enumerate()
                .filter_map(|(broker, it)| it.map(|it| (broker, it.position, it.state_hash)))
                .collect();
            judge::states(&self.lab.deployment, &observed).is_empty()
        })
        .await;
        let read = join_all(brokers.iter().map(|broker| watch::events(self, *broker))).await;
        read.into_iter().reduce(Result::or).context("there is a broker")?.context("no broker returned its events")?;
        brokers.iter().for_each(|broker| watch::journal(self, *broker));
        until(AUDIT_LIMIT, async || {
            watch::receiver(self).await.is_ok() && judge::audit(&self.lab.deployment, &self.observed.lock()).is_empty()
        })
        .await;
        judge::find_brokers(&self.lab.deployment, &mut self.observed.lock());
        Ok(())
    }
}

/// Returns true as soon as a condition holds, and false after the time limit.
pub(crate) async fn until(limit: Duration, holds: impl AsyncFn() -> bool) -> bool {
    let begun = Instant::now();
    while !holds().await {
        if begun.elapsed() > limit {
            return false;
        }
        sleep(LOOK_INTERVAL).await;
    }
    true
}
