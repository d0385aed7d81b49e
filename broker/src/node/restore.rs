//! Creates the data directory of the next epoch: from a backup, a snapshot, or from what is left of a cluster's brokers.
//!
//! **Invariant:** the state is read and checked before anything is written, and only the new directory is written,
//! which no broker opens before it is complete.

mod revocations;

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

use selvedge_cluster::restore::{Begun, LeftOut, Replayed, Source, Survivor, begin};
use selvedge_domain::State;
use selvedge_domain::command::PutBroker;
use selvedge_domain::decide::{BeginEpoch, Beyond};
use selvedge_domain::evidence::Evidence;
use selvedge_domain::rows::{BrokerRole, Ca, KeyShare, SecretKey};
use selvedge_proto::cause::describe;
use selvedge_proto::tls::{self, Identity};
use selvedge_proto::{identity, state_file};
use selvedge_storage::DataDir;
use selvedge_storage::audit::{self, Journal, StreamId};

use super::Error;
use super::home::{Home, identity_path, make_node_dir, new_owner_token, random_bytes};
use crate::audit::{AdminChange, Record, clipped, totals};
use crate::config::{SealConfig, Valid};
use crate::issuer::{Issuer, Seal};
use crate::secrets::SealingKey;
use crate::web::backup::{HISTORY, PublicKey, SNAPSHOT, TOTALS, Unpacked};

/// In the new data directory: the later changes that were not replayed, one to a line.
const CHANGES_TO_REPEAT: &str = "changes-to-repeat.txt";

/// What a new epoch begins from.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a restore has only one")]
pub enum From {
    /// A backup, which also has the issuer's keys.
    Backup(Unpacked),
    /// A saved snapshot.
    Snapshot(PathBuf),
    /// Data directories of stopped brokers.
    Survivors(Vec<PathBuf>),
    /// The data directory of a stopped broker that was reverted to a disk snapshot.
    RolledBack(PathBuf),
}

/// How a new epoch is begun.
#[derive(Clone, Debug)]
pub struct Options {
    /// The state to begin from.
    pub from: From,
    /// A data directory, or a copy of one, with the sealed keys of an issuer; if `None`, one of the survivors is used.
    pub issuer: Option<PathBuf>,
    /// Sources of later revocations than that state has: data directories, and files of events or audit records.
    pub revocations: Vec<PathBuf>,
}

/// The result of a restore.
pub struct Restored {
    /// The log's position before and after, and the new node.
    pub begun: Begun,
    /// Cluster ID, hexadecimal.
    pub cluster_id: String,
    /// The pin for clients, hexadecimal.
    pub pin: String,
    /// The token of the new epoch's first owner.
    pub owner_token: zeroize::Zeroizing<String>,
    /// True if every identity in the state is held until somebody vouches for it.
    pub holds: bool,
    /// The data directories that were examined.
    pub survivors: Vec<Survivor>,
    /// The revocations found beyond the state.
    pub beyond: Beyond,
    /// Changes in the survivors' log that cannot be replayed.
    pub left_out: Vec<LeftOut>,
    /// Cluster time of the state that the epoch began from, in milliseconds.
    pub time_ms: u64,
    /// The backups, pieces and audit records that are missing, damaged or foreign, in words.
    pub problems: Vec<String>,
}

