//! A container's volume. **Shape:** `ROLE.toml`, the role's state in `ROLE/`, and a new cluster's keys.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use selvedge_link::state::identity_path;
use selvedge_proto::{private_file, text_file};
use serde_json::{Value, json};

use crate::command::people::keys::Kind;

pub(super) const ROOT_KEY: &str = "root.key";
pub(super) const RECOVERY_KEY: &str = "recovery.key";
const KINDS: [Kind; 7] =
    [Kind::Broker, Kind::Connector, Kind::Gateway, Kind::Agent, Kind::Portal, Kind::Workload, Kind::Device];
const HEADER: &str = "# Rewritten at every start. Put further settings in the variable SELVEDGE_SETTINGS.\n";

pub(super) struct Volume(PathBuf);

impl Volume {
    pub(super) fn from_environment() -> Self {
        let dir = std::env::var_os("SELVEDGE_VOLUME").filter(|dir| !dir.is_empty());
        Self(dir.map_or_else(|| PathBuf::from("/var/lib/selvedge"), PathBuf::from))
    }

    /// Keeps other containers from using the volume while the returned file is open.
    pub(super) fn lock(&self) -> anyhow::Result<File> {
        let shown = self.0.display();
        ensure!(self.0.is_absolute(), "`SELVEDGE_VOLUME` must be an absolute path");
        ensure!(
            !has_state(&self.0) && !has_state(&self.path("data")),
            "`{shown}` was set up without `--foreground`: start it as before, or use an empty volume"
        );
        let lock = fs::create_dir_all(&self.0).and_then(|()| File::create(self.path("lock"))).map_err(|error| {
            let user = rustix::process::geteuid().as_raw();
            anyhow::anyhow!("cannot write to `{shown}`: {error}; mount a volume there that user {user} owns")
        })?;
        lock.try_lock().ok().with_context(|| format!("another container is using `{shown}`: stop it first"))?;
        Ok(lock)
    }

    /// The role whose state is in the volume.
    pub(super) fn role(&self) -> Option<Kind> {
        KINDS.into_iter().find(|kind| has_state(&self.state(*kind)))
    }

    /// Fails if the volume belongs to another role.
    pub(super) fn check_role(&self, kind: Kind) -> anyhow::Result<()> {
        let role = self.role().unwrap_or(kind);
        ensure!(role == kind, "this volume holds the {}: give the {} an empty one", role.name(), kind.name());
        Ok(())
    }

    /// Writes a role's configuration, with `SELVEDGE_SETTINGS` on top, and returns its path.
    pub(super) fn configure(&self, kind: Kind, settings: Value) -> anyhow::Result<PathBuf> {
        let extra = text_file::variable("SELVEDGE_SETTINGS").transpose().context("cannot read `SELVEDGE_SETTINGS`")?;
        let path = self.config(kind);
        let text = render(settings, extra.as_deref().unwrap_or_default())?;
        // A service must still start when its disk is full.
        if text_file::read(&path).ok().as_ref() != Some(&text) {
            write(&path, &text)?;
        }
        Ok(path)
    }

    pub(super) fn config(&self, kind: Kind) -> PathBuf {
        self.state(kind).with_extension("toml")
    }

    pub(super) fn state(&self, kind: Kind) -> PathBuf {
        self.path(kind.name())
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

/// Writes the configuration for `portal attach`, and returns its path.
pub fn configure_built_in_portal(dir: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let volume = dir.map_or_else(Volume::from_environment, Volume);
    volume.check_role(Kind::Portal)?;
    volume.configure(Kind::Portal, json!({ "state": volume.state(Kind::Portal).to_string_lossy(), "broker": {} }))
}

/// Replaces the default path of a broker's configuration with the volume's, if only that exists.
#[cfg(feature = "broker")]
pub fn locate_config(path: &Path) -> PathBuf {
    let in_volume = Volume::from_environment().config(Kind::Broker);
    let is_missing = path == Path::new(crate::install::BROKER_CONFIG) && !path.exists();
    if is_missing && in_volume.exists() { in_volume } else { path.to_owned() }
}

pub(super) fn read_settings(path: &Path) -> anyhow::Result<Value> {
    let failed = || format!("cannot read `{}`", path.display());
    toml::from_str(&text_file::read(path).with_context(failed)?).with_context(failed)
}

pub(super) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    private_file::replace(path, text.as_bytes()).with_context(|| format!("cannot write `{}`", path.display()))
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> anyhow::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove `{}`", path.display())),
    }
}

/// Merges tables, replaces other values, and skips nulls.
pub(super) fn merge(base: &mut Value, top: Value) {
    match top {
        Value::Null => {}
        Value::Object(fields) => {
            if !base.is_object() {
                *base = json!({});
            }
            for (key, value) in fields.into_iter().filter(|(_, value)| !value.is_null()) {
                merge(&mut base[key], value);
            }
        }
        value => *base = value,
    }
}

fn has_state(dir: &Path) -> bool {
    dir.join("node.id").exists() || identity_path(dir).exists()
}

fn render(settings: Value, extra: &str) -> anyhow::Result<String> {
    // The full error quotes the line, which may contain a secret.
    let extra = toml::from_str::<Value>(extra)
        .map_err(|error| anyhow::anyhow!("`SELVEDGE_SETTINGS` is not valid TOML: {}", error.message()))?;
    for key in ["state", "data_dir"] {
        ensure!(extra.get(key).is_none(), "`SELVEDGE_SETTINGS` cannot set `{key}`: use `SELVEDGE_VOLUME`");
    }
    let mut all = json!({});
    merge(&mut all, settings);
    merge(&mut all, extra);
    Ok(format!("{HEADER}{}", toml::to_string(&all)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_settings_extend_tables_and_replace_lists() {
        let settings = json!({ "allow": ["a"], "name": null, "acme": { "directory": "d", "contact": null } });
        let text = render(settings, "allow = ['b']\nacme.ca = 'c'").unwrap();
        let expected = json!({ "allow": ["b"], "acme": { "directory": "d", "ca": "c" } });
        assert_eq!(toml::from_str::<Value>(&text).unwrap(), expected);
        assert!(render(json!({}), "data_dir = '/tmp'").is_err());
        assert!(!render(json!({}), "key = 'hunter2").unwrap_err().to_string().contains("hunter2"));
    }

    #[test]
    fn a_volume_serves_one_role_and_one_container() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume(dir.path().to_owned());
        let _lock = volume.lock().unwrap();
        assert!(volume.lock().unwrap_err().to_string().contains("another container"));
        fs::create_dir(volume.state(Kind::Connector)).unwrap();
        volume.check_role(Kind::Broker).unwrap();
        fs::write(identity_path(&volume.state(Kind::Connector)), "").unwrap();
        assert!(volume.check_role(Kind::Broker).is_err());
        fs::write(volume.path("node.id"), "").unwrap();
        assert!(volume.lock().unwrap_err().to_string().contains("without `--foreground`"));
    }
}
