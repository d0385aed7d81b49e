//! The commands that create or use a recovery key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_api::backups::NewRecoveryKey;
use selvedge_broker::issuer::Issuer;
use selvedge_broker::node::SnapshotHead;
use selvedge_broker::web::backup::{RecoveryKey, SNAPSHOT, Unpacked};
use serde_json::json;
use tempfile::TempDir;

use super::Brokers;
use crate::args::Global;
use crate::command::warn;
use crate::output;

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Init {
    /// File to create for a new recovery key; store it away from the brokers
    #[arg(long, value_name = "FILE", default_value = "recovery.key")]
    recovery_key_out: PathBuf,
    /// Replace the existing recovery key; earlier backups still need the old one
    #[arg(long)]
    rotate: bool,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Verify {
    /// Backup file
    file: PathBuf,
    /// The cluster's recovery key
    #[arg(long, value_name = "FILE")]
    recovery_key: PathBuf,
}

pub(super) async fn init(args: Init, global: &Global) -> anyhow::Result<ExitCode> {
    let mut brokers = Brokers::find(&crate::command::client(global)?).await?;
    let (_, first) = brokers.writers.first().context(
        "no reachable broker can write backups: one needs this version, the roles `issuer` and `web`, and `backup.enabled`",
    )?;
    let mut keys: BTreeSet<String> = brokers.writers.iter().filter_map(|(_, it)| it.public_key.clone()).collect();
    ensure!(args.rotate || keys.len() < 2, "the brokers have different recovery keys: pass `--rotate` to replace them");
    let public_key = if let Some(key) = keys.pop_first().filter(|_| !args.rotate) {
        warn(format_args!("using the cluster's existing recovery key; if it is lost, pass `--rotate`"));
        key
    } else {
        ensure!(
            args.rotate || !brokers.has_failed,
            "a broker that did not respond may have a recovery key: try again, or pass `--rotate` to create a new one"
        );
        ensure!(
            args.rotate || !brokers.have_key(),
            "no broker has an intact copy of the recovery key: pass `--rotate`, and keep the old key for earlier backups"
        );
        let shown = args.recovery_key_out.display();
        let key = RecoveryKey::create(&args.recovery_key_out, &first.fingerprint)
            .with_context(|| format!("cannot create `{shown}`; `--recovery-key-out` names another file"))?;
        warn(format_args!("wrote the recovery key `{shown}`: store it away from the brokers; every restore needs it"));
        key.to_string()
    };
    let body = NewRecoveryKey { public_key };
    for (client, status) in &mut brokers.writers {
        let failed = format!("cannot give the recovery key to broker `{}`", output::cell(&status.broker));
        *status = client.ask("/api/v1/backups/key", &body).await.context(failed)?;
    }
    let files = brokers.create().await;
    brokers.show(files)
}

pub(super) fn verify(args: &Verify) -> anyhow::Result<ExitCode> {
    let (_dir, backup) = decrypt(&args.file, &args.recovery_key)?;
    let head = SnapshotHead::read(&backup.dir.join(SNAPSHOT)).with_context(|| unusable(&args.file))?;
    let issuer = Issuer::open(&backup.dir, &backup.seal()).with_context(|| unusable(&args.file))?;
    let manifest = &backup.manifest;
    if output::is_json() {
        output::json(&json!({
            "cluster_id": head.cluster_id, "pin": issuer.anchors().pin().to_string(), "broker": manifest.broker,
            "time_ms": manifest.time_ms, "position": head.position, "tables": head.tables, "missing": manifest.missing,
        }))?;
    } else {
        output::line(format_args!(
            "file      {} (intact, and signed by its cluster)\ncluster   {}\nwritten   {} by broker {}\nposition  {}, {} rows",
            args.file.display(),
            head.cluster_id,
            output::moment(manifest.time_ms),
            output::cell(&manifest.broker),
            head.position,
            head.rows,
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Decrypts a backup for a restore, which also brings back its recovery key.
pub fn unpack(file: &Path, recovery_key: &Path) -> anyhow::Result<(TempDir, Unpacked)> {
    let unpacked = decrypt(file, recovery_key)?;
    warn(format_args!(
        "note: new backups will be encrypted to `{}`; if you have replaced that recovery key since this backup, run \
         `selvedge backup init --rotate` as soon as the broker runs",
        recovery_key.display()
    ));
    warn(format_args!(
        "note: if you have rotated the CA since this backup, rotate it again before you release anyone: see \
         `selvedge help SE0141`"
    ));
    Ok(unpacked)
}

/// Decrypts a backup into a temporary directory, and names what it lacks.
fn decrypt(file: &Path, recovery_key: &Path) -> anyhow::Result<(TempDir, Unpacked)> {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir();
    let dir = dir.context("cannot create a temporary directory; `TMPDIR` names another place")?;
    let backup = Unpacked::new(file, recovery_key, dir.path()).with_context(|| unusable(file))?;
    for missing in &backup.manifest.missing {
        warn(output::clean(&format!("note: the backup lacks {missing}")));
    }
    Ok((dir, backup))
}

fn unusable(file: &Path) -> String {
    format!("cannot use the backup `{}` (SE0141)", file.display())
}
