//! What a backup contains. Unpacked, it is one directory without subdirectories.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use selvedge_broker_audit::totals::Totals;
use selvedge_broker_core::issuer::{Issuer, Seal};
use selvedge_cluster::restore::Following;
use selvedge_domain::rows::Broker;
use selvedge_proto::text_file;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::archive::{self, Writer, create_private};
use super::key::{PUBLIC_FILE, PublicKey, RecoveryKey};
use super::{Backups, Error, Source, StoredAudit};
use crate::JobsContext;

/// The entry with the cluster's state.
pub const SNAPSHOT: &str = "state.snapshot";
/// The entry with the old values of rows, from which earlier states are rebuilt.
pub const HISTORY: &str = "history";
/// The entry with the totals behind charts and access reviews.
pub const TOTALS: &str = "totals.jsonl";
/// The entry with the broker's configuration.
pub const CONFIG: &str = "broker.toml";
const MANIFEST: &str = "manifest.json";
const SEAL_KEY: &str = "seal.key";
const ISSUER: &str = "issuer.sealed";
const SECRETS: &str = "secrets.sealed";

/// Describes a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Manifest {
    /// Name of the broker that wrote it.
    pub broker: String,
    /// Cluster time in milliseconds.
    pub time_ms: u64,
    /// The files that the configuration names: the entry, and the original path.
    pub files: Vec<(String, PathBuf)>,
    /// What the backup lacks, in words.
    pub missing: Vec<String>,
}

/// A backup that has been decrypted, and whose signature is valid.
#[derive(Clone, Debug)]
pub struct Unpacked {
    /// The encrypted file.
    pub file: PathBuf,
    /// The directory with its entries, which include the CA's keys.
    pub dir: PathBuf,
    /// Its description.
    pub manifest: Manifest,
    /// The changes to replay after it.
    pub following: Following,
    /// If an earlier state is restored: what leads to the newest one, whose revocations count.
    pub newest: Option<Box<Unpacked>>,
    /// The audit log that is stored next to it.
    pub audit: Option<StoredAudit>,
    /// Stored files that could not be used, in words.
    pub problems: Vec<String>,
}

impl Unpacked {
    /// Decrypts a backup into an empty directory, which the caller removes. Blocks.
    pub fn new(file: &Path, recovery_key: &Path, dir: &Path) -> Result<Self, Error> {
        let key = RecoveryKey::load(recovery_key)?;
        archive::extract(BufReader::new(File::open(file).map_err(Error::Read)?), &key, dir)?;
        let manifest = fs::read(dir.join(MANIFEST)).map_err(Error::Read)?;
        let manifest = serde_json::from_slice(&manifest).map_err(|_| Error::Damaged)?;
        Ok(Self {
            file: file.to_owned(),
            dir: dir.to_owned(),
            manifest,
            following: Following::default(),
            newest: None,
            audit: None,
            problems: Vec::new(),
        })
    }

    /// Opens the sealed entries.
    pub fn seal(&self) -> Seal {
        Seal::File(self.dir.join(SEAL_KEY))
    }
}

/// Writes a backup into the directory that has its snapshot, and returns its path. Blocks.
pub(super) fn pack(context: &JobsContext, backups: &Backups, key: &PublicKey, time_ms: u64) -> io::Result<PathBuf> {
    let source = &backups.source;
    let staging = source.staging_dir();
    let path = staging.join("encrypted");
    let mut manifest = Manifest { broker: source.broker.clone(), time_ms, files: Vec::new(), missing: Vec::new() };
    // A backup with keys that cannot be opened must not displace a good one.
    let issuer = Issuer::open(&source.issuer_dir, &source.seal).map_err(io::Error::other)?;
    let mut writer = Writer::new(create_private(&path)?, key)?;
    writer.add(SNAPSHOT, File::open(staging.join(SNAPSHOT))?)?;
    writer.add(ISSUER, File::open(source.issuer_dir.join(ISSUER))?)?;
    writer.add(SEAL_KEY, source.seal.key().map_err(io::Error::other)?.as_slice())?;
    writer.add(PUBLIC_FILE, key.file_text().as_bytes())?;

    let mut add_optional = |name: &str, what: String, file: io::Result<File>| match file {
        Ok(file) => writer.add(name, file).map(|()| true),
        Err(error) => {
            tracing::warn!(%what, %error, "the backup is incomplete");
            manifest.missing.push(format!("{what} ({error})"));
            Ok(false)
        }
    };
    add_optional(HISTORY, "the history".to_owned(), export_history(context, &staging.join(HISTORY)))?;
    add_optional(TOTALS, totals_of(&source.broker), export_totals(&context.totals, &staging.join(TOTALS)))?;
    add_optional(SECRETS, "the key to stored secrets".to_owned(), File::open(source.node_dir.join(SECRETS)))?;
    add_optional(CONFIG, "the configuration".to_owned(), export_config(source, &staging.join(CONFIG)))?;
    for (number, original) in source.files.iter().enumerate() {
        let name = format!("file-{number}");
        if add_optional(&name, format!("`{}`", original.display()), File::open(original))? {
            manifest.files.push((name, original.clone()));
        }
    }
    let state = context.cluster.state();
    let others = state.rows::<Broker>().filter(|row| !row.removed && row.node != context.cluster.node());
    manifest.missing.extend(others.map(|row| totals_of(&row.name)));
    writer.add(MANIFEST, serde_json::to_vec(&manifest)?.as_slice())?;
    writer.finish(&issuer)?;
    Ok(path)
}

fn totals_of(broker: &str) -> String {
    format!("the totals of broker `{broker}`")
}

/// The configuration file with its overrides, so that a restore does not drop a restriction.
pub(super) fn export_config(source: &Source, path: &Path) -> io::Result<File> {
    if source.overrides.is_empty() {
        return File::open(&source.config);
    }
    let parse = |text: &str| text.parse::<Table>().map_err(|error| io::Error::other(error.message()));
    let text = text_file::read(&source.config)?;
    let Ok(mut settings) = parse(&text) else {
        // Somebody may be editing it. A restore stops at the same error, until they repair the file.
        let overrides = source.overrides.replace('\n', "\n# ");
        let text =
            format!("{text}\n# Also set by variables and flags; add these when you repair the file:\n# {overrides}\n");
        create_private(path)?.write_all(text.as_bytes())?;
        return File::open(path);
    };
    for (key, value) in parse(&source.overrides)? {
        match (settings.get_mut(&key), value) {
            // `peer_via` is a single setting.
            (Some(Value::Table(section)), Value::Table(fields)) if key != "peer_via" => section.extend(fields),
            (_, value) => drop(settings.insert(key, value)),
        }
    }
    create_private(path)?.write_all(settings.to_string().as_bytes())?;
    File::open(path)
}

fn export_history(context: &JobsContext, path: &Path) -> io::Result<File> {
    context.cluster.export_history(BufWriter::new(create_private(path)?))?;
    File::open(path)
}

fn export_totals(totals: &Totals, path: &Path) -> io::Result<File> {
    let (store, _) = totals.read().map_err(io::Error::other)?;
    store.export(BufWriter::new(create_private(path)?))?;
    File::open(path)
}
