//! A local UDP port for one application.

use std::time::Duration;

use selvedge_proto::frame::Transport;
use selvedge_session::udp::carry;
use tokio::net::UdpSocket;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::{Client, Error, Report};

/// Pause between a failed session and the next attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Listens on a loopback address and forwards packets to `host:port` in one session. The session opens with the first
/// packet and, after it has ended, again with the next one. Runs until `shutdown`.
pub async fn connect_udp(
    client: &Client,
    host: &str,
    port: u16,
    listen: crate::Listen,
    shutdown: CancellationToken,
    report: impl Fn(Report) + Send + Sync + 'static,
) -> Result<(), Error> {
    let sockets = listen.bind(UdpSocket::bind, UdpSocket::local_addr, &report).await?;
    let sessions = async |socket: &UdpSocket| {
        loop {
            if let Err(error) = socket.peek_from(&mut [0]).await {
                debug!(%error, "cannot read from the local port");
            }
            match client.open(host, port, Transport::Udp).await {
                Ok(tunnel) => {
                    let session = tunnel.session();
                    if let Err(error) = carry(socket, tunnel).await {
                        debug!(%error, "session aborted");
                        let reason = client.ending(session).await;
                        report(Report::Ended { target: format!("{host}:{port}"), reason });
                        sleep(RETRY_PAUSE).await;
                    }
                }
                Err(error) => {
                    report(Report::Failed { target: format!("{host}:{port}"), error });
                    sleep(RETRY_PAUSE).await;
                    forget(socket);
                }
            }
        }
    };
    tokio::select! {
        () = shutdown.cancelled() => {}
        _ = futures::future::join_all(sockets.iter().map(sessions)) => {}
    }
    Ok(())
}

/// Discards the queued packets: their destination could not be reached.
fn forget(socket: &UdpSocket) {
    // On Windows, a packet that does not fit is an error.
    let mut packet = vec![0; usize::from(u16::MAX)];
    while socket.try_recv_from(&mut packet).is_ok() {}
}
