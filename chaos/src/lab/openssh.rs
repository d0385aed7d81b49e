//! OpenSSH's client and server with a key of the run's own. The server only echoes, and reads none of the machine's SSH settings.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::sandbox::Isolation;

/// As root, sshd needs an account and a directory for privilege separation. They exist only in its own mount namespace.
/// That must not keep the brokers' disks mounted, or they could not be powered on again.
const WITH_ACCOUNTS: &str = r#"umount --lazy ../*/disk 2>/dev/null; mount --bind passwd /etc/passwd &&
{ [ -d /run/sshd ] || { mount -t tmpfs chaos /run && mkdir -m 755 /run/sshd; }; } && exec "$@""#;
const ACCOUNTS: &str = "chaos:*:0:0::/:/bin/sh\nsshd:*:65534:65534::/:/bin/false\n";
const SERVER_CONFIG: &str =
    "AuthenticationMethods publickey\nStrictModes no\nPermitUserRC no\nDisableForwarding yes\nForceCommand cat\n";
const CLIENT_CONFIG: &str =
    "BatchMode yes\nIdentityFile key\nIdentityAgent none\nHostKeyAlias chaos\nUserKnownHostsFile known_hosts\n";

pub(crate) struct OpenSsh {
    sshd: PathBuf,
    dir: PathBuf,
    log: PathBuf,
    has_own_accounts: bool,
}

impl OpenSsh {
    /// Finds the server, where `SSHD` says or else among the installed programs; `None` also if the client is missing.
    pub(crate) fn find() -> Option<PathBuf> {
        let path = std::env::var_os("PATH")?;
        let installed = |name: &str| {
            let dirs = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
            dirs.map(|dir| dir.join(name)).find(|file| file.is_file())
        };
        installed("ssh").and(installed("ssh-keygen"))?;
        std::env::var_os("SSHD").map(PathBuf::from).or_else(|| installed("sshd"))?.canonicalize().ok()
    }

    /// Writes the key and the settings to a new directory.
    pub(crate) async fn prepare(dir: PathBuf, logs: &Path) -> anyhow::Result<Self> {
        let sshd = Self::find().context("OpenSSH not found")?;
        std::fs::create_dir(&dir)?;
        let keygen = Command::new("ssh-keygen")
            .args(["-t", "ed25519", "-N", "", "-f", "key"])
            .current_dir(&dir)
            .output()
            .await?;
        ensure!(keygen.status.success(), "`ssh-keygen` failed: {}", String::from_utf8_lossy(&keygen.stderr).trim());
        let public = dir.join("key.pub");
        std::fs::write(dir.join("known_hosts"), format!("chaos {}", std::fs::read_to_string(&public)?))?;
        std::fs::write(
            dir.join("sshd_config"),
            format!("{SERVER_CONFIG}AuthorizedKeysFile \"{}\"\n", public.display()),
        )?;
        std::fs::write(dir.join("ssh_config"), CLIENT_CONFIG)?;
        std::fs::write(dir.join("passwd"), ACCOUNTS)?;
        let has_own_accounts = Isolation::best().await == Isolation::Namespaces;
        Ok(Self { sshd, dir, log: logs.join("ssh.log"), has_own_accounts })
    }

    /// Starts `ssh` for a port on loopback, with pipes for its input and output.
    pub(crate) fn connect(&self, port: u16) -> anyhow::Result<Child> {
        let mut command = Command::new("ssh");
        let destination = if self.has_own_accounts { "chaos@127.0.0.1" } else { "127.0.0.1" };
        command.args(["-F", "ssh_config", "-p", &port.to_string(), destination, "cat"]);
        self.spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).context("cannot run `ssh`")
    }

    /// Runs `sshd` on one connection, until that ends.
    pub(crate) async fn serve(&self, stream: TcpStream) -> anyhow::Result<()> {
        let mut command = Command::new(if self.has_own_accounts { Path::new("unshare") } else { self.sshd.as_path() });
        if self.has_own_accounts {
            command.args(["--mount", "--propagation", "private", "sh", "-c", WITH_ACCOUNTS, "sh"]).arg(&self.sshd);
        }
        let stream = stream.into_std()?;
        stream.set_nonblocking(false)?;
        let socket = OwnedFd::from(stream);
        command.args(["-i", "-e", "-f", "sshd_config", "-h", "key"]).stdin(socket.try_clone()?).stdout(socket);
        self.spawn(&mut command).context("cannot run `sshd`")?.wait().await?;
        Ok(())
    }

    fn spawn(&self, command: &mut Command) -> std::io::Result<Child> {
        let log = std::fs::File::options().create(true).append(true).open(&self.log)?;
        command.current_dir(&self.dir).stderr(log).kill_on_drop(true).spawn()
    }
}
