//! Ports on the command's localhost: those of `--forward`, and in a namespace, those of the machine's own services.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::dial;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet, spawn_blocking};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::Access;
use crate::front::{ACCEPT_PAUSE, CONNECTIONS_MAX, carry, open_accepted};
use crate::{Error, Report, Tunnel, os};

/// How often to look for new services on the machine's localhost.
const MIRROR_INTERVAL: Duration = Duration::from_millis(500);

/// A local port that leads to an application.
#[derive(Clone, Debug)]
pub(crate) struct Forward {
    pub(crate) local: Local,
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// Which local port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Local {
    Port(u16),
    /// A free port, which the command finds in this variable.
    Variable(String),
}

impl FromStr for Local {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_name = text.starts_with(|c: char| !c.is_ascii_digit())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        match text.parse() {
            Ok(port @ 1..) => Ok(Self::Port(port)),
            _ if is_name => Ok(Self::Variable(text.to_owned())),
            _ => Err(format!("`{text}` is neither a port from 1 to 65535 nor the name of a variable")),
        }
    }
}

/// Serves a forwarded port until the command has ended. Returns the variable to set, if any.
pub(super) async fn forward(
    access: &Arc<Access>,
    forward: &Forward,
    is_isolated: bool,
) -> Result<Option<(String, String)>, Error> {
    let wanted = if let Local::Port(port) = forward.local { port } else { 0 };
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, wanted));
    let first = access.launcher.listen(address).await.map_err(|source| Error::Listen { address, source })?;
    let port = first.local_addr()?.port();
    let address = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
    let second = match access.launcher.listen(address).await {
        // Programs try this address first for `localhost`, and would reach something else.
        Err(source) if source.kind() == ErrorKind::AddrInUse => return Err(Error::Listen { address, source }),
        // Any other error means that this machine has no IPv6.
        second => second.ok(),
    };
    for listener in std::iter::once(first).chain(second) {
        let forward = forward.clone();
        accept(access, listener, move |access, stream, sent| {
            serve_forwarded(access, forward.clone(), is_isolated, stream, sent)
        });
    }
    Ok(match &forward.local {
        Local::Variable(name) => Some((name.clone(), port.to_string())),
        Local::Port(_) => None,
    })
}

async fn serve_forwarded(
    access: Arc<Access>,
    Forward { host, port, .. }: Forward,
    is_isolated: bool,
    stream: TcpStream,
    sent: CancellationToken,
) {
    let (Ok(from), Ok(to)) = (stream.peer_addr(), stream.local_addr()) else { return };
    if !is_isolated && !access.launcher.is_from_command(from, to).await {
        dial::reset_on_close(&stream);
        let problem = format!(
            "refused a connection to port {}: it did not come from the command or its child processes",
            to.port()
        );
        return access.report(Report::Trouble(problem));
    }
    let target = format!("{host}:{port}");
    match open_accepted(&access.client, &stream, &host, port).await {
        Ok(tunnel) => {
            carry(&access.client, stream, tunnel.telling(sent), target, &|report| access.report(report)).await;
        }
        Err(error) => {
            dial::reset_on_close(&stream);
            access.report(Report::Failed { target, error });
        }
    }
}

/// Listens in the namespace wherever the machine listens on localhost, and follows changes in one of `tasks`.
pub(super) async fn mirror_localhost(access: &Arc<Access>, tasks: &mut JoinSet<()>) {
    let mut mirrors = BTreeMap::new();
    update_mirrors(access, &mut mirrors).await;
    let access = access.clone();
    tasks.spawn(async move {
        while access.ended.run_until_cancelled(sleep(MIRROR_INTERVAL)).await.is_some() {
            update_mirrors(&access, &mut mirrors).await;
        }
    });
}

/// A port that is taken in the namespace has no task, and stays the command's.
async fn update_mirrors(access: &Arc<Access>, mirrors: &mut BTreeMap<SocketAddr, Option<AbortHandle>>) {
    let Ok(wanted) = spawn_blocking(os::localhost_services).await else { return };
    for (_, task) in mirrors.extract_if(.., |address, _| !wanted.contains(address)) {
        task.inspect(AbortHandle::abort);
    }
    for address in wanted {
        if let std::collections::btree_map::Entry::Vacant(entry) = mirrors.entry(address) {
            let listener = access.launcher.listen(address).await;
            entry.insert(listener.ok().map(|listener| accept(access, listener, serve_mirrored)));
        }
    }
}

async fn serve_mirrored(access: Arc<Access>, stream: TcpStream, sent: CancellationToken) {
    let Ok(mut to) = stream.local_addr() else { return };
    if !to.ip().is_loopback() {
        // The namespace's own address means nothing outside.
        to.set_ip(if to.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    match TcpStream::connect(to).await {
        Ok(service) => {
            carry(&access.client, stream, Tunnel::direct(service).telling(sent), to.to_string(), &drop).await
        }
        Err(_) => dial::reset_on_close(&stream),
    }
}

/// Passes each connection to `serve` until the command has ended. `serve` cancels its token once the application has
/// all that the command sent.
pub(super) fn accept<F: Future<Output = ()> + Send + 'static>(
    access: &Arc<Access>,
    listener: TcpListener,
    serve: impl Fn(Arc<Access>, TcpStream, CancellationToken) -> F + Send + 'static,
) -> AbortHandle {
    let (connections, access) = (&access.connections, access.clone());
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accepting = async move {
        loop {
            let accepted = tokio::select! {
                // The command may have connected, sent and ended before its connection is accepted.
                biased;
                accepted = listener.accept() => accepted,
                () = access.ended.cancelled() => return,
            };
            let (stream, from) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    debug!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let (Ok(place), Ok(to)) = (places.clone().try_acquire_owned(), stream.local_addr()) else {
                ::metrics::counter!(selvedge_link::metrics::FRONT_REFUSED, "reason" => "full").increment(1);
                dial::reset_on_close(&stream);
                continue;
            };
            // Fails only if the connection is gone, which its first read reports.
            let _ = stream.set_nodelay(true);
            let (own, sent) = (access.clone(), CancellationToken::new());
            let serving = serve(access.clone(), stream, sent.clone());
            access.connections.spawn(async move {
                tokio::select! {
                    () = own.cut_due(from, to, &sent) => {}
                    () = serving => {}
                }
                drop(place);
            });
        }
    };
    connections.spawn(accepting).abort_handle()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_port_is_a_number_or_a_variable() {
        assert_eq!("5432".parse(), Ok(Local::Port(5432)));
        assert_eq!("PG_PORT2".parse(), Ok(Local::Variable("PG_PORT2".to_owned())));
        for text in ["", "0", "65536", "2PORT", "localhost:80"] {
            assert!(text.parse::<Local>().is_err(), "{text}");
        }
    }
}
