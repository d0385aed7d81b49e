//! The life of a connector, gateway, agent or portal as a system service: health port, reload, drain and readiness.

pub mod config;
mod health;
mod joined;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use selvedge_proto::cause;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub use joined::{Replaced, while_joined};

use crate::metrics::{self, Limits};
use crate::os::service_manager;

/// How often a draining service counts what is still open.
const DRAIN_POLL: Duration = Duration::from_millis(100);
/// Pause between attempts to open a health port that is not available yet.
const LISTEN_RETRY: Duration = Duration::from_secs(1);

/// What differs between the kinds of service.
pub trait Role: Send + Sync + 'static {
    /// For messages: `connector`.
    const NAME: &str;
    /// The metrics for the limits of the health port.
    const LIMITS: Limits = metrics::LIMITS;
    /// Shortest drain, even if nothing is open.
    const DRAIN_MIN: Duration = Duration::ZERO;
    /// How long systemd is kept waiting for the service to be ready. It would kill one that takes more than 90 s, although
    /// a restart does not bring back a broker, and interrupts what does work.
    const START_WAIT: Duration = Duration::from_secs(60);

    /// [`Self::START_WAIT`], unless that depends on the state.
    fn start_wait(&self) -> Duration {
        Self::START_WAIT
    }

    /// Returns true if this address may read `/metrics`, besides those of this machine.
    fn shows_metrics_to(&self, _: IpAddr) -> bool {
        false
    }

    /// Why the service is not ready; `None` if it is.
    fn trouble(&self) -> Option<String>;

    /// Reads the configuration file again, and returns the changed settings that need a restart. May block.
    ///
    /// **Errors**: why the file cannot be used; nothing has changed then.
    fn reload(&self, file: &Path) -> Result<Vec<&'static str>, String>;

    /// Called when the drain begins; returns how long it may take.
    fn begin_drain(&self) -> Duration;

    /// Number of sessions or connections that a drain waits for.
    fn open(&self) -> usize;
}

/// Tells a running service to reload its configuration or to end.
#[derive(Clone, Debug, Default)]
pub struct Signals {
    /// Notify this to read the configuration file again.
    pub reload: Arc<Notify>,
    /// Cancel this to end once nothing is open, or `drain_ms` is over.
    pub drain: CancellationToken,
    /// Cancel this to end at once.
    pub stop: CancellationToken,
    /// Cancel this before `drain` if another process follows at once, and can take a [`Handover`].
    pub restart: CancellationToken,
}

/// What a service passes to its next process.
#[derive(Default)]
pub struct Handover {
    /// In a format of the role's own.
    pub state: Vec<u8>,
    /// Their order is kept.
    pub sockets: Vec<socket2::Socket>,
}

/// What a service gets from its process.
pub struct Service {
    /// The configuration file.
    pub file: PathBuf,
    /// What the process is told from outside.
    pub signals: Signals,
    /// Renders the process's metrics for Prometheus.
    pub metrics: fn() -> String,
}

/// The health port cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("`health`: cannot listen on `{address}`: {}", cause::describe(.source))]
pub struct ListenError {
    address: SocketAddr,
    source: io::Error,
}

/// The health port of a service.
pub enum HealthPort {
    /// The configuration has none.
    None,
    /// From [`listen`].
    Open(TcpListener),
    /// Opened as soon as that is possible, for a service that must run even if its address is taken or does not exist yet.
    WhenPossible(SocketAddr),
}

/// Opens the health port, if the configuration has one. To be done before the machine is changed, because it can fail.
pub async fn listen(address: Option<SocketAddr>) -> Result<HealthPort, ListenError> {
    let Some(address) = address else { return Ok(HealthPort::None) };
    TcpListener::bind(address).await.map(HealthPort::Open).map_err(|source| ListenError { address, source })
}

async fn listen_when_possible(address: SocketAddr) -> TcpListener {
    let mut has_warned = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(source) if !has_warned => warn!("{}; retrying", ListenError { address, source }),
            Err(_) => {}
        }
        has_warned = true;
        sleep(LISTEN_RETRY).await;
    }
}

impl Service {
    /// Serves the health port and follows the signals, until the role should end. What is still open then is the caller's to
    /// cut.
    pub async fn run<R: Role>(&self, role: &Arc<R>, health: HealthPort) {
        let (watched, drain) = (role.clone(), self.signals.drain.clone());
        let trouble = move || if drain.is_cancelled() { Some("draining".to_owned()) } else { watched.trouble() };
        let serve_health = async {
            let listener = match health {
                HealthPort::None => std::future::pending().await,
                HealthPort::Open(listener) => listener,
                HealthPort::WhenPossible(address) => listen_when_possible(address).await,
            };
            let role = role.clone();
            health::serve(listener, trouble.clone(), R::LIMITS, self.metrics, |from| role.shows_metrics_to(from)).await;
        };
        tokio::select! {
            () = serve_health => {}
            () = service_manager::report(&trouble, role.start_wait()) => {}
            () = self.follow_reloads(role) => {}
            () = self.drained(&**role) => {}
            () = self.signals.stop.cancelled() => info!(open = role.open(), "stopping now: closing open sessions"),
        }
    }

    async fn follow_reloads<R: Role>(&self, role: &Arc<R>) {
        loop {
            self.signals.reload.notified().await;
            let (role, file) = (role.clone(), self.file.clone());
            let reloaded = spawn_blocking(move || role.reload(&file)).await;
            let reloaded = reloaded.unwrap_or_else(|error| Err(error.to_string()));
            let outcome = if reloaded.is_ok() { "done" } else { "failed" };
            ::metrics::counter!(metrics::RELOADS, "outcome" => outcome).increment(1);
            match reloaded {
                Ok(fixed) => {
                    if !fixed.is_empty() {
                        let settings = fixed.join(", ");
                        warn!(settings, "these settings change only when the {} is restarted", R::NAME);
                    }
                    info!("configuration reloaded");
                }
                Err(error) => warn!(%error, "configuration not reloaded: keeping the previous configuration"),
            }
        }
    }

    /// Waits for the drain, then until nothing is open or the time is over.
    async fn drained<R: Role>(&self, role: &R) {
        self.signals.drain.cancelled().await;
        service_manager::stopping();
        let within = role.begin_drain();
        info!(open = role.open(), timeout_s = within.as_secs_f64(), "draining");
        let emptied = async {
            sleep(R::DRAIN_MIN).await;
            while role.open() > 0 {
                sleep(DRAIN_POLL).await;
            }
        };
        if timeout(within, emptied).await.is_err() && role.open() > 0 {
            info!(open = role.open(), "drain timed out (`drain_ms`): closing open sessions");
        }
    }
}
