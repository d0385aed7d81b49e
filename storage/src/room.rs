//! Free space on the disks of the databases: measures usage, and manages the ballast that is released when a disk is
//! full.
//!
//! A full disk stops the broker, and a database that cannot write a single byte cannot even be opened. So each disk
//! holds a file of zeros that is deleted when a write first fails for lack of space, which leaves room for the restart.

use std::{
    fs::{self, File, OpenOptions},
    io::Write,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use rustix::fs::{FallocateFlags, StatVfsMountFlags, fallocate, statvfs};

use crate::{
    Error,
    dir::{LOG_DIR, STATE_DIR, sync_dir},
    engine::{Engine, Pair, Space, View, Visit, WriteBatch},
};

/// Usage from which a disk accepts no new writes, unless it has more than [`RESERVE_BYTES_MAX`] free.
pub const FULL_PERCENT: u64 = 95;
/// A disk with more free space is never full: 5 % of a large disk is far more than a broker needs.
pub const RESERVE_BYTES_MAX: u64 = 2 << 30;
/// Size of the ballast on each disk.
pub const BALLAST_BYTES: u64 = 256 << 20;
/// Ballast is only created if the disk's usage stays below this, or more than [`RESERVE_BYTES_MAX`] stays free.
const BALLAST_PERCENT_MAX: u64 = 90;
/// On a small disk, the ballast is limited to the disk's size divided by this.
const BALLAST_PART: u64 = 20;
/// Name of the ballast file in a data directory.
pub const BALLAST_FILE: &str = "ballast";
static ZEROS: [u8; 1 << 16] = [0; 1 << 16];

/// Usage of a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// A directory on the disk.
    pub path: PathBuf,
    /// Used share of the space available to unprivileged users, rounded up.
    pub percent: u64,
    /// Bytes free for unprivileged users.
    pub free_bytes: u64,
    /// Bytes available to unprivileged users in total.
    pub total_bytes: u64,
}

impl Usage {
    /// Measures the disk that holds a directory.
    pub fn of(path: &Path) -> Result<Usage, Error> {
        let stat = statvfs(path).map_err(|errno| Error::io("measure the disk usage of", path)(errno.into()))?;
        let used = stat.f_blocks.saturating_sub(stat.f_bfree);
        let total = (used + stat.f_bavail).max(1);
        Ok(Usage {
            path: path.to_owned(),
            percent: (used * 100).div_ceil(total),
            free_bytes: stat.f_bavail * stat.f_frsize,
            total_bytes: total * stat.f_frsize,
        })
    }

    /// Returns true if new writes are refused.
    pub fn is_full(&self) -> bool {
        self.percent >= FULL_PERCENT && self.free_bytes <= RESERVE_BYTES_MAX
    }

    /// Bytes that can be written before the disk counts as full.
    pub fn usable_bytes(&self) -> u64 {
        let reserve_bytes = (self.total_bytes / 100 * (100 - FULL_PERCENT)).min(RESERVE_BYTES_MAX);
        self.free_bytes.saturating_sub(reserve_bytes)
    }

    /// A small disk can be full at a lower percentage than a large one.
    fn urgency(&self) -> (bool, u64) {
        (self.is_full(), self.percent)
    }
}

/// The distinct disks of a set of directories.
pub struct Room {
    dirs: Vec<PathBuf>,
    ballast_bytes: u64,
    ran_out: AtomicBool,
}

impl Room {
    /// Manages the disks of these directories; directories on the same disk share one ballast file, stored in the first
    /// of them.
    pub fn new(dirs: &[&Path], ballast_bytes: u64) -> Result<Room, Error> {
        let mut disks = Vec::new();
        let mut room = Room { dirs: Vec::new(), ballast_bytes, ran_out: AtomicBool::new(false) };
        for dir in dirs {
            let disk = fs::metadata(dir).map_err(Error::io("read", *dir))?.dev();
            if !disks.contains(&disk) {
                disks.push(disk);
                room.dirs.push((*dir).to_owned());
            }
        }
        Ok(room)
    }

