//! Makes room for the next epoch in the place of a data directory that was rolled back.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use selvedge_broker::config::Valid;
use selvedge_broker::node;
use selvedge_storage::{DataDir, inspect};

use super::service::Service;
use crate::command::people::keys::Kind;

/// A data directory that was moved away.
pub struct SetAside {
    /// Where the directory is now.
    pub dir: PathBuf,
    was_running: bool,
}

impl SetAside {
    /// Stops the broker's service, if it uses the configuration in `file`, and moves its data directory.
    pub fn new(file: &Path, config: &Valid) -> anyhow::Result<Self> {
        let data_dir = &config.data_dir;
        let shown = data_dir.display();
        let service = Service::of(Kind::Broker);
        let was_running = file == service.config().as_path() && service.stop()?;
        if let Some(pid) = inspect::holder(data_dir) {
            bail!("`{shown}` is in use by process {pid}; stop that broker first (SE0116)");
        }
        let suffix = format!("{}{}", DataDir::SET_ASIDE_PREFIX, (selvedge_proto::tls::system_time())());
        node::pin(config)?.with_context(|| format!("`{shown}` is not a broker's data directory (SE0150)"))?;
        let mut dir = data_dir.with_extension(&suffix);
        if fs::rename(data_dir, &dir).is_err() {
            // A mount point cannot be renamed, and its parent may be read-only.
            dir = data_dir.join(suffix);
            move_contents(data_dir, &dir)?;
        }
        Ok(Self { dir, was_running })
    }

    /// Replaces the revoked token that `setup` saved, if `file` is the service's configuration.
    pub fn save_context(file: &Path, config: &Valid, token: &str) -> anyhow::Result<()> {
        if file != Service::of(Kind::Broker).config().as_path() {
            return Ok(());
        }
        let pin = node::pin(config)?.context("the cluster has not been recovered")?;
        super::setup::save_context(config, pin, token)
    }

    /// Moves the directory back after a failure, unless the next epoch has begun.
    pub fn undo(&self, config: &Valid) -> anyhow::Result<()> {
        move_back(&self.dir, &config.data_dir)
            .with_context(|| format!("cannot move `{}` back (SE0150)", self.dir.display()))
    }

    /// Says where the directory is, and starts the service if it was running.
    pub async fn finish(&self, config: &Valid) -> anyhow::Result<()> {
        crate::output::line(format_args!("kept      {}, with earlier keys and audit records", self.dir.display()))?;
        if self.was_running { super::broker::start(config).await } else { Ok(()) }
    }
}

fn move_back(dir: &Path, data_dir: &Path) -> anyhow::Result<()> {
    if DataDir::is_unfinished(data_dir) {
        for name in DataDir::contents(data_dir)? {
            let path = data_dir.join(name);
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed?;
        }
    }
    if !DataDir::contents(data_dir)?.is_empty() {
        return Ok(());
    }
    if dir.starts_with(data_dir) {
        move_contents(dir, data_dir)?;
        return Ok(fs::remove_dir(dir)?);
    }
    if data_dir.exists() {
        fs::remove_dir(data_dir)?;
    }
    Ok(fs::rename(dir, data_dir)?)
}

fn move_contents(from: &Path, to: &Path) -> anyhow::Result<()> {
    let failed = || format!("cannot move the contents of `{}` to `{}` (SE0150)", from.display(), to.display());
    fs::create_dir_all(to).with_context(failed)?;
    for name in DataDir::contents(from)? {
        fs::rename(from.join(&name), to.join(&name)).with_context(failed)?;
    }
    fs::File::open(to).and_then(|dir| dir.sync_all()).with_context(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_set_aside_within_a_mount_point_survives_a_failed_recovery() {
        let mount = tempfile::tempdir().unwrap();
        let data_dir = mount.path();
        let dir = data_dir.join("rolled-back-1");
        fs::write(data_dir.join("node.id"), "old").unwrap();
        move_contents(data_dir, &dir).unwrap();
        drop(DataDir::make(data_dir).unwrap());
        move_back(&dir, data_dir).unwrap();
        assert_eq!(fs::read_to_string(data_dir.join("node.id")).unwrap(), "old");
        assert_eq!(fs::read_dir(data_dir).unwrap().count(), 1);
    }
}
