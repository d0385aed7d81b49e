//! How Selvedge is installed on this machine, and whether it may update itself.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use selvedge_proto::{state_file, text_file};
use serde::Deserialize;

use crate::status::Results;
use crate::{Error, Keys, Offer, Progress, Unsupported, Version};

/// The first copy can be written on a full disk; the second survives a reboot.
pub(crate) const RESULTS: [&str; 2] = ["run/selvedge-update/result", "var/lib/selvedge-update/result"];
/// The folder of a state directory that a service shares with the installer.
pub(crate) const INBOX: &str = "update";

/// A service that can request an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// `selvedge-broker.service`
    Broker,
    /// `selvedge-connector.service`
    Connector,
    /// `selvedge-gateway.service`
    Gateway,
    /// `selvedge-portal.service`
    Portal,
    /// `selvedge-agent.service`
    Agent,
    /// `selvedge-client.service`, which runs the default profile
    Client,
}

impl Role {
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Broker => "selvedge-broker.service",
            Self::Connector => "selvedge-connector.service",
            Self::Gateway => "selvedge-gateway.service",
            Self::Portal => "selvedge-portal.service",
            Self::Agent => "selvedge-agent.service",
            Self::Client => "selvedge-client.service",
        }
    }
}

/// A machine's `update.toml`.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Whether the cluster may update this machine.
    pub enabled: bool,
    /// How long restarted services may take to become ready.
    pub ready_timeout_s: u16,
    /// How long they must then keep running.
    pub stable_s: u16,
}

impl Default for Settings {
    fn default() -> Self {
        Self { enabled: true, ready_timeout_s: 120, stable_s: 10 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Deb,
    Rpm,
    Tar,
}

#[derive(Clone, Debug)]
pub(crate) struct Installation {
    /// `/`, except in tests.
    pub(crate) root: PathBuf,
    /// The directory above the program's `bin`.
    pub(crate) prefix: PathBuf,
}

impl Installation {
    pub(crate) fn of_this_process() -> Result<Self, Unsupported> {
        let program = std::env::current_exe().map_err(|_| Unsupported::NoPackage)?;
        let root = Path::new("/");
        Ok(Self { root: root.to_owned(), prefix: program.ancestors().nth(2).unwrap_or(root).to_owned() })
    }

    /// Checks that `role` may update this machine now.
    pub(crate) fn permit(&self, role: Role) -> Result<(), Unsupported> {
        let has = |path: &str| self.root.join(path).symlink_metadata().is_ok();
        let has_broker = has("etc/systemd/system/multi-user.target.wants/selvedge-broker.service")
            || has("run/systemd/units/invocation:selvedge-broker.service");
        if has_broker && role != Role::Broker {
            return Err(Unsupported::WithBroker);
        }
        if !self.settings()?.enabled {
            return Err(Unsupported::Disabled);
        }
        self.format()?;
        self.keys().map_err(|_| Unsupported::NoKey)?;
        let link = self.root.join("etc/systemd/system/selvedge-update.path").read_link();
        let is_masked = link.is_ok_and(|target| target.ends_with("dev/null"));
        if is_masked || !has("etc/systemd/system/paths.target.wants/selvedge-update.path") {
            return Err(Unsupported::NoInstaller);
        }
        Ok(())
    }

    pub(crate) fn settings(&self) -> Result<Settings, Unsupported> {
        match text_file::read(&self.root.join("etc/selvedge/update.toml")).map(text_file::with_unix_lines) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Settings::default()),
            text => text.ok().and_then(|text| toml::from_str(&text).ok()).ok_or(Unsupported::InvalidSettings),
        }
    }

    pub(crate) fn keys(&self) -> Result<Keys, Error> {
        let own = self.root.join("etc/selvedge/release.pub");
        // An override that cannot be read must not bring the package's keys back.
        let is_absent = own.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        Keys::load(&if is_absent { self.prefix.join("share/selvedge/release.pub") } else { own })
    }

    pub(crate) fn format(&self) -> Result<Format, Unsupported> {
        match self.prefix.strip_prefix(&self.root).ok().and_then(Path::to_str) {
            Some("usr/local") => Ok(Format::Tar),
            Some("usr") if self.root.join("var/lib/dpkg/info/selvedge.list").exists() => Ok(Format::Deb),
            Some("usr") if self.prefix.join("bin/rpm").exists() => Ok(Format::Rpm),
            _ => Err(Unsupported::NoPackage),
        }
    }

    /// The file name of a version's package for this machine.
    pub(crate) fn package_name(&self, version: &Version) -> Result<String, Unsupported> {
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            _ => return Err(Unsupported::System),
        };
        let extension = match self.format()? {
            Format::Deb => "deb",
            Format::Rpm => "rpm",
            Format::Tar => "tar.gz",
        };
        Ok(format!("selvedge_{version}_{architecture}.{extension}"))
    }

    /// The folder in the unit's `StateDirectory` that the path unit watches.
    pub(crate) fn inbox(&self, role: Role) -> PathBuf {
        let name = if role == Role::Broker { "selvedge" } else { role.unit().trim_end_matches(".service") };
        self.root.join("var/lib").join(name).join(INBOX)
    }

    /// The installer's recent attempts, newest first.
    pub(crate) fn results(&self) -> Vec<Progress> {
        let read = |path: &str| state_file::or_report(state_file::json(&self.root.join(path), state_file::REBUILT));
        let Some(Results { latest, earlier }) = RESULTS.into_iter().find_map(read) else { return Vec::new() };
        std::iter::once(latest).chain(earlier).collect()
    }

    pub(crate) fn result_of(&self, offer: &Offer) -> Option<Progress> {
        self.results().into_iter().find(|result| result.is_of(offer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Signer, installation, put};

    fn saved_forms(text: &str) -> [Vec<u8>; 6] {
        let marked = format!("\u{feff}{text}");
        [
            text.trim_end().into(),
            text.replace('\n', " \r\n\r\n\t").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.into_bytes(),
        ]
    }

    #[test]
    fn settings_and_keys_mean_the_same_however_an_editor_saves_them() {
        let root = tempfile::tempdir().unwrap();
        let installation = installation(root.path());
        for bytes in saved_forms("# Büro\nenabled = false\n") {
            put(&root.path().join("etc/selvedge/update.toml"), bytes);
            assert_eq!(installation.permit(Role::Client), Err(Unsupported::Disabled));
        }
        let [retired, current] = [1, 2].map(Signer::new);
        for bytes in saved_forms(&[retired.public_key().replacen('\n', "\n# ", 1), current.public_key()].concat()) {
            put(&root.path().join("etc/selvedge/release.pub"), bytes);
            let keys = installation.keys().unwrap();
            keys.verify(b"", current.sign(b"").as_bytes()).unwrap();
            assert!(matches!(keys.verify(b"", retired.sign(b"").as_bytes()), Err(Error::UnknownKey)));
        }
    }

    #[test]
    fn a_misspelt_setting_never_leaves_updates_on() {
        let root = tempfile::tempdir().unwrap();
        let installation = installation(root.path());
        for text in
            ["enabled = False", "enabled = \"false\"", "enabled = 0", "Enabled = false", "[update]\nenabled = false"]
        {
            put(&root.path().join("etc/selvedge/update.toml"), text);
            assert_eq!(installation.permit(Role::Client), Err(Unsupported::InvalidSettings), "{text}");
        }
    }
}
