//! Stores the shut-outs that this broker holds, and applies them to its sessions, with or without a lease.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use selvedge_domain::State;
use selvedge_domain::shut_out::{Added, Held, ShutOut};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::{private_file, state_file};

use crate::Edge;
use crate::caller::standing::Caller;

const FILE: &str = "shut-outs.json";
const CURE: &str = "repeat the deactivations and revocations that were held during the last outage";

/// Reads the shut-outs in a broker's directory `node`.
pub fn stored_shut_outs(node_dir: &Path) -> Result<Vec<ShutOut>, state_file::Error> {
    Ok(state_file::json(&node_dir.join(FILE), CURE)?.unwrap_or_default())
}

pub(crate) struct ShutOuts {
    held: RwLock<Held>,
    path: PathBuf,
    /// Locked while the file is written.
    saved_revision: Mutex<u64>,
}

impl ShutOuts {
    pub(crate) fn new(node_dir: &Path, state: &State, stored: Vec<ShutOut>) -> Self {
        let mut held = Held::default();
        for shut_out in stored {
            held.add(state, shut_out);
        }
        Self { saved_revision: Mutex::new(held.revision()), held: RwLock::new(held), path: node_dir.join(FILE) }
    }

    fn save(&self) -> io::Result<()> {
        let mut saved_revision = self.saved_revision.lock();
        let held = self.held.read();
        let revision = held.revision();
        if revision != *saved_revision {
            let all = Vec::from_iter(held.all().cloned());
            drop(held);
            private_file::replace(&self.path, &serde_json::to_vec(&all)?)?;
            *saved_revision = revision;
        }
        Ok(())
    }
}

impl Edge {
    /// The shut-outs that this broker holds.
    pub fn shut_outs(&self) -> RwLockReadGuard<'_, Held> {
        self.offline.shut_outs.held.read()
    }

    /// Holds shut-outs, and ends the sessions that they forbid.
    ///
    /// **Errors** if they cannot be saved; they apply anyway, and [`Self::review_shut_outs`] tries again.
    pub async fn hold_shut_outs(self: &Arc<Self>, shut_outs: Vec<ShutOut>) -> io::Result<Vec<Added>> {
        self.change_shut_outs(move |held, state| Vec::from_iter(shut_outs.into_iter().map(|one| held.add(state, one))))
            .await
    }

    /// Drops the shut-outs that the state has settled, or the leader has `answered`.
    pub async fn review_shut_outs(self: &Arc<Self>, answered: Vec<ShutOut>) -> io::Result<()> {
        self.change_shut_outs(move |held, state| held.review(state, &answered)).await
    }

    async fn change_shut_outs<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Held, &State) -> T + Send + 'static,
    ) -> io::Result<T> {
        let edge = self.clone();
        let work = move || {
            let store = &edge.offline.shut_outs;
            let state = edge.ground.state();
            let result = change(&mut store.held.write(), &state);
            for session in edge.sessions.all().iter().filter(|session| edge.is_shut_out(&session.caller)) {
                session.cut_for(SessionCode::Revoked);
            }
            store.save().map(|()| result)
        };
        tokio::task::spawn_blocking(work).await?
    }

    /// Checks that a caller is valid in a state, and not shut out.
    pub(crate) fn check_caller(&self, caller: &Caller, state: &State) -> Result<(), SessionCode> {
        caller.check(state, self.ground.now_ms())?;
        if self.is_shut_out(caller) { Err(SessionCode::Revoked) } else { Ok(()) }
    }

    fn is_shut_out(&self, caller: &Caller) -> bool {
        let held = self.shut_outs();
        let principal = caller.principal.id();
        held.covers(principal)
            || caller.device.is_some_and(|device| held.covers(device))
            || (caller.visiting.is_some() && held.covers_browser(principal))
    }
}
