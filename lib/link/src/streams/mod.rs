//! The control streams of a machine: to the best brokers, and to those that sessions need. [`crate::selection`] decides which.

mod renewal;
mod rotation;
mod status;
mod supervisor;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_proto::jobs::{self, Job};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::contact::Contact;
use crate::end::End;
use crate::metrics;
pub use crate::stream::Error;
use crate::stream::{Events, Link};
pub use status::LinkStatus;
use supervisor::Supervisor;

/// How long a stream that a session requested is kept after it was last needed.
const DEMAND: Duration = Duration::from_secs(60);
/// How long to wait for a stream after all were closed.
const RESTART_WITHIN: Duration = Duration::from_secs(5);

/// The control streams of one end.
pub struct Links {
    /// The end that these streams belong to.
    pub end: Arc<End>,
    attached: Mutex<Vec<Arc<Link>>>,
    changed: watch::Sender<u64>,
    demanded: Mutex<BTreeMap<u64, Instant>>,
    contacts: Mutex<BTreeMap<u64, watch::Sender<Contact>>>,
    wake: Notify,
    last_error: Mutex<Option<Error>>,
    /// Why the cluster has quarantined this machine's certificate. Edges only close the connection.
    quarantine: Mutex<Option<String>>,
    tickets_wanted: usize,
    events: Option<Events>,
    shutdown: CancellationToken,
}

impl Links {
    /// Starts attaching in the background, until `shutdown`.
    pub fn start(
        end: Arc<End>,
        tickets_wanted: usize,
        events: Option<Events>,
        shutdown: CancellationToken,
    ) -> (Arc<Self>, tokio::task::JoinHandle<()>) {
        let links = Arc::new(Self {
            end,
            attached: Mutex::new(Vec::new()),
            changed: watch::Sender::new(0),
            demanded: Mutex::new(BTreeMap::new()),
            contacts: Mutex::default(),
            wake: Notify::new(),
            last_error: Mutex::new(None),
            quarantine: Mutex::new(None),
            tickets_wanted,
            events,
            shutdown,
        });
        let supervisor = Supervisor::new(links.clone());
        let updating = Box::pin(crate::updates::run(links.clone()));
        // One task, so that neither keeps the state directory locked after it has ended.
        let task = jobs::start(
            Job::vital("control-streams", async move {
                tokio::select! {
                    biased;
                    () = supervisor.run() => {}
                    () = updating => {}
                }
            })
            .ending_itself(),
        );
        (links, task)
    }

    /// The streams that new sessions may use, nearest first, and silent ones last.
    pub fn usable(&self) -> Vec<Arc<Link>> {
        let mut links: Vec<_> = self.attached.lock().iter().filter(|link| link.is_usable()).cloned().collect();
        links.sort_by_cached_key(|link| (link.is_in_doubt(), link.rtt_us()));
        links
    }

    /// The stream to one broker.
    pub fn to(&self, node: u64) -> Option<Arc<Link>> {
        self.attached.lock().iter().find(|link| link.broker.node == node).cloned()
    }

    /// All streams.
    pub fn all(&self) -> Vec<Arc<Link>> {
        self.attached.lock().clone()
    }

    /// Requests a stream to this broker, in addition to the best ones.
    pub fn demand(&self, node: u64) {
        let known = self.demanded.lock().insert(node, Instant::now() + DEMAND).is_some();
        if !known {
            self.wake.notify_one();
        }
    }

    /// Follows the contact to a broker. It is kept up only while a session has entered that broker's fence.
    pub fn contact(&self, node: u64) -> watch::Receiver<Contact> {
        self.contacts.lock().entry(node).or_default().subscribe()
    }

    /// Waits for a usable stream to any broker except `avoid`.
    pub async fn any(&self, avoid: Option<u64>) -> Arc<Link> {
        self.pick(|usable| usable.into_iter().find(|link| Some(link.broker.node) != avoid)).await
    }

    /// Waits until `pick` finds what it wants among the usable streams, which it gets nearest first.
    pub async fn pick(&self, pick: impl Fn(Vec<Arc<Link>>) -> Option<Arc<Link>>) -> Arc<Link> {
        let mut changed = self.changed.subscribe();
        loop {
            changed.borrow_and_update();
            if let Some(link) = pick(self.usable()) {
                return link;
            }
            self.wake.notify_one();
            if changed.changed().await.is_err() {
                // Unreachable: `self` holds the sender.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Reopens all streams at once, to present another login. Returns when one is back.
    pub async fn restart(&self) {
        self.all().iter().for_each(|link| link.close());
        // The caller has changed the login in any case.
        let _ = timeout(RESTART_WITHIN, self.any(None)).await;
    }

    fn add(&self, link: &Arc<Link>) {
        *self.last_error.lock() = None;
        *self.quarantine.lock() = None;
        self.attached.lock().push(link.clone());
        self.count();
    }

    fn remove(&self, link: &Arc<Link>) {
        self.attached.lock().retain(|other| !Arc::ptr_eq(other, link));
        self.count();
    }

    fn count(&self) {
        let count = self.attached.lock().len();
        ::metrics::gauge!(metrics::CONTROL_STREAMS).set(count as f64);
        self.changed.send_modify(|version| *version += 1);
        self.end.updates.changed.notify_one();
        self.wake.notify_one();
    }
}
