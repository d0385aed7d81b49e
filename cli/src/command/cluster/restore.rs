//! Snapshots, and restoring a cluster from a snapshot or from the surviving data directories of its brokers.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_api::change::OpenConnector;
use selvedge_broker::node::{self, RestoreFrom, RestoreOptions, Restored, SnapshotHead, save_at_rest};
use selvedge_proto::private_file;
use serde_json::json;

use super::config::OfBroker;
use crate::args::Global;
use crate::output;

const PROBLEMS_SHOWN: usize = 20;

#[derive(Debug, clap::Subcommand)]
pub enum Snapshot {
    /// Save the state of this machine's broker, running or not, to a new file; store the file like a secret
    #[command(arg = output::json_flag())]
    Save {
        /// File to create; must not exist yet
        file: PathBuf,
        #[command(flatten)]
        of: OfBroker,
    },
    /// Read and verify an entire snapshot, and show its cluster, position and time
    #[command(arg = output::json_flag())]
    Inspect {
        /// Snapshot file
        file: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
pub struct Restore {
    #[command(flatten)]
    of: OfBroker,
    /// Directory or `s3://BUCKET/FOLDER` of the backups, to restore the newest state; or one backup or snapshot
    #[arg(long, value_name = "PLACE")]
    from: PathBuf,
    /// Restore the state at this time, such as `2030-03-31T18:00:00Z`; later revocations still apply
    #[arg(long, value_name = "TIME", value_parser = super::backup::recovery::until, requires = "recovery_key")]
    until: Option<u64>,
    /// For a backup: the cluster's recovery key
    #[arg(long, value_name = "FILE", conflicts_with = "issuer", required_unless_present = "issuer")]
    recovery_key: Option<PathBuf>,
    /// For a snapshot: data directory of a broker that was an issuer, or a copy of its subdirectories `issuer` and `node`
    #[arg(long, value_name = "DIR")]
    issuer: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, clap::Args)]
pub struct Recover {
    #[command(flatten)]
    of: OfBroker,
    /// Data directories of stopped brokers, as many as survived; with those of a majority of voters nothing is lost
    #[arg(long, value_name = "DIR", required_unless_present = "rolled_back", num_args = 1..)]
    from: Vec<PathBuf>,
    /// This broker was reverted to a disk snapshot: move its data directory aside, recover from it, and quarantine
    /// all identities
    #[arg(long, conflicts_with = "from")]
    rolled_back: bool,
    /// Data directory of a broker that was an issuer (default: one of the surviving ones)
    #[arg(long, value_name = "DIR")]
    issuer: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag().help("Print JSON, including the token unless it is written to a file"))]
struct Common {
    /// Records of later revocations: data directories of stopped brokers, or files with audit records or the output of
    /// `selvedge events --json`
    #[arg(long, value_name = "PATH", num_args = 1..)]
    revocations: Vec<PathBuf>,
    /// Write the new owner's token to this file (mode 0600) instead of printing it
    #[arg(long, value_name = "FILE")]
    token_out: Option<PathBuf>,
}

