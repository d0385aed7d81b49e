//! Offline access: what this broker serves without a lease, by `offline_for` and its last state.
//!
//! **Invariant:** it serves an application only through connectors that have just agreed, because it cannot tell a lost
//! quorum from its own isolation.

mod grants;
mod orders;
mod shut_outs;
pub mod window;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_domain::offline::{self, Floor};
use selvedge_domain::policy::Principal;
use selvedge_domain::rows::Segment;
use selvedge_domain::{Id, State};
use selvedge_proto::clock::{Moment, boot_ms};
use selvedge_proto::{jobs, private_file, state_file};

use crate::{Edge, metrics};
pub(crate) use grants::{answer, prepare};
pub use orders::{OfflineApplication, OfflineOrder, OfflineStatus, OrderError};
use shut_outs::ShutOuts;
pub use shut_outs::stored_shut_outs;
use window::{NotOffline, ORDERS_LIFE_MS, Window};

const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// A crash costs at most this much of the offline time.
const SAVE_INTERVAL_MS: u64 = 30_000;
/// How long a connector's agreement counts; it repeats it every second.
const AGREEMENT_LIFE: Duration = Duration::from_secs(3);

pub(crate) struct Offline {
    pub(crate) floor: Mutex<Floor>,
    window: Mutex<Window>,
    shut_outs: ShutOuts,
    /// Locked while it is written, so that an older window cannot overtake a newer one.
    file: Mutex<Option<PathBuf>>,
    /// The boot clock at root's last order, or when the lease was last missing.
    orders_since_ms: AtomicU64,
    /// The longest time left of the applications that are served now; 0 under a lease.
    left_ms: AtomicU64,
    /// The least that cluster time has been ahead of the boot clock.
    offset_ms: AtomicI64,
}

impl Offline {
    pub(crate) fn open(file: PathBuf, state: &State) -> Self {
        let mut window: Window =
            state_file::or_report(state_file::json(&file, state_file::REBUILT)).unwrap_or_default();
        let node_dir = file.with_file_name("");
        let stored = state_file::or_report(stored_shut_outs(&node_dir).map(Some));
        // Nothing says any more who must stay out.
        if stored.is_none() {
            window.leased = None;
        }
        Self {
            shut_outs: ShutOuts::new(&node_dir, state, stored.unwrap_or_default()),
            floor: Mutex::default(),
            window: Mutex::new(window),
            file: Mutex::new(Some(file)),
            orders_since_ms: boot_ms().into(),
            left_ms: 0.into(),
            offset_ms: i64::MAX.into(),
        }
    }
}

impl Edge {
    /// For how long this broker still serves some application without a lease, in milliseconds; 0 if it does not.
    pub fn offline_ms(&self) -> u64 {
        if self.ground.lease_open() { 0 } else { self.offline.left_ms.load(Ordering::Relaxed) }
    }

    /// Cluster time without the forward steps that this process has seen, which connectors' deadlines do not follow.
    pub fn steady_time_ms(&self) -> u64 {
        boot_ms().saturating_add_signed(self.offline.offset_ms.load(Ordering::Relaxed))
    }

