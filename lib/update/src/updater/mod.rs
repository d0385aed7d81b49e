//! A service's part of an update: download, verify, request, report.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::download::{PARTIAL, open, read_small};
use crate::installation::Installation;
use crate::status::{REACHED, REQUEST, RUNNING, Reached, Running};
use crate::{Error, Manifest, Offer, Progress, Role, Source, Stage, Status, Unsupported, Version, os};

const ROUNDS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_secs(2);
const INSTALLER_TIMEOUT: Duration = Duration::from_secs(60);
/// An offer also disappears during a reconnection or an election, which should not restart a download.
const WITHDRAWAL_GRACE: Duration = Duration::from_secs(30);
const BUSY_POLL: Duration = Duration::from_millis(500);
const IDLE_POLL: Duration = Duration::from_secs(10);

/// Acts on the cluster's offers for one service. Does nothing unless this process is that role's systemd service.
#[derive(Debug)]
pub struct Updater {
    service: Option<Service>,
    offer: watch::Sender<Option<Offer>>,
    connected: watch::Sender<bool>,
    reached: watch::Sender<BTreeSet<String>>,
    status: watch::Sender<Status>,
}

impl Updater {
    /// Reads the machine's status, and writes nothing.
    pub fn new(role: Role, state_dir: &Path) -> Self {
        Self::of(Service::of_this_process(role, state_dir))
    }

    fn of(service: Result<Service, Unsupported>) -> Self {
        let status = match &service {
            Ok(service) => service.status(None, None),
            Err(reason) => Status { unsupported: Some(*reason), progress: None },
        };
        Self {
            service: service.ok(),
            offer: watch::Sender::new(None),
            connected: watch::Sender::new(false),
            reached: watch::Sender::default(),
            status: watch::Sender::new(status),
        }
    }

    /// Sets the current offer. No installation begins without it, but one that has begun continues.
    pub fn offer(&self, offer: Option<Offer>) {
        set(&self.offer, offer);
    }

    /// Tells the installer whether this service is connected to its cluster.
    pub fn set_connected(&self, connected: bool) {
        set(&self.connected, connected);
    }

    /// Tells the installer which destinations this service reaches, so that a new version has to reach them too.
    pub fn set_reached(&self, targets: BTreeSet<String>) {
        set(&self.reached, targets);
    }

    /// Returns true while the installer tries a release, and may still switch back to the previous one.
    pub fn is_installing(&self) -> bool {
        self.status.borrow().progress.as_ref().is_some_and(|progress| progress.stage == Stage::Installing)
    }

    /// What to report to the brokers.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Runs until it is dropped.
    pub async fn run(&self, source: impl Source) {
        let Some(service) = &self.service else { return std::future::pending().await };
        service.remove_downloads(|name| name.ends_with(PARTIAL));
        tokio::join!(
            self.report_readiness(service),
            self.report_reached(service),
            self.follow_offers(service, &source)
        );
    }

