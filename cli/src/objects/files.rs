//! Finds the files to read, and decodes them whichever way an editor saved them.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use selvedge_proto::text_file;

use super::{Error, Place, Wrong};

/// The name and text of a file.
pub(super) struct Text {
    pub name: String,
    pub text: String,
}

/// Files that were read, and configuration files in a directory that were not.
#[derive(Default)]
pub(super) struct Found {
    pub texts: Vec<Text>,
    pub skipped: Vec<PathBuf>,
}

/// Reads a file, standard input (`-`), or the `*.yaml` and `*.yml` files of a directory in the order of their names.
pub(super) fn read(path: &Path, recursive: bool, left: &mut u64) -> Result<Found, Error> {
    let mut found = Found::default();
    if path == Path::new("-") {
        found.texts.push(text(path, std::io::stdin().lock(), left)?);
    } else if path.is_dir() {
        directory(path, recursive, left, &mut found)?;
        if found.texts.is_empty() && found.skipped.is_empty() {
            return Err(Error::Empty(path.to_owned()));
        }
    } else {
        found.texts.push(file(path, left)?);
    }
    Ok(found)
}

fn directory(path: &Path, recursive: bool, left: &mut u64, found: &mut Found) -> Result<(), Error> {
    for entry in entries(path)? {
        let extension = extension(&entry);
        if entry.is_dir() && recursive {
            directory(&entry, recursive, left, found)?;
        } else if entry.is_dir() {
            find_yaml(&entry, &mut found.skipped);
        } else if is_yaml(&extension) {
            found.texts.push(file(&entry, left)?);
        } else if is_yaml(&extension.to_lowercase()) {
            found.skipped.push(entry);
        }
    }
    Ok(())
}

/// The entries of a directory that may be configuration, in the order of their names.
fn entries(path: &Path) -> Result<Vec<PathBuf>, Error> {
    let failed = |source| Error::Read { path: path.to_owned(), source };
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(path).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
        // Such as `.git`, and the copies that Kubernetes keeps beside mounted files.
        let is_hidden_directory = name.starts_with('.') && path.is_dir();
        // Emacs and macOS leave these beside the edited file.
        let is_left_over = name.starts_with(".#") || name.starts_with("._");
        if !is_hidden_directory && !is_left_over {
            entries.push(path);
        }
    }
    entries.sort();
    Ok(entries)
}

fn extension(path: &Path) -> String {
    path.extension().unwrap_or_default().to_string_lossy().into_owned()
}

fn is_yaml(extension: &str) -> bool {
    extension == "yaml" || extension == "yml"
}

/// Adds the YAML files at any depth. Does not follow links to directories, and ignores directories that it cannot read,
/// such as `lost+found`.
fn find_yaml(path: &Path, found: &mut Vec<PathBuf>) {
    for entry in entries(path).unwrap_or_default() {
        if entry.is_dir() && !entry.is_symlink() {
            find_yaml(&entry, found);
        } else if is_yaml(&extension(&entry).to_lowercase()) {
            found.push(entry);
        }
    }
}

pub(super) fn file(path: &Path, left: &mut u64) -> Result<Text, Error> {
    let opened = std::fs::File::open(path).map_err(|source| Error::Read { path: path.to_owned(), source })?;
    text(path, opened, left)
}

pub(super) fn text(path: &Path, input: impl std::io::Read, left: &mut u64) -> Result<Text, Error> {
    let (name, mut bytes) = (path.display().to_string(), Vec::new());
    let read = input.take(*left + 1).read_to_end(&mut bytes);
    read.map_err(|source| Error::Read { path: path.to_owned(), source })?;
    *left = left.checked_sub(bytes.len() as u64).ok_or_else(|| Error::TooLarge(name.clone()))?;
    let wrong = |error: text_file::Error| Wrong(Place { file: name.clone(), line: error.line }, error.why.to_owned());
    let text = text_file::with_unix_lines(text_file::decode(&bytes).map_err(wrong)?);
    Ok(Text { name, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_with_every_line_ending_and_errors_name_the_line() {
        let read = |bytes: &[u8]| text(Path::new("f"), bytes, &mut 100).map(|file| file.text);
        for bytes in [&b"a\r\nb\r"[..], b"\xff\xfea\0\n\0b\0\n\0"] {
            assert_eq!(read(bytes).unwrap(), "a\nb\n");
        }
        assert!(read(b"kind: Zone\nname: b\xfcro\n").unwrap_err().to_string().starts_with("f:2: not UTF-8"));
    }

    #[test]
    fn skipped_entries_of_a_directory_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str| {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "kind: Zone\nname: a\n").unwrap();
        };
        for name in ["b.yaml", "a.yml", "sub/c.yaml", "D.YAML", "._b.yaml", ".git/x.yaml", "notes.txt", "docs/a.md"] {
            put(name);
        }
        std::os::unix::fs::symlink("nobody@nowhere:1", dir.path().join(".#b.yaml")).unwrap();
        let names = |found: &Found| {
            let names = found.texts.iter().map(|text| text.name.rsplit('/').next().unwrap().to_owned());
            names.collect::<Vec<_>>()
        };
        let mut left = super::super::BYTES_MAX;
        let found = read(dir.path(), false, &mut left).unwrap();
        assert_eq!(names(&found), ["a.yml", "b.yaml"]);
        assert_eq!(found.skipped, ["D.YAML", "sub/c.yaml"].map(|name| dir.path().join(name)));
        assert_eq!(names(&read(dir.path(), true, &mut left).unwrap()), ["a.yml", "b.yaml", "c.yaml"]);
    }
}
