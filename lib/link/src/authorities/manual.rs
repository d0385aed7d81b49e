//! Trusting a successor by its pin, when the root key that would have signed it is lost or stolen.
//!
//! The command leaves `trust.json` for the process that owns the state directory, so that the history has one writer.

use std::fs;
use std::path::{Path, PathBuf};

use futures::StreamExt as _;
use selvedge_proto::identity::{self, Authorities, Pin};
use selvedge_proto::{https, state_file};
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use super::{ask, web_listeners};
use crate::end::End;
use crate::state::{self, State, write_private};

const FILE: &str = "trust.json";

/// Why a pin was not trusted. Nothing has changed then.
#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    /// The cluster does not use the pin.
    #[error(
        "the cluster has no current certificate authority (CA) with this fingerprint: compare it with `selvedge ca \
         status`"
    )]
    NotCurrent,
    /// The history with that pin does not verify.
    #[error(transparent)]
    Rejected(#[from] identity::Error),
    /// No web listener has responded.
    #[error(transparent)]
    Web(#[from] https::Error),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] state::Error),
}

#[derive(Serialize, Deserialize)]
struct Accepted {
    pin: Pin,
    history: Authorities,
}

/// Makes the machine in `dir` trust its cluster's authority with this pin, whether it is running or not.
///
/// Returns the file that was written, which the machine's account must be able to read.
pub async fn trust(dir: &Path, pin: Pin) -> Result<PathBuf, TrustError> {
    let state = State::load(dir)?;
    let mut requests = ask(web_listeners(&state));
    let mut failure: Option<TrustError> = None;
    while let Some(answer) = requests.next().await {
        match answer.map(|history| accept(dir, &state, history.ok_or(TrustError::NotCurrent)?, pin)) {
            Ok(Ok(path)) => return Ok(path),
            Ok(Err(error)) => failure = Some(error),
            // A response explains more than another broker that is down.
            Err(error) => failure = failure.or(Some(TrustError::Web(error))),
        }
    }
    Err(failure.unwrap_or(TrustError::NotCurrent))
}

pub(super) fn accept(dir: &Path, state: &State, history: Authorities, pin: Pin) -> Result<PathBuf, TrustError> {
    let is_current = |history: &Authorities| history.trusted().iter().any(|authority| authority.pin() == pin);
    let anchors = state.anchors.clone();
    if is_current(&history) {
        anchors.trust(&history, pin)?;
    }
    let history = anchors.authorities().filter(is_current).ok_or(TrustError::NotCurrent)?;
    let path = dir.join(FILE);
    write_private(&path, serde_json::json!(Accepted { pin, history }).to_string().as_bytes())?;
    Ok(path)
}

impl End {
    /// Applies what [`trust`] has left, if anything.
    pub(crate) fn take_manual_trust(&self) {
        let path = self.dir().join(FILE);
        let adopted = match state_file::json::<Accepted>(&path, "trust the fingerprint again") {
            Ok(None) => return,
            Ok(Some(it)) => self.adopt(&it.history, Some(it.pin)).map_err(|error| error.to_string()),
            Err(error @ state_file::Error::Damaged { .. }) => Err(error.to_string()),
            // The command may be about to hand the file over to this account.
            Err(error) => return debug!(%error, "cannot read the trusted fingerprint; retrying"),
        };
        if let Err(error) = adopted {
            warn!(error, "cannot trust the given fingerprint: run the command again");
        }
        if !self.progress.lock().is_unsaved {
            // If the file stays, applying it again changes nothing.
            let _ = fs::remove_file(&path);
        }
    }
}