/// Creates the data directory of the next epoch, with this machine's broker as its only voter.
///
/// **Durability**: on disk when it returns. If it is interrupted, the next attempt starts over.
/// **Errors**: input that cannot be used, and then nothing was written.
pub fn restore(config: &Valid, options: &Options) -> Result<Restored, Error> {
    let mut replayed = Replayed::default();
    let (source, survivors) = match &options.from {
        From::Backup(backup) => {
            let mut source = Source::snapshot(&backup.dir.join(SNAPSHOT))?.with_history(backup.dir.join(HISTORY));
            replayed = source.replay(&backup.following);
            replayed.problems.splice(..0, backup.problems.iter().cloned());
            (source, Vec::new())
        }
        From::Snapshot(path) => (Source::snapshot(path)?, Vec::new()),
        From::Survivors(paths) => Source::survivors(paths)?,
        From::RolledBack(path) => Source::survivors(std::slice::from_ref(path))?,
    };
    let issuer = open_issuer(config, options, &survivors)?;
    let anchors = issuer.anchors();
    let cluster_id = source.cluster_id();
    if anchors.cluster_id() != cluster_id {
        return Err(Error::OtherIssuer(hex::encode(anchors.cluster_id()), hex::encode(cluster_id)));
    }
    let rolled_back = matches!(options.from, From::RolledBack(_)).then(|| source.state().assuming_rollback());
    let saved = rolled_back.as_ref().unwrap_or(source.state());
    let mut evidence = Evidence::default();
    replayed.testify(saved, &mut evidence);
    if let From::Backup(Unpacked { newest: Some(newest), .. }) = &options.from {
        let mut later = Source::snapshot(&newest.dir.join(SNAPSHOT))?;
        let rest = later.replay(&newest.following);
        evidence.read_state(saved, later.state());
        rest.testify(saved, &mut evidence);
        replayed.problems.extend(rest.problems);
    }
    let mut seen = std::collections::BTreeSet::new();
    replayed.problems.retain(|problem| seen.insert(problem.clone()));
    options.revocations.iter().try_for_each(|path| revocations::read(path, saved, &mut evidence))?;
    let dirs = options.revocations.iter().chain(&options.issuer).filter(|path| path.is_dir());
    let node_dirs =
        Vec::from_iter(dirs.chain(survivors.iter().map(|survivor| &survivor.path)).map(|dir| dir.join("node")));
    for dir in &node_dirs {
        match crate::edge::stored_shut_outs(dir) {
            Ok(shut_outs) => evidence.read_shut_outs(shut_outs),
            Err(error) => replayed.problems.push(error.to_string()),
        }
    }
    let beyond = Beyond { rolled_back: rolled_back.is_some(), ..evidence.compare(saved) };
    let holds = rolled_back.is_some() || !source.is_whole();
    let now_ms = (tls::system_time())();
    let owner_token = zeroize::Zeroizing::new(new_owner_token());

    let sealing_key = sealing_key(config, options, &survivors, source.state());
    let ca = source.state().ca();
    check_authority(&issuer, ca.as_ref(), sealing_key.as_ref())?;

    let dir = DataDir::make(&config.data_dir)?;
    make_node_dir(config)?;
    let command = BeginEpoch {
        cluster_id,
        epoch: next_epoch(source.state().position().epoch, now_ms),
        broker: description(config, dir.node_id()),
        owner_sha256: identity::sha256(owner_token.as_bytes()),
        holds,
        beyond: beyond.clone(),
        sealing_key: sealing_key.as_ref().map_or_else(Vec::new, |own| own.public().to_vec()),
    };
    let left_out = source.left_out().to_vec();
    let time_ms = source.state().time_ms();
    if let From::Backup(Unpacked { audit: Some(stored), .. }) = &options.from {
        let state = source.state();
        let rules = selvedge_domain::residency::CopyRules::of(state);
        let admits = |node| state.broker(node).is_none_or(|row| rules.allow(&row.region, &config.region));
        // The rest is room for new records.
        let bytes_max = config.audit.max_bytes / 4 * 3;
        let problems = stored.restore(&dir.audit_path(), bytes_max, admits);
        replayed.problems.extend(problems.map_err(|error| Error::file(dir.path(), std::io::Error::other(error)))?);
    }
    let begun = begin(&dir, source, &command, now_ms)?;
    let key = random_bytes();
    let issuer = Issuer::from_sealed(&issuer.seal_for(&key)?, &key, &config.issuer_dir(), &config.issuer_seal())?;
    if let Some(ca) = &ca {
        issuer.follow(ca, sealing_key.as_ref())?;
    }
    let anchors = issuer.anchors();
    let (key, csr) = tls::new_key_and_csr()?;
    let issued = issuer.issue_broker(&dir.node_id().to_string(), std::slice::from_ref(&config.host), &csr, now_ms)?;
    Identity::from_pem(&format!("{}{}", issued.chain_pem, *key))?.save(&identity_path(config))?;
    if let Some(own) = sealing_key {
        own.store(&config.node_dir(), &config.issuer_seal())?;
    }
    if let From::Backup(backup) = &options.from {
        import_totals(&dir, &backup.dir.join(TOTALS))?;
    }
    if let From::RolledBack(old) = &options.from {
        let from = old.join(totals::DIR);
        copy_totals(&from, &dir.path().join(totals::DIR)).map_err(|source| Error::file(&from, source))?;
    }
    if let Some(key) = recovery_key(options, &survivors) {
        key.store(&config.node_dir()).map_err(|source| Error::file(&config.node_dir(), source))?;
    }
    selvedge_broker_scim::provisioning::inherit(&node_dirs, &config.node_dir())
        .map_err(|source| Error::file(&config.node_dir(), source))?;
    record(&dir, options, &begun, &left_out, now_ms)?;
    if !beyond.lost.is_empty() {
        let path = dir.path().join(CHANGES_TO_REPEAT);
        let text = String::from_iter(
            beyond.lost.iter().map(|(_, text)| format!("{}\n", selvedge_domain::printable::line(text))),
        );
        selvedge_proto::private_file::replace(&path, text.as_bytes()).map_err(|source| Error::file(&path, source))?;
    }
    Home::of_the_only_broker(anchors.clone()).store(config)?;
    dir.finish()?;
    Ok(Restored {
        begun,
        cluster_id: hex::encode(cluster_id),
        pin: anchors.pin().to_string(),
        owner_token,
        holds,
        survivors,
        beyond,
        left_out,
        time_ms,
        problems: replayed.problems,
    })
}