    /// Makes sure that the next process does not serve offline before it has had a lease. Blocks.
    pub fn forfeit_offline(&self) {
        self.offline.window.lock().leased = None;
        if let Some(Err(error)) = self.offline.file.lock().take().map(std::fs::remove_file)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::error!(%error, "cannot delete the record of the last lease");
        }
    }

    pub(crate) fn is_offline(&self) -> bool {
        self.offline_ms() > 0
    }

    /// Returns true if there is no lease, and only connectors may be missing for offline access.
    pub(crate) fn has_offline_time_left(&self) -> bool {
        !self.ground.lease_open()
            && offline::applications(&self.ground.state()).iter().any(|it| self.window_left_ms(it, None).is_ok())
    }

    pub(crate) fn offline_left_ms(&self, segment: &Segment, principal: Principal) -> Result<u64, NotOffline> {
        self.window_left_ms(segment, Some(principal))
    }

    /// The connectors that carry an application offline for this broker.
    pub(crate) fn offline_connectors(&self, state: &State, segment: &Segment) -> Vec<Id> {
        let agrees = |id: &Id| {
            self.ends.connector(*id).is_some_and(|end| {
                end.offline.lock().iter().any(|(at, all)| at.elapsed() < AGREEMENT_LIFE && all.contains(&segment.id()))
            })
        };
        let connectors = segment.connector_groups.iter().flat_map(|group| state.connectors_of(*group));
        connectors.map(|it| it.id()).filter(agrees).collect()
    }

    pub(crate) fn serves_offline(&self, state: &State, segment: &Segment, principal: Principal) -> bool {
        self.offline_left_ms(segment, principal).is_ok() && !self.offline_connectors(state, segment).is_empty()
    }

    fn window_left_ms(&self, segment: &Segment, principal: Option<Principal>) -> Result<u64, NotOffline> {
        let cluster_ms = self.ground.now_ms();
        self.offline.window.lock().left_ms(segment.offline_ms, principal, Moment::now(), cluster_ms)
    }

    async fn save_offline(self: &Arc<Self>) -> io::Result<()> {
        let edge = self.clone();
        let save = move || {
            let file = edge.offline.file.lock();
            let bytes = serde_json::to_vec(&*edge.offline.window.lock())?;
            file.iter().try_for_each(|path| private_file::replace(path, &bytes))
        };
        tokio::task::spawn_blocking(save).await?
    }
}

/// Notes when this broker last had a lease, and what it serves without one.
pub(crate) async fn follow_lease(edge: Arc<Edge>) {
    let own = &edge.offline;
    let mut saved = own.window.lock().clone();
    let mut saved_ms: Option<u64> = None;
    loop {
        let now = Moment::now();
        let has_lease = edge.ground.lease_open();
        let mut left_ms = 0;
        let is_used = {
            let state = edge.ground.state();
            let applications = offline::applications(&state);
            if has_lease {
                let cluster_ms = edge.ground.now_ms();
                own.offset_ms.fetch_min(cluster_ms as i64 - now.boot_ms as i64, Ordering::Relaxed);
                let mut window = own.window.lock();
                if now.boot_ms > own.orders_since_ms.load(Ordering::Relaxed) + ORDERS_LIFE_MS {
                    *window = Window::default();
                }
                window.leased = Some((now, cluster_ms));
            } else {
                own.orders_since_ms.store(now.boot_ms, Ordering::Relaxed);
                let served = applications.iter().filter(|it| !edge.offline_connectors(&state, it).is_empty());
                left_ms = served.filter_map(|it| edge.window_left_ms(it, None).ok()).max().unwrap_or(0);
            }
            !applications.is_empty()
        };
        metrics::offline_left(left_ms);
        match (own.left_ms.swap(left_ms, Ordering::Relaxed), left_ms) {
            (0, 1..) => tracing::warn!(left_s = left_ms / 1_000, "no quorum: serving applications with `offline_for`"),
            (1.., 0) => tracing::info!("no longer serving offline"),
            _ => {}
        }
        let window = own.window.lock().clone();
        let is_due = !has_lease || saved_ms.is_none_or(|at_ms| at_ms + SAVE_INTERVAL_MS <= now.boot_ms);
        if is_used && is_due && window != saved {
            saved = window;
            saved_ms = Some(now.boot_ms);
            // A slow disk must not hold up the time of the last lease.
            let edge = edge.clone();
            selvedge_proto::spawn(async move {
                if let Err(error) = edge.save_offline().await {
                    tracing::warn!(%error, "cannot save the time of the last lease; a restart may end offline access");
                }
            });
        }
        jobs::pause(LOOK_INTERVAL).await;
    }
}
