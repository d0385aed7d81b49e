//! Performs what [`Selector`] decides, with real connections and clocks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use selvedge_proto::control::Broker;
use selvedge_proto::jobs::{self, Job};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::rotation::Schedule;
use super::{Links, renewal};
use crate::clock::boot_ms;
use crate::contact::Contact;
use crate::join;
use crate::roaming::Wakes;
use crate::selection::{Action, Reason, Selector, View, WAKE};
use crate::stream::{Error, Link};

pub(super) struct Supervisor {
    links: Arc<Links>,
    selector: Selector,
    tasks: JoinSet<Done>,
    /// A renewal, or a request for the list of brokers; one at a time.
    upkeep: JoinSet<()>,
    renew_at: Instant,
    rotation: Schedule,
    /// A request for the certificate authorities. It is apart from `upkeep`, which a stolen broker could keep waiting.
    fetch: JoinSet<()>,
    clocks: Wakes,
}

enum Done {
    /// With the time at which the probe began.
    Probed(u64, Instant, Result<Duration, Error>),
    NotAttached(u64, Error),
    /// With how long the stream was attached.
    Ended(Arc<Link>, Duration, Error),
}

impl Supervisor {
    pub(super) fn new(links: Arc<Links>) -> Self {
        let now = Instant::now();
        let selector = Selector::new(links.end.spiffe.kind(), now, rand::random());
        Self {
            links,
            selector,
            tasks: JoinSet::new(),
            upkeep: JoinSet::new(),
            renew_at: now,
            rotation: Schedule::new(),
            fetch: JoinSet::new(),
            clocks: Wakes::new(),
        }
    }

    pub(super) async fn run(mut self) {
        let links = self.links.clone();
        let keep = |joined| {
            AbortOnDropHandle::new(jobs::start(Job::vital("join-rule", join::keep(links.end.clone(), joined))))
        };
        let _keeper = links.end.joined.clone().map(keep);
        let mut authorities = links.end.anchors.changes();
        loop {
            let pause = self.step(Instant::now());
            tokio::select! {
                // The end of a stream also wakes this task, and has to be seen first.
                biased;
                () = links.shutdown.cancelled() => break,
                Some(done) = self.tasks.join_next() => if let Some(done) = unless_panicked(done) { self.finish(done) },
                Ok(()) = authorities.changed() => self.authorities_changed(),
                () = links.wake.notified() => {}
                () = links.end.woken.notified(), if pause > WAKE => {}
                () = links.end.brokers_changed() => {}
                Some(_) = self.upkeep.join_next() => {}
                Some(_) = self.fetch.join_next() => {}
                () = sleep(pause) => {}
            }
        }
        for link in links.all() {
            link.close();
        }
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        // A stream that does not end in time is dropped with its task.
        let _ = timeout(Duration::from_secs(1), ended).await;
    }

    /// Returns how long the next step can wait.
    fn step(&mut self, now: Instant) -> Duration {
        self.links.end.take_manual_trust();
        let list = self.links.end.brokers();
        let view = self.view(&list.brokers, now);
        let listed = |node: u64| {
            list.brokers.iter().find(|it| it.node == node).expect("only the view's brokers are dialled").clone()
        };
        for action in self.selector.step(&view, now) {
            match action {
                Action::Probe(node) => _ = self.tasks.spawn(probe(self.links.clone(), listed(node), now)),
                Action::Attach(node) => _ = self.tasks.spawn(attach(self.links.clone(), listed(node))),
                Action::Close(node, reason) => self.close(node, reason, view.has_slept),
            }
        }
        let compromised_below = *self.links.end.compromised_below.borrow();
        for (node, new) in self.selector.contacts(&view, now) {
            let new = Contact { compromised_below, ..new };
            let mut contacts = self.links.contacts.lock();
            contacts.entry(node).or_default().send_if_modified(|old| std::mem::replace(old, new) != new);
        }
        self.rotation.rest = view.streams.iter().map(|it| it.rest).max().unwrap_or(self.rotation.rest);
        if self.upkeep.is_empty() {
            self.start_upkeep(now);
        }
        if self.fetch.is_empty() && self.rotation.should_fetch(now) {
            let end = self.links.end.clone();
            self.fetch.spawn(async move { end.fetch_authorities().await });
        }
        self.selector.pause(&view, now)
    }

    fn authorities_changed(&mut self) {
        self.rotation.reset();
        if self.links.end.is_compromised(self.links.end.authority()) {
            // It may be talking to a stolen broker.
            self.upkeep.abort_all();
        }
    }

