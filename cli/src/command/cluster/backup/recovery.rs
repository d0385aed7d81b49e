//! The commands that create or use a recovery key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use selvedge_api::backups::NewRecoveryKey;
use selvedge_broker::issuer::Issuer;
use selvedge_broker::node::SnapshotHead;
use selvedge_broker::web::backup::{
    Bucket, RecoveryKey, SNAPSHOT, Storage, Unpacked, Wanted, fetch, has_later_changes,
};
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

/// Reads `--until`.
pub fn until(text: &str) -> Result<u64, String> {
    if text == "now" { Ok(u64::MAX) } else { selvedge_api::past::end_of(text) }
}

/// Decrypts a backup for a restore, which also brings back its recovery key. `from` is a file, a directory or a bucket,
/// for which `configured` may have the credentials.
pub async fn unpack(
    from: &Path,
    recovery_key: &Path,
    until_ms: Option<u64>,
    configured: Option<&Storage>,
) -> anyhow::Result<(TempDir, Unpacked)> {
    let mut unpacked = match wanted(from, until_ms, configured)? {
        Some(wanted) => {
            let dir = private_dir()?;
            let backup = fetch(&wanted, recovery_key, dir.path()).await.with_context(|| unusable(from))?;
            say_missing(&backup);
            (dir, backup)
        }
        None => decrypt(from, recovery_key)?,
    };
    if until_ms.is_none() && from.is_file() {
        let problem = match has_later_changes(&unpacked.1).await {
            Ok(false) => None,
            Ok(true) => Some(
                "later changes, which may include revocations, are stored next to this backup and were not used: name \
                 its directory instead of the file, or pass `--until`"
                    .to_owned(),
            ),
            Err(error) => Some(format!("cannot look for later changes next to this backup: {error}")),
        };
        unpacked.1.problems.extend(problem);
    }
    warn(format_args!(
        "note: new backups will be encrypted to `{}`; if you have replaced that recovery key since this backup, run \
         `selvedge backup init --rotate` as soon as the broker runs",
        recovery_key.display()
    ));
    warn(format_args!(
        "note: if you have rotated the CA since this backup, run `selvedge ca rotate --root-key FILE --after-restore` \
         before you release anyone: see `selvedge help SE0141`"
    ));
    Ok(unpacked)
}

/// `None` for a single file.
fn wanted(from: &Path, until_ms: Option<u64>, configured: Option<&Storage>) -> anyhow::Result<Option<Wanted>> {
    if let Some(place) = from.to_str().and_then(|text| text.strip_prefix("s3://")) {
        let (folder, backup) = match place.rsplit_once('/').filter(|(_, name)| name.ends_with(".backup")) {
            Some((folder, name)) => (folder, Some(name.to_owned())),
            None => (place, None),
        };
        let (name, prefix) = folder.split_once('/').unwrap_or((folder, ""));
        let access = match configured {
            Some(Storage::Bucket(bucket)) => bucket.clone(),
            _ => bucket_from_variables()?,
        };
        let storage = Storage::Bucket(Bucket { name: name.to_owned(), prefix: prefix.to_owned(), ..access });
        return Ok(Some(Wanted { storage, backup, until_ms }));
    }
    if from.is_dir() {
        return Ok(Some(Wanted { storage: Storage::Directory(from.to_owned()), backup: None, until_ms }));
    }
    let file = std::path::absolute(from)?;
    let backup = file.file_name().map(|name| name.to_string_lossy().into_owned());
    Ok(until_ms.map(|_| Wanted { storage: Storage::Directory(file.with_file_name("")), backup, until_ms }))
}

/// Without a key, the library would ask the metadata service.
fn bucket_from_variables() -> anyhow::Result<Bucket> {
    let first = |names: [&str; 2]| names.into_iter().find_map(|name| std::env::var(name).ok());
    ensure!(
        std::env::var_os("AWS_ACCESS_KEY_ID").is_some(),
        "to read a bucket, set `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, and if needed `AWS_REGION` and \
         `AWS_ENDPOINT_URL`; or copy the folder to this machine"
    );
    Ok(Bucket {
        name: String::new(),
        prefix: String::new(),
        endpoint: first(["AWS_ENDPOINT_URL", "AWS_ENDPOINT"]),
        region: first(["AWS_REGION", "AWS_DEFAULT_REGION"]).unwrap_or_else(|| "us-east-1".to_owned()),
        access_key: None,
    })
}

/// Decrypts a backup into a temporary directory, and names what it lacks.
fn decrypt(file: &Path, recovery_key: &Path) -> anyhow::Result<(TempDir, Unpacked)> {
    let dir = private_dir()?;
    let backup = Unpacked::new(file, recovery_key, dir.path()).with_context(|| unusable(file))?;
    say_missing(&backup);
    Ok((dir, backup))
}

fn private_dir() -> anyhow::Result<TempDir> {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::Builder::new().permissions(std::fs::Permissions::from_mode(0o700)).tempdir();
    dir.context("cannot create a temporary directory; `TMPDIR` names another place")
}

fn say_missing(backup: &Unpacked) {
    for missing in &backup.manifest.missing {
        warn(output::clean(&format!("note: the backup lacks {missing}")));
    }
}

fn unusable(file: &Path) -> String {
    format!("cannot use the backup `{}` (SE0141)", file.display())
}
