//! Finds, downloads and decrypts what a restore needs: a full backup, and the pieces that follow it.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use selvedge_cluster::SnapshotHead;
use selvedge_cluster::restore::Following;

use super::names::{PieceName, backup_time_ms, cluster_prefix};
use super::{Error, RecoveryKey, SNAPSHOT, Storage, StoredAudit, Unpacked, archive, pieces};

/// What to restore.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// Where the backups are.
    pub storage: Storage,
    /// The name of the full backup to begin with, instead of the newest that fits.
    pub backup: Option<String>,
    /// The last cluster time to include, in milliseconds.
    pub until_ms: Option<u64>,
}

/// A backup that is dated later than this after now was written under a wrong clock.
const AHEAD_MS_MAX: u64 = 3_600_000;

/// Decrypts into an empty directory, which the caller removes. Blocks while it does.
pub async fn fetch(wanted: &Wanted, recovery_key: &Path, dir: &Path) -> Result<Unpacked, Error> {
    let Wanted { storage, backup, until_ms } = wanted;
    let listed = storage.list("").await.map_err(Error::access("list", storage.to_string()))?;
    let mut backups = Vec::from_iter(listed.into_iter().filter_map(|(name, _)| Some((backup_time_ms(&name)?, name))));
    let latest_ms = selvedge_proto::tls::system_time()() + AHEAD_MS_MAX;
    backups.sort_by_key(|(time_ms, _)| Reverse((*time_ms <= latest_ms, *time_ms)));
    let key = RecoveryKey::load(recovery_key)?;
    let mut fetcher = Fetcher { storage, recovery_key, key, dir, made: 0, problems: Vec::new() };

    let target_ms = until_ms.unwrap_or(u64::MAX);
    let (mut base, head) = match backup {
        Some(name) => fetcher.open(name).await?,
        None => {
            let oldest_ms = backups.iter().map(|(time_ms, _)| *time_ms).min();
            oldest_ms.filter(|it| *it > target_ms).map_or(Ok(()), |it| Err(Error::TooNew(it)))?;
            let early = backups.iter().filter(|(time_ms, _)| *time_ms <= target_ms);
            fetcher.first(early, |head| head.time_ms <= target_ms).await?
        }
    };
    if head.time_ms > target_ms {
        return Err(Error::TooNew(head.time_ms));
    }
    let (changes, prefix) = (storage.changes(), cluster_prefix(&head.cluster_id));
    let pieces = list_pieces(&changes, &prefix).await.map_err(Error::access("list", changes.to_string()))?;
    // An epoch's number is the time at which it began, in seconds.
    let is_copy = |epoch: u32| pieces.iter().any(|(it, _)| it.epoch < epoch && it.time_ms / 1_000 > u64::from(epoch));
    if backup.is_none() && is_copy(head.position.epoch) {
        return Err(Error::TwoEpochs);
    }
    base.following = fetcher.following(&pieces, &head, *until_ms).await?;
    if backup.is_some() || until_ms.is_some() {
        let own = backups.iter().filter(|(_, name)| name.starts_with(&prefix));
        let counts = |it: &SnapshotHead| it.position.epoch == head.position.epoch || !is_copy(it.position.epoch);
        let newest = match fetcher.first(own, counts).await {
            // The named file may be the only one that the key opens.
            Err(error) if let Some(name) = backup => {
                fetcher.problems.push(format!("later revocations may be missing: {error}"));
                fetcher.open(name).await
            }
            found => found,
        };
        let (mut newest, newest_head) = newest?;
        newest.following = fetcher.following(&pieces, &newest_head, None).await?;
        base.newest = Some(Box::new(newest));
    }
    base.audit = Some(StoredAudit::find(storage, &prefix, recovery_key, dir).await?);
    base.problems = fetcher.problems;
    Ok(base)
}

/// Returns true if the folder of a backup has later changes of its cluster.
///
/// **Errors** if they cannot be listed.
pub async fn has_later_changes(backup: &Unpacked) -> io::Result<bool> {
    let name = backup.file.file_name().unwrap_or_default().to_string_lossy();
    let prefix = cluster_prefix(name.strip_prefix("selvedge-").unwrap_or_default());
    let storage = Storage::Directory(backup.file.with_file_name("")).changes();
    let pieces = list_pieces(&storage, &prefix).await?;
    Ok(pieces.iter().any(|(it, _)| it.time_ms > backup.manifest.time_ms))
}

