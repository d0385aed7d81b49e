//! The simple front ends: a local port for one application, and stdin and stdout.

use std::io::{self, IsTerminal as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::copy::{self, BUFFER_BYTES, Counts, Ended, Limits};
use selvedge_link::worker::on_worker;
use selvedge_link::{dial, metrics};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::{Client, Error, Tunnel, tunnel};
use crate::{os, platform};

/// Concurrent connections per front end; further ones are reset.
pub const CONNECTIONS_MAX: usize = 4_096;
/// How long `nc` waits for more input after the application has closed its side.
pub const INPUT_WAIT: Duration = Duration::from_secs(2);

pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// What a front end reports to its caller.
#[derive(Debug)]
pub enum Report {
    /// Listening on this address.
    Listening(SocketAddr),
    /// Private names work in every program.
    Up,
    /// The machine is on a trusted network, so private names are left to that network's name servers.
    Direct,
    /// No broker has answered yet, for this reason.
    Waiting(String),
    /// Programs may not find private names, for this reason.
    Trouble(String),
    /// Internet traffic goes through an exit, as this text says.
    Exit(String),
    /// Browsers can load their proxy settings from this URL.
    ProxySettings(String),
    /// The system uses the proxy for private names.
    SystemProxy,
    /// The user has to sign in, on the page with this URL.
    SignIn(String),
    /// No new connections are accepted; this many are still open.
    Closing(usize),
    /// A session broke off.
    Ended {
        /// The requested `host:port`.
        target: String,
        /// Why, as far as it is known and policy discloses it.
        reason: String,
    },
    /// A connection could not be served.
    Failed {
        /// The requested `host:port`.
        target: String,
        /// The reason.
        error: Error,
    },
}

/// Listens on a loopback address and opens a session with `host:port` for each connection. After `shutdown`, accepts no
/// more of them, and returns when the open ones have ended.
pub async fn connect(
    client: &Client,
    host: &str,
    port: u16,
    listen: Listen,
    shutdown: CancellationToken,
    report: impl Fn(Report) + Send + Sync + 'static,
) -> Result<(), Error> {
    let listener = listen.bind(TcpListener::bind, TcpListener::local_addr, &report).await?;
    let shared = Arc::new((client.clone(), host.to_owned(), report));
    let reporting = shared.clone();
    let serve = move |stream: TcpStream, place| {
        let shared = shared.clone();
        selvedge_proto::spawn(async move {
            let (client, host, report) = &*shared;
            match open_accepted(client, &stream, host, port).await {
                Ok(tunnel) => carry(client, stream, tunnel, format!("{host}:{port}"), report).await,
                Err(error) => {
                    dial::reset_on_close(&stream);
                    report(Report::Failed { target: format!("{host}:{port}"), error });
                }
            }
            drop(place);
        });
    };
    on_worker(async move { accept(listener, &shutdown, &reporting.2, serve).await }).await;
    Ok(())
}

/// Connects stdin and stdout to one session, until both have ended or `hangup` is cancelled: ssh hangs up on its
/// ProxyCommand when it has finished. Once the application has closed its side, a terminal counts as ended, and other input
/// that pauses for `INPUT_WAIT` resets the session.
///
/// Reading stdin cannot be interrupted: exit the process afterwards, shutting down the runtime is not enough.
pub async fn nc(client: &Client, host: &str, port: u16, hangup: CancellationToken) -> Result<(), Error> {
    let program = os::parent_program();
    let tunnel = tokio::select! {
        opened = client.open_for(program.as_deref(), host, port) => opened?,
        () = hangup.cancelled() => return Ok(()),
    };
    let session = tunnel.session();
    let ((mut reader, mut writer), mut is_sent) = (tokio::io::split(tunnel), false);
    let (has_closed, is_typed) = (CancellationToken::new(), io::stdin().is_terminal());
    let sending = async {
        let (mut input, mut chunk) = (tokio::io::stdin(), vec![0; BUFFER_BYTES]);
        loop {
            let idle = async {
                has_closed.cancelled().await;
                sleep(if is_typed { Duration::ZERO } else { INPUT_WAIT }).await;
            };
            match tokio::select! { biased; read = input.read(&mut chunk) => read?, () = idle => return Ok(()) } {
                0 => break,
                count => writer.write_all(&chunk[..count]).await?,
            }
            writer.flush().await?;
        }
        is_sent = true;
        writer.shutdown().await
    };
    let receiving = async {
        let mut output = tokio::io::stdout();
        tokio::io::copy(&mut reader, &mut output).await?;
        has_closed.cancel();
        output.flush().await
    };
    let both = async { tokio::try_join!(sending, receiving).map(drop) };
    let outcome = hangup.run_until_cancelled(both).await.unwrap_or(Ok(()));
    let tunnel = reader.unsplit(writer);
    if is_sent || is_typed || hangup.is_cancelled() {
        tunnel.close().await;
    } else {
        drop(tunnel);
    }
    match outcome {
        Err(error) if tunnel::is_broken(&error) => {
            debug!(%error, "session aborted");
            Err(Error::Ended { host: host.to_owned(), reason: client.ending(session).await })
        }
        // Whoever read the output has finished.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        outcome => Ok(outcome?),
    }
}

/// Opens the session for a connection to a forwarded port.
pub(super) async fn open_accepted(client: &Client, stream: &TcpStream, host: &str, port: u16) -> Result<Tunnel, Error> {
    client.check_overload()?;
    let program = program_of(stream).await;
    client.open_accepted(program.as_deref(), stream, host, port).await
}

/// Name of the program that opened a local connection.
pub(super) async fn program_of(stream: &TcpStream) -> Option<String> {
    platform::program_at(stream.peer_addr().ok()?, stream.local_addr().ok()?).await
}

/// Where to listen: on loopback, which only processes on this machine can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listen {
    /// The address.
    pub address: SocketAddr,
    /// Also on the same port of `::1`, which programs try first for `localhost`.
    pub is_localhost: bool,
}