    /// Creates or completes the ballast on each disk that has room for it, and logs a warning for each disk that has
    /// not.
    ///
    /// **Durability:** not needed: the next start completes what a crash leaves unfinished.
    pub fn lay_ballast(&self) -> Result<(), Error> {
        for dir in &self.dirs {
            let usage = Usage::of(dir)?;
            let bytes = self.ballast_bytes.min(usage.total_bytes / BALLAST_PART);
            let path = dir.join(BALLAST_FILE);
            let there = fs::metadata(&path).map_or(0, |found| found.len());
            let missing = bytes.saturating_sub(there);
            if missing == 0 {
                continue;
            }
            let used_after = (usage.total_bytes - usage.free_bytes).saturating_add(missing);
            let free_after = usage.free_bytes.saturating_sub(missing);
            if used_after * 100 >= usage.total_bytes * BALLAST_PERCENT_MAX && free_after <= RESERVE_BYTES_MAX {
                tracing::warn!(path = %dir.display(), percent = usage.percent, "no disk space for the ballast file");
                continue;
            }
            lay(&path, bytes)?;
        }
        Ok(())
    }

    /// Deletes the ballast; returns true if there was any.
    pub fn release_ballast(&self) -> bool {
        let mut released = false;
        for dir in &self.dirs {
            match fs::remove_file(dir.join(BALLAST_FILE)) {
                Ok(()) => {
                    released = true;
                    tracing::warn!(path = %dir.display(), "the disk is full; released its ballast file");
                    if let Err(error) = sync_dir(dir) {
                        tracing::warn!(%error, "the ballast file may reappear after a power loss");
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => tracing::warn!(%error, path = %dir.display(), "cannot release the ballast file"),
            }
        }
        released
    }

    /// Returns true if a write has failed for lack of space.
    pub fn ran_out(&self) -> bool {
        self.ran_out.load(Ordering::Acquire)
    }

    /// Returns true if any of the disks is mounted read-only.
    pub fn is_read_only(&self) -> bool {
        let flags = |dir: &PathBuf| statvfs(dir).map(|stat| stat.f_flag);
        self.dirs.iter().any(|dir| flags(dir).is_ok_and(|flags| flags.contains(StatVfsMountFlags::RDONLY)))
    }

    /// A disk that is full, or else the one with the highest usage.
    pub fn fullest(&self) -> Result<Usage, Error> {
        let mut fullest: Option<Usage> = None;
        for dir in &self.dirs {
            let usage = Usage::of(dir)?;
            if fullest.as_ref().is_none_or(|most| most.urgency() < usage.urgency()) {
                fullest = Some(usage);
            }
        }
        fullest.ok_or(Error::Closed)
    }
}

/// Opens something in a data directory. If the disk is full, releases the ballast and tries once more.
pub fn open_with<T>(data_dir: &Path, open: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let opened = open();
    if !opened.as_ref().is_err_and(Error::is_no_space) {
        return opened;
    }
    let dirs = [data_dir.to_owned(), data_dir.join(LOG_DIR), data_dir.join(STATE_DIR)].into();
    let room = Room { dirs, ballast_bytes: 0, ran_out: AtomicBool::new(true) };
    if room.release_ballast() { open() } else { opened }
}

/// An engine that releases the ballast when the disk is full.
pub struct Roomy {
    engine: Arc<dyn Engine>,
    room: Arc<Room>,
}

impl Roomy {
    /// Wraps another engine.
    pub fn shared(engine: Arc<dyn Engine>, room: &Arc<Room>) -> Arc<dyn Engine> {
        Arc::new(Roomy { engine, room: room.clone() })
    }

    fn noticed<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if result.as_ref().is_err_and(Error::is_no_space) && !self.room.ran_out.swap(true, Ordering::AcqRel) {
            self.room.release_ballast();
        }
        result
    }
}

impl View for Roomy {
    fn read(&self, space: Space, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.engine.read(space, key)
    }

    fn iterate(&self, space: Space, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), Error> {
        self.engine.iterate(space, from, to, visit)
    }

    fn last(&self, space: Space) -> Result<Option<Pair>, Error> {
        self.engine.last(space)
    }

    fn dropped_bytes(&self) -> u64 {
        self.engine.dropped_bytes()
    }
}

impl Engine for Roomy {
    fn write(&self, batch: WriteBatch<'_>, sync: bool) -> Result<(), Error> {
        self.noticed(self.engine.write(batch, sync))
    }

    fn sync(&self) -> Result<(), Error> {
        self.noticed(self.engine.sync())
    }

    fn view(&self, with: &mut dyn FnMut(&dyn View) -> Result<(), Error>) -> Result<(), Error> {
        self.engine.view(with)
    }

    fn checkpoint(&self, dir: &Path) -> Result<(), Error> {
        self.noticed(self.engine.checkpoint(dir))
    }

    fn open_checkpoint(&self, dir: &Path) -> Result<Arc<dyn Engine>, Error> {
        self.engine.open_checkpoint(dir)
    }