/// Must be higher than the state's epoch, and than an abandoned epoch that was begun from the same state: nothing
/// issued in that one may be valid in this one. Hence it is taken from the clock.
fn next_epoch(last: u32, now_ms: u64) -> u32 {
    last.saturating_add(1).max(u32::try_from(now_ms / 1_000).unwrap_or(u32::MAX))
}

fn import_totals(dir: &DataDir, from: &Path) -> Result<(), Error> {
    if !from.exists() {
        return Ok(());
    }
    let to = dir.audit_path().with_file_name(totals::DIR);
    let store = totals::Store::open(&to)?;
    File::open(from).and_then(|file| store.import(BufReader::new(file))).map_err(|source| Error::file(&to, source))
}

/// Copies the files of a stopped broker's totals: opening them would write to the source.
fn copy_totals(from: &Path, to: &Path) -> std::io::Result<()> {
    if !from.try_exists()? {
        return Ok(());
    }
    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let name = entry?.file_name();
        std::fs::copy(from.join(&name), to.join(&name))?;
        File::open(to.join(name))?.sync_all()?;
    }
    File::open(to)?.sync_all()
}

/// The public recovery key of an earlier broker, so that backups continue. A damaged one must not stop a restore.
fn recovery_key(options: &Options, survivors: &[Survivor]) -> Option<PublicKey> {
    if let From::Backup(backup) = &options.from {
        return state_file::or_report(PublicKey::load(&backup.dir));
    }
    let mut dirs = survivors.iter().map(|survivor| &survivor.path).chain(&options.issuer);
    dirs.find_map(|dir| state_file::or_report(PublicKey::load(&dir.join("node"))))
}