impl Listen {
    /// Binds the sockets, and reports the first.
    pub(super) async fn bind<S, F: Future<Output = io::Result<S>>>(
        self,
        bind: impl Fn(SocketAddr) -> F,
        address_of: fn(&S) -> io::Result<SocketAddr>,
        report: &impl Fn(Report),
    ) -> Result<Vec<S>, Error> {
        if !self.address.ip().is_loopback() {
            return Err(Error::NotLoopback(self.address));
        }
        let first = bind(self.address).await.map_err(|source| Error::Listen { address: self.address, source })?;
        let address = address_of(&first)?;
        let v6 = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, address.port()));
        let second = if self.is_localhost { Some(bind(v6).await) } else { None };
        report(Report::Listening(address));
        // Any other error means that this machine has no IPv6.
        if matches!(&second, Some(Err(error)) if error.kind() == io::ErrorKind::AddrInUse) {
            report(Report::Trouble(format!("another program listens on {v6}, and may get connections to `localhost`")));
        }
        Ok(std::iter::once(first).chain(second.and_then(Result::ok)).collect())
    }
}

/// Passes each connection to `serve`, with a permit that counts it, until `shutdown`; then waits until all permits are
/// back.
pub(super) async fn accept(
    listeners: Vec<TcpListener>,
    shutdown: &CancellationToken,
    report: &impl Fn(Report),
    mut serve: impl FnMut(TcpStream, OwnedSemaphorePermit),
) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let stream = tokio::select! {
            () = shutdown.cancelled() => break,
            (accepted, ..) = futures::future::select_all(listeners.iter().map(|listener| Box::pin(listener.accept()))) => match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // Most likely out of file descriptors; open connections will free some.
                    debug!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            },
        };
        let Ok(place) = places.clone().try_acquire_owned() else {
            ::metrics::counter!(metrics::FRONT_REFUSED, "reason" => "full").increment(1);
            dial::reset_on_close(&stream);
            continue;
        };
        // Fails only if the connection is gone, which its first read reports.
        let _ = dial::prepare(&stream);
        serve(stream, place);
    }
    drop(listeners);
    let open = CONNECTIONS_MAX - places.available_permits();
    if open > 0 {
        report(Report::Closing(open));
        // Fails only if the semaphore is closed, which nobody does.
        let _ = places.acquire_many(CONNECTIONS_MAX as u32).await;
    }
}

/// The report about a session that was aborted. None if the program had closed it first: PostgreSQL, for one, answers the
/// end of TLS with a reset.
pub(crate) fn ending(target: String, reason: String, from_program: &copy::Direction) -> Option<Report> {
    let is_harmless = from_program.has_ended() && reason.starts_with(selvedge_proto::frame::APP_RESET_TEXT);
    (!is_harmless).then_some(Report::Ended { target, reason })
}

/// Moves bytes between a local connection and a session with `target`. If one side fails, the other is reset.
pub(super) async fn carry(
    client: &Client,
    mut stream: TcpStream,
    mut tunnel: Tunnel,
    target: String,
    report: &(impl Fn(Report) + Sync),
) {
    let counts = Counts::default();
    let mut directions = Default::default();
    let ended = copy::pump_with(&mut directions, &mut stream, &mut tunnel, &counts, Limits::default()).await;
    if matches!(ended, Ended::Clean) {
        return;
    }
    debug!(%ended, "session aborted");
    dial::reset_on_close(&stream);
    drop(stream);
    if matches!(ended, Ended::Second(_)) && !tunnel.is_direct() {
        let session = tunnel.session();
        drop(tunnel);
        ending(target, client.ending(session).await, &directions[0]).into_iter().for_each(report);
    }
}
