//! Moves the bytes of sessions between two sockets with `splice(2)`.
//!
//! A quiet flow holds nothing: its few bytes are copied through a buffer that lives as long as the copy. A flow with
//! more waiting than one copy takes is busy, and borrows a 1 MiB pipe until nothing is waiting. A pipe returns to the
//! pool only when known to be empty. If no pipe is available, or the system does not let it grow, the flow continues
//! with what it has.
//!
//! **Invariants**: the [`Gate`] is checked before each read and each forward; once [`Relay::run`] has returned, nothing
//! more of that flow is forwarded; half-close passes through; a failure of one side resets the other.
//!
//! This module does not know who communicates, whether they may, or what they send. The process must ignore `SIGPIPE`,
//! as Rust programs do.

use std::io;
use std::os::fd::AsRawFd as _;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use selvedge_broker_core::os::{since_last_ack, unsent_bytes};
use selvedge_proto::clock::boot_ms;
use selvedge_proto::liveness::{is_unreachable, quiet_for};
use selvedge_proto::seldom::seldom;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

mod direction;
mod metrics;
mod pipe;
#[cfg(test)]
mod tests;

use direction::{Direction, Fault, Shared, Side, broken};
use metrics::Counted;
pub use pipe::Pipes;

/// Default maximum of pipes that all flows together may borrow: at worst 1 MiB of kernel memory each.
pub const RELAY_PIPES_MAX: usize = 256;

const KEEPALIVE_TIME: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;
/// A peer that has data to acknowledge, but has been silent for this long, is dead. One that has only stopped reading
/// still answers the kernel's probes, which are at most 120 s apart.
const SILENCE_MAX: Duration = Duration::from_secs(180);
/// How often peers are checked for silence.
const SILENCE_CHECK: Duration = Duration::from_secs(30);

/// Whether bytes may be forwarded now: the broker's freshness lease.
#[async_trait]
pub trait Gate: Send + Sync {
    /// Checked before each read and each forward, so it must be cheap.
    fn open(&self) -> bool;

    /// Returns when the gate may have opened; the caller then checks it again.
    async fn wait_open(&self);
}

/// What a flow has moved so far, readable while it runs. One per session.
#[derive(Debug, Default)]
pub struct Counters {
    up_bytes: AtomicU64,
    down_bytes: AtomicU64,
    active_at_ms: AtomicU64,
}

impl Counters {
    /// Creates counters at zero.
    pub fn new() -> Self {
        Self::default()
    }

    /// Bytes forwarded to connectors, including the preface each time it was sent.
    pub fn up_bytes(&self) -> u64 {
        self.up_bytes.load(Ordering::Relaxed)
    }

    /// Bytes forwarded to the client.
    pub fn down_bytes(&self) -> u64 {
        self.down_bytes.load(Ordering::Relaxed)
    }

    /// Returns true once a byte from a connector has been forwarded: from then on no second choice is tried.
    pub fn answered(&self) -> bool {
        self.down_bytes() > 0
    }

    /// When data was last forwarded. **Units**: milliseconds of `CLOCK_BOOTTIME`, zero for never.
    pub fn active_at_ms(&self) -> u64 {
        self.active_at_ms.load(Ordering::Relaxed)
    }

