//! Linux.

mod descriptors;
mod exit;
mod forwarded;
pub(super) mod launcher;
pub(super) mod machine;
mod posture;
mod programs;
mod resolved;
mod reverse_path;
mod routes;
mod screen_lock;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::OnceLock;

use anyhow::Context as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub(super) use launcher::is_ignored;
pub(crate) use machine::own_network;
pub(crate) use programs::{Programs, is_same_user, parent_program};
pub(crate) use routes::localhost_services;

use crate::Profile;
use crate::terminal::telemetry;

/// What users type before a command of the client.
pub(crate) const PROGRAM: &str = "selvedge client";
/// What `restore` does.
pub(crate) const RESTORE_HELP: &str = "Restore this machine's DNS settings after `client up` was killed (as root)";
/// The command that connects a second profile.
pub(crate) const SECOND_PROFILE_COMMAND: &str = "up";
/// `proxy --system` does not work: each desktop has a setting of its own.
pub(crate) const HAS_SYSTEM_PROXY: bool = false;

/// An abstract name leaves no file behind, and belongs to the network namespace as the device does.
pub(super) const MACHINE_SOCKET: &str = "\0selvedge-client-up";
/// Where to look if programs do not ask our name server.
pub(crate) const RESOLVER_SETTINGS: &str = "`hosts:` in /etc/nsswitch.conf";

/// The limit before it was raised. The command of `selvedge run` gets it back: programs that use select(2) rely on it.
static OPEN_FILES_AT_START: OnceLock<Option<u64>> = OnceLock::new();

// On Linux, `selvedge-client` has only the commands of `selvedge client`. A doc comment would become its help text.
#[expect(missing_docs)]
#[derive(Debug, clap::Subcommand)]
pub enum SystemCommand {}

impl SystemCommand {
    /// Runs the command.
    pub async fn run(self, _logs: &telemetry::Flags) -> anyhow::Result<ExitCode> {
        match self {}
    }
}

/// The right to change the system's proxy settings. No value of this type can exist.
pub(crate) enum SystemProxy {}

impl SystemProxy {
    pub(crate) fn prepare() -> anyhow::Result<Self> {
        anyhow::bail!("`--system` works only on Windows and macOS: use `selvedge client up`, or configure a browser")
    }

    pub(crate) fn set(&self, _url: &str) -> anyhow::Result<()> {
        match *self {}
    }

    pub(crate) fn try_out(&self) -> anyhow::Result<String> {
        match *self {}
    }
}

/// Undoes what a client that was killed has left, and says so.
pub(crate) async fn restore(profile: &Profile) -> anyhow::Result<&'static str> {
    crate::up::restore(profile).await?;
    Ok(match crate::up::exit::is_blocking() {
        true => "DNS settings are restored; an exit's block stays until you run `selvedge client down`",
        false => "DNS settings are restored",
    })
}

/// A path as part of a command that users are told to run.
pub(crate) fn argument(path: &Path) -> String {
    path.display().to_string()
}

/// The state directory of the client that runs as a service.
pub(crate) fn service_state() -> PathBuf {
    "/var/lib/selvedge-client".into()
}

/// Returns true if the client starts with this machine.
pub(crate) fn has_service() -> bool {
    Path::new("/etc/systemd/system/multi-user.target.wants/selvedge-client.service").exists()
}

/// The command that logs that client in again.
pub(crate) fn service_login(web: &str) -> String {
    format!("sudo selvedge join {web}")
}

/// Stops the client's service. Returns how to start it again; `None` if it was not running. Blocks.
pub(crate) fn stop_service(profile: &Profile) -> anyhow::Result<Option<String>> {
    let unit = profile.name().map_or_else(|| "selvedge-client".to_owned(), |name| format!("selvedge-client@{name}"));
    if !Path::new("/run/systemd/system").exists() {
        return Ok(None);
    }
    let systemctl = |verb: &str| {
        Command::new("systemctl").args(["--no-ask-password", verb, &unit]).output().context("cannot run `systemctl`")
    };
    // Not by exit code: a unit that is about to be restarted does not count as active.
    let state = systemctl("is-active")?.stdout;
    if !matches!(String::from_utf8_lossy(&state).trim(), "active" | "activating" | "deactivating" | "reloading") {
        return Ok(None);
    }
    let stopped = systemctl("stop")?;
    if !stopped.status.success() {
        anyhow::ensure!(rustix::process::geteuid().is_root(), "no permission to stop `{unit}`: {}", super::ELEVATE);
        anyhow::bail!("cannot stop `{unit}`: {}", String::from_utf8_lossy(&stopped.stderr).trim());
    }
    Ok(Some(format!("`sudo systemctl start {unit}`")))
}

/// The directory of this user's settings.
pub(crate) fn settings_dir() -> anyhow::Result<PathBuf> {
    if let Some(config) = std::env::var_os("XDG_CONFIG_HOME").filter(|config| !config.is_empty()) {
        return Ok(PathBuf::from(config).join("selvedge"));
    }
    let home = std::env::var_os("HOME").context("neither SELVEDGE_HOME nor HOME is set")?;
    Ok(PathBuf::from(home).join(".config/selvedge"))
}

/// A setting that an administrator has rolled out to this machine: there are none on this system.
pub(crate) fn managed_setting(_name: &str) -> io::Result<Option<String>> {
    Ok(None)
}

pub(crate) fn host_name() -> io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/hostname")?.trim().to_owned())
}

/// Returns true if this session can show windows.
pub(crate) fn has_display() -> bool {
    ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}

/// Opens a URL in the user's browser.
pub(crate) fn open_url(url: &str) -> io::Result<()> {
    super::start_quietly("xdg-open", url)
}

/// What this machine knows about its own security.
pub(crate) async fn facts() -> BTreeMap<String, String> {
    posture::facts(Path::new("/")).await
}

/// Raises the limit on open files to the maximum that the system allows: the default of about 1,000 is enough for only 500
/// sessions at a client, connector or broker.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    OPEN_FILES_AT_START.get_or_init(|| limit.current);
    // Ignored: logs are not set up yet, and `cluster doctor` and the metrics show the limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
}
