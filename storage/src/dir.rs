//! The data directory: holds the node's identity, and ensures that only one process uses it.
//!
//! **Shape:** `node.id` (text: node ID, cluster ID), `boot` (a number), `original` (text: creation times of this file
//! and of `log/`, which no copy of them shares), `LOCK`, and the directories `log/`, `state/` and `audit/`.

use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    time::SystemTime,
};

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};

use crate::{Error, engine::Space, removal, room::open_with};

/// Marks a directory created by [`DataDir::make`] that is not finished yet.
const UNFINISHED_FILE: &str = "unfinished";
pub(crate) const LOCK_FILE: &str = "LOCK";
pub(crate) const NODE_FILE: &str = "node.id";
pub(crate) const BOOT_FILE: &str = "boot";
const ORIGINAL_FILE: &str = "original";
pub(crate) const LOG_DIR: &str = "log";
pub(crate) const STATE_DIR: &str = "state";
pub(crate) const AUDIT_DIR: &str = "audit";
const FIRST_LINE: &str = "selvedge data directory 2";
/// Written by earlier builds, which cannot read the current event journal.
const EARLIER_LINE: &str = "selvedge data directory 1";
const NO_CLUSTER: &str = "none";
/// Creation time of a file that does not exist yet, or on a file system that does not record creation times.
const UNKNOWN: &str = "unknown";

/// A data directory, locked for this process while this value exists.
pub struct DataDir {
    path: PathBuf,
    node_id: u64,
    boot: u64,
    cluster_id: Mutex<Option<u128>>,
    copied: bool,
    /// The operating system releases the lock when the process ends, even after a crash.
    _lock: File,
}

impl DataDir {
    /// Starts the name of a subdirectory with the data of an earlier epoch, which is never touched.
    pub const SET_ASIDE_PREFIX: &str = "rolled-back-";

    /// Opens or creates a data directory, with a new boot number.
    ///
    /// A new directory gets a random node ID, which is never reused.
    /// **Errors:** [`Error::Locked`] if another process uses it; [`Error::IdentityMissing`] if it holds data without an
    /// identity.
    pub fn open(path: &Path) -> Result<DataDir, Error> {
        DataDir::open_locked(path, lock_finished(path)?, || rand::random_range(1..=u64::MAX), unique_after)
    }

    /// Like [`DataDir::open`], with another source for a new directory's node ID, which must not be 0. For simulations:
    /// boot numbers are consecutive.
    pub fn open_as(path: &Path, new_node_id: impl FnOnce() -> u64) -> Result<DataDir, Error> {
        DataDir::open_locked(path, lock_finished(path)?, new_node_id, |boot| boot.checked_add(1))
    }

    /// Creates a new data directory to be filled before calling [`DataDir::finish`]; until then it cannot be opened.
    /// Removes the remains of an earlier, interrupted attempt.
    ///
    /// **Errors:** [`Error::NotEmpty`] if the directory contains anything else; [`Error::Locked`].
    pub fn make(path: &Path) -> Result<DataDir, Error> {
        let names = DataDir::contents(path)?;
        if !names.is_empty() && !names.iter().any(|name| name == UNFINISHED_FILE) {
            return Err(Error::NotEmpty { path: path.to_owned() });
        }
        make_private(path)?;
        // Written before the lock file, so that an interrupted attempt is recognised as unfinished.
        replace(path, UNFINISHED_FILE, "")?;
        let lock = lock(path)?;
        for name in DataDir::contents(path)?.iter().filter(|name| *name != UNFINISHED_FILE && *name != LOCK_FILE) {
            let left = path.join(name);
            let removed = if left.is_dir() { fs::remove_dir_all(&left) } else { fs::remove_file(&left) };
            removed.map_err(Error::io("remove", &left))?;
        }
        DataDir::open_locked(path, lock, || rand::random_range(1..=u64::MAX), unique_after)
    }