pub(crate) async fn snapshot(command: Snapshot, global: &Global) -> anyhow::Result<ExitCode> {
    let (head, file) = match command {
        Snapshot::Save { file, of } => {
            let data_dir = of.load(global)?.config.data_dir.clone();
            let (from, to) = (data_dir.clone(), file.clone());
            let head = tokio::task::spawn_blocking(move || save_at_rest(&from, &to)).await?;
            let failed = || format!("cannot save the state in `{}` to `{}`", data_dir.display(), file.display());
            (head.with_context(failed)?, file)
        }
        Snapshot::Inspect { file } => {
            let path = file.clone();
            let head = tokio::task::spawn_blocking(move || SnapshotHead::read(&path)).await?;
            let failed = || format!("`{}` is not a usable snapshot (SE0120)", file.display());
            (head.with_context(failed)?, file)
        }
    };
    if output::is_json() {
        output::json(&head)?;
        return Ok(ExitCode::SUCCESS);
    }
    let nodes = |nodes: &[u64]| nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    output::line(format_args!(
        "file      {} ({} bytes, complete)\ncluster   {}\nposition  {} at {}\nentry     {} of term {}\nhash      {}\nvoters    {}\nlearners  {}\n",
        file.display(),
        head.bytes,
        head.cluster_id,
        head.position,
        output::moment(head.time_ms),
        head.index,
        head.term,
        head.state_hash,
        nodes(&head.voters),
        nodes(&head.learners),
    ))?;
    let mut rows: Vec<_> = head.tables.iter().map(|(name, rows)| vec![name.clone(), rows.to_string()]).collect();
    rows.push(vec!["total".to_owned(), head.rows.to_string()]);
    output::table(&["table", "rows"], rows)?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) async fn restore(args: Restore, global: &Global) -> anyhow::Result<ExitCode> {
    let Restore { of, from, until, recovery_key, issuer, common } = args;
    if let Some(key) = recovery_key {
        let configured = of.load(global)?.config.backup.to.clone();
        let (_dir, backup) = super::backup::recovery::unpack(&from, &key, until, configured.as_ref()).await?;
        return begin(&of, RestoreFrom::Backup(backup), None, common, global).await;
    }
    begin(&of, RestoreFrom::Snapshot(from), issuer, common, global).await
}

pub(crate) async fn recover(args: Recover, global: &Global) -> anyhow::Result<ExitCode> {
    let Recover { of, from, rolled_back, issuer, common } = args;
    if rolled_back {
        let config = of.load(global)?.config;
        let old = crate::install::SetAside::new(&of.config, &config)?;
        let begun = begin(&of, RestoreFrom::RolledBack(old.dir.clone()), issuer, common, global).await;
        if begun.is_err() {
            old.undo(&config)?;
        } else if !output::is_json() {
            old.finish(&config).await?;
        }
        return begun;
    }
    begin(&of, RestoreFrom::Survivors(from), issuer, common, global).await
}

async fn begin(
    of: &OfBroker,
    from: RestoreFrom,
    issuer: Option<PathBuf>,
    common: Common,
    global: &Global,
) -> anyhow::Result<ExitCode> {
    let config = of.load(global)?.config;
    let Common { revocations, token_out } = common;
    if let Some(path) = token_out.as_ref().filter(|path| path.exists()) {
        anyhow::bail!("`{}` already exists", path.display());
    }
    let in_place = matches!(from, RestoreFrom::RolledBack(_)).then(|| config.clone());
    let options = RestoreOptions { from, issuer, revocations };
    let restored = tokio::task::spawn_blocking(move || node::restore(&config, &options)).await??;
    let token = match &token_out {
        Some(path) => {
            if let Err(error) = private_file::create(path, format!("{}\n", *restored.owner_token).as_bytes()) {
                // There is no other copy of the token.
                output::line(&*restored.owner_token)?;
                return Err(error)
                    .with_context(|| format!("cannot write `{}`; the token was printed instead", path.display()));
            }
            None
        }
        None => Some(restored.owner_token.as_str()),
    };
    if output::is_json() {
        let beyond = &restored.beyond;
        let file = token_out.as_ref().map(|path| path.display().to_string());
        output::json(&json!({
            "cluster_id": restored.cluster_id, "pin": restored.pin, "node": restored.begun.node.to_string(),
            "from": restored.begun.from.to_string(), "position": restored.begun.position.to_string(),
            "epoch": restored.begun.position.epoch, "held": restored.holds, "survivors": restored.survivors,
            "revoked_beyond": beyond.revoked.len(), "disabled_beyond": beyond.disabled.len() + beyond.barred.len() + beyond.bars.len() + beyond.reset.len() + beyond.shut_outs.len(),
            "token": token, "token_file": file, "changes_to_repeat": changes_to_repeat(&restored),
            "time_ms": restored.time_ms, "problems": restored.problems,
            "left_out": restored.left_out, "open_connectors": open_connectors(&restored),
        }))?;
        return Ok(exit_code(&restored));
    }
    if let Some((config, token)) = in_place.zip(token)
        && let Err(error) = crate::install::SetAside::save_context(&of.config, &config, token)
    {
        crate::command::warn(format_args!("warning: {}", output::chain(&error)));
    }
    show(&restored, of, token)
}

