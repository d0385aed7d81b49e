//! Makes room for new connections, so that callers who keep theirs open cannot lock out a revocation.
//!
//! **Invariant:** an evicted connection finishes its running requests, and a new one has time for its first, unless
//! [`FINISHING_MAX`] newer ones are doing the same.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use selvedge_proto::places::prefix;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::listener::{CONNECTIONS_MAX, CONNECTIONS_PER_PREFIX_MAX, refused};

/// A connection is idle after this long without a request: time for a handshake, or to send the end of a response.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// Evicted connections that may finish their requests; each further one aborts the oldest.
pub(super) const FINISHING_MAX: usize = 256;
/// The source of a proxy's connections while their caller is unknown. It has no limit of its own.
pub(super) const PROXIES: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A listener's connections.
#[derive(Clone, Default)]
pub(super) struct Connections(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    by_prefix: BTreeMap<IpAddr, BTreeMap<u64, watch::Sender<Activity>>>,
    len: usize,
    /// Evicted connections, which `by_prefix` and `len` leave out.
    finishing: BTreeMap<u64, watch::Sender<Activity>>,
    last_id: u64,
}

#[derive(Clone, Copy)]
struct Activity {
    running: usize,
    /// When the connection was accepted, or a request last began or ended.
    at: Instant,
    is_used: bool,
    is_evicted: bool,
    is_aborted: bool,
}

impl Connections {
    /// Adds a connection. At a limit, evicts the longest idle one of its prefix, or of the prefixes that have the most.
    pub(super) fn add(&self, source: IpAddr) -> Connection {
        let prefix = prefix(source);
        let now = Instant::now();
        let mut table = self.0.lock();
        if let Some((prefix, id)) = table.next_to_evict(prefix, now) {
            table.evict(prefix, id);
        }
        let activity =
            watch::Sender::new(Activity { running: 0, at: now, is_used: false, is_evicted: false, is_aborted: false });
        table.len += 1;
        table.last_id += 1;
        let id = table.last_id;
        table.by_prefix.entry(prefix).or_default().insert(id, activity.clone());
        Connection { all: self.clone(), prefix: Mutex::new(prefix), id, activity }
    }
}

impl Table {
    fn evict(&mut self, prefix: IpAddr, id: u64) {
        let Some(evicted) = self.remove(prefix, id) else { return };
        evicted.send_modify(|activity| activity.is_evicted = true);
        refused("evicted");
        if self.finishing.len() >= FINISHING_MAX
            && let Some((_, oldest)) = self.finishing.pop_first()
        {
            oldest.send_modify(|activity| activity.is_aborted = true);
        }
        self.finishing.insert(id, evicted);
    }

    fn remove(&mut self, prefix: IpAddr, id: u64) -> Option<watch::Sender<Activity>> {
        let connections = self.by_prefix.get_mut(&prefix)?;
        let removed = connections.remove(&id)?;
        if connections.is_empty() {
            self.by_prefix.remove(&prefix);
        }
        self.len -= 1;
        Some(removed)
    }

    fn next_to_evict(&self, newcomer: IpAddr, now: Instant) -> Option<(IpAddr, u64)> {
        let is_full = self.by_prefix.get(&newcomer).is_some_and(|own| own.len() >= CONNECTIONS_PER_PREFIX_MAX);
        let prefixes = if is_full && newcomer != PROXIES {
            self.by_prefix.range(newcomer..=newcomer)
        } else if self.len >= CONNECTIONS_MAX {
            self.by_prefix.range::<IpAddr, _>(..)
        } else {
            return None;
        };
        let candidates = prefixes.flat_map(|(prefix, connections)| {
            connections.iter().map(move |(id, activity)| {
                let activity = *activity.borrow();
                let is_active = activity.running > 0 || now < activity.at + IDLE_AFTER;
                (Reverse(connections.len()), is_active, activity.at, *id, *prefix)
            })
        });
        candidates.min().map(|(.., id, prefix)| (prefix, id))
    }
}

/// A connection's entry, until it is dropped.
pub(super) struct Connection {
    all: Connections,
    /// Locked after the table.
    prefix: Mutex<IpAddr>,
    id: u64,
    activity: watch::Sender<Activity>,
}

impl Connection {
    /// Counts a proxy's connection towards the limit of the caller that it now serves.
    pub(super) fn assign_to(&self, caller: IpAddr) {
        let mut table = self.all.0.lock();
        let mut own = self.prefix.lock();
        let Some(activity) = table.remove(*own, self.id) else { return };
        *own = prefix(caller);
        if let Some((prefix, id)) = table.next_to_evict(*own, Instant::now()) {
            table.evict(prefix, id);
        }
        table.len += 1;
        table.by_prefix.entry(*own).or_default().insert(self.id, activity);
    }

    /// Counts a request as running until the result is dropped.
    pub(super) fn begin_request(&self) -> Running {
        self.activity.send_modify(|activity| {
            activity.running += 1;
            activity.at = Instant::now();
            activity.is_used = true;
        });
        Running(self.activity.clone())
    }

