//! Reads the files that a role keeps for itself, and tells a missing file from a damaged or unreadable one.
//!
//! **Invariant:** only a path at which nothing exists counts as missing. An empty file is damaged.
//!
//! A caller either fails with the [`Error`] or, if doing without the file gives nobody more access, uses [`or_report`].

use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::{cause, text_file};

/// The runbook that lists every file.
pub const CODE: &str = "SE0125";
/// The cure for a file that is written again without anybody's help.
pub const REBUILT: &str = "no action is needed, because it will be rebuilt";
const BYTES_MAX: u64 = 256 << 20;

/// A state file exists, but cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It is empty, truncated, oversized or otherwise corrupt.
    #[error("`{}` is damaged ({cause}): {cure} ({CODE})", .path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it. Never quotes the contents, which may be secret.
        cause: String,
        /// What the operator should do.
        cure: &'static str,
    },
    /// Its contents are unknown, and may be intact.
    #[error(
        "cannot read `{}` ({}): check the disk, and that it is a regular file that this user can read ({CODE})",
        .path.display(),
        cause::describe(.source)
    )]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// Reads and parses a file; `None` if it does not exist. `parse` must refuse a truncated file.
pub fn read<T, E: fmt::Display>(
    path: &Path,
    cure: &'static str,
    parse: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<Option<T>, Error> {
    let parse = |bytes: Zeroizing<Vec<u8>>| parse(&bytes).map_err(|cause| Error::damaged(path, &cause, cure));
    bytes(path, cure)?.map(parse).transpose()
}

/// Like [`read`], for a JSON document.
pub fn json<T: DeserializeOwned>(path: &Path, cure: &'static str) -> Result<Option<T>, Error> {
    // Serde's own message may quote a value.
    let cause = |error: serde_json::Error| {
        let found = if error.is_eof() { "end" } else { "content" };
        format!("unexpected {found} at line {}, column {}", error.line(), error.column())
    };
    read(path, cure, |bytes| serde_json::from_slice(bytes).map_err(cause))
}

/// Like [`read`], without parsing.
pub fn bytes(path: &Path, cure: &'static str) -> Result<Option<Zeroizing<Vec<u8>>>, Error> {
    let read = fs::metadata(path).and_then(|file| match file.len() {
        // Opening a FIFO would block.
        _ if !file.is_file() => Err(io::Error::other("not a regular file")),
        0..=BYTES_MAX => text_file::read_bytes(path, BYTES_MAX),
        _ => Err(io::ErrorKind::FileTooLarge.into()),
    });
    let source = match read {
        Ok(bytes) if bytes.is_empty() => return Err(Error::damaged(path, &"it is empty", cure)),
        Ok(bytes) => return Ok(Some(Zeroizing::new(bytes))),
        Err(error) => match error.kind() {
            io::ErrorKind::FileTooLarge => return Err(Error::damaged(path, &"it is too large", cure)),
            io::ErrorKind::NotFound if path.is_symlink() => io::Error::other("a broken symbolic link"),
            io::ErrorKind::NotFound => return Ok(None),
            _ => error,
        },
    };
    Err(Error::Unreadable { path: path.to_owned(), source })
}

/// Logs a failure, and continues as if the file were missing. Logs an error, because clients hide warnings.
pub fn or_report<T>(read: Result<Option<T>, Error>) -> Option<T> {
    read.inspect_err(|error| tracing::error!(%error, "continuing without a state file")).ok().flatten()
}

impl Error {
    /// For damage that a caller finds after it has read the file.
    pub fn damaged(path: &Path, cause: &dyn fmt::Display, cure: &'static str) -> Self {
        Self::Damaged { path: path.to_owned(), cause: cause.to_string(), cure }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::process::Command;

    use super::*;

    fn numbers(path: &Path) -> Result<Option<Vec<u8>>, Error> {
        json(path, "delete it")
    }

    #[test]
    fn only_an_absent_file_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let [file, link] = ["file", "link"].map(|name| dir.path().join(name));
        assert_eq!(numbers(&file).unwrap(), None);
        assert_eq!(numbers(&file.join("below")).unwrap(), None);
        fs::write(&file, "[1]").unwrap();
        symlink(&file, &link).unwrap();
        assert_eq!(numbers(&link).unwrap(), Some(vec![1]));
    }

    #[test]
    fn damage_is_reported_with_the_path_the_cause_and_the_cure_but_no_contents() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let expected = |cause: &str| format!("`{}` is damaged ({cause}): delete it ({CODE})", path.display());
        for (text, cause) in [
            ("", "it is empty"),
            ("[1,", "unexpected end at line 1, column 3"),
            ("[\"secret\"]", "unexpected content at line 1, column 9"),
        ] {
            fs::write(&path, text).unwrap();
            assert_eq!(numbers(&path).unwrap_err().to_string(), expected(cause));
        }
        fs::File::create(&path).unwrap().set_len(BYTES_MAX + 1).unwrap();
        assert_eq!(numbers(&path).unwrap_err().to_string(), expected("it is too large"));
    }

    #[test]
    fn anything_else_in_the_place_of_a_file_is_unreadable() {
        let dir = tempfile::tempdir().unwrap();
        let [directory, fifo, broken, circular] = ["a", "b", "c", "d"].map(|name| dir.path().join(name));
        fs::create_dir(&directory).unwrap();
        assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        symlink("nowhere", &broken).unwrap();
        symlink(&circular, &circular).unwrap();
        for path in [directory, fifo, broken, circular] {
            assert!(matches!(numbers(&path), Err(Error::Unreadable { .. })), "{}", path.display());
        }
    }
}
