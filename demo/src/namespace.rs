//! A machine of its own: network and mount namespaces, so that the demo changes nothing on the real one. Needs root.

use std::ffi::OsString;
use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::AsyncReadExt as _;
use tokio::process::Command;

use super::link::Link;

/// Gives the namespaces their own name servers, says so, and waits. `$0` is the prefix of two files.
const SETUP: &str = r#"ip link set lo up &&
mount --bind "$0.resolv.conf" /etc/resolv.conf && mount --bind "$0.nsswitch.conf" /etc/nsswitch.conf &&
for cache in /run/nscd /var/run/nscd; do [ ! -d $cache ] || mount -t tmpfs none $cache; done && echo && exec cat"#;

/// The namespaces exist for as long as this does, or a process in them.
pub struct Namespace {
    net: File,
    mount: File,
    /// A script that moves a command to this machine's cgroup, if it has one.
    joining: Option<PathBuf>,
}

impl Namespace {
    /// Creates a machine whose programs ask `name_server`. Its files begin with `prefix`.
    ///
    /// **Errors** say what this machine lacks.
    pub async fn create(prefix: &Path, name_server: &str) -> anyhow::Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "it needs root");
        std::fs::write(prefix.with_added_extension("resolv.conf"), format!("nameserver {name_server}\n"))?;
        std::fs::write(
            prefix.with_added_extension("nsswitch.conf"),
            "passwd: files\ngroup: files\nhosts: files dns\n",
        )?;
        let mut holder = Command::new("unshare");
        holder.args(["--net", "--mount", "--propagation", "private", "sh", "-c", SETUP]).arg(prefix);
        holder.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut holder = holder.spawn().context("it needs `unshare`")?;
        let is_ready = holder.stdout.as_mut().context("piped")?.read_u8().await.is_ok();
        let pid = holder.id().context("it was not waited for")?;
        let [net, mount] = ["net", "mnt"].map(|kind| File::open(format!("/proc/{pid}/ns/{kind}")));
        let said = holder.wait_with_output().await?.stderr;
        ensure!(is_ready, "it needs network namespaces: {}", String::from_utf8_lossy(&said).trim());
        Ok(Self { net: net?, mount: mount?, joining: None })
    }

    /// Creates a cgroup for the commands that run on this machine from now on. Its file begins with `prefix`.
    pub fn join(&mut self, cgroup: &Path, prefix: &Path) -> std::io::Result<()> {
        std::fs::create_dir(cgroup)?;
        let script = self.joining.insert(prefix.with_added_extension("join"));
        std::fs::write(script, format!("echo $$ >{cgroup:?}/cgroup.procs && exec \"$@\"\n"))
    }

    /// The words in front of a command that runs on this machine.
    pub fn entry(&self) -> Vec<OsString> {
        let enter =
            ["nsenter".to_owned(), format!("--net={}", self.network()), format!("--mount={}", path(&self.mount))];
        let join = self.joining.iter().flat_map(|script| ["sh".into(), script.into()]);
        join.chain(enter.map(OsString::from)).collect()
    }

    /// The path of its network namespace.
    pub fn network(&self) -> String {
        path(&self.net)
    }

    /// Runs a shell script on this machine, and returns its output.
    pub async fn run(&self, script: &str) -> anyhow::Result<String> {
        let entry = self.entry();
        let mut command = Command::new(&entry[0]);
        command.args(&entry[1..]).args(["bash", "-ec", script]).stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "`{script}` failed: {}", said.trim());
        Ok(said)
    }

    /// Makes a loopback address of this machine lead to `target` on the real one, with `delay` in each direction.
    pub fn lead_out(&self, address: SocketAddr, target: SocketAddr, delay: Duration) -> anyhow::Result<()> {
        // A socket stays in the namespace of the thread that created it.
        let listen = || {
            move_into_link_name_space(self.net.as_fd(), Some(LinkNameSpaceType::Network))?;
            std::net::TcpListener::bind(address)
        };
        let listener = std::thread::scope(|scope| scope.spawn(listen).join()).ok().context("a thread panicked")??;
        listener.set_nonblocking(true)?;
        Link::start(listener.try_into()?, target, delay)?;
        Ok(())
    }
}

fn path(file: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}