    fn remove_checkpoint(&self, dir: &Path) -> Result<(), Error> {
        self.engine.remove_checkpoint(dir)
    }
}

fn lay(path: &Path, bytes: u64) -> Result<(), Error> {
    let open = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path);
    let mut file = open.map_err(Error::io("create", path))?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(()),
        // The file system cannot reserve space, so write zeros.
        Err(rustix::io::Errno::OPNOTSUPP) => fill(&mut file, bytes).map_err(Error::io("write", path)),
        Err(errno) => Err(Error::io("reserve", path)(errno.into())),
    }
}

fn fill(file: &mut File, bytes: u64) -> std::io::Result<()> {
    let mut left = bytes;
    while left > 0 {
        let part = left.min(ZEROS.len() as u64);
        file.write_all(&ZEROS[..part as usize])?;
        left -= part;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballast_is_created_once_per_disk_and_released_once() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (log, state) = (dir.path().join("log"), dir.path().join("state"));
        fs::create_dir(&log).expect("creates");
        fs::create_dir(&state).expect("creates");
        let room = Room::new(&[&log, &state], 1 << 20).expect("measures");
        room.lay_ballast().expect("creates the ballast");
        room.lay_ballast().expect("the ballast is already complete");
        assert_eq!(fs::metadata(log.join(BALLAST_FILE)).expect("exists").len(), 1 << 20);
        assert!(
            fs::metadata(log.join(BALLAST_FILE)).expect("exists").blocks() * 512 >= 1 << 20,
            "the ballast takes up real space"
        );
        assert!(!state.join(BALLAST_FILE).exists(), "one disk, one ballast");
        assert!(room.release_ballast());
        assert!(!log.join(BALLAST_FILE).exists());
        assert!(!room.release_ballast(), "the ballast is already gone");
    }

    #[test]
    fn the_first_write_to_a_full_disk_releases_the_ballast() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let room = Arc::new(Room::new(&[dir.path()], 1 << 20).expect("measures"));
        room.lay_ballast().expect("creates the ballast");
        let disk = crate::engine::mem::Disk::new();
        let engine = Roomy::shared(Arc::new(disk.open().expect("free")), &room);
        engine.write(WriteBatch::new(), true).expect("there is room");
        assert!(dir.path().join(BALLAST_FILE).exists() && !room.ran_out());
        disk.set_full(true);
        engine.write(WriteBatch::new(), true).expect_err("no room");
        assert!(!dir.path().join(BALLAST_FILE).exists() && room.ran_out());
    }

    #[test]
    fn opening_on_a_full_disk_uses_the_space_of_the_ballast() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let state = dir.path().join(STATE_DIR);
        fs::create_dir(&state).expect("creates");
        Room::new(&[&state], 1 << 20).expect("measures").lay_ballast().expect("creates the ballast");
        let full = || Error::NoSpace { path: dir.path().to_owned() };
        let open = || if state.join(BALLAST_FILE).exists() { Err(full()) } else { Ok(7) };
        assert_eq!(open_with(dir.path(), open).expect("there is room now"), 7);
        open_with(dir.path(), || Err::<(), _>(full())).expect_err("no ballast left");
    }

    #[test]
    fn ballast_left_incomplete_by_a_crash_is_completed() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        fs::write(dir.path().join(BALLAST_FILE), [0; 100]).expect("writes");
        Room::new(&[dir.path()], 1 << 20).expect("measures").lay_ballast().expect("creates the ballast");
        assert_eq!(fs::metadata(dir.path().join(BALLAST_FILE)).expect("exists").len(), 1 << 20);
    }

    #[test]
    fn a_large_disk_is_full_only_with_two_gibibytes_left() {
        let usage = |free_bytes| Usage { path: PathBuf::new(), percent: 99, free_bytes, total_bytes: 300 << 30 };
        assert_eq!((usage(3 << 30).is_full(), usage(3 << 30).usable_bytes()), (false, 1 << 30));
        assert_eq!((usage(2 << 30).is_full(), usage(2 << 30).usable_bytes()), (true, 0));
        let small = Usage { percent: 97, total_bytes: 10 << 30, ..usage(300 << 20) };
        assert!(small.urgency() > usage(3 << 30).urgency());
    }

    #[test]
    fn a_disk_counts_as_full_at_95_percent() {
        let usage = |percent| Usage { path: PathBuf::new(), percent, free_bytes: 1, total_bytes: 100 };
        assert!(!usage(FULL_PERCENT - 1).is_full());
        assert!(usage(FULL_PERCENT).is_full());
        let here = Usage::of(&std::env::temp_dir()).expect("measures");
        assert!((1..=100).contains(&here.percent) && here.free_bytes < here.total_bytes, "{here:?}");
    }
}
