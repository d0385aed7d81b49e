//! Finds a way out of a network: directly, through an HTTP proxy, or as a WebSocket where TLS is inspected.
//!
//! **Invariant:** every way carries the same bytes, so whom the caller's TLS trusts does not depend on it.

mod bridge;
pub mod mark;
mod proxy;
pub mod race;
mod system;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures::FutureExt as _;
use futures::future::{Either, select};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use bridge::Bridge;
pub use proxy::{Proxy, VARIABLES};
pub use system::{ProxyLookup, use_system_proxy};

use crate::cause::describe;
use crate::congestion;
use crate::websocket::{self, Listener};

/// How long a direct attempt has before the proxy is tried as well.
const HEAD_START: Duration = Duration::from_millis(500);
/// A way through a proxy, or in a WebSocket, needs more round trips, and gets this many times as long.
const DETOUR_FACTOR: u32 = 3;
/// How long [`proxy_for`] repeats its answer, and for how many addresses.
const KNOWN_FOR: Duration = Duration::from_secs(60);
const KNOWN_MAX: usize = 1_024;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How a connection leaves the network. The default is directly.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Way {
    /// The proxy that opens it.
    pub proxy: Option<Proxy>,
    /// Its bytes travel in a WebSocket to the broker's web listener.
    pub websocket: bool,
    /// The address of the proxy or target that answered last time. It is tried first, if the name still has it.
    pub preferred: Option<IpAddr>,
}

/// Where to connect to.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// `host:port`.
    pub address: &'a str,
    /// `host:port` of a web listener that leads there too, and to which of its broker's listeners.
    pub behind: Option<(&'a str, Listener)>,
    /// Time limit for a direct connection.
    pub within: Duration,
}

/// A connection whose handshake has succeeded.
pub struct Connected<T> {
    /// What the handshake returned.
    pub stream: T,
    /// How it leaves the network.
    pub way: Way,
    /// The first machine on that way: the proxy, or the target.
    pub next: SocketAddr,
}

/// Why there is no connection.
#[derive(Debug)]
pub enum Failure {
    /// Nothing was reached.
    Connect(io::Error),
    /// Something was reached, but the handshake failed.
    Handshake(io::Error),
}

/// Describes two failed attempts, and keeps the error of the second for callers that inspect it.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct BothFailed {
    text: String,
    source: io::Error,
}

impl Way {
    /// Returns true if it needs neither a proxy nor a WebSocket.
    pub fn is_direct(&self) -> bool {
        self.proxy.is_none() && !self.websocket
    }

    /// Opens a connection. Also returns the first machine on the way.
    pub async fn open(&self, target: Target<'_>) -> io::Result<(TcpStream, SocketAddr)> {
        let behind = target.behind.filter(|_| self.websocket);
        let open = async {
            let address = behind.map_or(target.address, |(web, _)| web);
            let stream = match &self.proxy {
                Some(proxy) => proxy.connect(address, self.preferred).await?,
                None => Box::pin(race::connect(address, self.preferred)).await?,
            };
            stream.set_nodelay(true)?;
            congestion::request_bbr_unless_near(&stream);
            let next = stream.peer_addr()?;
            match behind {
                Some((web, listener)) => Ok((Box::pin(websocket::open(stream, web, listener)).await?, next)),
                None => Ok((stream, next)),
            }
        };
        let within = if self.is_direct() { target.within } else { target.within * DETOUR_FACTOR };
        timeout(within, open).await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the connection timed out"))?
    }

    /// Opens a connection and completes a handshake on it.
    pub async fn attempt<T, F: Future<Output = io::Result<T>>>(
        &self,
        target: Target<'_>,
        handshake: &impl Fn(TcpStream) -> F,
    ) -> Result<Connected<T>, Failure> {
        let (stream, next) = self.open(target).await.map_err(Failure::Connect)?;
        let stream = handshake(stream).await.map_err(|error| {
            if error.kind() == io::ErrorKind::TimedOut {
                // A path that loses large packets would otherwise win every race.
                race::demote(next);
            }
            Failure::Handshake(error)
        })?;
        Ok(Connected { stream, way: Self { preferred: Some(next.ip()), ..self.clone() }, next })
    }
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.proxy, self.websocket) {
            (None, false) => f.write_str("directly"),
            (None, true) => f.write_str("in a WebSocket"),
            (Some(proxy), false) => write!(f, "through {proxy}"),
            (Some(proxy), true) => write!(f, "in a WebSocket through {proxy}"),
        }
    }
}

impl Failure {
    /// The cause.
    pub fn into_error(self) -> io::Error {
        let (Self::Connect(error) | Self::Handshake(error)) = self;
        error
    }