fn open_connectors(restored: &Restored) -> Vec<OpenConnector> {
    restored.begun.offline.iter().cloned().map(OpenConnector::from).collect()
}

/// The later changes that may have taken access away and were not replayed, oldest first.
pub fn changes_to_repeat(restored: &Restored) -> Vec<String> {
    restored.beyond.lost.iter().map(|(_, text)| text.clone()).collect()
}

pub fn show_changes_to_repeat(restored: &Restored) -> anyhow::Result<()> {
    for problem in restored.problems.iter().take(PROBLEMS_SHOWN) {
        output::line(format_args!("problem   {}", output::clean(problem)))?;
    }
    if restored.problems.len() > PROBLEMS_SHOWN {
        output::line(format_args!("problem   and {} more", restored.problems.len() - PROBLEMS_SHOWN))?;
    }
    for connector in open_connectors(restored) {
        output::line(format_args!("offline   {}", crate::command::offline_risk(&connector)))?;
    }
    if !restored.beyond.lost.is_empty() {
        output::line(
            "\nThese later changes may have taken access away, and are also in `changes-to-repeat.txt` in the data \
             directory. Repeat them before you release anyone, or let a directory push users:",
        )?;
    }
    for (_, text) in &restored.beyond.lost {
        output::line(format_args!("  {}", output::clean(text)))?;
    }
    Ok(())
}

fn show(restored: &Restored, of: &OfBroker, token: Option<&str>) -> anyhow::Result<ExitCode> {
    for survivor in &restored.survivors {
        let state = match (&survivor.unusable, survivor.chosen, survivor.lost_end) {
            (Some(why), ..) => format!("not usable: {why}"),
            (None, true, _) => "selected".to_owned(),
            (None, false, true) => "not selected: the end of its log is missing".to_owned(),
            (None, false, false) => "not selected: its log is not more complete".to_owned(),
        };
        let (path, node) = (survivor.path.display(), survivor.node);
        output::line(format_args!("{path}: node {node}, entry {} of term {}: {state}", survivor.index, survivor.term))?;
    }
    output::line(format_args!(
        "cluster   {}\npin       {}\nepoch     {}, after {}\nas of     {}\nnode      {}, the only voter",
        restored.cluster_id,
        restored.pin,
        restored.begun.position.epoch,
        restored.begun.from,
        output::moment(restored.time_ms),
        restored.begun.node
    ))?;
    let beyond = &restored.beyond;
    let (revoked, disabled) = (
        beyond.revoked.len(),
        beyond.disabled.len() + beyond.barred.len() + beyond.bars.len() + beyond.reset.len() + beyond.shut_outs.len(),
    );
    if revoked + disabled > 0 {
        output::line(format_args!("later     {revoked} revoked, {disabled} disabled or deleted"))?;
    }
    for it in &restored.left_out {
        output::line(format_args!(
            "left out  entry {}: `{}` by {} at {}: {}",
            it.index,
            it.command,
            it.actor,
            output::moment(it.time_ms),
            output::clean(&it.reason)
        ))?;
    }
    output::line(match restored.holds {
        true => {
            "access    quarantined for every user, device, workload and connector, until released: see\n          \
             `selvedge cluster release --help`"
        }
        false => "access    unchanged: a majority of the voters survived, so no acknowledged write is lost",
    })?;
    show_changes_to_repeat(restored)?;
    if let Some(token) = token {
        output::line(format_args!(
            "\nAll previous tokens, codes and sign-ins are revoked. Token of the new owner (shown only once):\n\n  {token}\n"
        ))?;
    }
    output::line(format_args!("next      selvedge broker --config {}", of.config.display()))?;
    Ok(exit_code(restored))
}

/// A restore that had to leave something out has not done what was asked.
pub(crate) fn exit_code(restored: &Restored) -> ExitCode {
    if restored.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(crate::NO) }
}
