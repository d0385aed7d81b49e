//! The files that a run creates, which it removes again unless it gets far enough to keep them.

use std::fs::{self, File, Permissions};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;

const LOCK: &str = "/run/selvedge-install.lock";

pub(super) struct Files {
    created: Vec<PathBuf>,
    _lock: File,
}

impl Files {
    /// Only one run at a time: one that fails would remove what the other has created.
    pub(super) fn lock() -> anyhow::Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "this sets up a service, which needs root: run it with `sudo`");
        let lock = File::create(LOCK).with_context(|| format!("cannot write `{LOCK}`"))?;
        lock.set_permissions(Permissions::from_mode(0o600))?;
        lock.try_lock().ok().context("another `selvedge setup` or `selvedge join` is running on this machine")?;
        Ok(Self { created: Vec::new(), _lock: lock })
    }

    /// Announces a file or directory that is about to be written.
    pub(super) fn expect(&mut self, path: &Path) {
        if path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            self.created.push(path.to_owned());
        }
    }

    /// Writes a TOML file from two objects; `given` wins, and nulls are left out. A file that exists stays as it is, and
    /// must agree with `given`.
    pub(super) fn configure(&mut self, path: &Path, given: &Value, usual: &Value) -> anyhow::Result<()> {
        let shown = path.display();
        match selvedge_proto::text_file::read(path) {
            Ok(text) => {
                let there: Value = toml::from_str(&text).with_context(|| format!("cannot read `{shown}`"))?;
                if let Some((key, wanted)) = fields(given).find(|(key, value)| !has(&there[key], value)) {
                    bail!(
                        "`{shown}` exists, with another `{key}` than {wanted}: repeat the options that wrote it, edit the file, or remove it"
                    );
                }
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let all: serde_json::Map<_, _> =
                    fields(usual).chain(fields(given)).map(|(key, value)| (key.clone(), value.clone())).collect();
                let dir = path.parent().context("a file is in a directory")?;
                if !dir.exists() {
                    self.expect(dir);
                    fs::create_dir_all(dir).with_context(|| format!("cannot create `{}`", dir.display()))?;
                    fs::set_permissions(dir, Permissions::from_mode(0o755))?;
                }
                self.expect(path);
                write_public(path, &toml::to_string(&all)?)
            }
            Err(error) => Err(error).with_context(|| format!("cannot read `{shown}`")),
        }
    }

    /// Keeps everything that has been created so far.
    pub(super) fn keep(&mut self) {
        self.created.clear();
    }
}

impl Drop for Files {
    fn drop(&mut self) {
        for path in self.created.iter().rev() {
            // What stays does not disturb the next run.
            let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
        }
    }
}

/// Writes a whole file or nothing. Services can read it, whatever the umask.
pub(super) fn write_public(path: &Path, text: &str) -> anyhow::Result<()> {
    let write = || {
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        file.write_all(text.as_bytes())?;
        file.as_file().set_permissions(Permissions::from_mode(0o644))?;
        file.as_file().sync_all()?;
        anyhow::Ok(file.persist(path)?)
    };
    write().map(drop).with_context(|| format!("cannot write `{}`", path.display()))
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null())
}

/// A table may have more keys than are wanted.
fn has(there: &Value, wanted: &Value) -> bool {
    if wanted.is_object() { fields(wanted).all(|(key, value)| has(&there[key], value)) } else { there == wanted }
}
