//! Creates the next CA from the operator's root keys.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use selvedge_api::ca::NewAuthority;
use selvedge_broker::issuer::{RootKey, Successor};
use selvedge_proto::identity::{Authorities, spki_sha256};
use selvedge_proto::{private_file, tls};

use crate::command::warn;

#[derive(Debug, Default, clap::Args)]
pub struct RootArgs {
    /// Start a rotation with the cluster's root key, which stays on this machine
    #[arg(long, value_name = "FILE")]
    pub root_key: Option<PathBuf>,
    /// Also replace the root by the key in this file, which is created if it does not exist
    #[arg(long, value_name = "FILE")]
    pub new_root: Option<PathBuf>,
    /// Start a rotation although the root key is lost; each machine then needs `ca trust` or `client trust`
    #[arg(long, requires = "new_root", conflicts_with = "root_key")]
    pub without_root_key: bool,
}

impl RootArgs {
    /// Returns true if the options ask for a new rotation.
    pub fn is_given(&self) -> bool {
        self.root_key.is_some() || self.new_root.is_some()
    }

    /// Creates the CA that follows `history`.
    ///
    /// **Durability**: a new root key is on disk when it returns, so the cluster never depends on a key that was lost.
    pub fn successor(&self, history: &Authorities, compromised_since_ms: Option<u64>) -> anyhow::Result<NewAuthority> {
        ensure!(
            self.root_key.is_some() || self.without_root_key,
            "add `--root-key FILE`; if that key is lost, add `--without-root-key --new-root FILE`"
        );
        let root = self.root_key.as_deref().map(RootKey::read).transpose()?;
        let is_reused = self.new_root.as_deref().is_some_and(Path::exists);
        let obtain = |path: &Path| if is_reused { RootKey::read(path) } else { RootKey::generate() };
        let new_root = self.new_root.as_deref().map(obtain).transpose()?;
        // With `--without-root-key`, this mistake would keep a stolen key in force.
        ensure!(
            new_root.as_ref().is_none_or(|key| key.root_in(history).is_err()),
            "`--new-root` has the cluster's current root key: name a file that does not exist yet"
        );
        let now_ms = tls::system_time()();
        let successor = Successor::new(history, root.as_ref(), new_root.as_ref(), compromised_since_ms, now_ms)?;
        if let (Some(path), Some(key)) = (&self.new_root, &new_root) {
            let name = path.display();
            // A planned rotation may be tried again with the root of one that was rolled back.
            for earlier in history.all.iter().filter(|it| !it.is_abandoned || compromised_since_ms.is_some()) {
                ensure!(
                    spki_sha256(&earlier.root)? != spki_sha256(&successor.authority.root)?,
                    "`{name}` has an earlier root key of this cluster: give `--new-root` a file that does not exist yet"
                );
            }
            if is_reused {
                warn(format_args!("using the existing key in `{name}` as the new root key"));
            } else {
                private_file::create(path, key.to_pem().reveal().as_bytes())
                    .with_context(|| format!("cannot write `{name}`"))?;
                warn(format_args!("wrote the new root key to `{name}`: keep it offline"));
            }
        }
        Ok(NewAuthority { successor: serde_json::to_value(successor)? })
    }
}
