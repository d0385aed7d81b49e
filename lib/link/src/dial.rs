//! Opens TCP connections, with the keepalives that every leg uses.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use selvedge_proto::control::Broker;
use selvedge_proto::frame::SessionCode;
use selvedge_proto::outbound::{Target, Way, race};
use selvedge_proto::websocket::Listener;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time limit for a TCP connection to a broker.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of addresses to try for one application.
pub const ADDRESSES_MAX: usize = 8;

const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Where to dial instead of a broker's advertised edge address.
///
/// **Shape**: keys are the edge's `host:port`, a node ID, or a broker's name; values are `host:port`.
pub type Via = BTreeMap<String, String>;

/// Opens a TCP connection to a broker's edge, on a way that is known to lead there.
pub async fn broker(via: &Via, broker: &Broker, way: &Way) -> io::Result<TcpStream> {
    let (stream, _) = way.open(target(via, broker)).await?;
    prepare(&stream)?;
    Ok(stream)
}

/// Where a broker's edge is. With an override, no other address is tried.
pub fn target<'a>(via: &'a Via, broker: &'a Broker) -> Target<'a> {
    let address = edge_address(via, broker);
    let behind = (address == broker.edge && !broker.web.is_empty()).then_some((&*broker.web, Listener::Edge));
    Target { address, behind, within: CONNECT_TIMEOUT }
}

/// Opens a TCP connection to an application, at the first of its addresses that accepts.
pub async fn application(addresses: &[SocketAddr], within: Duration) -> io::Result<TcpStream> {
    let connecting = async {
        match addresses {
            [only] => TcpStream::connect(*only).await,
            _ => Box::pin(race::connect_to_any(addresses)).await,
        }
    };
    let stream = timeout(within, connecting)
        .await
        .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "connection to the application timed out"))??;
    prepare(&stream)?;
    Ok(stream)
}

/// What to report if [`application`] has failed.
pub fn application_code(error: &io::Error) -> SessionCode {
    match error.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::ConnectionReset => SessionCode::AppRefused,
        io::ErrorKind::TimedOut => SessionCode::AppTimeout,
        _ => SessionCode::AppUnreachable,
    }
}

/// Sets no-delay and keepalives (after 30 s, every 10 s, 3 probes). There is no limit on unacknowledged data: it would
/// mistake a paused program, or a broker that holds a session, for a dead one.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    let counted = socket.set_tcp_keepalive(&keepalive.clone().with_retries(KEEPALIVE_PROBES));
    // Windows before version 1703 has a fixed number of probes.
    counted.or_else(|_| socket.set_tcp_keepalive(&keepalive))
}

/// Makes closing the socket reset the connection.
pub fn reset_on_close(stream: &TcpStream) {
    // Fails only if the socket is already gone.
    let _ = stream.set_zero_linger();
}

/// Undoes [`reset_on_close`].
pub fn close_in_order(stream: &TcpStream) {
    // Fails only if the socket is already gone.
    let _ = SockRef::from(stream).set_linger(None);
}

fn edge_address<'a>(via: &'a Via, broker: &'a Broker) -> &'a str {
    via.get(&broker.edge)
        .or_else(|| via.get(&broker.node.to_string()))
        .or_else(|| via.get(&broker.name))
        .unwrap_or(&broker.edge)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::silent;

    #[tokio::test]
    async fn an_application_is_reached_at_its_next_address_if_the_first_is_dead() {
        let app = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        // Bound without listening, so that no other test gets the port.
        let unused = tokio::net::TcpSocket::new_v4().unwrap();
        unused.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let closed = unused.local_addr().unwrap();
        let (_silent, silent) = silent();
        let addresses = [silent, closed, app.local_addr().unwrap()];
        let stream = application(&addresses, Duration::from_secs(10)).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[2]);
        let refused = application(&[closed], Duration::from_secs(10)).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_attempt_starts_after_a_failure_or_a_delay_and_earlier_ones_continue() {
        async fn attempt((after_ms, outcome): (u64, Result<u8, u8>)) -> Result<u8, u8> {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            outcome
        }
        for (attempts, outcome, took_ms) in [
            ([(200, Ok(1)), (10, Ok(2))], Ok(1), 200),
            ([(20, Err(1)), (10, Ok(2))], Ok(2), 30),
            ([(900, Ok(1)), (10, Ok(2))], Ok(2), 260),
            ([(900, Ok(1)), (10, Err(2))], Ok(1), 900),
            ([(900, Err(1)), (10, Err(2))], Err(vec![2, 1]), 900),
        ] {
            let begun = tokio::time::Instant::now();
            assert_eq!(race::first(Vec::from(attempts.map(attempt))).await, outcome);
            assert!(begun.elapsed().as_millis().abs_diff(took_ms) < 5, "{attempts:?}");
        }
    }

    #[test]
    fn a_broker_is_dialled_at_its_override() {
        let broker = Broker { node: 7, name: "oslo".into(), edge: "h:1".into(), ..Broker::default() };
        let via = |key: &str| Via::from([(key.to_owned(), "p:9".to_owned())]);
        for key in ["h:1", "7", "oslo"] {
            assert_eq!(edge_address(&via(key), &broker), "p:9", "{key}");
        }
        assert_eq!(edge_address(&via("h:2"), &broker), "h:1");
    }
}