    fn view(&mut self, brokers: &[Broker], now: Instant) -> View {
        let links = &self.links;
        let attached = links.all();
        let in_use = links.end.brokers_in_use();
        let mut demanded = links.demanded.lock();
        demanded.retain(|node, until| *until > now || in_use.contains(node));
        View {
            listed: brokers.iter().map(|it| it.node).collect(),
            draining: brokers.iter().filter(|it| it.draining).map(|it| it.node).collect(),
            demanded: demanded.keys().copied().collect(),
            in_use,
            streams: attached.iter().map(|link| link.view()).collect(),
            has_waiters: links.changed.receiver_count() > 0,
            has_paused: links.end.paused.sessions() > 0,
            rerouted: attached.iter().filter(|link| link.route.has_changed()).map(|link| link.broker.node).collect(),
            has_slept: self.clocks.has_slept(),
            boot_ms: boot_ms(),
        }
    }

    fn close(&self, node: u64, reason: Reason, has_slept: bool) {
        if let Some(link) = self.links.to(node) {
            let broker = link.broker.name.as_str();
            match reason {
                Reason::Removed => info!(broker, "broker was removed from the cluster"),
                Reason::Network => info!(broker, has_slept, "network change detected; reconnecting"),
                Reason::Surplus => debug!(broker, "replaced by a nearer broker"),
            }
            link.close();
        }
        if reason == Reason::Removed {
            self.links.end.end_fence(node);
        }
    }

    fn start_upkeep(&mut self, now: Instant) {
        let is_behind = renewal::is_behind(&self.links);
        if !is_behind && !self.links.end.is_outdated() {
            self.rotation.reset();
        }
        if is_behind && self.rotation.should_follow(now, self.links.end.must_exchange(), rand::random()) {
            self.upkeep.spawn(renewal::follow_authorities(self.links.clone()));
        } else if now >= self.renew_at && renewal::is_possible(&self.links) {
            self.renew_at = now + renewal::CHECK_INTERVAL;
            self.upkeep.spawn(renewal::renew_if_due(self.links.clone()));
        } else if self.selector.should_fetch_list(now) {
            self.rotation.fetch_now(now);
            let end = self.links.end.clone();
            self.upkeep.spawn(async move {
                match end.ask_for_brokers().await {
                    Ok(()) => info!("received the list of brokers from a web listener"),
                    Err(error) => warn!(error, "cannot reach any broker, or fetch an updated broker list"),
                }
            });
        }
    }

    fn finish(&mut self, done: Done) {
        // Also while another stream is up: its broker may be a stolen one.
        if let Done::Probed(_, _, Err(error)) | Done::NotAttached(_, error) = &done
            && matches!(error, Error::Handshake(_) | Error::Transport(_) | Error::Status(_))
        {
            self.rotation.suspect(Instant::now(), rand::random());
        }
        match done {
            Done::Probed(node, began, result) => {
                let outcome = result.as_ref().copied().map_err(Error::failure);
                if self.selector.probed(node, began, outcome, Instant::now())
                    && let Err(error) = result
                {
                    debug!(node, %error, "cannot measure a broker");
                    self.links.failed(error);
                }
            }
            Done::NotAttached(node, error) => self.ended(node, None, error),
            Done::Ended(link, lasted, error) => {
                if link.is_replaced.load(Ordering::Acquire) {
                    self.selector.reopens(&link.view());
                }
                self.ended(link.broker.node, Some(lasted), error);
            }
        }
    }

    fn ended(&mut self, node: u64, lasted: Option<Duration>, error: Error) {
        self.selector.ended(node, lasted, error.failure(), Instant::now());
        if !matches!(error, Error::Closed) {
            warn!(node, %error, "disconnected from broker");
            self.links.failed(error);
        }
    }
}

async fn probe(links: Arc<Links>, broker: Broker, began: Instant) -> Done {
    Done::Probed(broker.node, began, links.end.connect(&broker).await.map(|connected| connected.stream.1))
}

async fn attach(links: Arc<Links>, broker: Broker) -> Done {
    let node = broker.node;
    let (link, inbound) = match Link::attach(&links.end, broker, links.tickets_wanted).await {
        Ok(attached) => attached,
        Err(error) => return Done::NotAttached(node, error),
    };
    let way = Some(&*link.way).filter(|way| !way.is_empty());
    info!(broker = link.broker.name, rtt_us = link.rtt_us(), way, "attached");
    links.add(&link);
    let began = Instant::now();
    let error = link.serve(&links.end, inbound, links.events.as_ref()).await;
    links.remove(&link);
    Done::Ended(link, began.elapsed(), error)
}

/// Passes on the panic of a stream's task, because its broker would never be dialled again.
fn unless_panicked<T>(done: Result<T, JoinError>) -> Option<T> {
    done.map_err(|error| error.try_into_panic().map(std::panic::resume_unwind)).ok()
}
