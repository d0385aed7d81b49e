//! Atomic, durable changes to files in directories that only root can write.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::Error;
use crate::download::PARTIAL;

/// Recognises a file after a rename or a reboot. Unlike a hash, it changes if a package installs the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) bytes: u64,
    modified: SystemTime,
}

impl Stamp {
    pub(super) fn of(path: &Path) -> Result<Self, Error> {
        let stamp = fs::metadata(path).and_then(|it| Ok(Self { bytes: it.len(), modified: it.modified()? }));
        stamp.map_err(Error::io("read", path))
    }
}

pub(super) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), Error> {
    write(path, serde_json::to_vec(value).map_err(Error::io("encode", path))?.as_slice(), 0o644)
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<(), Error> {
    let input = File::open(from).map_err(Error::io("read", from))?;
    let mode = input.metadata().map_err(Error::io("read", from))?.permissions().mode();
    write(to, input, mode & 0o755)
}

/// Replaces a file, and creates its directory if needed.
pub(super) fn write(path: &Path, mut content: impl Read, mode: u32) -> Result<(), Error> {
    let partial = partial(path);
    let written = create_dir(parent(path)).and_then(|()| {
        let mut file = create(&partial, mode)?;
        io::copy(&mut content, &mut file)?;
        file.sync_all()
    });
    if written.is_err() {
        // Frees the space; the first error is the one to report.
        let _ = fs::remove_file(&partial);
    }
    written.map_err(Error::io("write", path))?;
    rename(&partial, path)
}

pub(super) fn partial(path: &Path) -> PathBuf {
    path.with_added_extension(PARTIAL)
}

pub(super) fn create(path: &Path, mode: u32) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(mode).open(path)
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    fs::rename(from, to).and_then(|()| sync_parent(to)).map_err(Error::io("replace", to))
}

pub(super) fn link(from: &Path, to: &Path) -> Result<(), Error> {
    fs::hard_link(from, to).and_then(|()| sync_parent(to)).map_err(Error::io("create", to))
}

/// Removes a file or a directory tree, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), Error> {
    // On a read-only file system, even removing a missing file fails.
    let removed = match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    removed.and_then(|()| sync_parent(path)).map_err(Error::io("remove", path))
}

fn create_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    create_dir(parent(dir))?;
    fs::create_dir(dir)?;
    sync_parent(dir)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}
