//! Opens and hashes files that other users control.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::digest;
use md5::Digest as _;
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags, ResolveFlags};

/// Larger files get no hash: the connection waits for it.
const HASHED_BYTES_MAX: u64 = 1 << 30;
/// Files whose hashes are remembered; with more, all are forgotten.
const KNOWN_MAX: usize = 16_384;

/// The root directory of a process.
pub(super) struct Root(OwnedFd);

impl Root {
    pub(super) fn open(path: &Path) -> Option<Self> {
        rustix::fs::open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).ok().map(Self)
    }

    /// Opens a regular file. Symbolic links do not lead out of the root.
    pub(super) fn file(&self, path: &Path) -> Option<File> {
        // Merely opening a device or a pipe can block or have an effect.
        let place = self.place(path).filter(|place| place.metadata().is_ok_and(|it| it.is_file()))?;
        // Its owner can hold a lease on it, for which a blocking open would wait 45 s.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::open(through(&place), flags, Mode::empty()).ok().map(File::from)
    }

    /// Finds anything, without opening it.
    pub(super) fn place(&self, path: &Path) -> Option<File> {
        let within = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        rustix::fs::openat2(&self.0, path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), within).ok().map(File::from)
    }
}

/// A path that leads to an open file.
pub(super) fn through(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Changes whenever a file does.
pub(super) type Stamp = [i64; 5];

pub(super) fn stamp(file: &File) -> Option<Stamp> {
    let it = file.metadata().ok()?;
    Some([it.dev() as i64, it.ino() as i64, it.size() as i64, it.ctime(), it.ctime_nsec()])
}

/// Hashes of a file, in hexadecimal digits.
#[derive(Clone)]
pub(super) struct Hashes {
    pub(super) sha256: String,
    /// Only to compare with what dpkg has recorded.
    pub(super) md5: String,
}

/// Hashes each file once, however many threads ask for it.
#[derive(Default)]
pub(super) struct Hasher(Mutex<HashMap<Stamp, Arc<Mutex<Option<Hashes>>>>>);

impl Hasher {
    pub(super) fn of(&self, file: &File) -> Option<Hashes> {
        let size = file.metadata().ok().map(|it| it.size()).filter(|size| *size <= HASHED_BYTES_MAX)?;
        let (stamp, mut known) = (stamp(file)?, self.0.lock());
        if known.len() > KNOWN_MAX {
            known.clear();
        }
        let slot = known.entry(stamp).or_default().clone();
        drop(known);
        let mut slot = slot.lock();
        if slot.is_none() {
            *slot = hashes(file, size).ok();
        }
        slot.clone()
    }
}

fn hashes(file: &File, size: u64) -> io::Result<Hashes> {
    let (mut sha256, mut md5) = (digest::Context::new(&digest::SHA256), md5::Md5::new());
    let mut buffer = vec![0; 1 << 16];
    for at in (0..size).step_by(buffer.len()) {
        let part = &mut buffer[..(size - at).min(1 << 16) as usize];
        file.read_exact_at(part, at)?;
        sha256.update(part);
        md5.update(&*part);
    }
    Ok(Hashes { sha256: hex::encode(sha256.finish()), md5: hex::encode(md5.finalize()) })
}
