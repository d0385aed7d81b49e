//! Notices an advertised address at which nobody reaches the edge.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use selvedge_proto::hello::ticket_hello;
use selvedge_proto::outbound::{self, Target, Way};
use selvedge_proto::websocket::Listener;
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use crate::Edge;

/// Ends that have a stream elsewhere complete handshakes more often than this.
const RECENT: Duration = Duration::from_secs(60);
/// An end that has got the list of brokers attaches within this time, if it can. It asks again before the end of the range.
const STRANDED: std::ops::Range<Duration> = Duration::from_secs(10)..Duration::from_secs(30 * 60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Reached(Mutex<Signs>);

#[derive(Clone, Copy, Default)]
struct Signs {
    /// When an end last completed a handshake.
    reached: Option<Instant>,
    /// When, since then, an end first and last told the web listener that it reaches no broker.
    stranded: Option<(Instant, Instant)>,
}

impl Reached {
    pub(super) fn now(&self) {
        *self.0.lock() = Signs { reached: Some(Instant::now()), stranded: None };
    }
}

impl Edge {
    /// Notes that an end reaches the web listener, but no edge.
    pub fn note_stranded(&self) {
        let (now, stranded) = (Instant::now(), &mut self.reached.0.lock().stranded);
        *stranded = Some((stranded.map_or(now, |(first, _)| first), now));
    }

    /// Why the advertised address seems to lead nowhere; none if ends use it, or nothing speaks against it.
    pub async fn unreachable(&self, is_tls_terminated: bool) -> Option<String> {
        let (Signs { reached, stranded }, own) =
            (*self.reached.0.lock(), self.ground.state().broker(self.ground.node())?);
        let is_used = !self.ends.is_empty() || reached.is_some_and(|at| at.elapsed() < RECENT);
        if is_used || self.handover.get().is_none() || self.is_draining() {
            return None;
        }
        if stranded.is_some_and(|(first, last)| first.elapsed() > STRANDED.start && last.elapsed() < STRANDED.end) {
            return Some("a machine can reach the broker's web listener, but not this address".to_owned());
        }
        // Behind NAT, a broker may be unable to reach itself although others can.
        if reached.is_some() {
            return None;
        }
        let (ticket, mut awaited) = self.tickets.mint_dial();
        let sent = async {
            let mut stream = if is_tls_terminated && own.edge == own.web {
                let behind = Some((own.web.as_str(), Listener::Edge));
                let way = Way { websocket: true, ..Way::default() };
                way.open(Target { address: &own.edge, behind, within: PROBE_TIMEOUT }).await?.0
            } else {
                outbound::tcp(&own.edge, PROBE_TIMEOUT).await?.stream
            };
            stream.write_all(&ticket_hello(&own.host, &ticket)).await.map(|()| stream)
        };
        let why = match sent.await {
            Ok(_open) if matches!(timeout(PROBE_TIMEOUT, awaited.hop()).await, Ok(Some(_))) => return None,
            Ok(_) => "another service responds at this address".to_owned(),
            Err(error) => error.to_string(),
        };
        Some(format!("no machine has connected to this address, and the broker's self-test failed: {why}"))
    }
}
