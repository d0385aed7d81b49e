//! Switches the installed program and its units, forward and back.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use super::files::{self, Stamp};
use super::journal::{Journal, Phase, Trial};
use super::{Installer, ROLES};
use crate::{Error, Role, Version};

/// After a reboot, the system's own updates may be running.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
const LOCK_POLL: Duration = Duration::from_secs(1);

impl Installer<'_> {
    /// The services' units that the package changes, unless an administrator has overridden them in `/run`.
    pub(super) fn changed_units(&self) -> Vec<String> {
        let installed = self.installation.prefix.join("lib/systemd/system");
        let differs = |unit: &str| {
            fs::read(self.packaged_unit(unit)).is_ok_and(|new| fs::read(installed.join(unit)).ok() != Some(new))
        };
        let units = ROLES.into_iter().map(Role::unit).chain(["selvedge-client@.service"]);
        units.filter(|unit| differs(unit) && !self.trial_unit(unit).exists()).map(str::to_owned).collect()
    }

    /// Runs the services on the new program. On success, the journal says to commit.
    pub(super) fn try_out(&self, journal: &Journal, trial: &Trial) -> Result<(), Error> {
        self.system.log("switching to the new program");
        self.require_program(trial.old)?;
        files::rename(&self.staged(), &self.program())?;
        for unit in &trial.units {
            files::copy(&self.packaged_unit(unit), &self.trial_unit(unit))?;
        }
        self.system.reload()?;
        for service in &trial.services {
            self.system.restart(&service.unit).map_err(|error| {
                self.system.log(&error.to_string());
                Error::Exited(service.unit.clone())
            })?;
        }
        self.wait_until_ready(&trial.services, Some(&journal.offer.version))?;
        self.require_program(trial.new)?;
        // The running processes keep their settings, and the commit installs the same units before it reloads.
        self.remove_trial_units(trial)?;
        self.save_journal(&journal.at(Phase::Commit(trial.clone())))
    }

    pub(super) fn commit(&self) -> Result<(), Error> {
        self.system.log("the services are ready: installing the package");
        self.system.install(&self.package(), &self.unpacked())?;
        self.tolerate(self.system.reload());
        Ok(())
    }

    pub(super) fn resume_commit(&self, version: &Version, trial: &Trial) -> Result<(), Error> {
        let deadline = self.system.now() + LOCK_TIMEOUT;
        let _lock = loop {
            match self.system.lock_packages() {
                Err(Error::Busy) if self.system.now() < deadline => self.system.sleep(LOCK_POLL),
                lock => break lock?,
            }
        };
        // A program that does not run was cut short, and installing again repairs it.
        if !self.program().exists() || self.system.version_of(&self.program()).is_ok_and(|it| it != *version) {
            return Err(Error::Replaced);
        }
        self.system.unpack(&self.package(), &self.unpacked())?;
        self.commit()?;
        // After a reboot, the new program may have failed under the old units.
        for unit in trial.services.iter().map(|service| &service.unit) {
            if matches!(self.system.main_pid(unit), Ok(None)) && matches!(self.system.is_inactive(unit), Ok(false)) {
                self.tolerate(self.system.restart(unit));
            }
        }
        Ok(())
    }

    /// As [`Self::switch_back`], unless the package manager has replaced the program before it failed.
    pub(super) fn undo_commit(&self, journal: &Journal, trial: &Trial, cause: Error) -> Result<Error, Error> {
        match cause {
            Error::Replaced => Ok(cause),
            _ if self.require_program(trial.new).is_ok() => self.switch_back(journal, trial, cause),
            _ => Ok(Error::NeedsRepair(Box::new(cause))),
        }
    }

    /// Returns the services to the old program, and gives the reason to report. Needs no disk space.
    ///
    /// **Errors:** the old program is not back, and the journal must stay for the next run.
    pub(super) fn switch_back(&self, journal: &Journal, trial: &Trial, cause: Error) -> Result<Error, Error> {
        let is_certain = !cause.is_temporary() && !matches!(cause, Error::Interrupted | Error::NotReady { .. });
        let failure = is_certain.then(|| cause.to_string());
        self.tolerate(self.save_journal(&Journal { failure, ..journal.at(Phase::Back(trial.clone())) }));
        self.system.log(&format!("switching back: {cause}"));
        self.restore(trial)?;
        self.tolerate(self.system.reload());
        if let Err(replaced) = self.require_program(trial.old) {
            return Ok(replaced);
        }
        for service in &trial.services {
            if !matches!(&cause, Error::Stopped(unit) if *unit == service.unit) {
                self.tolerate(self.system.restart(&service.unit));
            }
        }
        self.tolerate(self.restart_latecomers(trial));
        let is_outage = matches!(cause, Error::NotReady { .. }) && self.is_outage(&trial.services, journal.is_client);
        Ok(if is_outage { Error::Unreachable } else { cause })
    }

    /// Puts the old files back, but leaves a program that someone else has installed.
    pub(super) fn restore(&self, trial: &Trial) -> Result<(), Error> {
        if self.require_program(trial.new).is_ok() {
            files::rename(&self.previous(), &self.program())?;
        }
        self.remove_trial_units(trial)
    }

    /// Services that started during the trial run the new program too.
    fn restart_latecomers(&self, trial: &Trial) -> Result<(), Error> {
        let mut units = self.system.active_units()?;
        units.retain(|unit| trial.services.iter().all(|service| service.unit != *unit));
        units.iter().try_for_each(|unit| self.system.restart(unit))
    }

    fn require_program(&self, expected: Stamp) -> Result<(), Error> {
        if Stamp::of(&self.program()).is_ok_and(|it| it == expected) { Ok(()) } else { Err(Error::Replaced) }
    }

    fn remove_trial_units(&self, trial: &Trial) -> Result<(), Error> {
        trial.units.iter().try_for_each(|unit| files::remove(&self.trial_unit(unit)))
    }

    fn packaged_unit(&self, unit: &str) -> PathBuf {
        self.unpacked().join("usr/lib/systemd/system").join(unit)
    }

    /// Takes precedence over the installed package's unit, but not over one in `/etc`.
    fn trial_unit(&self, unit: &str) -> PathBuf {
        self.installation.root.join("run/systemd/system").join(unit)
    }
}