    /// Lists a data directory, without data that was set aside and a mount point's `lost+found`. Empty if it is missing.
    pub fn contents(path: &Path) -> Result<Vec<OsString>, Error> {
        let names: io::Result<Vec<OsString>> = match fs::read_dir(path) {
            Ok(entries) => entries.map(|entry| entry.map(|entry| entry.file_name())).collect(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        };
        let mut names = names.map_err(Error::io("read", path))?;
        names.retain(|name| name != "lost+found" && !name.to_string_lossy().starts_with(DataDir::SET_ASIDE_PREFIX));
        Ok(names)
    }

    /// Returns true if a [`DataDir::make`] of this directory was interrupted or is in progress.
    pub fn is_unfinished(path: &Path) -> bool {
        path.join(UNFINISHED_FILE).exists()
    }

    /// Allows a directory created by [`DataDir::make`] to be opened. **Durability:** when this returns.
    pub fn finish(&self) -> Result<(), Error> {
        let marker = self.path.join(UNFINISHED_FILE);
        fs::remove_file(&marker).map_err(Error::io("remove", &marker))?;
        sync_dir(&self.path)
    }

    fn open_locked(
        path: &Path,
        lock: File,
        new_node_id: impl FnOnce() -> u64,
        boot_after: fn(u64) -> Option<u64>,
    ) -> Result<DataDir, Error> {
        // Free space before anything is written: the disk may be full.
        removal::finish(&path.join(LOG_DIR));
        removal::finish(&path.join(STATE_DIR).join(Space::Journal.name()));
        let (node_id, cluster_id) = match read_small(&path.join(NODE_FILE))? {
            Some(text) => {
                let (node_id, cluster_id) = parse_identity(&text)?;
                if !text.starts_with(FIRST_LINE) {
                    replace(path, NODE_FILE, &identity(node_id, cluster_id))?;
                }
                (node_id, cluster_id)
            }
            None if [LOG_DIR, STATE_DIR, BOOT_FILE].iter().any(|name| path.join(name).exists()) => {
                return Err(Error::IdentityMissing { path: path.to_owned(), file: NODE_FILE });
            }
            None => {
                let node_id = new_node_id();
                replace(path, NODE_FILE, &identity(node_id, None))?;
                (node_id, None)
            }
        };
        let copied = is_copy(path)?;
        let boot = open_with(path, || next_boot(path, boot_after))?;
        let cluster_id = Mutex::new(cluster_id);
        let dir = DataDir { path: path.to_owned(), node_id, boot, cluster_id, copied, _lock: lock };
        if !copied {
            // Renewed at each start, so that a backup copied over this directory's own files is detected too.
            open_with(path, || dir.mark_original())?;
        }
        Ok(dir)
    }

    /// Returns true if this directory or its log was a copy when opened, so newer data may have been lost. It counts as
    /// a copy until [`DataDir::mark_original`]. Always false on file systems that do not record creation times.
    pub fn was_copy(&self) -> bool {
        self.copied
    }

    /// Declares this directory the newest one of its node. **Durability:** when this returns.
    pub fn mark_original(&self) -> Result<(), Error> {
        replace_with(&self.path, ORIGINAL_FILE, |file| original(file, &self.path))
    }

    /// Permanently makes this node a member of a cluster.
    ///
    /// **Errors:** [`Error::OtherCluster`] if the node belongs to another cluster.
    pub fn join_cluster(&self, cluster_id: u128) -> Result<(), Error> {
        let mut stored = self.cluster_id.lock();
        match *stored {
            Some(id) if id == cluster_id => Ok(()),
            Some(id) => Err(Error::OtherCluster { stored: format!("{id:032x}"), given: format!("{cluster_id:032x}") }),
            None => {
                replace(&self.path, NODE_FILE, &identity(self.node_id, Some(cluster_id)))?;
                *stored = Some(cluster_id);
                Ok(())
            }
        }
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// This node's ID; never 0.
    pub fn node_id(&self) -> u64 {
        self.node_id
    }

    /// The boot counter: starts at 1 and increases each time this directory is opened.
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// The cluster that this node is a member of.
    pub fn cluster_id(&self) -> Option<u128> {
        *self.cluster_id.lock()
    }

    /// Path of the Raft log.
    pub fn log_path(&self) -> PathBuf {
        self.path.join(LOG_DIR)
    }

    /// Path of the state database.
    pub fn state_path(&self) -> PathBuf {
        self.path.join(STATE_DIR)
    }

    /// Path of the audit journal.
    pub fn audit_path(&self) -> PathBuf {
        self.path.join(AUDIT_DIR)
    }
}

/// Makes the creation or removal of a file in this directory durable.
pub(crate) fn sync_dir(path: &Path) -> Result<(), Error> {
    File::open(path).and_then(|dir| dir.sync_all()).map_err(Error::io("sync", path))
}

/// Creates a directory that only its owner can access, or restricts an existing one.
pub(crate) fn make_private(path: &Path) -> Result<(), Error> {
    if !path.exists() {
        DirBuilder::new().mode(0o700).recursive(true).create(path).map_err(Error::io("create", path))?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_dir(parent)?;
        }
        return Ok(());
    }
    let mode = fs::metadata(path).map_err(Error::io("read", path))?.permissions().mode();
    if mode & 0o077 != 0 {
        tracing::warn!(path = %path.display(), "other users had access to this directory; restricted it to its owner");
        fs::set_permissions(path, Permissions::from_mode(0o700)).map_err(Error::io("protect", path))?;
    }
    Ok(())
}

/// Locks a directory for this process.
pub(crate) fn lock(path: &Path) -> Result<File, Error> {
    let file_path = path.join(LOCK_FILE);
    let open = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(&file_path);
    let mut file = open.map_err(Error::io("open", &file_path))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut pid = String::new();
            // The PID is only for the message.
            let _ = file.read_to_string(&mut pid);
            let holder = pid.trim().parse::<u32>().map_or(String::new(), |pid| format!(" (pid {pid})"));
            return Err(Error::Locked { path: path.to_owned(), holder });
        }
        Err(errno) => return Err(Error::io("lock", &file_path)(errno.into())),
    }
    // The PID is only for messages, and a full disk may be freed later, so ignore errors.
    let _ = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    Ok(file)
}

