//! Asks the cluster to remove a machine's entry, when the machine leaves or has joined again.

use std::path::Path;

use selvedge_proto::lineage::{Claim, RETIRE, RETIRE_PATH};

use crate::end::stored_brokers;
use crate::enrol::{EnrolKind, Error};
use crate::lineage;
use crate::login::Server;
use crate::state::{State, load_identity};

/// A signed request to remove an identity. It can be sent after the key has been replaced.
pub struct Retirement {
    /// The identity's state when the request was signed.
    pub state: State,
    claim: Claim,
}

impl Retirement {
    /// Signs the request for the identity in a state directory.
    pub fn sign(dir: &Path) -> Result<Self, Error> {
        let state = State::load(dir)?;
        Ok(Self { state, claim: lineage::claim(dir, &load_identity(dir)?, RETIRE)? })
    }

    /// Removes a device's entry after it has enrolled again as `new`, which works even if this fails.
    pub async fn replace_device(self, new: &State) {
        let old = &self.state;
        let are_devices = [old, new].iter().all(|state| state.kind == EnrolKind::Device.as_str());
        if are_devices
            && new.anchors.has_had(old.anchors.pin())
            && old.id != new.id
            // Under another name it may be a clone, whose original still uses the entry.
            && old.name == new.name
            && let Err(error) = self.send(&new.web).await
        {
            let cure = format!("selvedge device delete {} --force", old.id);
            tracing::warn!(%error, "this device's former entry is still listed: an administrator can run `{cure}`");
        }
    }

    /// Sends it to the web listener `first`, or else to those that the identity knew.
    pub async fn send(&self, first: &str) -> Result<(), Error> {
        let brokers = stored_brokers(&self.state).map(|list| list.brokers).unwrap_or_default();
        let mut webs = vec![first.to_owned()];
        webs.extend(brokers.into_iter().map(|broker| broker.web).filter(|web| !web.is_empty() && web != first));
        let body = serde_json::json!(self.claim);
        let mut answer: Result<(), Error> = Ok(());
        for web in webs {
            answer = Server::pinned(web, self.state.anchors.pin()).ask(RETIRE_PATH, &body).await;
            if !matches!(answer, Err(Error::Web(_) | Error::Refused { status: 404 | 500.., .. })) {
                break;
            }
        }
        answer
    }
}