    /// Waits until the connection should accept no further requests.
    pub(super) async fn must_finish(&self) {
        self.wait_for(|activity| activity.is_evicted && activity.is_used).await;
    }

    /// Waits until the connection is aborted, or evicted and idle.
    pub(super) async fn must_close(&self) {
        tokio::select! {
            _ = self.wait_for(|activity| activity.is_aborted) => {}
            () = self.evicted_and_idle() => {}
        }
    }

    async fn evicted_and_idle(&self) {
        loop {
            let idle_at = self.wait_for(|activity| activity.is_evicted && activity.running == 0).await.at + IDLE_AFTER;
            if idle_at <= Instant::now() {
                return;
            }
            sleep_until(idle_at).await;
        }
    }

    async fn wait_for(&self, condition: fn(&Activity) -> bool) -> Activity {
        *self.activity.subscribe().wait_for(condition).await.expect("this connection holds a sender")
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let mut table = self.all.0.lock();
        table.remove(*self.prefix.lock(), self.id);
        table.finishing.remove(&self.id);
    }
}

/// A running request.
pub(super) struct Running(watch::Sender<Activity>);

impl Running {
    /// Keeps the request running for as long as the body of its response exists.
    pub(super) fn until_sent(self, body: Body) -> Body {
        // Unlike `map_frame`, this keeps the body's length.
        Body::new(body.map_err(move |error| {
            let _running = &self;
            error
        }))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.send_modify(|activity| {
            activity.running -= 1;
            activity.at = Instant::now();
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::{advance, timeout};

    use super::*;

    const OFFICE: [u8; 4] = [192, 0, 2, 1];

    fn fill(all: &Connections, source: [u8; 4]) -> Vec<Connection> {
        (0..CONNECTIONS_PER_PREFIX_MAX).map(|_| all.add(source.into())).collect()
    }

    fn evicted(connections: &[Connection]) -> Vec<usize> {
        (0..connections.len()).filter(|n| connections[*n].activity.borrow().is_evicted).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_prefix_loses_its_longest_idle_connection() {
        let all = Connections::default();
        let others = fill(&all, [198, 51, 100, 1]);
        let office = fill(&all, OFFICE);
        let _following = office[0].begin_request();
        advance(IDLE_AFTER).await;
        drop(office[1].begin_request());
        advance(IDLE_AFTER).await;
        let _new = all.add([192, 0, 2, 9].into());
        assert_eq!(evicted(&office), [2]);
        assert!(evicted(&others).is_empty());
        assert!(office[2].must_close().now_or_never().is_some());
        drop((office, others));
        let table = all.0.lock();
        assert_eq!((table.len, table.by_prefix.len()), (1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_never_end_do_not_use_up_the_room_for_new_connections() {
        let all = Connections::default();
        let mut open = Vec::new();
        for _ in 0..2 * CONNECTIONS_PER_PREFIX_MAX {
            let connection = all.add(OFFICE.into());
            open.push((connection.begin_request(), connection));
        }
        let stays = |(_, connection): &(Running, Connection)| {
            tokio::task::unconstrained(connection.must_close()).now_or_never().is_none()
        };
        assert!(!stays(&open[0]));
        open.retain(stays);
        assert_eq!(open.len(), CONNECTIONS_PER_PREFIX_MAX + FINISHING_MAX);
        drop(open);
        assert!(all.0.lock().finishing.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxys_connections_count_towards_their_callers() {
        let all = Connections::default();
        let open: Vec<Connection> = (0..CONNECTIONS_PER_PREFIX_MAX + 2).map(|_| all.add(PROXIES)).collect();
        assert!(evicted(&open).is_empty());
        open[0].assign_to([198, 51, 100, 1].into());
        for connection in &open[1..] {
            connection.assign_to(OFFICE.into());
        }
        assert_eq!(evicted(&open), [1]);
        drop(open);
        assert_eq!(all.0.lock().len, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_listener_evicts_from_the_largest_prefix() {
        let all = Connections::default();
        let quiet = [all.add(OFFICE.into())];
        let crowd: Vec<Connection> = (0..4).flat_map(|n| fill(&all, [10, 0, n, 1])).collect();
        assert!(evicted(&quiet).is_empty());
        assert_eq!(evicted(&crowd), [0]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_evicted_connection_gets_its_first_request_and_finishes_the_response() {
        let all = Connections::default();
        let office = fill(&all, OFFICE);
        let _new = all.add(OFFICE.into());
        assert!(office[0].must_finish().now_or_never().is_none());
        assert!(office[0].must_close().now_or_never().is_none());
        let body = office[0].begin_request().until_sent(Body::from("done"));
        assert_eq!(hyper::body::Body::size_hint(&body).exact(), Some(4));
        assert!(office[0].must_finish().now_or_never().is_some());
        assert!(timeout(IDLE_AFTER * 100, office[0].must_close()).await.is_err());
        drop(body);
        assert!(timeout(IDLE_AFTER * 2, office[0].must_close()).await.is_ok());
    }
}
