//! macOS. Nothing here has run on a Mac yet.

pub(super) mod proxy_settings;
pub(super) mod resolver;
pub(super) mod service;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Resource, Rlimit, Signal, geteuid, getpgrp, getrlimit, kill_process, setrlimit};
use rustix::termios::tcgetpgrp;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::desktop::run::answer;
use super::pure::{lsof, macos_posture, netstat, outbound_proxy};

/// Name of the network device. The system gives out low numbers.
pub(super) const DEVICE: &str = "utun94";
pub(super) const MACHINE_SOCKET: &str = "/var/run/selvedge-client.sock";
/// Where to look if programs do not ask our name server.
pub(crate) const RESOLVER_SETTINGS: &str = "`scutil --dns`";
/// Those of a configuration profile, and those of the install script.
const MANAGED: [&str; 2] =
    ["/Library/Managed Preferences/selvedge.client.plist", "/Library/Preferences/selvedge.client.plist"];

/// Commands whose output helps to find out why a name does not work.
pub(crate) const DESCRIPTIONS: [(&str, &[&str]); 5] = [
    ("system.txt", &["/usr/bin/sw_vers"]),
    ("addresses.txt", &["/sbin/ifconfig"]),
    ("routes.txt", &["/usr/sbin/netstat", "-rn"]),
    ("dns.txt", &["/usr/sbin/scutil", "--dns"]),
    ("proxy.txt", &["/usr/sbin/scutil", "--proxy"]),
];

/// Time limit for finding the user of a connection.
const LSOF_TIMEOUT: Duration = Duration::from_secs(10);
/// `OPEN_MAX`: setrlimit(2) may refuse more, although the hard limit is higher.
const OPEN_FILES_MAX: u64 = 10_240;

/// Finds the programs at the other end of local connections: they are unknown.
#[derive(Default)]
pub(crate) struct Programs {}

impl Programs {
    /// Name of the program that sends UDP from an address: unknown.
    pub(crate) fn sending_from(&self, _peer: SocketAddr) -> Option<String> {
        None
    }

    /// There is no quicker way than [`Programs::at`].
    pub(crate) fn again(&self, _peer: SocketAddr, _own: SocketAddr) -> Option<String> {
        None
    }

    pub(crate) fn at(&self, _peer: SocketAddr, _own: SocketAddr) -> Option<String> {
        None
    }
}

/// Name of the program that started this one: unknown.
pub(crate) fn parent_program() -> Option<String> {
    None
}

/// Returns true if the other end of a loopback connection belongs to this user.
pub(crate) async fn is_same_user(peer: SocketAddr, own: SocketAddr) -> io::Result<bool> {
    // Any user can connect, and each connection costs a process.
    static RUNNING: Semaphore = Semaphore::const_new(8);
    let _place = RUNNING.acquire().await.map_err(io::Error::other)?;
    let listing = Command::new("/usr/sbin/lsof").args(lsof::arguments(peer)).kill_on_drop(true).output();
    let output = timeout(LSOF_TIMEOUT, listing).await??;
    Ok(lsof::user(&String::from_utf8_lossy(&output.stdout), peer, own) == Some(geteuid().as_raw()))
}

/// Returns true if `selvedge run` leaves a signal ignored: it catches all.
pub(super) fn is_ignored(_signal: Signal) -> bool {
    false
}

/// Passes a signal on to the command of `selvedge run`, unless the terminal has sent it there too.
pub(super) fn pass_on(process: u32, signal: u8) {
    let (Some(process), Some(signal)) = (Pid::from_raw(process.cast_signed()), Signal::from_named_raw(signal.into()))
    else {
        return;
    };
    let has_terminal = std::fs::File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(&terminal) == Ok(getpgrp()));
    if !(has_terminal && [Signal::INT, Signal::QUIT].contains(&signal)) {
        // Fails only if the command has ended.
        let _ = kill_process(process, signal);
    }
}

