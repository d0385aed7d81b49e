//! `selvedge ca rotate`. Brokers move a rotation through its phases, so interrupting the command changes nothing.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use selvedge_api::Verbatim;
use selvedge_api::ca::{CaPhase, CaRequest, CaStatus, EndRotation};

use super::successor::RootArgs;
use super::target::{Ca, Target};
use super::{emergency, status};
use crate::args::Global;
use crate::command::warn;
use crate::{api, duration, output};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Long enough for an election, or the restart of a broker.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// A machine that was just upgraded looks outdated until it has renewed its certificate.
const UPGRADE_WAIT: Duration = Duration::from_secs(20);
/// The options for starting a rotation. All are listed, because clap waives a requirement that a conflict rules out:
/// it would accept and ignore `--dry-run` beside `--finish`.
const START_OPTIONS: [&str; 9] =
    ["root_key", "new_root", "without_root_key", "emergency", "since", "stolen", "no_stolen_broker", "keep", "dry_run"];

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("end").conflicts_with_all(START_OPTIONS)))]
#[command(arg = output::json_flag())]
pub struct Args {
    #[command(flatten)]
    pub root: RootArgs,
    /// Drop the old CA once no machine blocks that; this cannot be undone
    #[arg(long, group = "end")]
    finish: bool,
    /// Return to the old CA, and discard the new one
    #[arg(long, group = "end")]
    rollback: bool,
    /// With `--finish` or `--rollback`: wait only for running brokers; machines that need an upgrade lose access
    #[arg(long, requires = "end", conflicts_with_all = START_OPTIONS)]
    force: bool,
    /// After restoring a backup from before a rotation: take all steps that bring machines back, without waiting for any
    #[arg(long, requires = "root_key", conflicts_with_all = ["end", "no_wait", "emergency", "dry_run"])]
    after_restore: bool,
    /// Return as soon as the rotation or rollback has started
    #[arg(long, conflicts_with_all = ["finish", "force"])]
    no_wait: bool,
    /// Stop waiting after this long, and exit with 1; the rotation continues
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    pub emergency: emergency::Args,
    #[command(flatten)]
    pub target: Target,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    if args.after_restore {
        return after_restore(args, global).await;
    }
    let ca = args.target.open(global)?;
    let mut latest: Verbatim<CaStatus> = ca.ask(CaRequest::Status).await?;
    if args.root.is_given() {
        ensure!(
            latest.is_in(CaPhase::Idle),
            "a rotation is already in progress: follow it with `selvedge ca rotate`, or add `--finish` or `--rollback`"
        );
        let successor = args.root.successor(&ca.history().await?, None)?;
        latest = ca.ask(CaRequest::Rotate(successor)).await?;
    } else if latest.is_in(CaPhase::Idle) {
        bail!("no rotation is in progress: start one with `selvedge ca rotate --root-key FILE`");
    }
    let fingerprint = latest.authorities.first().context("the broker listed no CA")?.fingerprint.clone();
    if args.rollback {
        latest = ca.ask(CaRequest::RollBack(EndRotation { fingerprint: fingerprint.clone(), force: false })).await?;
    }
    let end = EndRotation { fingerprint, force: args.force };
    let is_done = args.no_wait || args.root.without_root_key || follow(&args, &ca, &end, &mut latest).await?;
    status::print(&latest)?;
    if latest.is_in(CaPhase::Idle) && !output::is_json() {
        output::line(if latest.fingerprint == end.fingerprint {
            "\nFinished the rotation. If you started it with `--new-root`, use that root key from now on."
        } else {
            "\nRolled back the rotation. The root key from before it still applies."
        })?;
    }
    Ok(if is_done { ExitCode::SUCCESS } else { ExitCode::from(crate::NO) })
}