    async fn report_readiness(&self, service: &Service) {
        let mut changes = self.connected.subscribe();
        loop {
            let connected = *changes.borrow_and_update();
            let running = Running { version: Version::current(), pid: std::process::id(), connected };
            if let Err(error) = service.write_json(RUNNING, &running) {
                tracing::debug!(%error, "cannot report readiness to the installer; retrying");
                sleep(IDLE_POLL).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn report_reached(&self, service: &Service) {
        let mut changes = self.reached.subscribe();
        // The file of an earlier process is ignored, so none is needed until something is reached.
        let _ = changes.wait_for(|targets| !targets.is_empty()).await;
        loop {
            let reached = Reached { pid: std::process::id(), targets: changes.borrow_and_update().clone() };
            if let Err(error) = service.write_json(REACHED, &reached) {
                tracing::debug!(%error, "cannot report applications to the installer; retrying");
                sleep(IDLE_POLL).await;
            } else if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn follow_offers(&self, service: &Service, source: &impl Source) {
        let mut offers = self.offer.subscribe();
        // The latest attempt, if it ended before it reached the installer.
        let mut stopped = None;
        loop {
            let offer = offers.borrow_and_update().clone();
            let status = service.status(offer.as_ref(), stopped.as_ref());
            let is_installing = status.progress.as_ref().is_some_and(|it| it.stage == Stage::Installing);
            let due = offer.filter(|offer| {
                let was_tried = status.progress.as_ref().is_some_and(|it| it.is_of(offer));
                status.unsupported.is_none() && !is_installing && !was_tried && offer.version != Version::current()
            });
            set(&self.status, status);
            if let Some(offer) = due {
                stopped = self.attempt(service, source, &offer).await.err().map(|error| {
                    tracing::warn!(version = %offer.version, %error, "update not installed");
                    service.remove_downloads(|_| true);
                    Progress::stopped(&offer, &error, service.role == Role::Client)
                });
            } else {
                // The settings and the installer's results change without notice.
                let _ = timeout(if is_installing { BUSY_POLL } else { IDLE_POLL }, offers.changed()).await;
            }
        }
    }

    /// Returns once the installer has taken over, or the offer is withdrawn.
    async fn attempt(&self, service: &Service, source: &impl Source, offer: &Offer) -> Result<(), Error> {
        if offer.version < Version::current() {
            return Err(Error::NotNewer { offered: offer.version.clone(), installed: Version::current() });
        }
        tracing::info!(version = %offer.version, "downloading an update");
        self.status.send_modify(|status| status.progress = Some(Progress::at(offer, Stage::Downloading)));
        service.remove_downloads(|_| true);
        let downloaded = async {
            let result = service.download(source, &offer.version).await;
            self.wait_for_offer(|current| current == Some(offer)).await;
            result
        };
        let is_due = tokio::select! {
            result = downloaded => result.map(|()| true)?,
            () = self.withdrawn(offer) => false,
        };
        if !is_due {
            service.remove_downloads(|_| true);
            return Ok(());
        }
        if !source.may_restart() {
            return Err(Error::InUse);
        }
        self.status.send_modify(|status| status.progress = Some(Progress::at(offer, Stage::Installing)));
        service.request(offer).await
    }

    /// Returns once `offer` has been replaced, or has been absent for the grace period.
    async fn withdrawn(&self, offer: &Offer) {
        loop {
            self.wait_for_offer(|current| current != Some(offer)).await;
            let _ = timeout(WITHDRAWAL_GRACE, self.wait_for_offer(|current| current.is_some())).await;
            if self.offer.borrow().as_ref() != Some(offer) {
                return;
            }
        }
    }

    async fn wait_for_offer(&self, is_awaited: impl Fn(Option<&Offer>) -> bool) {
        // Cannot fail: `self` has the sender.
        let _ = self.offer.subscribe().wait_for(|current| is_awaited(current.as_ref())).await;
    }
}

#[derive(Debug)]
struct Service {
    role: Role,
    installation: Installation,
    inbox: PathBuf,
}

impl Service {
    fn of_this_process(role: Role, state_dir: &Path) -> Result<Self, Unsupported> {
        os::require_service(role.unit())?;
        let installation = Installation::of_this_process()?;
        let inbox = installation.inbox(role);
        // A service that keeps its state elsewhere still has the `StateDirectory` of the standard unit.
        if !inbox.starts_with(state_dir) && !inbox.parent().is_some_and(Path::is_dir) {
            return Err(Unsupported::NoService);
        }
        Ok(Self { role, installation, inbox })
    }

    fn status(&self, offer: Option<&Offer>, stopped: Option<&Progress>) -> Status {
        let results = self.installation.results();
        let offered = offer.and_then(|offer| results.iter().chain(stopped).find(|it| it.is_of(offer)));
        let installing = results.first().filter(|it| it.stage == Stage::Installing);
        let progress = offered.or(installing).or(stopped).or(results.first()).cloned();
        Status { unsupported: self.installation.permit(self.role).err(), progress }
    }

    async fn download(&self, source: &impl Source, version: &Version) -> Result<(), Error> {
        let mut result = self.download_once(source, version, 0).await;
        for round in 1..ROUNDS {
            let is_final = matches!(result, Ok(()) | Err(Error::NoSpace { .. } | Error::Io { .. }));
            if is_final {
                break;
            }
            sleep(RETRY_DELAY).await;
            let next = self.download_once(source, version, round).await;
            // One unreachable broker must not hide that the others serve a damaged release.
            if !next.as_ref().is_err_and(Error::is_temporary) {
                result = next;
            }
        }
        result
    }

    async fn download_once(&self, source: &impl Source, version: &Version, round: usize) -> Result<(), Error> {
        let name = Manifest::name(version);
        let json = read_small(&name, open(source, &name, round).await?).await?;
        let signature_name = Manifest::signature_name(version);
        let signature = read_small(&signature_name, open(source, &signature_name, round).await?).await?;
        let manifest = Manifest::verify(&json, &signature, &self.installation.keys()?, version)?;
        let package = manifest.file(&self.installation.package_name(version)?)?;
        self.write(&name, &json)?;
        self.write(&signature_name, &signature)?;
        package.save(open(source, &package.name, round).await?, &self.inbox.join(&package.name)).await
    }

    async fn request(&self, offer: &Offer) -> Result<(), Error> {
        self.write_json(REQUEST, offer)?;
        let mut idle_since = Instant::now();
        while self.installation.result_of(offer).is_none() {
            if self.installation.results().first().is_some_and(|it| it.stage == Stage::Installing) {
                idle_since = Instant::now();
            } else if idle_since.elapsed() > INSTALLER_TIMEOUT {
                return Err(Error::NoResponse);
            }
            sleep(BUSY_POLL).await;
        }
        Ok(())
    }

    fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), Error> {
        self.write(name, &serde_json::to_vec(value).map_err(Error::io("encode", Path::new(name)))?)
    }

    /// Replaces a file atomically. None of these files needs to survive a power cut.
    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let path = self.inbox.join(name);
        let partial = path.with_added_extension(PARTIAL);
        let written = fs::create_dir_all(&self.inbox).and_then(|()| fs::write(&partial, bytes));
        written.and_then(|()| fs::rename(&partial, &path)).map_err(Error::io("write", &path))
    }

    fn remove_downloads(&self, is_selected: impl Fn(&str) -> bool) {
        for entry in fs::read_dir(&self.inbox).into_iter().flatten().flatten() {
            if entry.file_name().to_str().is_some_and(|name| ![RUNNING, REACHED].contains(&name) && is_selected(name)) {
                // The installer may have removed it first.
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

/// Wakes the receivers only if the value differs.
fn set<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let is_new = *current != value;
        *current = value;
        is_new
    });
}