    /// Returns true if what answered may be something that inspects TLS.
    fn may_be_inspection(&self) -> bool {
        matches!(self, Self::Handshake(error) if error.kind() != io::ErrorKind::TimedOut)
    }
}

/// Tries each way until `handshake` succeeds. That may run several times at once, and must change nothing at the target.
pub async fn connect<T, F: Future<Output = io::Result<T>>>(
    target: Target<'_>,
    handshake: &impl Fn(TcpStream) -> F,
) -> Result<Connected<T>, Failure> {
    let (direct, wrapped) = (Way::default(), Way { websocket: true, ..Way::default() });
    let without_proxy = async {
        let failure = match direct.attempt(target, handshake).await {
            Err(failure) if failure.may_be_inspection() && target.behind.is_some() => failure,
            outcome => return outcome,
        };
        Box::pin(wrapped.attempt(target, handshake)).await.map_err(|second| match second {
            // The first failure is only about the certificate of a web server whose broker is down.
            Failure::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused => Failure::Connect(error),
            _ => failure,
        })
    };
    if Proxy::of(target.address).is_none() && system::SETTINGS.get().is_none() {
        return without_proxy.await;
    }
    let with_proxy = Box::pin(async {
        let Some(proxy) = Proxy::find(target.address).boxed().await else { return Err(None) };
        let outcome = through(&proxy, target, handshake).await;
        outcome.map_err(|failure| Some((proxy, failure)))
    });
    let mut without_proxy = pin!(without_proxy);
    let (directly, proxied) = match timeout(HEAD_START, &mut without_proxy).await {
        Ok(Ok(connected)) => return Ok(connected),
        Ok(Err(failure)) => (failure, with_proxy.await),
        Err(_) => match select(without_proxy, with_proxy).await {
            Either::Left((Ok(connected), _)) | Either::Right((Ok(connected), _)) => return Ok(connected),
            Either::Left((Err(failure), with_proxy)) => (failure, with_proxy.await),
            Either::Right((Err(proxied), without_proxy)) => match without_proxy.await {
                Ok(connected) => return Ok(connected),
                Err(failure) => (failure, Err(proxied)),
            },
        },
    };
    proxied.map_err(|proxied| {
        let Some((proxy, proxied)) = proxied else { return directly };
        let directly = directly.into_error();
        let both = |kind, source: io::Error| {
            let text = format!("directly: {}; through {proxy}: {}", describe(&directly), describe(&source));
            io::Error::new(kind, BothFailed { text, source })
        };
        match proxied {
            Failure::Connect(error) => Failure::Connect(both(directly.kind(), error)),
            Failure::Handshake(error) => Failure::Handshake(both(error.kind(), error)),
        }
    })
}

/// Opens a connection to `host:port`, directly or through the proxy.
pub async fn tcp(address: &str, within: Duration) -> io::Result<Connected<TcpStream>> {
    let target = Target { address, behind: None, within };
    connect(target, &|stream| std::future::ready(Ok(stream))).await.map_err(Failure::into_error)
}

/// The proxy that an HTTP client needs for `host:port`; none if it gets there directly, or the environment names none.
pub async fn proxy_for(address: &str) -> io::Result<Option<Proxy>> {
    static KNOWN: Mutex<BTreeMap<String, (Option<Proxy>, Instant)>> = Mutex::new(BTreeMap::new());
    if Proxy::of(address).is_none() {
        return Ok(None);
    }
    if let Some((proxy, _)) = KNOWN.lock().get(address).filter(|(_, at)| at.elapsed() < KNOWN_FOR) {
        return Ok(proxy.clone());
    }
    let proxy = tcp(address, PROBE_TIMEOUT).await?.way.proxy;
    let mut known = KNOWN.lock();
    if known.len() >= KNOWN_MAX {
        known.clear();
    }
    known.insert(address.to_owned(), (proxy.clone(), Instant::now()));
    Ok(proxy)
}

async fn through<T, F: Future<Output = io::Result<T>>>(
    proxy: &Proxy,
    target: Target<'_>,
    handshake: &impl Fn(TcpStream) -> F,
) -> Result<Connected<T>, Failure> {
    let [plain, wrapped] =
        [false, true].map(|websocket| Way { proxy: Some(proxy.clone()), websocket, preferred: None });
    let first = match plain.attempt(target, handshake).await {
        Err(failure) if target.behind.is_some() => failure.into_error(),
        outcome => return outcome,
    };
    wrapped.attempt(target, handshake).await.map_err(|failure| match failure {
        Failure::Connect(error) if error.to_string() != first.to_string() => {
            let text = format!("{}; in a WebSocket: {}", describe(&first), describe(&error));
            Failure::Connect(io::Error::new(error.kind(), BothFailed { text, source: error }))
        }
        failure => failure,
    })
}
