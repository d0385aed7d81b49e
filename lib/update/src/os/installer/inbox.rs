//! Reads a folder that an unprivileged service controls.
//!
//! **Invariant:** no symbolic link is followed, no read blocks or is unbounded, and no error quotes a file's content.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Take};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::Errno;
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;

use super::files;
use crate::status::{REACHED, REQUEST, RUNNING, Reached, Running};
use crate::{Error, Offer};

const FLAGS: OFlags = OFlags::NOFOLLOW.union(OFlags::NONBLOCK).union(OFlags::NOCTTY).union(OFlags::CLOEXEC);
const JSON_BYTES_MAX: u64 = 4_096;
/// Fits the most destinations that a connector checks.
const REACHED_BYTES_MAX: u64 = 4 << 20;
const ENTRIES_MAX: usize = 100;

pub(super) struct Inbox {
    path: PathBuf,
    dir: OwnedFd,
}

impl Inbox {
    /// Reads and removes the request. An invalid one is removed too, or systemd would start the installer again.
    pub(super) fn take_request(path: &Path) -> Result<Option<(Self, Offer)>, Error> {
        let inbox = match Self::open(path) {
            Err(Errno::NOENT) => return Ok(None),
            Err(cause @ (Errno::LOOP | Errno::NOTDIR)) => {
                std::fs::remove_file(path).map_err(Error::io("remove", path))?;
                return Err(Error::io("open", path)(cause));
            }
            inbox => inbox.map_err(Error::io("open", path))?,
        };
        let offer = match inbox.read_json::<Offer>(REQUEST, JSON_BYTES_MAX) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            offer => offer,
        };
        let request = path.join(REQUEST);
        let removed = match unlinkat(&inbox.dir, REQUEST, AtFlags::empty()) {
            // Root does not walk a tree that the service controls.
            Err(Errno::ISDIR) => {
                let now = clock_gettime(ClockId::Realtime);
                renameat(&inbox.dir, REQUEST, &inbox.dir, format!("invalid-{}-{}", now.tv_sec, now.tv_nsec))
            }
            removed => removed,
        };
        removed.map_err(Error::io("remove", &request))?;
        Ok(Some((inbox, offer.map_err(Error::io("read", &request))?)))
    }

    pub(super) fn running(path: &Path) -> Option<Running> {
        Self::open(path).ok()?.read_json(RUNNING, JSON_BYTES_MAX).ok()
    }

    pub(super) fn reached(path: &Path) -> Option<Reached> {
        Self::open(path).ok()?.read_json(REACHED, REACHED_BYTES_MAX).ok()
    }

    /// Makes a copy that only root can read. A longer file is cut at one byte too many, and so fails verification.
    pub(super) fn copy(&self, name: &str, bytes_max: u64, to: &Path) -> Result<(), Error> {
        let input = self.file(name, bytes_max.saturating_add(1)).map_err(Error::io("read", &self.path.join(name)))?;
        files::write(to, input, 0o600)
    }

    pub(super) fn remove_downloads(&self) {
        for entry in Dir::read_from(&self.dir).into_iter().flatten().take(ENTRIES_MAX).flatten() {
            if entry.file_name().to_bytes().starts_with(b"selvedge_") {
                // The service removes what is left before its next download.
                let _ = unlinkat(&self.dir, entry.file_name(), AtFlags::empty());
            }
        }
    }

    fn open(path: &Path) -> Result<Self, Errno> {
        Ok(Self { path: path.to_owned(), dir: rustix::fs::open(path, FLAGS | OFlags::DIRECTORY, Mode::empty())? })
    }

    fn read_json<T: DeserializeOwned>(&self, name: &str, bytes_max: u64) -> io::Result<T> {
        let json = io::read_to_string(self.file(name, bytes_max)?)?;
        serde_json::from_str(&json).map_err(|_| ErrorKind::InvalidData.into())
    }

    fn file(&self, name: &str, bytes_max: u64) -> io::Result<Take<File>> {
        let file = File::from(openat(&self.dir, name, FLAGS, Mode::empty())?);
        if file.metadata()?.is_file() { Ok(file.take(bytes_max)) } else { Err(io::Error::other("not a regular file")) }
    }
}
