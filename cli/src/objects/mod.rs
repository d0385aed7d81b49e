//! Configuration files: YAML documents, and what they refer to.

mod files;
mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use selvedge_domain::document::{KINDS, Place, Wrong, parse};
use selvedge_domain::logo::{LOGO_BYTES_MAX, Logo};
use selvedge_domain::spec::{Key, Kind, Object};
use selvedge_proto::text_file;

pub use schema::json_schema;
pub use selvedge_domain::document::{json, kind, yaml};

/// Limit on the total size of all files, in bytes.
pub const BYTES_MAX: u64 = 64 << 20;

/// Why files are rejected.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read `{path}`")]
    Read {
        /// File or directory.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// A directory without configuration files.
    #[error("no `*.yaml` or `*.yml` files in `{0}`")]
    Empty(PathBuf),
    /// A configuration file in a directory would not be read.
    #[error(
        "`{0}` would be skipped: subdirectories need `--recursive`, and extensions must be in lower case; to leave it \
         out, move it or name the other files"
    )]
    Skipped(PathBuf),
    /// The files exceed [`BYTES_MAX`].
    #[error("`{0}` exceeds the limit of {limit} bytes for all files together", limit = BYTES_MAX)]
    TooLarge(String),
    /// A document is not a valid object.
    #[error(transparent)]
    Wrong(#[from] Wrong),
    /// An object is defined twice.
    #[error("{second}: {kind:?} `{name}` is already defined at {first}", kind = key.kind, name = key.name)]
    Twice {
        /// The object.
        key: Key,
        /// First definition.
        first: Place,
        /// Second definition.
        second: Place,
    },
}

/// The contents of configuration files.
#[derive(Debug, Default)]
pub struct Contents {
    /// Objects, in the order of the files.
    pub objects: Vec<Object>,
    /// Position of each object, by lower-case name.
    places: BTreeMap<Key, Place>,
}

