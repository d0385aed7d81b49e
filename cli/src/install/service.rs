//! The system service of each kind of machine.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use super::files::write_public;
use crate::command::people::keys::Kind;
use crate::output;

/// Where the units expect the program.
const USUAL_PROGRAM: &str = "/usr/local/bin/selvedge";
/// Where a package or the operator may have put a unit; new ones go to the first.
const UNIT_DIRS: [&str; 4] =
    ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];

/// The name and text of the unit that blocks traffic at boot if the client has an exit.
const EXIT_BLOCK: (&str, &str) =
    ("selvedge-exit-block.service", include_str!("../../../deploy/systemd/selvedge-exit-block.service"));

/// The variables of all services.
const ENVIRONMENT: &str = "/etc/selvedge/environment";

pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

pub(super) struct Service {
    role: &'static str,
    unit: &'static str,
}

impl Service {
    pub(super) fn of(kind: Kind) -> Self {
        let (role, unit) = match kind {
            Kind::Broker => ("broker", include_str!("../../../deploy/systemd/selvedge-broker.service")),
            Kind::Connector => ("connector", include_str!("../../../deploy/systemd/selvedge-connector.service")),
            Kind::Gateway => ("gateway", include_str!("../../../deploy/systemd/selvedge-gateway.service")),
            Kind::Agent => ("agent", include_str!("../../../deploy/systemd/selvedge-agent.service")),
            Kind::Portal => ("portal", include_str!("../../../deploy/systemd/selvedge-portal.service")),
            Kind::Device | Kind::Workload => {
                ("client", include_str!("../../../deploy/systemd/selvedge-client.service"))
            }
        };
        Self { role, unit }
    }

    pub(super) fn config(&self) -> PathBuf {
        format!("/etc/selvedge/{}.toml", self.role).into()
    }

    pub(super) fn state(&self) -> PathBuf {
        Path::new("/var/lib").join(self.setting("StateDirectory").unwrap_or_default())
    }

    /// Finds out, before anything is changed, whether the service could run this program and read these files.
    pub(super) fn check(&self, reads: &[&Path]) -> anyhow::Result<()> {
        if !has_systemd() {
            return Ok(());
        }
        let is_hidden = |path: &Path| ["/home", "/root", "/tmp", "/var/tmp"].iter().any(|dir| path.starts_with(dir));
        let program = program()?;
        let is_plain = program.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+".contains(c));
        ensure!(
            self.has_unit() || (is_plain && !is_hidden(program.as_ref())),
            "a service cannot run `{program}`: install it as `{USUAL_PROGRAM}`, and run that"
        );
        for path in reads {
            let shown = path.to_string_lossy();
            let sees_homes = || {
                run(&["systemctl", "show", "--property=ProtectHome", "--value", &self.name()])
                    .is_ok_and(|said| said == "no")
            };
            ensure!(
                !is_hidden(path) || (self.has_unit() && sees_homes()),
                "a service cannot read `{shown}`: move it to `/etc/selvedge`"
            );
            if let Some(user) = self.account()?
                && run(&["runuser", "-u", &user, "--", "test", "-r", &shown]).is_err()
            {
                bail!(
                    "the service's user `{user}` cannot read `{shown}`: `chgrp {user}` and `chmod g+r` it, and check its directories"
                );
            }
        }
        Ok(())
    }

    /// Starts the service now and at every boot. Without systemd, says how to start it, and returns `false`.
    pub(super) fn start(&self) -> anyhow::Result<bool> {
        let name = self.name();
        if !has_systemd() {
            let command = self.setting("ExecStart").unwrap_or_default().replace(USUAL_PROGRAM, "selvedge");
            output::line(format_args!("this machine has no systemd, so start it yourself: {command}"))?;
            return Ok(false);
        }
        if !self.has_unit() {
            write_public(&Path::new(UNIT_DIRS[0]).join(&name), &self.unit.replace(USUAL_PROGRAM, &program()?))?;
            if self.role == "client" {
                let (name, unit) = EXIT_BLOCK;
                write_public(&Path::new(UNIT_DIRS[0]).join(name), &unit.replace(USUAL_PROGRAM, &program()?))?;
            }
        }
        self.add_handover()?;
        keep_proxy()?;
        if self.role != "agent" {
            super::bbr::load()?;
        }
        run(&["systemctl", "daemon-reload"])?;
        run(&["systemctl", "enable", &name])?;
        super::update::enable()?;
        if !self.is_active() {
            if let Some(user) = self.account()? {
                // systemd does this only if the directory itself has another owner.
                run(&["chown", "-R", "-P", &format!("{user}:"), &self.state().to_string_lossy()])?;
            }
            output::line(format_args!("starting {name}"))?;
            run(&["systemctl", "restart", &name]).map_err(|_| self.failure())?;
        }
        Ok(true)
    }