fn lock_finished(path: &Path) -> Result<File, Error> {
    make_private(path)?;
    if DataDir::is_unfinished(path) {
        return Err(Error::Unfinished { path: path.to_owned() });
    }
    lock(path)
}

/// A reverted disk has forgotten its later boots, and cannot be recognised. So that their audit stream IDs are not
/// reused, the next boot number is the time in microseconds, or a random step if the clock is behind.
fn unique_after(boot: u64) -> Option<u64> {
    let now_us = SystemTime::UNIX_EPOCH.elapsed().ok().and_then(|since| u64::try_from(since.as_micros()).ok());
    now_us.filter(|now_us| *now_us > boot).or_else(|| boot.checked_add(rand::random_range(1..=1_u64 << 30)))
}

fn next_boot(path: &Path, boot_after: fn(u64) -> Option<u64>) -> Result<u64, Error> {
    let boot = match read_small(&path.join(BOOT_FILE))? {
        None => 1,
        // A truncated number would still parse.
        Some(text) => text
            .strip_suffix('\n')
            .and_then(|number| number.trim().parse::<u64>().ok())
            .and_then(boot_after)
            .ok_or_else(|| Error::MetaDamaged { what: BOOT_FILE, why: "not a number".to_owned() })?,
    };
    replace(path, BOOT_FILE, &format!("{boot}\n"))?;
    Ok(boot)
}

