//! What root on this broker can see and change about offline access, with or without a quorum.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use selvedge_domain::offline;
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::{Connector, Directory, User, Workload};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State};
use selvedge_proto::clock::boot_ms;
use serde::{Deserialize, Serialize};

use crate::Edge;

/// An order that applies to this broker only.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum OfflineOrder {
    /// Refuses every user and workload of this name.
    ShutOut(String),
    /// Refuses everybody.
    End,
    /// Undoes `ShutOut` for a name, or else `End`.
    Allow(Option<String>),
}

/// Offline access at one broker.
#[derive(Debug, Serialize, Deserialize)]
pub struct OfflineStatus {
    /// With a lease, offline access is not in use.
    pub has_lease: bool,
    /// Root has ended it.
    pub ended: bool,
    /// Names of those whom root has shut out.
    pub shut_out: Vec<String>,
    /// Open offline sessions.
    pub sessions: usize,
    /// The applications that have `offline_for`.
    pub applications: Vec<OfflineApplication>,
}

/// One application in an [`OfflineStatus`].
#[derive(Debug, Serialize, Deserialize)]
pub struct OfflineApplication {
    /// Its name.
    pub name: String,
    /// Its setting.
    pub offline_for: String,
    /// What is left of that, in milliseconds.
    pub left_ms: u64,
    /// Why nothing is left.
    pub problem: Option<String>,
    /// Names of the connectors that carry it offline for this broker; with a lease, of those that hold a grant.
    pub connectors: Vec<String>,
}

/// Why an order failed.
#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    /// Nobody has the name.
    #[error("this broker knows no user or workload `{0}`")]
    NotFound(String),
    /// There is nothing to undo.
    #[error("`{0}` is not shut out on this broker")]
    NotShutOut(String),
    /// It is in force, but not durable.
    #[error("the order applies until this broker restarts, but cannot be saved: {0}")]
    NotSaved(#[from] io::Error),
}

impl Edge {
    /// Carries out an order. When it returns, the sessions that it forbids forward nothing more.
    pub async fn order_offline(self: &Arc<Self>, order: &OfflineOrder) -> Result<(), OrderError> {
        let state = self.ground.state();
        self.offline.orders_since_ms.store(boot_ms(), Ordering::Relaxed);
        {
            let mut window = self.offline.window.lock();
            match order {
                OfflineOrder::End => window.is_ended = true,
                OfflineOrder::Allow(None) => window.is_ended = false,
                OfflineOrder::ShutOut(name) => {
                    let found = named(&state, name);
                    if found.is_empty() {
                        return Err(OrderError::NotFound(name.clone()));
                    }
                    window.shut_out.extend(found.into_iter().map(|(id, name)| (id.to_string(), name)));
                }
                OfflineOrder::Allow(Some(name)) => {
                    let found = Vec::from_iter(named(&state, name).into_iter().map(|(id, _)| id.to_string()));
                    if window.shut_out.extract_if(.., |id, _| found.contains(id)).count() == 0 {
                        return Err(OrderError::NotShutOut(name.clone()));
                    }
                }
            }
        }
        for session in self.sessions.all().iter().filter(|it| it.offline.is_some()) {
            self.judge_again(session, &state, false);
        }
        Ok(self.save_offline().await?)
    }

    /// Describes offline access at this broker.
    pub fn offline_status(&self) -> OfflineStatus {
        let (state, has_lease) = (self.ground.state(), self.ground.lease_open());
        let mut holders = offline::outstanding(&state, self.ground.now_ms());
        let online = self.machines();
        holders.retain(|it| online.contains_key(&it.connector));
        let name_of = |id: Id| state.by_id::<Connector>(id).map(|it| it.name);
        let applications = offline::applications(&state).into_iter().map(|segment| {
            let left = self.window_left_ms(&segment, None);
            let connectors = match has_lease {
                true => holders
                    .iter()
                    .filter(|it| it.applications.contains(&segment.name))
                    .map(|it| it.name.clone())
                    .collect(),
                false => self.offline_connectors(&state, &segment).into_iter().filter_map(name_of).collect(),
            };
            OfflineApplication {
                offline_for: offline::setting_text(segment.offline_ms),
                name: segment.name,
                left_ms: left.unwrap_or(0),
                problem: left.err().map(|why| why.as_str().to_owned()),
                connectors,
            }
        });
        let applications = applications.collect();
        let sessions = self.sessions().iter().filter(|it| it.offline && it.carried).count();
        let window = self.offline.window.lock();
        let shut_out = window.shut_out.values().cloned().collect();
        OfflineStatus { has_lease, ended: window.is_ended, shut_out, sessions, applications }
    }
}

/// The users of every directory, and the workload, that have a name. `DIRECTORY/NAME` means one directory.
fn named(state: &State, name: &str) -> Vec<(Principal, String)> {
    let users = state.rows::<Directory>().filter_map(|directory| {
        let own = name.split_once('/').filter(|(prefix, _)| prefix.eq_ignore_ascii_case(&directory.name));
        state.find::<User>(IndexKey::scoped(directory.id(), own.map_or(name, |(_, name)| name)))
    });
    let workload = state.find::<Workload>(IndexKey::name(name)).map(|it| (Principal::Workload(it.id()), it.name));
    users.map(|it| (Principal::User(it.id()), it.user_name)).chain(workload).collect()
}
