//! A machine with real files, and simulated services, package manager and clock. A program is a text that starts with its version.

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::installation::Installation;
use crate::os::installer::system::System;
use crate::os::installer::{Installer, files};
use crate::status::{REACHED, REQUEST, RUNNING, Reached, Running};
use crate::testing::{Signer, installation, put};
use crate::{Error, Offer, Progress, Role, Version};

pub(super) const OLD: &str = "1.0.0";
const PROFILE: &str = "selvedge-client@work.service";
const ROLE: Role = Role::Connector;

struct Killed;

pub(super) struct Machine {
    _root: tempfile::TempDir,
    pub(super) installation: Installation,
    /// The program that the service runs.
    pub(super) process: RefCell<String>,
    /// The program that the package manager believes is installed.
    database: RefCell<String>,
    pub(super) restarts: Cell<u32>,
    pub(super) has_profile: Cell<bool>,
    pub(super) is_offline: Cell<bool>,
    pub(super) package_error: Cell<Option<Error>>,
    steps_left: Cell<usize>,
    clock: Cell<Instant>,
    started: Cell<Instant>,
}

impl Machine {
    /// A machine whose service has downloaded and requested `program`.
    pub(super) fn requesting(program: &str) -> Self {
        // In memory, because the installer flushes every change.
        let in_memory = tempfile::tempdir_in("/dev/shm").ok();
        let in_memory = in_memory.filter(|dir| crate::download::require_space(dir.path(), 1 << 28).is_ok());
        let root = in_memory.unwrap_or_else(|| tempfile::tempdir().unwrap());
        let machine = Self {
            installation: installation(root.path()),
            _root: root,
            process: RefCell::default(),
            database: RefCell::default(),
            restarts: Cell::new(0),
            has_profile: Cell::new(false),
            is_offline: Cell::new(false),
            package_error: Cell::new(None),
            steps_left: Cell::new(usize::MAX),
            clock: Cell::new(Instant::now()),
            started: Cell::new(Instant::now()),
        };
        machine.write("etc/selvedge/update.toml", "ready_timeout_s = 2\nstable_s = 1");
        machine.install_by_hand(OLD);
        machine.request(program, 1);
        machine
    }

    pub(super) fn request(&self, program: &str, attempt: u64) {
        let version = version(program);
        let name = self.installation.package_name(&version).unwrap();
        Signer::new(1).publish(&self.inbox(), &version, &[(name.as_str(), program.as_bytes())]);
        put(&self.inbox().join(REQUEST), serde_json::to_vec(&Offer { version, attempt }).unwrap());
    }

    pub(super) fn install_by_hand(&self, program: &str) {
        files::write(&self.installer().program(), program.as_bytes(), 0o755).unwrap();
        self.database.replace(program.to_owned());
        self.start();
    }

    pub(super) fn write(&self, path: &str, text: &str) {
        put(&self.installation.root.join(path), text);
    }

    /// Runs the installer, and returns whether it was killed after `steps` steps.
    pub(super) fn is_killed_after(&self, steps: usize) -> bool {
        self.steps_left.set(steps);
        let result = catch_unwind(AssertUnwindSafe(|| self.installer().run().unwrap()));
        self.steps_left.set(usize::MAX);
        result.map_err(|panic| assert!(panic.is::<Killed>())).is_err()
    }

    /// Runs the installer, and checks that the service, the program and the package manager agree afterwards.
    pub(super) fn settle(&self) -> Progress {
        let installer = self.installer();
        installer.run().unwrap();
        assert_eq!(read(&installer.program()), *self.process.borrow());
        assert_eq!(self.database, self.process);
        for path in
            [installer.work(), installer.previous(), installer.staged(), self.trial_unit(), self.inbox().join(REQUEST)]
        {
            assert!(!path.exists(), "{} remains", path.display());
        }
        self.installation.results().remove(0)
    }

    pub(super) fn reboot(&self) {
        files::remove(&self.installation.root.join("run")).unwrap();
        self.start();
    }