    /// Waits until the service is ready, and says so.
    pub(super) async fn confirm(&self, is_ready: impl AsyncFn() -> bool) -> anyhow::Result<()> {
        let ready = async {
            while self.is_active() && !is_ready().await {
                tokio::time::sleep(POLL).await;
            }
        };
        if tokio::time::timeout(READY_TIMEOUT, ready).await.is_err() || !self.is_active() {
            return Err(self.failure());
        }
        output::line(format_args!("{} is running, and starts with the machine", self.name()))
    }

    /// The error for a machine whose state is that of another cluster.
    pub(super) fn of_another_cluster(&self) -> anyhow::Error {
        if self.role != "broker" {
            let role = if self.role == "client" { "device" } else { self.role };
            return anyhow::anyhow!(
                "this machine belongs to another cluster. To leave that, run `sudo selvedge leave {role} --force`"
            );
        }
        let (name, state) = (self.name(), self.state());
        anyhow::anyhow!(
            "this machine belongs to another cluster. To leave that, run `systemctl stop {name}` and remove `{}`",
            state.display()
        )
    }

    /// Gives a connector's unit from an earlier build the settings for handovers, as a drop-in.
    fn add_handover(&self) -> anyhow::Result<()> {
        let Some(signal) = self.setting("RestartKillSignal") else { return Ok(()) };
        let name = self.name();
        let unit = std::fs::read_to_string(Path::new(UNIT_DIRS[0]).join(&name));
        let program = program()?;
        if !unit.is_ok_and(|unit| unit.contains(&format!("\nExecStart={program} ")) && !unit.contains("KillSignal=")) {
            return Ok(());
        }
        // The signal would kill a process of an earlier build without a drain.
        let pid = run(&["systemctl", "show", "--property=MainPID", "--value", &name])?;
        if pid != "0" && !std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| it == Path::new(&program)) {
            return output::line(format_args!(
                "{name} runs an earlier build: restart it and repeat this command, so that later restarts keep sessions"
            ));
        }
        let dir = Path::new(UNIT_DIRS[0]).join(format!("{name}.d"));
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create `{}`", dir.display()))?;
        let settings = format!("[Service]\nNotifyAccess=main\nRestartKillSignal={signal}\nFileDescriptorStoreMax=1\n");
        write_public(&dir.join("handover.conf"), &settings)
    }

    /// The service's last words, as an error.
    fn failure(&self) -> anyhow::Error {
        let name = self.name();
        let log = run(&["journalctl", "--unit", &name, "--lines=12", "--output=cat", "--no-pager"]).unwrap_or_default();
        anyhow::anyhow!("{name} failed to start; correct the cause and run this command again. Its log:\n{log}")
    }

    /// Stops the service, and returns whether it was running.
    pub(super) fn stop(&self) -> anyhow::Result<bool> {
        Ok(self.is_active() && run(&["systemctl", "stop", &self.name()]).map(|_| true)?)
    }

    /// Keeps the service from starting with the machine.
    pub(super) fn disable(&self) -> anyhow::Result<()> {
        if has_systemd() && self.has_unit() {
            run(&["systemctl", "disable", &self.name()])?;
        }
        Ok(())
    }

    pub(super) fn is_active(&self) -> bool {
        has_systemd() && run(&["systemctl", "is-active", &self.name()]).is_ok()
    }

    /// The user that the service runs as, unless it is root. Creates it if it is missing.
    pub(super) fn account(&self) -> anyhow::Result<Option<String>> {
        let user = match self.has_unit() {
            true => run(&["systemctl", "show", "--property=User", "--value", &self.name()])?,
            false => self.setting("User").unwrap_or_default().to_owned(),
        };
        if !user.is_empty() && run(&["id", &user]).is_err() {
            run(&[
                "useradd",
                "--system",
                "--user-group",
                "--home-dir",
                "/nonexistent",
                "--shell",
                "/usr/sbin/nologin",
                &user,
            ])?;
        }
        Ok(Some(user).filter(|user| !user.is_empty()))
    }

    /// The ID of the user that systemd runs the service as; `None` if the unit or the user does not exist.
    #[cfg(feature = "broker")]
    fn uid(&self) -> Option<u32> {
        if !has_systemd() || !self.has_unit() {
            return None;
        }
        let user = run(&["systemctl", "show", "--property=User", "--value", &self.name()]).ok()?;
        if user.is_empty() { Some(0) } else { run(&["id", "-u", &user]).ok()?.parse().ok() }
    }

    fn name(&self) -> String {
        format!("selvedge-{}.service", self.role)
    }

    fn has_unit(&self) -> bool {
        UNIT_DIRS.iter().any(|dir| Path::new(dir).join(self.name()).exists())
    }

    fn setting(&self, key: &str) -> Option<&'static str> {
        self.unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
    }
}