/// Returns true if a data directory, or its log, is a copy.
pub(crate) fn is_copy(path: &Path) -> Result<bool, Error> {
    let marker = path.join(ORIGINAL_FILE);
    let look = || -> io::Result<bool> {
        let mut file = File::open(&marker)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let (text, expected) = (String::from_utf8_lossy(&bytes), original(&file, path));
        if !text.is_ascii() || text.matches('\n').count() < expected.lines().count() {
            tracing::warn!("`{}` is damaged, so this directory counts as a copy (SE0121)", marker.display());
            return Ok(true);
        }
        // Ignore unknown times: a kernel update can add or remove support for creation times.
        let differ = |(was, is): (&str, &str)| was != is && !was.ends_with(UNKNOWN) && !is.ends_with(UNKNOWN);
        Ok(text.lines().zip(expected.lines()).any(differ))
    };
    match look() {
        // The file is missing if an earlier build created the directory, or if an operator deleted it to vouch for the
        // data.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        looked => looked.map_err(Error::io("read", &marker)),
    }
}

/// Contents of the file that distinguishes a data directory from its copies.
fn original(itself: &File, path: &Path) -> String {
    let made = |metadata: io::Result<Metadata>| {
        let made = metadata.and_then(|metadata| metadata.created()).ok();
        let since_1970 = made.and_then(|made| made.duration_since(SystemTime::UNIX_EPOCH).ok());
        since_1970.map_or(UNKNOWN.to_owned(), |since| since.as_nanos().to_string())
    };
    format!("selvedge original 1\nthis {}\nlog {}\n", made(itself.metadata()), made(fs::metadata(path.join(LOG_DIR))))
}

fn identity(node_id: u64, cluster_id: Option<u128>) -> String {
    identity_of(FIRST_LINE, node_id, cluster_id)
}

fn identity_of(first_line: &str, node_id: u64, cluster_id: Option<u128>) -> String {
    let cluster = cluster_id.map_or(NO_CLUSTER.to_owned(), |id| format!("{id:032x}"));
    let text = format!("{first_line}\nnode {node_id:016x}\ncluster {cluster}\n");
    let crc = crc32c::crc32c(text.as_bytes());
    format!("{text}crc32c {crc:08x}\n")
}

pub(crate) fn parse_identity(text: &str) -> Result<(u64, Option<u128>), Error> {
    let damaged = |why: &str| Error::MetaDamaged { what: NODE_FILE, why: why.to_owned() };
    let lines: Vec<&str> = text.lines().collect();
    let &[first_line @ (FIRST_LINE | EARLIER_LINE), node, cluster, _] = lines.as_slice() else {
        return Err(damaged("unrecognised file format"));
    };
    let node = node.strip_prefix("node ").and_then(|hex| u64::from_str_radix(hex, 16).ok()).filter(|id| *id != 0);
    let node = node.ok_or_else(|| damaged("the node ID is not a valid number"))?;
    let cluster = match cluster.strip_prefix("cluster ") {
        Some(NO_CLUSTER) => None,
        hex => {
            let id = hex.and_then(|hex| u128::from_str_radix(hex, 16).ok());
            Some(id.ok_or_else(|| damaged("the cluster ID is not a valid number"))?)
        }
    };
    if identity_of(first_line, node, cluster) != text {
        return Err(damaged("checksum mismatch"));
    }
    Ok((node, cluster))
}

pub(crate) fn read_small(path: &Path) -> Result<Option<String>, Error> {
    match fs::read(path) {
        // Invalid text is damage, which the caller reports.
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io("read", path)(error)),
    }
}

/// Replaces a file atomically and durably.
fn replace(dir: &Path, name: &str, text: &str) -> Result<(), Error> {
    replace_with(dir, name, |_| text.to_owned())
}

