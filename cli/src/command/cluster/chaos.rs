//! `selvedge chaos`: reads scenarios and deployments, runs them, and writes the report.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use selvedge_chaos::plan::{DEPLOYMENT, Deployment, POLICY, SCENARIOS, Scenario};
use selvedge_chaos::report::{Outcome, Report, Verdict};
use selvedge_chaos::sandbox::{self, Isolation, Job};
use selvedge_domain::spec::Object;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::{FAILED, NO, objects, output};

/// Violations that are printed for each judge.
const PRINTED_MAX: usize = 3;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Start a deployment, inject a scenario's faults under load, and check availability and audit integrity; exits with 1 after a violation, 2 if a run is invalid
    Run(Run),
    /// List the scenarios that are built in
    List,
    /// Write the built-in deployment and scenarios to a new directory, for you to change
    Init {
        /// The directory
        dir: PathBuf,
    },
    #[command(hide = true)]
    Inside { dir: PathBuf },
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Run {
    /// A name from `selvedge chaos list`, a YAML file, or `all`
    #[arg(required = true, value_name = "SCENARIO")]
    scenarios: Vec<String>,
    /// Directory with your own `chaos.yaml`; `selvedge chaos init` writes one
    #[arg(long, value_name = "DIR")]
    config: Option<PathBuf>,
    /// Directory for the report, and for the logs of runs that do not pass
    #[arg(long, value_name = "DIR", default_value = "chaos-report")]
    out: PathBuf,
    /// Random seed, to repeat an earlier run
    #[arg(long)]
    seed: Option<u64>,
    /// The binary of an earlier build, for scenarios that upgrade
    #[arg(long, value_name = "FILE")]
    released: Option<PathBuf>,
    /// Scenarios to run at the same time; each needs about one core
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=32))]
    jobs: u8,
    /// Use link proxies, as without root
    #[arg(long)]
    proxies: bool,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(args) => return run_all(args).await,
        Command::Inside { dir } => match sandbox::serve(&dir).await? {},
        Command::List => {
            output::result("scenarios", Vec::from_iter(SCENARIOS.iter().map(|(name, _)| name)));
            let deployment = Deployment::parse("chaos.yaml", DEPLOYMENT)?;
            for (name, text) in SCENARIOS {
                output::line(format_args!("{name:<22} {}", Scenario::parse(name, text, &deployment)?.about))?;
            }
        }
        Command::Init { dir } => {
            let scenarios = SCENARIOS.iter().map(|(name, text)| (dir.join(format!("scenarios/{name}.yaml")), *text));
            let files: Vec<_> = [(dir.join("chaos.yaml"), DEPLOYMENT), (dir.join("policy/policy.yaml"), POLICY)]
                .into_iter()
                .chain(scenarios)
                .collect();
            if let Some((path, _)) = files.iter().find(|(path, _)| path.exists()) {
                bail!("`{}` exists: choose another directory", path.display());
            }
            files.iter().try_for_each(|(path, text)| write(path, text))?;
            output::line(output::clean(&format!(
                "wrote chaos.yaml, policy/ and scenarios/; try `selvedge chaos run leader-killed --config {}`",
                dir.display()
            )))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_all(args: Run) -> anyhow::Result<ExitCode> {
    if output::is_json() {
        selvedge_client::terminal::output::begin_report();
    }
    let (text, deployment, policy) = read_deployment(args.config.as_deref())?;
    let scenarios = read_scenarios(&args, &deployment)?;
    let released = args
        .released
        .as_ref()
        .map(|path| path.canonicalize().with_context(|| format!("cannot find `{}`", path.display())))
        .transpose()?;
    let seed = args.seed.unwrap_or_else(|| u64::from(uuid::Uuid::new_v4().as_fields().0));
    let isolation = if args.proxies { Isolation::Proxies } else { Isolation::best().await };
    if isolation == Isolation::Proxies && !args.proxies {
        crate::command::warn("using link proxies: real packets and faults of disks need root, `unshare` and `ip`");
    }
    let out = std::path::absolute(&args.out)?;
    let lock = std::fs::create_dir_all(&out).and_then(|()| std::fs::File::open(&out));
    let lock = lock.with_context(|| format!("cannot create `{}`", out.display()))?;
    ensure!(lock.try_lock().is_ok(), "another run is writing to `{}`: choose another `--out`", out.display());
    let stop = CancellationToken::new();
    let (mut interrupt, mut terminate, stopping) =
        (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, stop.clone());
    selvedge_proto::spawn(async move {
        tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
        stopping.cancel();
    });
    let jobs = scenarios.into_iter().map(|(name, scenario_text, scenario)| {
        let (deployment, policy, released, logs) =
            (text.clone(), policy.clone(), released.clone(), out.join(format!("{name}.logs")));
        run_one(
            Job { name, scenario: scenario_text, deployment, policy, seed, isolation, released, logs },
            scenario,
            &stop,
        )
    });
    let runs = futures::stream::iter(jobs).buffered(args.jobs.into()).try_collect().await?;
    let words = std::env::args().skip(1).chain(args.seed.is_none().then(|| format!("--seed {seed}")));
    let repeat = format!("selvedge {}", words.collect::<Vec<_>>().join(" "));
    let report = Report { build: selvedge_types::version(), isolation, repeat, runs };
    report.files()?.iter().try_for_each(|(name, text)| write(&out.join(name), text))?;
    output::result("report", &report);
    let violations: usize = report
        .runs
        .iter()
        .filter(|run| run.verdict == Verdict::Violated)
        .flat_map(|run| &run.judges)
        .map(|it| it.count)
        .sum();
    let invalid = report.count(Verdict::Invalid);
    output::line(output::clean(&format!("report: {}", args.out.join("report.html").display())))?;
    let surviving = || report.runs.iter().filter(|run| run.expects_survival);
    let (cut, pause_ms) =
        (surviving().map(|run| run.sessions_cut).sum::<usize>(), surviving().map(|run| run.pause_max_ms).max());
    output::line(format_args!(
        "RESULT chaos scenarios={} violations={violations} invalid={invalid} seed={seed} sessions_cut={cut} pause_max_ms={}",
        report.runs.len() - invalid,
        pause_ms.unwrap_or(0)
    ))?;
    Ok(match (violations, invalid) {
        (0, 0) => ExitCode::SUCCESS,
        (0, _) => ExitCode::from(FAILED),
        _ => ExitCode::from(NO),
    })
}

async fn run_one(job: Job, scenario: Scenario, stop: &CancellationToken) -> anyhow::Result<Outcome> {
    ensure!(!stop.is_cancelled(), "interrupted");
    if job.logs.join("received.jsonl").exists() {
        std::fs::remove_dir_all(&job.logs)?;
    }
    // Only an empty directory may be somebody else's, because it is deleted after the run.
    let _ = std::fs::remove_dir(&job.logs);
    std::fs::create_dir(&job.logs).with_context(|| format!("cannot create `{}`", job.logs.display()))?;
    let say = |text: &str| crate::command::warn(format_args!("{}: {text}", job.name));
    let outcome = sandbox::run(&job, &["chaos", "inside"], say, stop).await;
    ensure!(!stop.is_cancelled(), "interrupted");
    let outcome = outcome.unwrap_or_else(|error| Outcome::invalid(&job, &scenario, format!("{error:#}")));
    let noticed = if outcome.judges.is_empty() { String::new() } else { format!(": {}", outcome.noticed()) };
    output::line(output::clean(&format!("{:<8} {}{noticed}", outcome.verdict, job.name)))?;
    let violations = outcome
        .judges
        .iter()
        .flat_map(|it| it.violations.iter().take(PRINTED_MAX).map(|what| format!("{}: {what}", it.judge)));
    for line in outcome.invalid.iter().flat_map(|why| why.lines()).map(str::to_owned).chain(violations) {
        output::line(format_args!("         {}", output::clean(&line)))?;
    }
    if outcome.verdict == Verdict::Passed {
        std::fs::remove_dir_all(&job.logs)?;
    }
    Ok(outcome)
}

/// Returns the text of `chaos.yaml`, what it says, and the policy.
fn read_deployment(dir: Option<&Path>) -> anyhow::Result<(String, Deployment, String)> {
    let Some(dir) = dir else {
        return Ok((DEPLOYMENT.to_owned(), Deployment::parse("chaos.yaml", DEPLOYMENT)?, POLICY.to_owned()));
    };
    let file = dir.join("chaos.yaml");
    ensure!(file.exists(), "`{}` not found: `selvedge chaos init DIR` writes an example", file.display());
    let text = read(&file)?;
    let deployment = Deployment::parse(&file.display().to_string(), &text)?;
    let mut documents = Vec::new();
    for mut object in objects::read(&[dir.join(&deployment.policy)], true).context("`policy` in chaos.yaml")?.objects {
        match &mut object {
            // They name real servers.
            Object::Receiver(_) | Object::Channel(_) | Object::Directory(_) => continue,
            // They name users that the run does not have.
            Object::Policy(policy) => policy.tests.clear(),
            // Connectors would look their names up.
            Object::Segment(segment) => {
                segment.set_health_checks(selvedge_domain::spec::HealthChecks::Never);
                segment.check = None;
            }
            _ => {}
        }
        documents.push(objects::yaml(&object)?);
    }
    Ok((text, deployment, documents.join("\n---\n")))
}

/// Returns the name and text of each scenario, and what it says.
fn read_scenarios(args: &Run, deployment: &Deployment) -> anyhow::Result<Vec<(String, String, Scenario)>> {
    let mut all: Vec<(String, String, Scenario)> = Vec::new();
    for given in &args.scenarios {
        let shipped = SCENARIOS.iter().filter(|(name, _)| given == name || given == "all");
        let mut files: Vec<(&str, String)> = shipped.map(|(name, text)| (*name, (*text).to_owned())).collect();
        if files.is_empty() {
            ensure!(Path::new(given).exists(), "`{given}` is neither a file nor a name from `selvedge chaos list`");
            files.push((given, read(Path::new(given))?));
        }
        for (file, text) in files {
            let scenario = Scenario::parse(file, &text, deployment)?;
            let name = Path::new(file).file_stem().unwrap_or_default().display().to_string();
            ensure!(all.iter().all(|(other, ..)| *other != name), "two scenarios are named `{name}`");
            if given == "all" && scenario.needs_released() && args.released.is_none() {
                crate::command::warn(format_args!("leaving out `{name}`, which needs `--released`"));
            } else if let Some(program) = scenario.missing_program().filter(|_| given == "all") {
                crate::command::warn(format_args!("leaving out `{name}`, which needs {program}"));
            } else {
                all.push((name, text, scenario));
            }
        }
    }
    Ok(all)
}

fn read(path: &Path) -> Result<String, objects::Error> {
    let mut left = objects::BYTES_MAX;
    objects::text(path, &mut left)
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    let written = std::fs::create_dir_all(path.parent().unwrap_or(path)).and_then(|()| std::fs::write(path, text));
    written.with_context(|| format!("cannot write `{}`", path.display()))
}