impl Contents {
    /// Adds positions to a broker's message: each line about an object is prefixed with the position of that object.
    pub fn located(&self, said: &str) -> String {
        let place = |line: &str| {
            let (kind, rest) = line.split_once(" `")?;
            let (name, _) = rest.split_once('`')?;
            let is = |known: &Kind| format!("{known:?}").eq_ignore_ascii_case(&kind.replace(' ', ""));
            self.places.get(&Key { kind: KINDS.into_iter().find(is)?, name: name.to_lowercase() })
        };
        let lines = said.lines().map(|line| place(line).map_or(line.to_owned(), |place| format!("{place}: {line}")));
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// Reads files, the `*.yaml` and `*.yml` files of directories in the order of their names, and standard input (`-`).
pub fn read(paths: &[PathBuf], recursive: bool) -> Result<Contents, Error> {
    let (mut contents, mut left) = (Contents::default(), BYTES_MAX);
    let Contents { objects, places } = &mut contents;
    let (mut skipped, mut read) = (Vec::new(), BTreeSet::new());
    for path in paths {
        let found = files::read(path, recursive, &mut left)?;
        skipped.extend(found.skipped);
        for file in found.texts {
            read.extend(Path::new(&file.name).canonicalize().ok());
            for (place, object) in parse(&file.name, &file.text, &|how, which| elsewhere(&file.name, how, which))? {
                let key = object.key();
                let folded = Key { kind: key.kind, name: key.name.to_lowercase() };
                if let Some(first) = places.get(&folded) {
                    return Err(Error::Twice { key, first: first.clone(), second: place });
                }
                places.insert(folded, place);
                objects.push(object);
            }
        }
    }
    // Another argument may have named it.
    match skipped.into_iter().find(|path| !path.canonicalize().is_ok_and(|path| read.contains(&path))) {
        Some(path) => Err(Error::Skipped(path)),
        None => Ok(contents),
    }
}

/// Reads a text file, whichever way it was saved. `left` is what remains of [`BYTES_MAX`].
pub fn text(path: &Path, left: &mut u64) -> Result<String, Error> {
    files::file(path, left).map(|file| file.text)
}

/// The same for standard input.
pub fn standard_input(left: &mut u64) -> Result<String, Error> {
    files::text(Path::new("-"), std::io::stdin().lock(), left).map(|file| file.text)
}

/// Reads a logo, and returns it as a `data:` URL.
pub fn image(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(LOGO_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.with_context(|| format!("cannot read `{}`", path.display()))?;
    Ok(Logo::new(bytes).with_context(|| format!("cannot use `{}`", path.display()))?.to_url())
}

/// The text to which `{env: NAME}` or `{file: PATH}` refers. Paths are relative to the configuration file.
fn elsewhere(file: &str, how: &str, which: &str) -> Result<String, String> {
    if how == "env" {
        let value = text_file::variable(which).ok_or_else(|| format!("the environment variable `{which}` is not set"));
        return value?.map_err(|_| format!("the environment variable `{which}` is not UTF-8"));
    }
    let path = Path::new(file).parent().unwrap_or(Path::new("")).join(which);
    if how == "image" {
        return image(&path).map_err(|error| format!("{error:#}"));
    }
    text_file::read(&path).map_err(|error| format!("cannot read `{}`: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_a_broker_get_the_position_of_the_object() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f.yaml");
        std::fs::write(&path, "kind: Zone\nname: A.test\n---\nkind: ConnectorGroup\nname: g\nregion: eu\n").unwrap();
        let contents = read(std::slice::from_ref(&path), false).unwrap();
        let said = "connector group `g` is wrong\nzone `a.test`: so is this\nzone `b` is not\nsomething else";
        let expected = format!(
            "{0}:4: connector group `g` is wrong\n{0}:1: zone `a.test`: so is this\nzone `b` is not\nsomething else",
            path.display()
        );
        assert_eq!(contents.located(said), expected);
    }

    #[test]
    fn duplicate_objects_and_oversized_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("a.yaml"), "kind: Zone\nname: internal\n").unwrap();
        std::fs::write(dir.path().join("b.yml"), "kind: Zone\nname: Internal\n").unwrap();
        std::fs::write(dir.path().join("c.txt"), "not read").unwrap();
        let error = read(&[dir.path().to_owned()], false).err().unwrap().to_string();
        assert!(error.contains("b.yml:1") && error.contains("a.yaml:1"), "{error}");
        std::fs::write(dir.path().join("a.yaml"), " ".repeat(usize::try_from(BYTES_MAX).unwrap() + 1)).unwrap();
        assert!(matches!(read(&[dir.path().to_owned()], false), Err(Error::TooLarge(_))));
    }

    #[test]
    fn a_directory_is_refused_while_a_file_in_it_would_be_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let (top, sub) = (dir.path().to_owned(), dir.path().join("denies"));
        std::fs::create_dir(&sub).unwrap();
        std::fs::write(top.join("a.yaml"), "kind: Zone\nname: a\n").unwrap();
        std::fs::write(sub.join("b.yaml"), "kind: Zone\nname: b\n").unwrap();
        let count = |paths: &[PathBuf], recursive| read(paths, recursive).map(|contents| contents.objects.len());
        let paths = [top.clone(), sub.clone()];
        assert!(matches!(count(&paths[..1], false), Err(Error::Skipped(path)) if path == sub.join("b.yaml")));
        assert_eq!((count(&paths[..1], true).unwrap(), count(&paths, false).unwrap()), (2, 2));
        std::fs::write(top.join("C.YAML"), "kind: Zone\nname: c\n").unwrap();
        assert!(matches!(count(&paths[..1], true), Err(Error::Skipped(_))));
    }

    #[test]
    fn a_secret_in_a_file_has_no_byte_order_mark() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f.yaml");
        std::fs::write(&path, "kind: Receiver\nname: r\naddress: a.test:1\ntoken: {file: token}\n").unwrap();
        for bytes in [&b"\xef\xbb\xbfab\r\n"[..], b"\xff\xfea\0b\0\r\0\n\0"] {
            std::fs::write(dir.path().join("token"), bytes).unwrap();
            let objects = read(std::slice::from_ref(&path), false).unwrap().objects;
            let [Object::Receiver(receiver)] = &objects[..] else { panic!("{objects:?}") };
            assert_eq!(receiver.token.as_ref().unwrap().text(), Some("ab"));
        }
    }
}
