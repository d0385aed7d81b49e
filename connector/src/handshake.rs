//! The beginning of a session on a hop: TLS, unless the hop is a spare, and then `Start` and `Started`.

use std::time::Duration;

use selvedge_link::hop_socket::HopSocket;
use selvedge_proto::frame::{FRAME_VERSION, Frame, RESUMABLE, SessionCode, Started, read_frame, write_frame};
use selvedge_proto::identity::SpiffeId;
use selvedge_proto::tls;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::Role;
use super::session::Request;

/// From the answer to the `Dial` to the end of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// A hop after its handshake. Boxed, because it is moved through many futures.
pub(super) type Secured = Box<TlsStream<HopSocket>>;

pub(super) enum Hop {
    New(TcpStream),
    Spare(Secured),
}

/// Completes the end-to-end handshake, and answers the client's frame with `Started`.
pub(super) async fn accept(
    role: &Role,
    request: &Request,
    hop: Hop,
    is_expected: impl FnOnce(&Frame) -> bool,
) -> Result<Secured, SessionCode> {
    let unstarted = &role.spares.unstarted;
    let id = request.session as u64;
    let is_first_leg = request.leg.as_ref().is_some_and(|leg| !leg.resumes);
    let barred = if is_first_leg { unstarted.note(&request.presenter, id) } else { CancellationToken::new() };
    let (mut hop, frame) = barred
        .run_until_cancelled(Box::pin(first_frame(role, request, hop)))
        .await
        .ok_or(SessionCode::HopTimeout)??;
    if !is_expected(&frame) {
        return fail(hop, SessionCode::StartMismatch).await;
    }
    if is_first_leg && !unstarted.start(&request.presenter, id) {
        return fail(hop, SessionCode::HopTimeout).await;
    }
    if request.on_spare && !role.spares.claim(&request.presenter, request.hop) {
        return fail(hop, SessionCode::NoSpare).await;
    }
    let version = if let Frame::Start(start) = frame { FRAME_VERSION.min(start.version) } else { FRAME_VERSION };
    let started =
        Started { version, session: request.session, features: if request.leg.is_some() { RESUMABLE } else { 0 } };
    let is_written = write_frame(&mut hop, &Frame::Started(started)).await.is_ok();
    // A session that counts as started must be there when its client resumes it.
    if is_written || is_first_leg { Ok(hop) } else { Err(SessionCode::PeerGone) }
}

async fn first_frame(role: &Role, request: &Request, hop: Hop) -> Result<(Secured, Frame), SessionCode> {
    let mut hop = match hop {
        Hop::New(hop) => {
            Box::pin(secure(role, HopSocket::new(hop, request.client_hello.clone()), &request.presenter)).await?
        }
        Hop::Spare(hop) => hop,
    };
    let code = match timeout(START_TIMEOUT, read_frame(&mut hop)).await {
        Ok(Ok(frame @ (Frame::Start(_) | Frame::Resume { .. }))) => return Ok((hop, frame)),
        Ok(Ok(_)) => SessionCode::ProtocolError,
        Ok(Err(error)) => {
            debug!(%error, "cannot read `Start`");
            SessionCode::ProtocolError
        }
        Err(_) => SessionCode::HopTimeout,
    };
    fail(hop, code).await
}

/// Completes TLS with this caller and no other.
pub(super) async fn secure(role: &Role, hop: HopSocket, presenter: &SpiffeId) -> Result<Secured, SessionCode> {
    let acceptor = role.acceptor().map_err(|error| {
        tracing::warn!(%error, "cannot use this connector's certificate");
        SessionCode::Internal
    })?;
    let accepting =
        acceptor.accept_with(hop, |tls| tls.set_buffer_limit(Some(selvedge_link::resume::TLS_BUFFER_BYTES)));
    let hop =
        timeout(HANDSHAKE_TIMEOUT, accepting).await.map_err(|_| SessionCode::HandshakeFailed)?.map_err(|error| {
            debug!(%error, "end-to-end handshake failed");
            SessionCode::HandshakeFailed
        })?;
    let hop = Box::new(hop);
    let peer = tls::peer_of(hop.get_ref().1).map_err(|_| SessionCode::HandshakeFailed)?;
    if peer.id != *presenter {
        return fail(hop, SessionCode::WrongPeer).await;
    }
    Ok(hop)
}

/// Sends `code` to the client if it is still connected, and returns it as the error.
async fn fail<T>(mut hop: Secured, code: SessionCode) -> Result<T, SessionCode> {
    use tokio::io::AsyncWriteExt as _;
    let tell = async {
        write_frame(&mut hop, &Frame::Failed { code }).await.ok()?;
        hop.shutdown().await.ok()
    };
    // Best effort: the broker gets the code in any case.
    let _ = timeout(Duration::from_secs(1), tell).await;
    Err(code)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use selvedge_link::clock;
    use selvedge_link::testing::Cluster;
    use selvedge_proto::control::{Broker, Dial};
    use selvedge_proto::frame::{Start, Transport};
    use selvedge_proto::hello::Ticket;
    use selvedge_proto::identity::Kind;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::tests::connector_of;

    const CALLER: &str = "1-7";

    /// Connects as `device` to a connector that expects `CALLER` for port 80, and sends a `Start` if there is a port.
    async fn outcome(device: &str, port: Option<u16>) -> Result<(), SessionCode> {
        let (cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
        let role = connector_of(&cluster, dir.path(), "allow = ['127.0.0.0/8']");
        let identity = |id| cluster.identity(Kind::Client, id, clock::unix_ms() + 86_400_000);
        let dial = Dial {
            session: 9_u128.to_be_bytes().to_vec(),
            ticket: Ticket::random().as_bytes().to_vec(),
            broker: Some(Broker::default()),
            host: "crm.internal".to_owned(),
            port: 80,
            presenter: identity(CALLER).peer().unwrap().id.to_string(),
            ..Dial::default()
        };
        let request = Request::parse(dial).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let far = Hop::New(listener.accept().await.unwrap().0);
        let client = async {
            let anchors = Arc::new(cluster.anchors.clone());
            let config = tls::hop_client(&identity(device), &anchors, Vec::new(), None, &tls::system_time()).unwrap();
            let connecting = TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), near);
            let mut hop = connecting.await.unwrap();
            if let Some(port) = port {
                let (host, transport) = ("crm.internal".to_owned(), Transport::Tcp);
                let start = Start { version: FRAME_VERSION, session: 9, transport, host, port, features: 0 };
                write_frame(&mut hop, &Frame::Start(start)).await.unwrap();
            }
            hop
        };
        let is_expected = |frame: &Frame| matches!(frame, Frame::Start(start) if request.agrees_with(start));
        tokio::join!(accept(&role, &request, far, is_expected), client).0.map(drop)
    }

    #[tokio::test]
    async fn a_session_starts_only_for_the_caller_and_the_target_that_the_broker_allowed() {
        assert_eq!(outcome(CALLER, Some(80)).await, Ok(()));
        assert_eq!(outcome("1-8", Some(80)).await, Err(SessionCode::WrongPeer));
        assert_eq!(outcome(CALLER, Some(22)).await, Err(SessionCode::StartMismatch));
    }

    #[tokio::test]
    async fn a_late_start_is_a_timeout() {
        assert_eq!(outcome(CALLER, None).await, Err(SessionCode::HopTimeout));
    }
}