    /// Takes the totals of a session that did not pass through this broker.
    pub fn report(&self, up_bytes: u64, down_bytes: u64) {
        self.up_bytes.store(up_bytes, Ordering::Relaxed);
        self.down_bytes.store(down_bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_up(&self, len: u64) {
        self.up_bytes.fetch_add(len, Ordering::Relaxed);
        self.touch();
    }

    fn add_down(&self, len: u64) {
        self.down_bytes.fetch_add(len, Ordering::Relaxed);
        self.touch();
    }

    fn touch(&self) {
        self.active_at_ms.store(boot_ms(), Ordering::Relaxed);
    }
}

/// One flow to relay.
pub struct Flow {
    /// The client's hop, from which the ClientHello was read.
    pub client: TcpStream,
    /// The connector's hop, whose own ClientHello has been read and dropped.
    pub connector: TcpStream,
    /// Everything read from the client so far, to be forwarded first.
    pub preface: Bytes,
    /// While it is closed, the flow is held.
    pub gate: Arc<dyn Gate>,
    /// Updated while the flow runs.
    pub counters: Arc<Counters>,
    /// Cancel it to end the flow with resets on both sides.
    pub cut: CancellationToken,
    /// Notify it to have both hops probed; the flow ends if one is dead.
    pub doubt: Arc<Notify>,
    /// Notify it to end the flow and get both hops back. What is in flight then may be lost.
    pub release: Arc<Notify>,
    /// Timeout for the connector's first byte. `None`: no timeout.
    pub answer_within: Option<Duration>,
    /// The client counts as gone after it has sent nothing for this long.
    pub client_quiet_max: Option<Duration>,
}

/// How a flow ended.
#[derive(Debug)]
pub struct Closed {
    /// The reason.
    pub why: Why,
    /// The failure, if the reason is one.
    pub error: Option<io::Error>,
    /// The final value of [`Counters::up_bytes`].
    pub up_bytes: u64,
    /// The final value of [`Counters::down_bytes`].
    pub down_bytes: u64,
    /// The client had closed its side before.
    pub client_ended: bool,
    /// The client's hop, if it can be given to another connector with the same preface: this one failed before any of
    /// its bytes was forwarded, and the client sent nothing beyond the preface.
    pub client: Option<TcpStream>,
    /// The hops of the client and the connector, after [`Flow::release`].
    pub released: Option<Box<[TcpStream; 2]>>,
}

/// Why a flow ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// Both sides ended it.
    Ended,
    /// The client's connection failed or was reset.
    ClientFailed,
    /// The connector's connection failed or was reset, or ended without an answer.
    ConnectorFailed,
    /// The connector's first byte took too long.
    NoAnswer,
    /// The flow was cut.
    Cut,
}

impl Why {
    /// The name for records and metric labels.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ended => "ended",
            Self::ClientFailed => "client_failed",
            Self::ConnectorFailed => "connector_failed",
            Self::NoAnswer => "no_answer",
            Self::Cut => "cut",
        }
    }
}

/// Relays flows, which share its pipes. Cheap to clone.
#[derive(Clone)]
pub struct Relay {
    pool: Arc<pipe::Pool>,
    up: ::metrics::Counter,
    down: ::metrics::Counter,
}

impl Relay {
    /// Creates a relay that borrows at most `pipes_max` pipes at once; zero copies everything. Create the metrics
    /// recorder first.
    pub fn new(pipes_max: usize) -> Self {
        metrics::describe();
        Self { pool: pipe::Pool::new(pipes_max), up: metrics::bytes("up"), down: metrics::bytes("down") }
    }

    /// The current number of pipes.
    pub fn pipes(&self) -> Pipes {
        self.pool.pipes()
    }

    /// Moves bytes until both sides have ended, one has failed, or the flow is cut.
    ///
    /// **Cancel safety**: dropping the future closes both sockets, without a reset; cancel [`Flow::cut`] instead.
    pub async fn run(&self, flow: Flow) -> Closed {
        let Flow { client, connector, preface, gate, counters, cut, doubt, release, answer_within, client_quiet_max } =
            flow;
        let _counted = Counted::new(metrics::FLOWS);
        let (pool, client_spoke, client_ended) = (&self.pool, AtomicBool::new(false), AtomicBool::new(false));
        let shared = Shared { pool, gate: &*gate, counters: &counters, client_spoke, client_ended };
        let mut is_released = false;
        let (why, error) = {
            let ends = [&client, &connector];
            let up = Direction::up(ends, preface, &shared, &self.up);
            let down = Direction::down(ends, &shared, &self.down);
            let watchers = async {
                tokio::select! {
                    biased;
                    () = release.notified() => {
                        is_released = true;
                        (Why::Ended, None)
                    }
                    () = no_answer(answer_within, &shared) => (Why::NoAnswer, None),
                    () = quiet(&client, client_quiet_max) => (Why::ClientFailed, Some(io::Error::from(io::ErrorKind::TimedOut))),
                    side = silent([(&client, Side::Client), (&connector, Side::Connector)], &doubt) => {
                        let why = if side == Side::Client { Why::ClientFailed } else { Why::ConnectorFailed };
                        (why, Some(io::ErrorKind::TimedOut.into()))
                    }
                }
            };
            tokio::select! {
                biased;
                () = cut.cancelled() => (Why::Cut, None),
                ended = stitch(up, down) => match ended {
                    Ok(()) => (Why::Ended, None),
                    Err(Fault { side: Side::Client, error }) => (Why::ClientFailed, Some(error)),
                    Err(Fault { side: Side::Connector, error }) => (Why::ConnectorFailed, Some(error)),
                },
                ended = seldom(watchers) => ended,
            }
        };
        let spoke = shared.client_spoke.load(Ordering::Relaxed) || counters.answered();
        let again = matches!(why, Why::ConnectorFailed | Why::NoAnswer) && !spoke;
        if why != Why::Ended {
            reset(&connector);
            if !again {
                reset(&client);
            }
        }
        metrics::closed(why);
        let (up_bytes, down_bytes) = (counters.up_bytes(), counters.down_bytes());
        let client_ended = shared.client_ended.load(Ordering::Relaxed);
        let (client, released) =
            if is_released { (None, Some([client, connector].into())) } else { (again.then_some(client), None) };
        Closed { why, error, up_bytes, down_bytes, client_ended, client, released }
    }
}

