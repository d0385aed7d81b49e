//! How a machine follows the rotations of its cluster's certificate authority (CA).
//!
//! **Invariant:** a history is verified against what the machine trusts already, so it may come from anybody.
//! **Invariant:** a machine acknowledges only an authority that it has stored.
//! **Invariant:** nothing that came from a compromised authority can outrank what its successor says.

mod manual;
mod stored;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use selvedge_proto::https;
use selvedge_proto::identity::{self, Anchors, Authorities, History, Pin, Standing};
use tokio::time::timeout;
use tracing::{debug, info, warn};

pub use manual::{TrustError, trust};
pub(crate) use stored::{Progress, Revision, settle};

use crate::dial::Via;
use crate::end::End;
use crate::enrol::Error;
use crate::state::{self, State};

/// How long a command waits for web listeners that do not respond.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);

/// Follows the rotations that a stopped machine has missed, so that a command can use its certificate. A running machine
/// does that by itself.
pub async fn catch_up(dir: &Path) -> Result<(), Error> {
    let state = State::load(dir)?;
    let mut requests = ask(web_listeners(&state));
    let mut histories: Vec<Authorities> = Vec::new();
    let collect = async {
        while let Some(answer) = requests.next().await {
            histories.extend(answer.ok().flatten());
        }
    };
    // Those that have responded are enough.
    let _ = timeout(CATCH_UP_TIMEOUT, collect).await;
    if histories.iter().all(|history| history.newest().serial == 0) {
        return Ok(());
    }
    let end = match End::open(dir, Via::default()) {
        Err(state::Error::InUse(_)) => return Ok(()),
        end => end?,
    };
    end.take_manual_trust();
    histories.iter().for_each(|history| end.take_authorities(history));
    if end.must_exchange() {
        end.exchange().await?;
    }
    Ok(())
}

/// The cluster's current pin, if the machine in `dir` has heard that the authority with this pin is compromised.
pub fn replacement_of(dir: &Path, pin: Pin) -> Result<Option<Pin>, state::Error> {
    let is_compromised = |history: &Authorities| {
        history.all.iter().any(|it| it.pin() == pin && history.standing(it.serial) == Standing::Compromised)
    };
    Ok(Authorities::load(dir)?.filter(is_compromised).map(|history| history.established().pin()))
}

/// Returns true if a pin belongs to a machine's cluster. It may be from a rotation that the machine has missed.
pub async fn is_own_cluster(state: &State, pin: Pin) -> bool {
    let mut requests = ask(web_listeners(state));
    while !state.anchors.has_had(pin) {
        let Some(answer) = requests.next().await else { return false };
        let anchors = state.anchors.clone();
        if answer.ok().flatten().is_some_and(|history| anchors.update(&history).is_ok() && anchors.has_had(pin)) {
            break;
        }
    }
    true
}

impl End {
    /// Returns true if the authority with this serial is known to be compromised.
    pub fn is_compromised(&self, authority: u64) -> bool {
        authority < *self.compromised_below.borrow()
    }

    /// Follows a history from any source, if it is genuine and newer.
    pub(crate) fn take_authorities(&self, history: &Authorities) {
        match self.adopt(history, None) {
            Ok(()) => {}
            // Anybody can claim a pin, so the message does not suggest it.
            Err(identity::Error::Unendorsed(_)) => warn!(
                "a broker announced a certificate authority (CA) that the cluster's root key has not signed; if your \
                 administrator gave you a new fingerprint, pass it to `selvedge ca trust` or `selvedge client trust`"
            ),
            Err(error) => warn!(%error, "rejected a change of the certificate authority (CA)"),
        }
    }

    /// Asks every web listener, because a stolen broker would hide its successor.
    pub(crate) async fn fetch_authorities(&self) {
        let mut requests = ask(self.webs());
        while let Some(answer) = requests.next().await {
            match answer {
                Ok(Some(history)) => self.take_authorities(&history),
                Ok(None) => {}
                Err(error) => debug!(%error, "cannot fetch the certificate authorities"),
            }
        }
    }

    /// The serial of the authority that signed this machine's certificate.
    pub fn authority(&self) -> u64 {
        self.progress.lock().authority
    }

    /// Returns true if only a web listener still accepts the certificate.
    pub(crate) fn must_exchange(&self) -> bool {
        !self.anchors.trusts(self.authority())
    }

    /// Returns true if a change of the authorities calls for a new certificate.
    pub(crate) fn is_outdated(&self) -> bool {
        let progress = self.progress.lock();
        progress.acknowledged != progress.stored || progress.authority != self.anchors.signing_serial()
    }

    /// What a certificate request may acknowledge.
    pub(crate) fn stored_revision(&self) -> Option<Revision> {
        self.progress.lock().store(self.dir(), &self.anchors)
    }

    /// Records that the current certificate was requested at this revision.
    pub(crate) fn acknowledge(&self, revision: Option<Revision>) {
        self.progress.lock().acknowledge(self.dir(), revision);
    }

    /// `manual` is the pin of a successor that the operator vouches for.
    fn adopt(&self, history: &Authorities, manual: Option<Pin>) -> Result<(), identity::Error> {
        let mut progress = self.progress.lock();
        let update = match manual {
            Some(pin) => self.anchors.trust(history, pin)?,
            None => self.anchors.update(history)?,
        };
        if !update.is_changed {
            return Ok(());
        }
        let fingerprint = history.newest().pin();
        info!(%fingerprint, phase = history.phase.as_str(), "certificate authorities updated");
        let below = compromised_below(&self.anchors);
        if below > *self.compromised_below.borrow() {
            warn!("the certificate authority (CA) was replaced in an emergency: closing all streams and sessions");
            self.compromised_below.send_replace(below);
            self.distrust_brokers();
        }
        progress.is_unsaved = true;
        progress.store(self.dir(), &self.anchors);
        Ok(())
    }
}

/// The serial of the last emergency rotation's successor; 0 if there was none.
pub(crate) fn compromised_below(anchors: &Anchors) -> u64 {
    let last =
        |history: &History| history.all.iter().rfind(|it| it.compromised_since_ms().is_some()).map(|it| it.serial);
    anchors.authorities().and_then(|history| last(&history)).unwrap_or(0)
}

/// The web listeners that a machine knows, beginning with the one at which it enrolled.
pub fn web_listeners(state: &State) -> Vec<String> {
    let brokers = crate::end::stored_brokers(state).into_iter().flat_map(|list| list.brokers);
    let others = brokers.map(|broker| broker.web).filter(|web| !web.is_empty() && *web != state.web);
    std::iter::once(state.web.clone()).chain(others).collect()
}

/// Asks web listeners for their histories, all at once.
fn ask(webs: Vec<String>) -> FuturesUnordered<impl Future<Output = Result<Option<Authorities>, https::Error>>> {
    webs.into_iter().map(|web| async move { https::authorities(&web).await }).collect()
}
