//! The root half of an update: verify a request, try the new program, then commit or switch back.
//!
//! **Invariant:** nothing from a package is unpacked or run until root's own copy matches a signed manifest of a newer version.
//! **Invariant:** the journal is durable before each change, and the previous program exists until the outcome is decided.
//! A run that finds a journal undoes a trial, and completes a commit.

mod files;
mod inbox;
mod journal;
mod packages;
mod readiness;
mod switch;
mod system;
#[cfg(test)]
mod tests;

use std::fs::{self, TryLockError};
use std::path::PathBuf;

use self::files::Stamp;
use self::inbox::Inbox;
use self::journal::{Journal, Phase, Trial};
use self::system::{System, Systemd};
use crate::download::require_space;
use crate::installation::Installation;
use crate::{Error, Manifest, Offer, Progress, Role, Stage, Unsupported, Version};

/// If an installer is asking this program for its version before a trial: the version that this machine's broker runs.
///
/// A release that such a broker cannot update to fails then, and the installer reports its message.
pub fn broker_before_trial() -> Option<Version> {
    if std::env::current_exe().ok()?.extension()? != STAGED {
        return None;
    }
    let running = Inbox::running(&Installation::of_this_process().ok()?.inbox(Role::Broker))?;
    // The file outlives a broker that was removed from this machine.
    PathBuf::from(format!("/proc/{}", running.pid)).exists().then_some(running.version)
}

/// The extension of the new program until its trial.
const STAGED: &str = "staged-update";
/// In the order in which they restart.
const ROLES: [Role; 6] = [Role::Broker, Role::Connector, Role::Gateway, Role::Portal, Role::Agent, Role::Client];
/// A package and its unpacked files take about this many times its size.
const UNPACKED_FACTOR: u64 = 4;
/// Ends the cycle if recovery itself keeps being killed.
const RECOVERIES_MAX: u32 = 5;

/// Recovers an interrupted update, then handles the services' requests. Blocks, and needs root.
///
/// **Errors:** only if the installer cannot work at all. A failed update is recorded for the services to report.
pub fn apply() -> Result<(), Error> {
    let installation = Installation::of_this_process()?;
    let path = installation.root.join("run/selvedge-update.lock");
    let lock = files::create(&path, 0o600).map_err(Error::io("write", &path))?;
    match lock.try_lock() {
        Err(TryLockError::WouldBlock) => return Err(Error::AlreadyRunning),
        locked => locked.map_err(Error::io("lock", &path))?,
    }
    Installer { system: &Systemd(&installation), installation: &installation }.run()
}

struct Installer<'a> {
    installation: &'a Installation,
    system: &'a dyn System,
}