/// Writes the first records of the epoch's first broker.
fn record(dir: &DataDir, options: &Options, begun: &Begun, left_out: &[LeftOut], now_ms: u64) -> Result<(), Error> {
    let (action, from) = match &options.from {
        From::Backup(backup) => ("cluster.restore", backup.file.display().to_string()),
        From::Snapshot(path) => ("cluster.restore", path.display().to_string()),
        From::RolledBack(path) => ("cluster.recover", path.display().to_string()),
        From::Survivors(paths) => {
            let paths: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
            ("cluster.recover", paths.join(" "))
        }
    };
    let first = AdminChange {
        actor: "bootstrap".to_owned(),
        actor_name: String::new(),
        action: action.to_owned(),
        target: format!("epoch/{}", begun.position.epoch),
        outcome: "done".to_owned(),
        position: Some(begun.position),
        source: clipped(&from),
        ..AdminChange::default()
    };
    let leaves_out = |it: &LeftOut| AdminChange {
        action: "cluster.leave-out".to_owned(),
        target: format!("entry/{}/{} by {}", it.index, it.command, it.actor),
        position: None,
        ..first.clone()
    };
    let path = dir.audit_path();
    let stream = StreamId { broker: dir.node_id(), boot: dir.boot() };
    let journal = Journal::open(&path, stream, audit::Options::default())?;
    for change in std::iter::once(first.clone()).chain(left_out.iter().map(leaves_out)) {
        let body =
            Record::AdminChange(change).to_json().map_err(|error| Error::Damaged(path.clone(), error.to_string()))?;
        journal.append(now_ms, &body)?.wait()?;
    }
    Ok(())
}

/// Opens the sealed issuer of the earlier epoch.
fn open_issuer(config: &Valid, options: &Options, survivors: &[Survivor]) -> Result<Issuer, Error> {
    if let From::Backup(backup) = &options.from {
        return Ok(Issuer::open(&backup.dir, &backup.seal())?);
    }
    let issuers = survivors.iter().filter(|survivor| survivor.path.join("issuer").join("issuer.sealed").exists());
    // One that lags may have missed a rotation. Among equals, the first is used.
    let newest = issuers.rev().max_by_key(|survivor| (survivor.epoch, survivor.term, survivor.index));
    let path = options.issuer.as_ref().or(newest.map(|survivor| &survivor.path)).ok_or(Error::NoIssuer)?;
    Ok(Issuer::open(&path.join("issuer"), &seal_of(config, path))?)
}

/// Checks that the issuer's file is not ahead of the state, and that it has the signing keys or can get them from there.
fn check_authority(issuer: &Issuer, ca: Option<&Ca>, own: Option<&SealingKey>) -> Result<(), Error> {
    let fits = match ca {
        None => issuer.anchors().newest_serial() == 0,
        Some(ca) => {
            let logged = crate::issuer::history(ca)?;
            let is_ahead = issuer
                .anchors()
                .authorities()
                .is_some_and(|held| (held.newest().serial, held.phase) > (logged.newest().serial, logged.phase));
            let is_own = |share: &KeyShare| own.is_some_and(|own| share.sealing_key == own.public());
            !is_ahead && (issuer.holds(ca.signing().serial) || ca.signing().shares.iter().any(is_own))
        }
    };
    if fits { Ok(()) } else { Err(Error::OtherAuthority) }
}

/// The sealing key of the earlier broker that had most of the cluster's keys; without one, secrets must be entered
/// again.
fn sealing_key(config: &Valid, options: &Options, survivors: &[Survivor], state: &State) -> Option<SealingKey> {
    let load = |dir: &Path, seal: &Seal| {
        let loaded = SealingKey::load(dir, seal);
        loaded.inspect_err(|error| tracing::error!(error = describe(error), "ignoring a sealing key")).ok().flatten()
    };
    if let From::Backup(backup) = &options.from {
        return load(&backup.dir, &backup.seal());
    }
    let paths = options.issuer.iter().chain(survivors.iter().map(|survivor| &survivor.path));
    let found = paths.filter_map(|path| load(&path.join("node"), &seal_of(config, path)));
    let opens = |own: &SealingKey| {
        let is_own = |share: &KeyShare| share.sealing_key == own.public();
        state.rows::<SecretKey>().filter(|key| key.shares.iter().any(is_own)).count()
    };
    found.max_by_key(opens)
}

/// How the issuer in a data directory is sealed, according to this broker's configuration.
fn seal_of(config: &Valid, data_dir: &Path) -> Seal {
    match &config.seal {
        SealConfig::Local => Seal::File(data_dir.join("node").join("seal.key")),
        SealConfig::File(_) | SealConfig::Env(_) => config.issuer_seal(),
    }
}

fn description(config: &Valid, node: u64) -> PutBroker {
    let roles = BrokerRole::ALL.iter().map(|role| *role as i32).collect();
    super::described(config, node, roles)
}