/// Like [`replace`], with a text that depends on the new file.
fn replace_with(dir: &Path, name: &str, text: impl FnOnce(&File) -> String) -> Result<(), Error> {
    let (path, temporary) = (dir.join(name), dir.join(format!("{name}.new")));
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&temporary)
        .map_err(Error::io("create", &temporary))?;
    let text = text(&file);
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(Error::io("write", &temporary))?;
    fs::rename(&temporary, &path).map_err(Error::io("replace", &path))?;
    sync_dir(dir)
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::{Duration, Instant};

    use super::*;

    fn open(path: &Path) -> Result<DataDir, Error> {
        unlocked(|| DataDir::open(path))
    }

    fn make(path: &Path) -> Result<DataDir, Error> {
        unlocked(|| DataDir::make(path))
    }

    /// Waits for a lock. A process that another test starts has a copy of each open file until its program runs.
    fn unlocked(attempt: impl Fn() -> Result<DataDir, Error>) -> Result<DataDir, Error> {
        let begun = Instant::now();
        loop {
            match attempt() {
                Err(Error::Locked { .. }) if begun.elapsed() < Duration::from_secs(10) => {
                    std::thread::sleep(Duration::from_millis(1));
                }
                result => return result,
            }
        }
    }

    fn holder() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("data");
        (dir, path)
    }

    #[test]
    fn a_new_directory_is_private_and_keeps_its_identity() {
        let (_holder, path) = holder();
        let first = open(&path).expect("opens");
        let (node_id, boot) = (first.node_id(), first.boot());
        assert_eq!((boot, first.cluster_id()), (1, None));
        assert_eq!(fs::metadata(&path).expect("exists").permissions().mode() & 0o777, 0o700);
        first.join_cluster(7).expect("joins");
        drop(first);
        let second = open(&path).expect("opens again");
        assert_eq!((second.node_id(), second.cluster_id()), (node_id, Some(7)));
        assert!(second.boot() > boot);
        second.join_cluster(7).expect("the same cluster");
        assert!(matches!(second.join_cluster(8), Err(Error::OtherCluster { .. })));
    }

    #[test]
    fn a_directory_of_an_earlier_build_is_upgraded_permanently() {
        let (_holder, path) = holder();
        drop(open(&path).expect("opens"));
        fs::write(path.join(NODE_FILE), identity_of(EARLIER_LINE, 9, Some(7))).expect("writes");
        let taken = open(&path).expect("opens");
        assert_eq!((taken.node_id(), taken.cluster_id()), (9, Some(7)));
        assert_eq!(fs::read_to_string(path.join(NODE_FILE)).expect("reads"), identity(9, Some(7)));
    }

    #[test]
    fn a_second_process_is_refused_and_told_the_pid_of_the_first() {
        let (_holder, path) = holder();
        let _first = open(&path).expect("opens");
        let refused = DataDir::open(&path).err().expect("refused").to_string();
        assert!(refused.contains(&format!("(pid {})", std::process::id())), "{refused}");
    }

    #[test]
    fn data_without_an_identity_does_not_get_a_new_one() {
        let (_holder, path) = holder();
        drop(open(&path).expect("opens"));
        fs::remove_file(path.join(NODE_FILE)).expect("removes");
        assert!(matches!(open(&path), Err(Error::IdentityMissing { .. })));
    }

    #[test]
    fn a_new_directory_cannot_be_opened_until_it_is_finished() {
        let (_holder, path) = holder();
        let making = make(&path).expect("creates");
        let node_id = making.node_id();
        assert!(matches!(open(&path), Err(Error::Unfinished { .. })));
        assert!(matches!(DataDir::make(&path), Err(Error::Locked { .. })), "still in progress");
        fs::create_dir(path.join("state")).expect("creates");
        drop(making);
        let again = make(&path).expect("starts over");
        assert!(!path.join("state").exists() && again.node_id() != node_id, "nothing is left of the first attempt");
        let node_id = again.node_id();
        again.finish().expect("finishes");
        drop(again);
        assert_eq!(open(&path).expect("opens").node_id(), node_id);
        assert!(matches!(make(&path), Err(Error::NotEmpty { .. })));
    }

    #[test]
    fn a_directory_with_other_files_is_not_overwritten() {
        let (_holder, path) = holder();
        fs::create_dir(&path).expect("creates");
        fs::create_dir(path.join("lost+found")).expect("creates");
        fs::write(path.join("notes"), "mine").expect("writes");
        assert!(matches!(make(&path), Err(Error::NotEmpty { .. })));
        assert_eq!(fs::read_dir(&path).expect("reads").count(), 2);
        fs::remove_file(path.join("notes")).expect("removes");
        drop(make(&path).expect("an empty mount point"));
    }

    fn copy(from: &Path, to: &Path) {
        // File timestamps only have the resolution of the kernel's tick.
        std::thread::sleep(Duration::from_millis(20));
        assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().expect("runs").success());
    }

    #[test]
    fn a_copy_is_detected_until_it_is_marked_as_the_original() {
        let (holder, path) = holder();
        let backup = holder.path().join("backup");
        let log = open(&path).expect("opens").log_path();
        fs::create_dir(&log).expect("creates");
        assert!(!open(&path).expect("opens").was_copy(), "it was only restarted");
        copy(&path, &backup);
        let gone_on = open(&path).expect("opens");
        let boot = gone_on.boot();
        assert!(!gone_on.was_copy(), "making a backup does not change the original");
        drop(gone_on);
        fs::remove_dir_all(&path).expect("removes");
        fs::rename(&backup, &path).expect("renames");
        for _ in 0..2 {
            let dir = open(&path).expect("opens");
            assert!(dir.was_copy(), "restarting a copy does not make it the original");
            assert!(dir.boot() > boot, "it must not reuse the boots of the original");
        }
        open(&path).expect("opens").mark_original().expect("marks");
        assert!(!open(&path).expect("opens").was_copy());

        copy(&log, &backup);
        fs::remove_dir_all(&log).expect("removes");
        fs::rename(&backup, &log).expect("renames");
        assert!(open(&path).expect("opens").was_copy(), "its log is a copy");
        fs::remove_file(path.join(ORIGINAL_FILE)).expect("removes");
        assert!(!open(&path).expect("opens").was_copy(), "an operator vouches for it");
    }

    #[test]
    fn a_backup_copied_over_its_original_is_detected_if_the_original_was_started_since() {
        let (holder, path) = holder();
        let backup = holder.path().join("backup");
        drop(open(&path).expect("opens"));
        copy(&path, &backup);
        drop(open(&path).expect("opens"));
        copy(&backup.join("."), &path);
        assert!(open(&path).expect("opens").was_copy());
    }

    #[test]
    fn a_truncated_marker_counts_as_a_copy_and_a_truncated_boot_number_is_refused() {
        let (_holder, path) = holder();
        drop(open(&path).expect("opens"));
        let marker = fs::read(path.join(ORIGINAL_FILE)).expect("reads");
        for length in 0..marker.len() {
            fs::write(path.join(ORIGINAL_FILE), &marker[..length]).expect("writes");
            assert!(is_copy(&path).expect("reads"), "{length} bytes");
        }
        fs::write(path.join(BOOT_FILE), "17").expect("writes");
        assert!(matches!(open(&path), Err(Error::MetaDamaged { what: BOOT_FILE, .. })));
    }

    #[test]
    fn a_changed_identity_is_refused() {
        let (_holder, path) = holder();
        drop(open(&path).expect("opens"));
        let file = path.join(NODE_FILE);
        let bytes = fs::read(&file).expect("reads");
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 1;
            fs::write(&file, &changed).expect("writes");
            assert!(open(&path).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_reverted_disk_does_not_reuse_a_boot_number_even_if_the_clock_is_behind() {
        let (_holder, path) = holder();
        drop(open(&path).expect("opens"));
        for saved in [1, u64::MAX / 2] {
            let [lost, next] = [(); 2].map(|()| {
                fs::write(path.join(BOOT_FILE), format!("{saved}\n")).expect("writes");
                open(&path).expect("opens").boot()
            });
            assert!(next > saved && next != lost);
        }
    }
}
