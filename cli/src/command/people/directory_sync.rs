//! `selvedge directory sync|confirm|forget-sync`

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, bail};
use reqwest::Method;
use selvedge_api::access::DirectoryView;
use selvedge_api::sync::{ConfirmSync, SyncOutcome, SyncRun, SyncStatus};
use selvedge_sync::DryRun;
use selvedge_sync::config::Config;
use tracing::level_filters::LevelFilter;

use crate::api::{Client, Wait};
use crate::command::{changed, warn};
use crate::lookup::{self, Show};
use crate::{NO, output, shutdown};

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Run {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Run once; exits with 1 if changes are held, and with 2 if the run fails
    #[arg(long)]
    once: bool,
    /// Change nothing, and show who would gain or lose access
    #[arg(long)]
    dry_run: bool,
}

impl Run {
    /// A service logs every run that changes something; a single run prints its result instead.
    pub fn log_level(&self) -> LevelFilter {
        if self.once || self.dry_run { LevelFilter::ERROR } else { LevelFilter::INFO }
    }

    pub async fn run(self) -> anyhow::Result<ExitCode> {
        crate::allocator::avoid_huge_pages();
        let config = Config::load(&self.config)?;
        if self.dry_run {
            print_dry_run(&selvedge_sync::dry_run(&config).await?)?;
        } else if self.once {
            return print_run(&selvedge_sync::run_once(&config).await?);
        } else if output::is_json() {
            bail!("`--json` needs `--once` or `--dry-run`; for a service's log, use `--log-format json`");
        } else {
            selvedge_sync::serve(&config, shutdown::on_signal()?.cancelled_owned()).await?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

#[derive(Debug, clap::Args)]
pub struct Confirm {
    #[command(flatten)]
    directory: Show,
    /// Confirm only this plan, as printed by `selvedge directory show` (default: the last run's)
    #[arg(long, value_name = "DIGEST")]
    plan: Option<String>,
}

impl Confirm {
    pub async fn run(self, client: &Client) -> anyhow::Result<ExitCode> {
        let Show { name } = self.directory;
        let path = route(client, &name).await?;
        let status: SyncStatus = client.read(&path, &[]).await?;
        let held = status.last_run.filter(|run| run.outcome == SyncOutcome::Held);
        let held = held.with_context(|| {
            format!("directory `{name}` has no held changes; `selvedge directory show` prints its last run")
        })?;
        let body = ConfirmSync { plan: self.plan.unwrap_or_else(|| held.plan.clone()) };
        let answer = client.change(Method::POST, &format!("{path}/confirm"), &body, Wait::Committed).await?;
        if !output::is_json() {
            print_lines(&pending(&held))?;
        }
        changed(&answer, "confirmed for the next run")
    }
}

pub(crate) async fn forget(client: &Client, directory: Show) -> anyhow::Result<ExitCode> {
    let path = route(client, &directory.name).await?;
    let answer = client.change(Method::DELETE, &path, &(), Wait::Committed).await?;
    changed(&answer, "stopped expecting a sync")
}

/// The state of a sync, for a table.
pub fn summary(status: &SyncStatus) -> &'static str {
    match &status.last_run {
        _ if status.late => "late",
        None => "waiting for a run",
        Some(run) => match run.outcome {
            SyncOutcome::Applied if run.warnings.is_empty() => "up to date",
            SyncOutcome::Applied => "has warnings",
            SyncOutcome::Held if run.plan == status.confirmed => "confirmed",
            SyncOutcome::Held => "held",
            SyncOutcome::Failed => "failed",
        },
    }
}

/// Prints the part of `selvedge directory show` that is about the sync.
pub fn print_status(directory_id: &str, status: &SyncStatus) -> anyhow::Result<()> {
    let mut lines = vec![format!("sync: {} ({}, every {} s)", summary(status), status.source, status.interval_s)];
    lines.extend(status.host.iter().map(|host| format!("host: {host}")));
    lines.extend(status.standby.iter().map(|host| format!("standing by: {host}")));
    if let Some((run, at_ms)) = status.last_run.as_ref().zip(status.last_run_ms) {
        lines.push(format!("last run: {}; {}", output::moment(at_ms / 1_000 * 1_000), totals(run)));
        lines.extend(run.warnings.iter().map(|warning| format!("warning: {warning}")));
        lines.extend((!run.message.is_empty()).then(|| run.message.clone()));
        lines.extend(pending(run));
        if run.outcome == SyncOutcome::Held && run.plan != status.confirmed {
            lines
                .push(format!("to apply these changes: selvedge directory confirm {directory_id} --plan {}", run.plan));
        }
    }
    print_lines(&lines)
}

async fn route(client: &Client, name: &str) -> anyhow::Result<String> {
    Ok(format!("/api/v1/directories/{}/sync", lookup::id::<DirectoryView>(client, name, &[]).await?))
}

fn print_dry_run(plan: &DryRun) -> anyhow::Result<()> {
    print_warnings(&plan.warnings);
    if output::is_json() {
        return output::json(plan);
    }
    print_lines(&plan.changes)?;
    if plan.access.is_empty() {
        output::line("nobody would gain or lose access")?;
    } else {
        let rows = plan.access.iter().map(|user| output::cells![user.user_name, user.gains, user.loses]);
        output::table(&["user", "gains", "loses"], rows)?;
    }
    if let Some(reason) = &plan.held {
        output::line(output::clean(&format!("plan {} would need confirmation: {reason}", plan.plan)))?;
    }
    let DryRun { directory, users, groups, .. } = plan;
    output::line(output::clean(&format!("dry run of `{directory}`, nothing changed; users: {users}, groups: {groups}")))
}

fn print_run(run: &SyncRun) -> anyhow::Result<ExitCode> {
    print_warnings(&run.warnings);
    if output::is_json() {
        output::json(run)?;
    } else {
        output::line(totals(run))?;
    }
    match run.outcome {
        SyncOutcome::Applied => Ok(ExitCode::SUCCESS),
        SyncOutcome::Held => {
            warn(format_args!("held: {}", output::clean(&run.message)));
            pending(run).iter().for_each(|line| warn(output::clean(line)));
            warn(format_args!("run `selvedge directory confirm NAME --plan {}`, then sync again", run.plan));
            Ok(ExitCode::from(NO))
        }
        SyncOutcome::Failed => bail!("{}", output::clean(&run.message)),
    }
}

fn totals(run: &SyncRun) -> String {
    match run.outcome {
        // The listing may be incomplete, so its size would mislead.
        SyncOutcome::Failed => format!("changes: {}", run.changed),
        _ => format!("users: {}, groups: {}, changes: {}", run.users, run.groups, run.changed),
    }
}

fn pending(run: &SyncRun) -> Vec<String> {
    let more = run.pending_count.saturating_sub(run.pending.len() as u64);
    let rest = (more > 0).then(|| format!("  and {more} more, which `selvedge directory sync --dry-run` lists"));
    run.pending.iter().map(|change| format!("  {change}")).chain(rest).collect()
}

fn print_warnings(warnings: &[String]) {
    warnings.iter().for_each(|warning| warn(format_args!("warning: {}", output::clean(warning))));
}

fn print_lines(lines: &[String]) -> anyhow::Result<()> {
    lines.iter().try_for_each(|line| output::line(output::clean(line)))
}