impl Installer<'_> {
    fn run(&self) -> Result<(), Error> {
        match self.load_journal() {
            Ok(Some(journal)) => self.recover(journal)?,
            Ok(None) => {}
            Err(cause) => self.abandon(cause)?,
        }
        for role in ROLES {
            match Inbox::take_request(&self.installation.inbox(role)) {
                Ok(Some((inbox, offer))) => self.handle(role, &inbox, offer)?,
                Ok(None) => {}
                Err(error) => self.system.log(&format!("ignoring a request: {error}")),
            }
        }
        Ok(())
    }

    fn recover(&self, mut journal: Journal) -> Result<(), Error> {
        if self.installation.result_of(&journal.offer).is_some_and(|it| it.stage != Stage::Installing) {
            return self.clean_up();
        }
        journal.recoveries += 1;
        self.tolerate(self.save_journal(&journal));
        self.system.log("recovering an interrupted update");
        let outcome = match &journal.phase {
            Phase::Verify => Err(Error::Interrupted),
            Phase::Trial(trial) | Phase::Back(trial) | Phase::Commit(trial) if journal.recoveries > RECOVERIES_MAX => {
                self.tolerate(self.restore(trial));
                Err(Error::NeedsRepair(Box::new(Error::Interrupted)))
            }
            Phase::Trial(trial) | Phase::Back(trial) => {
                let cause = journal.failure.clone().map_or(Error::Interrupted, Error::Recorded);
                Err(self.switch_back(&journal, trial, cause)?)
            }
            Phase::Commit(trial) => match self.resume_commit(&journal.offer.version, trial) {
                Ok(()) => Ok(()),
                Err(cause) => Err(self.undo_commit(&journal, trial, cause)?),
            },
        };
        self.finish(&journal, outcome)
    }

    /// Without a readable journal, neither direction is known to be safe. The previous program stays for the administrator.
    fn abandon(&self, cause: Error) -> Result<(), Error> {
        let error = Error::NeedsRepair(Box::new(cause));
        self.system.log(&error.to_string());
        if let Some(open) = self.installation.results().into_iter().find(|it| it.stage == Stage::Installing) {
            self.record(Progress::stopped(&Offer { version: open.version, attempt: open.attempt }, &error, false))?;
        }
        files::remove(&self.work())
    }

    fn handle(&self, role: Role, inbox: &Inbox, offer: Offer) -> Result<(), Error> {
        // A result for another role could use up the broker's attempt, or pass for its failure.
        let is_subordinate = self.installation.permit(role) == Err(Unsupported::WithBroker);
        if is_subordinate || self.installation.result_of(&offer).is_some() {
            let reason = if is_subordinate { "it is updated with its broker" } else { "the attempt was already made" };
            self.system.log(&format!("ignoring the request of {}: {reason}", role.unit()));
            inbox.remove_downloads();
            return Ok(());
        }
        let journal =
            Journal { offer, is_client: role == Role::Client, failure: None, recoveries: 0, phase: Phase::Verify };
        let prepared = self.prepare(role, inbox, &journal);
        inbox.remove_downloads();
        let outcome = match prepared {
            Ok(Some(Prepared { trial, lock: _lock })) => match self.try_out(&journal, &trial) {
                Err(cause) => Err(self.switch_back(&journal, &trial, cause)?),
                Ok(()) => match self.commit() {
                    Ok(()) => Ok(()),
                    Err(cause) => Err(self.undo_commit(&journal, &trial, cause)?),
                },
            },
            other => other.map(|_| ()),
        };
        self.finish(&journal, outcome)
    }

    /// Verifies and unpacks the release without disturbing the services. Returns `None` if they run it already.
    fn prepare(&self, role: Role, inbox: &Inbox, journal: &Journal) -> Result<Option<Prepared>, Error> {
        let version = &journal.offer.version;
        self.installation.permit(role)?;
        self.clean_up()?;
        self.save_journal(journal)?;
        self.record(Progress::at(&journal.offer, Stage::Installing))?;
        self.system.log(&format!("verifying version {version} for {}", role.unit()));

        let old = Stamp::of(&self.program())?;
        let installed = self.system.version_of(&self.program())?;
        if installed == *version && self.running(role.unit()).is_some_and(|it| it.version == installed) {
            return Ok(None);
        }
        if *version <= installed {
            return Err(Error::NotNewer { offered: version.clone(), installed });
        }
        self.copy_and_verify(inbox, version)?;
        let lock = self.system.lock_packages()?;
        self.system.check_package(&self.package())?;
        self.stage(version)?;
        let trial =
            Trial { old, new: Stamp::of(&self.staged())?, services: self.survey(role)?, units: self.changed_units() };
        self.save_journal(&journal.at(Phase::Trial(trial.clone())))?;
        Ok(Some(Prepared { trial, lock }))
    }

    fn copy_and_verify(&self, inbox: &Inbox, version: &Version) -> Result<(), Error> {
        for name in [Manifest::name(version), Manifest::signature_name(version)] {
            inbox.copy(&name, Manifest::BYTES_MAX, &self.work().join(&name))?;
        }
        let manifest = Manifest::read(&self.work(), &self.installation.keys()?, version)?;
        let file = manifest.file(&self.installation.package_name(version)?)?;
        require_space(&self.work(), file.bytes.saturating_mul(UNPACKED_FACTOR))?;
        inbox.copy(&file.name, file.bytes, &self.package())?;
        file.check(&self.package())
    }

    /// Puts the new program, and a second name for the old one, beside the installed program.
    fn stage(&self, version: &Version) -> Result<(), Error> {
        self.system.unpack(&self.package(), &self.unpacked())?;
        let program = self.unpacked().join("usr/bin/selvedge");
        // The package manager writes a second copy.
        require_space(&self.installation.prefix.join("bin"), 2 * Stamp::of(&program)?.bytes)?;
        files::copy(&program, &self.staged())?;
        files::remove(&program)?;
        let found = self.system.version_of(&self.staged()).map_err(|cause| Error::DoesNotStart(Box::new(cause)))?;
        if found != *version {
            return Err(Error::OtherProgram(found));
        }
        files::link(&self.program(), &self.previous())
    }

    fn finish(&self, journal: &Journal, outcome: Result<(), Error>) -> Result<(), Error> {
        let offer = &journal.offer;
        self.system.log(&match &outcome {
            Ok(()) => format!("updated to version {}", offer.version),
            Err(error) => format!("version {} was not installed: {error}", offer.version),
        });
        self.record(match &outcome {
            Ok(()) => Progress::at(offer, Stage::Updated),
            Err(error) => Progress::stopped(offer, error, journal.is_client),
        })?;
        self.clean_up()
    }

    /// The journal goes last, with its folder.
    fn clean_up(&self) -> Result<(), Error> {
        let partial = files::partial(&self.staged());
        for path in [partial, self.staged(), self.previous(), self.unpacked(), self.package(), self.work()] {
            files::remove(&path)?;
        }
        Ok(())
    }

    /// Logs the failure of a step that must not keep the next ones from running.
    fn tolerate(&self, result: Result<(), Error>) {
        if let Err(error) = result {
            self.system.log(&format!("warning: {error}"));
        }
    }

    fn program(&self) -> PathBuf {
        self.installation.prefix.join("bin/selvedge")
    }

    /// `selvedge-update.service` runs this program if it exists.
    fn previous(&self) -> PathBuf {
        self.program().with_extension("before-update")
    }

    fn staged(&self) -> PathBuf {
        self.program().with_extension(STAGED)
    }

    fn work(&self) -> PathBuf {
        self.installation.root.join("var/lib/selvedge-update/work")
    }

    fn package(&self) -> PathBuf {
        self.work().join("package")
    }

    fn unpacked(&self) -> PathBuf {
        self.work().join("unpacked")
    }
}

struct Prepared {
    trial: Trial,
    /// Keeps the package manager out until the outcome is decided.
    lock: Option<fs::File>,
}