/// Sets the options of every hop: keepalive 30/10/3 s, no delay. No `TCP_USER_TIMEOUT`: it would also end connections
/// whose reader has paused.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL).with_retries(KEEPALIVE_PROBES);
    let socket = SockRef::from(stream);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_nodelay(true)
}

/// Turns the socket's close into a reset, which discards unsent data. If that fails, the socket is closed normally.
pub fn reset(stream: &TcpStream) {
    if let Err(error) = stream.set_zero_linger() {
        tracing::debug!(%error, "cannot reset the connection; closing it normally");
    }
}

/// Runs both directions; once one has ended, a failure of its silent source still ends the flow.
async fn stitch(up: Direction<'_>, down: Direction<'_>) -> Result<(), Fault> {
    let (client, connector) = (up.from, down.from);
    let (mut up, mut down) = (pin!(up.run()), pin!(down.run()));
    tokio::select! {
        ended = &mut up => {
            ended?;
            tokio::select! {
                ended = &mut down => ended,
                fault = broken(client, Side::Client) => Err(fault),
            }
        }
        ended = &mut down => {
            ended?;
            tokio::select! {
                ended = &mut up => ended,
                fault = broken(connector, Side::Connector) => Err(fault),
            }
        }
    }
}

/// Returns when nothing has come from a side for `max`.
async fn quiet(stream: &TcpStream, max: Option<Duration>) {
    while let Some((max, quiet)) = max.and_then(|max| Some((max, quiet_for(stream.as_raw_fd())?))) {
        let Some(left) = max.checked_sub(quiet) else { return };
        tokio::time::sleep(left).await;
    }
    std::future::pending().await
}

/// Returns when a side fails a probe, or has died with data on its way. Keepalive notices a dead side only if there is none.
async fn silent(sides: [(&TcpStream, Side); 2], doubt: &Notify) -> Side {
    loop {
        if tokio::time::timeout(SILENCE_CHECK, doubt.notified()).await.is_ok() {
            let probes = sides.map(|(stream, side)| {
                Box::pin(async move { is_unreachable(stream.as_raw_fd()).await.then_some(side).ok_or(()) })
            });
            if let Ok((side, _)) = futures::future::select_ok(probes).await {
                return side;
            }
        }
        let is_dead = |stream: &TcpStream| {
            let fd = stream.as_raw_fd();
            unsent_bytes(fd).is_ok_and(|bytes| bytes > 0) && since_last_ack(fd).is_ok_and(|age| age > SILENCE_MAX)
        };
        if let Some((_, side)) = sides.iter().find(|(stream, _)| is_dead(stream)) {
            return *side;
        }
    }
}

/// Returns when the connector's first byte is overdue. A closed gate is not the connector's fault.
async fn no_answer(within: Option<Duration>, shared: &Shared<'_>) {
    let Some(within) = within else { return std::future::pending().await };
    loop {
        tokio::time::sleep(within).await;
        if shared.counters.answered() {
            return std::future::pending().await;
        }
        if shared.gate.open() {
            return;
        }
    }
}