/// The directory of this user's settings.
pub(crate) fn settings_dir() -> anyhow::Result<PathBuf> {
    // sudo keeps the user's `HOME`, where root's files would lock the user out.
    let home = if geteuid().is_root() { Some("/var/root".into()) } else { std::env::var_os("HOME") };
    let home = home.context("neither SELVEDGE_HOME nor HOME is set")?;
    Ok(PathBuf::from(home).join("Library/Application Support/Selvedge"))
}

/// A setting that an administrator has rolled out to this machine. A profile overrides the installer.
pub(crate) fn managed_setting(name: &str) -> io::Result<Option<String>> {
    let read = |file, name| {
        run("/usr/bin/plutil", &["-extract", name, "raw", "-o", "-", file]).ok().filter(|text| !text.trim().is_empty())
    };
    let leading = super::desktop::leading_setting(name);
    let file = MANAGED.into_iter().find(|file| std::path::Path::new(file).exists() && read(file, leading).is_some());
    Ok(file.and_then(|file| read(file, name)))
}

/// Returns true if the client starts with this machine.
pub(crate) fn has_service() -> bool {
    service::job_path("client").exists()
}

/// The system's proxy for `host:port`. PAC files are not evaluated. Blocks.
pub(super) fn proxy_for(address: &str) -> Option<String> {
    let settings = run("/usr/sbin/scutil", &["--proxy"])
        .inspect_err(|error| tracing::warn!(%error, "cannot read the system's proxy settings"));
    outbound_proxy::of_macos(&settings.ok()?, address)
}

pub(super) fn create_device(name: &str, mtu: u16) -> io::Result<tun_rs::AsyncDevice> {
    tun_rs::DeviceBuilder::new().name(name).mtu(mtu).build_async()
}

/// The name that a network device was created with.
pub(super) fn label(interface: &getifaddrs::Interface) -> &str {
    &interface.name
}

/// The addresses from which TCP connections to this machine are open.
pub(super) fn visitors() -> Vec<std::net::IpAddr> {
    netstat::visitors(&netstat::sockets(&run("/usr/sbin/netstat", &["-anW", "-p", "tcp"]).unwrap_or_default()))
}

pub(crate) fn host_name() -> io::Result<String> {
    let system = rustix::system::uname();
    Ok(system.nodename().to_str().map_err(io::Error::other)?.trim_end_matches(".local").to_owned())
}

/// Returns true if this session can show windows.
pub(crate) fn has_display() -> bool {
    true
}

/// Opens a URL in the user's browser.
pub(crate) fn open_url(url: &str) -> io::Result<()> {
    super::start_quietly("/usr/bin/open", url)
}

/// What this machine knows about its own security.
pub(crate) async fn facts() -> BTreeMap<String, String> {
    let asked =
        macos_posture::COMMANDS.map(|words| async move { answer(Command::new(words[0]).args(&words[1..])).await });
    let (mut outputs, lock) = tokio::join!(futures::future::join_all(asked), screen_lock());
    outputs.push(lock);
    macos_posture::facts(std::array::from_fn(|at| outputs[at].as_str()))
}

async fn screen_lock() -> String {
    let console_user = std::fs::metadata("/dev/console").ok().map(|console| console.uid());
    match macos_posture::screen_lock_command(geteuid().as_raw(), console_user) {
        Some(words) => answer(Command::new(&words[0]).args(&words[1..])).await,
        None => String::new(),
    }
}

/// Raises the limit on open files, which is 256 by default.
pub(crate) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(OPEN_FILES_MAX, |maximum| maximum.min(OPEN_FILES_MAX));
    if limit.current.is_some_and(|current| current < wanted) {
        // Ignored: logs are not set up yet.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit });
    }
}

/// The path of one of the system's programs, which are all named by their paths here.
pub(crate) fn tool(name: &str) -> PathBuf {
    name.into()
}

/// Runs a program that must succeed, and returns its output.
fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = std::process::Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("cannot run `{program}`"))?;
    let [said, complaint] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    anyhow::ensure!(
        output.status.success(),
        "`{program} {}` failed: {}{}",
        arguments.join(" "),
        said.trim(),
        complaint.trim()
    );
    Ok(said.into_owned())
}
