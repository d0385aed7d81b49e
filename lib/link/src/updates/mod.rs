//! Connects a machine's [`Updater`] to its control streams: offers come in, and its status goes out.
//!
//! **Invariant:** an offer stands only while a broker that made it is connected.

mod download;
mod notice;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::control::{UpdateOffer, UpdatePhase, UpdateStatus, from_end};
use selvedge_proto::identity::Kind;
use selvedge_update::{Offer, Role, Stage, Unsupported, Updater};
use tokio::sync::Notify;
use tokio::time::sleep;

pub use notice::UpdateNotice;

use crate::streams::Links;

/// Pause before a status is sent again to a stream whose queue was full.
const REPORT_RETRY: Duration = Duration::from_secs(1);

/// The updater of one end.
pub(crate) struct Updates {
    /// Notified when a stream begins, ends or receives an offer.
    pub(crate) changed: Notify,
    updater: Updater,
    host: Option<String>,
    kind: Kind,
}

impl Updates {
    pub(crate) fn new(kind: Kind, state_dir: &Path) -> Self {
        let role = match kind {
            Kind::Connector => Role::Connector,
            Kind::Gateway => Role::Gateway,
            Kind::Web => Role::Portal,
            Kind::Agent => Role::Agent,
            _ => Role::Client,
        };
        Self { changed: Notify::new(), updater: Updater::new(role, state_dir), host: selvedge_update::host_id(), kind }
    }

    /// The current status, as sent to brokers.
    pub(crate) fn status(&self) -> UpdateStatus {
        if self.kind == Kind::Workload {
            let unsupported = "a workload's instances share one identity: replace their image or package".to_owned();
            return UpdateStatus { unsupported, ..UpdateStatus::default() };
        }
        let status = self.updater.status().borrow().clone();
        let idle = UpdateStatus {
            host: self.host.clone().unwrap_or_default(),
            unsupported: status.unsupported.map_or_else(String::new, |reason| reason.to_string()),
            follows_broker: status.unsupported == Some(Unsupported::WithBroker),
            ..UpdateStatus::default()
        };
        let Some(progress) = status.progress else { return idle };
        let phase = match progress.stage {
            Stage::Downloading => UpdatePhase::Downloading,
            Stage::Installing => UpdatePhase::Installing,
            Stage::Updated => UpdatePhase::Done,
            Stage::Postponed => UpdatePhase::Postponed,
            Stage::Failed => UpdatePhase::Failed,
        };
        UpdateStatus {
            attempt: progress.attempt,
            version: progress.version.to_string(),
            phase: phase as i32,
            reason: progress.reason,
            ..idle
        }
    }
}

impl Links {
    /// Notes the destinations that this end reaches, and that an update must not lose.
    pub fn set_reached(&self, targets: BTreeSet<String>) {
        self.end.updates.updater.set_reached(targets);
    }
}

/// Runs the updater. Never returns.
pub(crate) async fn run(links: Arc<Links>) {
    tokio::join!(links.end.updates.updater.run(download::Brokers(links.clone())), follow(&links));
}

async fn follow(links: &Links) {
    let Updates { changed, updater, .. } = &links.end.updates;
    let mut status = updater.status();
    loop {
        let offers = offers(links);
        updater.set_connected(!offers.is_empty());
        updater.offer(standing_offer(&offers));
        let is_reported = report(links);
        tokio::select! {
            biased;
            () = changed.notified() => {}
            Ok(()) = status.changed() => {}
            () = sleep(REPORT_RETRY), if !is_reported => {}
        }
    }
}

/// One for each stream; empty where the broker offers nothing.
fn offers(links: &Links) -> Vec<UpdateOffer> {
    links.all().iter().map(|link| link.update_offer.lock().clone()).collect()
}

/// Brokers apply a change at different times, so the latest attempt wins.
fn standing_offer(offers: &[UpdateOffer]) -> Option<Offer> {
    let due = offers.iter().filter(|offer| offer.attempt != 0);
    due.filter_map(|offer| Some(Offer { version: offer.version.parse().ok()?, attempt: offer.attempt }))
        .max_by_key(|offer| offer.attempt)
}

/// Sends the status to the brokers that lack it. Returns false if some still do.
fn report(links: &Links) -> bool {
    let status = links.end.updates.status();
    let mut is_reported = true;
    for link in links.all() {
        let mut reported = link.reported_update.lock();
        if reported.as_ref() != Some(&status) {
            match link.try_send(from_end::Message::UpdateStatus(status.clone())) {
                Ok(()) => *reported = Some(status.clone()),
                Err(_) => is_reported = false,
            }
        }
    }
    is_reported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_valid_attempt_stands_and_a_target_alone_installs_nothing() {
        let offer = |version: &str, attempt| UpdateOffer { version: version.into(), attempt, ..UpdateOffer::default() };
        assert!(standing_offer(&[offer("", 0), offer("1.2.0", 0)]).is_none());
        let offers = [offer("1.3.0", 7), offer("1.2.0", 8), offer("../1.4.0", 9), offer("", 0)];
        let standing = standing_offer(&offers).unwrap();
        assert_eq!(standing.version.to_string(), "1.2.0");
        assert_eq!(standing.attempt, 8);
    }
}
