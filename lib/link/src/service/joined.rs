//! Runs a service that joins by a rule when it starts, and leaves when it ends.

use std::path::Path;

use super::Signals;
use crate::enrol::{EnrolKind, Error};
use crate::join::{self, Settings};

/// The cluster has removed an ephemeral machine, and a new start gives it another identity.
#[derive(Debug, thiserror::Error)]
#[error("the cluster has removed this ephemeral identity: restart to join again")]
pub struct Replaced;

/// Runs `role`; with `settings`, between joining and leaving. Does not run it if it is told to end before it has joined.
pub async fn while_joined<E: From<Error>>(
    settings: Option<&Settings>,
    kind: EnrolKind,
    dir: &Path,
    signals: &Signals,
    role: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    let Some(settings) = settings else { return role.await };
    let name = join::machine_name();
    let Some(joined) = signals.drain.run_until_cancelled(join::join(settings, kind, &name, dir, None)).await else {
        return Ok(());
    };
    joined?;
    let ended = role.await;
    // After a failure or for a restart, the next start takes the identity over.
    if signals.drain.is_cancelled() && !signals.restart.is_cancelled() {
        join::leave(dir).await;
    }
    ended
}
