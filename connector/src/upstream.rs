//! A session's TCP connection to its application: chooses the instance, and notices when data does not get there.
//!
//! **Invariant:** silence never counts against an instance. It only brings the next health check forward.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_link::copy::Counts;
use selvedge_link::{clock, dial};
use selvedge_proto::os::{RawSocket, raw_socket, retransmissions};
use selvedge_proto::outbound::race;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::Role;
use super::health::{CHECK_TIMEOUT, Key};
use super::instances::Fault;
use super::stalls::{LOOK_INTERVAL, more_sent, next_timeout};

/// A single timeout is ordinary packet loss.
const RETRANSMISSIONS_MIN: u8 = 2;

/// Where a session's connection leads.
pub(super) struct Upstream {
    target: Key,
    instances: Vec<SocketAddr>,
    address: SocketAddr,
    socket: RawSocket,
}

impl Upstream {
    /// Connects to the best instance that accepts. With `is_balanced`, their order is the caller's own.
    pub(super) async fn connect(
        role: &Role,
        target: Key,
        mut instances: Vec<SocketAddr>,
        is_balanced: bool,
        source: Option<IpAddr>,
        within: Duration,
    ) -> io::Result<(TcpStream, Self)> {
        let is_any_failing = role.health.instances.lock().take_session(&target, &mut instances, clock::boot_ms());
        if is_any_failing {
            role.health.changed();
        }
        let tried = &instances[..instances.len().min(dial::ADDRESSES_MAX)];
        let mut stream = if is_balanced || is_any_failing {
            let attempts = tried.iter().map(|address| dial::application(std::slice::from_ref(address), within));
            let first = timeout(within, race::first(Vec::from_iter(attempts))).await?;
            first.map_err(|mut errors| errors.pop().unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()))?
        } else {
            dial::application(tried, within).await?
        };
        role.announce(&mut stream, source).await?;
        let upstream = Self { target, instances, address: stream.peer_addr()?, socket: raw_socket(&stream) };
        Ok((stream, upstream))
    }

    /// Must be polled after the future that moves the bytes, and only while the connection is open.
    pub(super) async fn watch(upstream: Option<&Self>, role: &Role, counts: &Counts) -> Infallible {
        let Some(upstream) = upstream else { std::future::pending().await };
        loop {
            sleep(LOOK_INTERVAL).await;
            if counts.forth.load(Ordering::Relaxed) == 0 {
                role.health.hurry(&upstream.target);
            }
            let mut timeouts = 0;
            while let Some(next) = next_timeout(upstream.socket, timeouts).await {
                timeouts = next;
                if timeouts >= RETRANSMISSIONS_MIN {
                    Box::pin(upstream.judge_stall(role)).await;
                }
            }
            more_sent(&counts.back).await;
        }
    }

    /// A host that is down or overwhelmed accepts no new connection either, and may be so for every connector.
    async fn judge_stall(&self, role: &Role) {
        let accepts = role.connect(&[self.address], CHECK_TIMEOUT).await.is_ok();
        if accepts && retransmissions(self.socket) >= Some(RETRANSMISSIONS_MIN) {
            role.health.fail(&self.target, &self.instances, self.address, Fault::Stalled);
        }
    }
}