    pub(super) fn installer(&self) -> Installer<'_> {
        Installer { installation: &self.installation, system: self }
    }

    pub(super) fn inbox(&self) -> PathBuf {
        self.installation.inbox(ROLE)
    }

    fn trial_unit(&self) -> PathBuf {
        self.installation.root.join("run/systemd/system").join(ROLE.unit())
    }

    fn start(&self) {
        let program = read(&self.installer().program());
        let connected = !self.is_offline.get() && !program.contains("never connects");
        let running = Running { version: version(&program), pid: self.restarts.get(), connected };
        if !program.contains("hangs") {
            put(&self.inbox().join(RUNNING), serde_json::to_vec(&running).unwrap());
        }
        let targets = ["db:5432", "wiki:443"].into_iter().skip(usize::from(program.contains("loses the database")));
        let reached = Reached { pid: running.pid, targets: targets.map(str::to_owned).collect() };
        put(&self.inbox().join(REACHED), serde_json::to_vec(&reached).unwrap());
        self.process.replace(program);
        self.started.set(self.clock.get());
    }

    fn step(&self) {
        match self.steps_left.get().checked_sub(1) {
            Some(left) => self.steps_left.set(left),
            None => resume_unwind(Box::new(Killed)),
        }
    }
}

impl System for Machine {
    fn log(&self, _line: &str) {
        self.step();
    }

    fn now(&self) -> Instant {
        self.clock.get()
    }

    fn sleep(&self, duration: Duration) {
        self.step();
        self.clock.set(self.clock.get() + duration);
    }

    fn version_of(&self, program: &Path) -> Result<Version, Error> {
        self.step();
        let program = read(program);
        fail_if(program.contains("cannot run"))?;
        Ok(version(if program.contains("mislabelled") { OLD } else { &program }))
    }

    fn active_units(&self) -> Result<Vec<String>, Error> {
        self.step();
        let profile = self.has_profile.get().then_some(PROFILE);
        Ok([ROLE.unit()].into_iter().chain(profile).map(str::to_owned).collect())
    }

    fn main_pid(&self, unit: &str) -> Result<Option<u32>, Error> {
        if unit == PROFILE && self.is_inactive(unit)? {
            return Ok(None);
        }
        let has_crashed = self.process.borrow().contains("crashes") && self.clock.get() > self.started.get();
        Ok(Some(self.restarts.get() + u32::from(has_crashed)))
    }

    fn status_text(&self, _unit: &str) -> Result<String, Error> {
        Ok(if self.process.borrow().contains("unhealthy") { "not ready: no firewall" } else { "ready" }.to_owned())
    }

    fn is_inactive(&self, _unit: &str) -> Result<bool, Error> {
        Ok(self.process.borrow().contains("stopped"))
    }

    fn reload(&self) -> Result<(), Error> {
        self.step();
        Ok(())
    }

    fn restart(&self, _unit: &str) -> Result<(), Error> {
        self.restarts.set(self.restarts.get() + 1);
        self.start();
        self.step();
        fail_if(fs::read_to_string(self.trial_unit()).is_ok_and(|unit| unit.contains("bad unit")))
    }

    fn lock_packages(&self) -> Result<Option<File>, Error> {
        self.package_error.take().map_or(Ok(None), Err)
    }

    fn check_package(&self, _package: &Path) -> Result<(), Error> {
        self.step();
        Ok(())
    }

    fn unpack(&self, package: &Path, dir: &Path) -> Result<(), Error> {
        put(&dir.join("usr/bin/selvedge"), read(package));
        self.step();
        put(&dir.join("usr/lib/systemd/system").join(ROLE.unit()), read(package));
        Ok(())
    }

    fn install(&self, package: &Path, _unpacked: &Path) -> Result<(), Error> {
        fail_if(read(package).contains("uninstallable"))?;
        files::copy(package, &self.installer().program())?;
        self.step();
        self.database.replace(read(package));
        Ok(())
    }
}

pub(super) fn version(program: &str) -> Version {
    program.split(' ').next().unwrap().parse().unwrap()
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap()
}

fn fail_if(fails: bool) -> Result<(), Error> {
    if fails { Err(Error::Command { command: "test".to_owned(), output: "refused".to_owned() }) } else { Ok(()) }
}