/// Machines that have dropped the restored CA cannot connect, and so cannot show that they are ready for another.
async fn after_restore(mut args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let ca = args.target.open(global)?;
    let started = Instant::now();
    while let Err(error) = ca.history().await {
        // If the backup has no CA history, an issuer publishes one just after the restore.
        if is_denied(&error) || started.elapsed() >= OUTAGE_MAX {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let mut latest: Verbatim<CaStatus> = ca.ask(CaRequest::Status).await?;
    // Machines that knew the new root accept only a CA that this root has named.
    let again = args.root.new_root.clone().map(|key| RootArgs { root_key: Some(key), ..RootArgs::default() });
    let mut rotations = [std::mem::take(&mut args.root)].into_iter().chain(again);
    args.force = true;
    loop {
        if latest.is_in(CaPhase::Idle) {
            let Some(root) = rotations.next() else { break };
            latest = ca.ask(CaRequest::Rotate(root.successor(&ca.history().await?, None)?)).await?;
        }
        args.rollback = latest.is_in(CaPhase::RollingBack);
        args.finish = !args.rollback;
        let fingerprint = latest.authorities.first().context("the broker listed no CA")?.fingerprint.clone();
        if !follow(&args, &ca, &EndRotation { fingerprint, force: true }, &mut latest).await? {
            status::print(&latest)?;
            return Ok(ExitCode::from(crate::NO));
        }
    }
    status::print(&latest)?;
    if !output::is_json() {
        output::line(
            "\nReplaced the restored CA. Machines return once you release them: see `selvedge cluster release --help`.",
        )?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Reports progress until the command's goal is reached. Returns false if it stops waiting before that.
async fn follow(args: &Args, ca: &Ca, end: &EndRotation, latest: &mut Verbatim<CaStatus>) -> anyhow::Result<bool> {
    let started = Instant::now();
    let mut answered = started;
    let mut progressed = started;
    let mut reported = String::new();
    loop {
        if has_arrived(args, end, latest)? {
            return Ok(true);
        }
        if latest.awaits_import {
            warn("the rotation is waiting for your own CA to sign the new keys");
            return Ok(false);
        }
        let progress = latest.progress();
        if progress != reported {
            warn(output::clean(&progress));
            reported = progress;
            progressed = Instant::now();
        }
        let is_ready = latest.can_finish || (args.force && latest.can_force());
        let request = match (is_ready, args.finish, args.rollback) {
            (true, true, _) => CaRequest::Finish(end.clone()),
            (true, _, true) => CaRequest::RollBack(end.clone()),
            _ => {
                let is_outdated = !latest.blocking.is_empty() && latest.blocking.iter().all(|it| it.needs_upgrade);
                let needs_operator = is_outdated && progressed.elapsed() >= UPGRADE_WAIT;
                if needs_operator || started.elapsed() >= args.timeout {
                    warn("stopped waiting; the rotation is still in progress");
                    return Ok(false);
                }
                CaRequest::Status
            }
        };
        tokio::time::sleep(POLL_INTERVAL).await;
        match ca.ask(request).await {
            Ok(status) => {
                *latest = status;
                answered = Instant::now();
            }
            Err(error) if is_denied(&error) || answered.elapsed() >= OUTAGE_MAX.min(args.timeout) => return Err(error),
            // The step may have been taken after all, or a machine that blocks it may have connected.
            Err(_) => {
                if let Ok(status) = ca.ask(CaRequest::Status).await {
                    *latest = status;
                }
            }
        }
    }
}

/// Returns true once the command's goal is reached. **Errors** if it no longer can be.
fn has_arrived(args: &Args, end: &EndRotation, status: &CaStatus) -> anyhow::Result<bool> {
    let is_newest = status.authorities.first().is_some_and(|newest| newest.fingerprint == end.fingerprint);
    ensure!(is_newest, "another rotation has started: see `selvedge ca status`");
    let is_over = status.is_in(CaPhase::Idle);
    let is_rolled_back = status.is_in(CaPhase::RollingBack) || (is_over && status.fingerprint != end.fingerprint);
    let wants_new_ca = args.finish || args.root.is_given();
    ensure!(!(is_rolled_back && wants_new_ca), "the rotation was rolled back: see `selvedge ca status`");
    Ok(is_over || (status.can_finish && !args.finish && !args.rollback))
}

fn is_denied(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<api::Error>(), Some(api::Error::Refused { status: 401 | 403, .. }))
}