/// The roles that are set up on this machine, each with the state of its service.
pub fn installed() -> Vec<(&'static str, &'static str)> {
    let services =
        [Kind::Broker, Kind::Connector, Kind::Gateway, Kind::Agent, Kind::Portal, Kind::Device].map(Service::of);
    let state = |service: &Service| match service.is_active() {
        true => "running",
        false if has_systemd() => "stopped",
        false => "installed",
    };
    services.iter().filter(|it| it.config().exists() || it.state().exists()).map(|it| (it.role, state(it))).collect()
}

/// The state directories of this machine's enrolled services, including those that this user cannot read.
pub fn enrolled_dirs() -> Vec<PathBuf> {
    let dirs =
        [Kind::Connector, Kind::Gateway, Kind::Agent, Kind::Portal, Kind::Device].map(|it| Service::of(it).state());
    dirs.into_iter().filter(|dir| selvedge_link::state::identity_path(dir).try_exists().unwrap_or(true)).collect()
}

/// The ID of the user that systemd runs the broker as.
#[cfg(feature = "broker")]
pub fn broker_uid() -> Option<u32> {
    Service::of(Kind::Broker).uid()
}

/// The connector, gateway, agent and portal of this machine, if they are set up, with their configuration files.
#[cfg(feature = "broker")]
pub fn machine_services() -> Vec<(selvedge_broker::ops::doctor::Service, PathBuf)> {
    let services = [Kind::Connector, Kind::Gateway, Kind::Agent, Kind::Portal].map(Service::of);
    let describe = |service: &Service| selvedge_broker::ops::doctor::Service {
        role: service.role,
        state: service.state(),
        uid: service.uid(),
        is_stopped: has_systemd() && !service.is_active() && run(&["systemctl", "is-enabled", &service.name()]).is_ok(),
    };
    // The built-in portal enrols only when it gets its first application.
    let is_idle = |it: &Service| {
        it.role == "portal" && matches!(selvedge_link::state::identity_path(&it.state()).try_exists(), Ok(false))
    };
    let set_up = services.iter().filter(|it| it.config().exists() && it.state().exists() && !is_idle(it));
    set_up.map(|it| (describe(it), it.config())).collect()
}

/// The URL of the proxy that the services use.
#[cfg(feature = "broker")]
pub fn service_proxy() -> Option<String> {
    let text = std::fs::read_to_string(ENVIRONMENT).ok()?;
    let is_proxy = |name: &str| ["https_proxy", "all_proxy"].contains(&&*name.trim().to_lowercase());
    let (_, url) = text.lines().filter_map(|line| line.split_once('=')).find(|(name, _)| is_proxy(name))?;
    Some(url.trim().trim_matches(['\'', '"']).to_owned())
}

/// As `sd_booted`.
pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub(super) fn program() -> anyhow::Result<String> {
    Ok(std::env::current_exe().context("cannot find this program's file")?.to_string_lossy().into_owned())
}

/// Runs a program, and returns its output if it succeeds.
pub(super) fn run(words: &[&str]) -> anyhow::Result<String> {
    let (program, args) = words.split_first().context("no program")?;
    let done = Command::new(program).args(args).stdin(Stdio::null()).output();
    let done = done.with_context(|| format!("cannot run `{program}`"))?;
    ensure!(done.status.success(), "`{}` failed: {}", words.join(" "), String::from_utf8_lossy(&done.stderr).trim());
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}

/// Gives the services the proxy that this command has, unless they have settings already.
fn keep_proxy() -> anyhow::Result<()> {
    let line = |name: &&str| {
        let value = std::env::var(name).ok().filter(|value| !value.is_empty() && !value.contains(['\'', '\n']))?;
        Some(format!("{name}='{value}'\n"))
    };
    let text: String = selvedge_proto::outbound::VARIABLES.iter().filter_map(line).collect();
    if text.is_empty() || Path::new(ENVIRONMENT).exists() {
        return Ok(());
    }
    // Only root may read it: it can have a password.
    selvedge_proto::private_file::replace(ENVIRONMENT.as_ref(), text.as_bytes())
        .with_context(|| format!("cannot write `{ENVIRONMENT}`"))?;
    output::line(format_args!("the service gets this command's proxy from {ENVIRONMENT}"))
}