async fn list_pieces(storage: &Storage, prefix: &str) -> io::Result<Vec<(PieceName, String)>> {
    let files = match storage.list(prefix).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed?,
    };
    let mut pieces = Vec::from_iter(files.into_iter().filter_map(|(name, _)| Some((PieceName::parse(&name)?, name))));
    pieces.sort();
    Ok(pieces)
}

struct Fetcher<'a> {
    storage: &'a Storage,
    recovery_key: &'a Path,
    key: RecoveryKey,
    dir: &'a Path,
    made: usize,
    problems: Vec<String>,
}

impl Fetcher<'_> {
    /// The first of some backups that is intact and fits.
    async fn first(
        &mut self,
        backups: impl Iterator<Item = &(u64, String)>,
        fits: impl Fn(&SnapshotHead) -> bool,
    ) -> Result<(Unpacked, SnapshotHead), Error> {
        let mut skipped = Vec::<(&String, Error)>::new();
        for (_, name) in backups {
            match self.open(name).await {
                Ok((backup, head)) if fits(&head) => {
                    // Clusters can share the storage.
                    skipped.retain(|(name, _)| name.starts_with(&cluster_prefix(&head.cluster_id)));
                    if let Some((name, _)) = skipped.iter().find(|(_, error)| matches!(error, Error::WrongKey)) {
                        return Err(Error::KeyReplaced((*name).clone()));
                    }
                    self.problems.extend(skipped.iter().map(|(name, error)| format!("`{name}`: {error}")));
                    return Ok((backup, head));
                }
                // The whole directory is removed later.
                Ok((backup, _)) => _ = fs::remove_dir_all(backup.dir),
                Err(error) => skipped.push((name, error)),
            }
        }
        Err(Error::NoBackup(skipped.iter().take(3).map(|(name, error)| format!("; `{name}`: {error}")).collect()))
    }

    /// Decrypts the pieces after a backup, up to the first that ends after a time.
    async fn following(
        &mut self,
        pieces: &[(PieceName, String)],
        head: &SnapshotHead,
        until_ms: Option<u64>,
    ) -> Result<Following, Error> {
        let later = || pieces.iter().filter(|(it, _)| it.epoch == head.position.epoch && it.last > head.index);
        let target = later().filter(|(it, _)| until_ms.is_some_and(|ms| it.time_ms > ms)).map(|(it, _)| it.last).min();
        let needed = later().filter(|(it, _)| target.is_none_or(|target| it.first <= target));
        let names = Vec::from_iter(needed.map(|(_, name)| name.clone()));
        let storage = self.storage.changes();
        let paths = storage.get(&names, self.dir).await.map_err(Error::access("read", storage.to_string()))?;
        let mut following = Following { pieces: Vec::new(), until_ms };
        for (name, path) in names.into_iter().zip(paths) {
            let to = self.new_dir()?;
            let file = path.and_then(File::open).map_err(Error::Read);
            match file.and_then(|file| archive::extract(BufReader::new(file), &self.key, &to)) {
                Ok(()) => following.pieces.push((name, to.join(pieces::ENTRY))),
                Err(error) => self.problems.push(format!("`{name}`: {error}")),
            }
        }
        Ok(following)
    }

    async fn open(&mut self, name: &String) -> Result<(Unpacked, SnapshotHead), Error> {
        let paths = self.storage.get(std::slice::from_ref(name), self.dir).await.map_err(Error::Read)?;
        let path = paths.into_iter().next().ok_or(Error::NotABackup)?.map_err(Error::Read)?;
        let backup = Unpacked::new(&path, self.recovery_key, &self.new_dir()?)?;
        let head = SnapshotHead::read(&backup.dir.join(SNAPSHOT)).map_err(Error::Read)?;
        Ok((Unpacked { file: format!("{}/{name}", self.storage).into(), ..backup }, head))
    }

    fn new_dir(&mut self) -> Result<PathBuf, Error> {
        self.made += 1;
        let dir = self.dir.join(self.made.to_string());
        fs::create_dir(&dir).map_err(Error::file("create", &dir))?;
        Ok(dir)
    }
}
