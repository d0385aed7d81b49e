//! The programs and the clock that the installer uses.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::{ROLES, packages};
use crate::installation::Installation;
use crate::{Error, Role, Version};

const STOP_POLL: Duration = Duration::from_millis(200);
const VERSION_TIMEOUT: &str = "60s";

/// Everything but files, so that tests can fail or kill the installer at each step.
pub(super) trait System {
    fn log(&self, line: &str);
    fn now(&self) -> Instant;
    fn sleep(&self, duration: Duration);
    fn version_of(&self, program: &Path) -> Result<Version, Error>;

    /// Selvedge's running services, including further client profiles.
    fn active_units(&self) -> Result<Vec<String>, Error>;
    fn main_pid(&self, unit: &str) -> Result<Option<u32>, Error>;
    /// `ready` or `not ready: REASON`; empty for brokers and clients.
    fn status_text(&self, unit: &str) -> Result<String, Error>;
    /// Waits while the unit is stopping. A failed unit is not inactive.
    fn is_inactive(&self, unit: &str) -> Result<bool, Error>;
    fn reload(&self) -> Result<(), Error>;
    fn restart(&self, unit: &str) -> Result<(), Error>;

    /// Fails if the package manager is busy. If a file is returned, it must stay open until after `install`.
    fn lock_packages(&self) -> Result<Option<File>, Error>;
    /// Fails if the package manager would refuse the package, or has been told to keep the installed one.
    fn check_package(&self, package: &Path) -> Result<(), Error>;
    /// Replaces `dir` with the package's files, which are below `usr` in every format.
    fn unpack(&self, package: &Path, dir: &Path) -> Result<(), Error>;
    /// Installs the package without restarting services. Can be repeated after an interruption.
    fn install(&self, package: &Path, unpacked: &Path) -> Result<(), Error>;
}

pub(super) struct Systemd<'a>(pub(super) &'a Installation);

impl System for Systemd<'_> {
    fn log(&self, line: &str) {
        // A broken log must not interrupt a switch.
        let _ = writeln!(std::io::stderr(), "{}", selvedge_types::printable::line(line));
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    fn version_of(&self, program: &Path) -> Result<Version, Error> {
        let output =
            run(Command::new("timeout").args(["--signal=KILL", VERSION_TIMEOUT]).arg(program).arg("--version"))?;
        output.split_whitespace().find_map(|word| word.parse().ok()).ok_or_else(|| Error::Command {
            command: format!("{} --version", program.display()),
            output: "it printed no version".to_owned(),
        })
    }

    fn active_units(&self) -> Result<Vec<String>, Error> {
        let list = ["list-units", "--state=active,reloading", "--plain", "--full", "--no-legend"];
        let table =
            run(Command::new("systemctl").args(list).args(ROLES.map(Role::unit)).arg("selvedge-client@*.service"))?;
        Ok(table.lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect())
    }

    fn main_pid(&self, unit: &str) -> Result<Option<u32>, Error> {
        let pid = run(Command::new("systemctl").args(["show", "--property=MainPID", "--value", unit]))?;
        Ok(pid.parse::<u32>().ok().filter(|pid| *pid != 0))
    }

    fn status_text(&self, unit: &str) -> Result<String, Error> {
        run(Command::new("systemctl").args(["show", "--property=StatusText", "--value", unit]))
    }

    fn is_inactive(&self, unit: &str) -> Result<bool, Error> {
        loop {
            match run(Command::new("systemctl").args(["show", "--property=ActiveState", "--value", unit]))?.as_str() {
                "deactivating" => self.sleep(STOP_POLL),
                state => return Ok(state == "inactive"),
            }
        }
    }

    fn reload(&self) -> Result<(), Error> {
        run(Command::new("systemctl").arg("daemon-reload")).map(drop)
    }

    fn restart(&self, unit: &str) -> Result<(), Error> {
        // A crashing version may have used up the start limit. This fails only for a unit that is not loaded.
        let _ = run(Command::new("systemctl").args(["reset-failed", unit]));
        run(Command::new("systemctl").args(["restart", unit])).map(drop)
    }

    fn lock_packages(&self) -> Result<Option<File>, Error> {
        packages::lock(self.0.format()?)
    }

    fn check_package(&self, package: &Path) -> Result<(), Error> {
        packages::check(self.0.format()?, package)
    }

    fn unpack(&self, package: &Path, dir: &Path) -> Result<(), Error> {
        packages::unpack(self.0.format()?, package, dir)
    }

    fn install(&self, package: &Path, unpacked: &Path) -> Result<(), Error> {
        packages::install(self.0, package, unpacked)
    }
}

/// Runs a command, and returns its output if it succeeds.
pub(super) fn run(command: &mut Command) -> Result<String, Error> {
    let output = match command.env("LC_ALL", "C").output() {
        Ok(done) if done.status.success() => return Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned()),
        Ok(done) => format!("{} {}", done.status, String::from_utf8_lossy(&done.stderr)).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    Err(Error::Command { command: words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" "), output })
}
