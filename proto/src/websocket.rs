//! A TCP connection inside a WebSocket, for networks that inspect TLS.
//!
//! Each binary message is a piece of the stream, and an empty one is its end. A WebSocket that ends before that is a reset. At
//! both ends, the stream comes out of a socket on loopback, so everything else treats it like any other connection.
//!
//! **Invariant:** the outer TLS proves nothing and is not verified. What is inside has TLS of its own.
//!
//! **Source** RFC 6455.

use std::io;
use std::net::{Ipv4Addr, Shutdown};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use futures::{SinkExt as _, StreamExt as _};
use http_body_util::Empty;
use hyper::header::{CONNECTION, HOST, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use hyper::upgrade::OnUpgrade;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, Interest};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};
use tokio_util::sync::CancellationToken;

use crate::tls;

const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The sockets on loopback say nothing about the path, so each side keeps sending, and gives up when the other has stopped.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// After a socket on loopback has ended its stream, only a keepalive shows whether it is gone or still reads.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The listener of a broker that a WebSocket leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// Control streams and hops.
    Edge,
    /// Enrolments, renewals and logins.
    Web,
}

impl Listener {
    /// The listener that a request's path asks for.
    pub fn at(path: &str) -> Option<Self> {
        [Self::Edge, Self::Web].into_iter().find(|listener| listener.path() == path)
    }

    fn path(self) -> &'static str {
        match self {
            Self::Edge => "/tunnel/edge",
            Self::Web => "/tunnel/web",
        }
    }
}

/// The response that accepts a request for a WebSocket; none if it is another request.
pub fn acceptance<B: Default>(request: &HeaderMap) -> Option<Response<B>> {
    request.get(UPGRADE).filter(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))?;
    let challenge = [request.get(SEC_WEBSOCKET_KEY)?.as_bytes(), b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat();
    let accept = STANDARD.encode(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &challenge));
    let response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS).header(CONNECTION, "Upgrade");
    response.header(UPGRADE, "websocket").header(SEC_WEBSOCKET_ACCEPT, accept).body(B::default()).ok()
}

/// Returns the connection inside, once the [`acceptance`] has been sent. `held` is dropped when the WebSocket has ended.
pub async fn accept(upgrade: OnUpgrade, held: impl Send + 'static) -> io::Result<TcpStream> {
    unwrap(TokioIo::new(upgrade.await.map_err(io::Error::other)?), Role::Server, held).await
}

/// Turns a connection to the web listener at `host:port` into one to `listener`.
pub(crate) async fn open(stream: TcpStream, web: &str, listener: Listener) -> io::Result<TcpStream> {
    let mut config = tls::unverified_client().map_err(io::Error::other)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let stream = TlsConnector::from(Arc::new(config)).connect(tls::server_name_of(web)?, stream).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // Ends when `sender` is dropped, unless the connection has been upgraded.
    crate::spawn(connection.with_upgrades());
    let request = Request::get(listener.path())
        .header(HOST, web)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_VERSION, "13")
        .header(SEC_WEBSOCKET_KEY, STANDARD.encode(rand::random::<[u8; 16]>()))
        .body(Empty::<Bytes>::new());
    let response = sender.send_request(request.map_err(io::Error::other)?).await.map_err(io::Error::other)?;
    if matches!(response.status(), StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT) {
        let why = "a web server or proxy answers, but cannot reach the broker: check that the broker is running";
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, why));
    }
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        let status = response.status().as_u16();
        return Err(io::Error::other(format!(
            "refused with {status}: the proxy and the broker must permit WebSockets"
        )));
    }
    unwrap(TokioIo::new(hyper::upgrade::on(response).await.map_err(io::Error::other)?), Role::Client, ()).await
}

async fn unwrap(
    upgraded: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    role: Role,
    held: impl Send + 'static,
) -> io::Result<TcpStream> {
    let config = WebSocketConfig::default()
        .read_buffer_size(4 * 1024)
        .write_buffer_size(0)
        .max_frame_size(Some(MESSAGE_BYTES_MAX))
        .max_message_size(Some(MESSAGE_BYTES_MAX));
    let socket = WebSocketStream::from_raw_socket(upgraded, role, Some(config)).await;
    let (outer, inner) = socket_pair().await?;
    SockRef::from(&inner).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
    crate::spawn(async move {
        let _held = held;
        if let Err(error) = pump(socket, &inner).await {
            tracing::debug!(%error, "a connection in a WebSocket was reset");
            // Fails only if it has been reset already.
            let _ = inner.set_zero_linger();
        }
    });
    Ok(outer)
}

async fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let outer = TcpStream::connect(listener.local_addr()?).await?;
    loop {
        // Another program may have been quicker.
        let (inner, from) = listener.accept().await?;
        if from == outer.local_addr()? {
            return outer.set_nodelay(true).and(inner.set_nodelay(true)).map(|()| (outer, inner));
        }
    }
}

/// Moves bytes until both directions have ended.
async fn pump(socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>, inner: &TcpStream) -> io::Result<()> {
    let (mut sink, mut messages) = socket.split();
    let (sent_end, got_end) = (CancellationToken::new(), CancellationToken::new());
    let sending = async {
        loop {
            let message = tokio::select! {
                piece = read(inner), if !sent_end.is_cancelled() => Message::Binary(piece?),
                () = got_end.cancelled(), if sent_end.is_cancelled() => break,
                () = sleep(PING_INTERVAL) => Message::Ping(Bytes::new()),
            };
            if message.is_binary() && message.is_empty() {
                sent_end.cancel();
            }
            sink.send(message).await.map_err(io::Error::other)?;
        }
        // Closing with unread bytes would reset the connection, so the other side's answer is awaited.
        let _ = sink.close().await;
        std::future::pending().await
    };
    let receiving = async {
        while let Ok(Some(Ok(message))) = timeout(SILENCE_MAX, messages.next()).await {
            match message {
                Message::Binary(piece) if piece.is_empty() => {
                    SockRef::from(inner).shutdown(Shutdown::Write)?;
                    got_end.cancel();
                }
                Message::Binary(piece) => write(inner, &piece).await?,
                _ => {}
            }
        }
        let is_complete = sent_end.is_cancelled() && got_end.is_cancelled();
        if is_complete { Ok(()) } else { Err(io::ErrorKind::ConnectionReset.into()) }
    };
    tokio::select! {
        ended = sending => ended,
        ended = receiving => ended,
        _ = inner.ready(Interest::ERROR) => Err(io::ErrorKind::ConnectionReset.into()),
    }
}

/// Returns nothing at the end. Holds no buffer while it waits.
async fn read(stream: &TcpStream) -> io::Result<Bytes> {
    loop {
        stream.readable().await?;
        let mut piece = BytesMut::with_capacity(MESSAGE_BYTES_MAX);
        match stream.try_read_buf(&mut piece) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => return read.map(|_| piece.freeze()),
        }
    }
}

async fn write(stream: &TcpStream, mut rest: &[u8]) -> io::Result<()> {
    while !rest.is_empty() {
        stream.writable().await?;
        match stream.try_write(rest) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            written => rest = &rest[written?..],
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Both ends of a connection inside a WebSocket.
    async fn ends() -> (TcpStream, TcpStream) {
        let ((near, far), (sender, mut accepted)) = (tokio::io::duplex(1_024), tokio::sync::mpsc::channel(1));
        let service = hyper::service::service_fn(move |mut request: Request<hyper::body::Incoming>| {
            sender.try_send(hyper::upgrade::on(&mut request)).unwrap();
            std::future::ready(Ok::<_, Infallible>(acceptance::<Empty<Bytes>>(request.headers()).unwrap()))
        });
        tokio::spawn(
            hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(far), service).with_upgrades(),
        );
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(near)).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        let request =
            Request::get("/").header(UPGRADE, "websocket").header(SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ==");
        let response = sender.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap();
        assert_eq!(response.headers()[SEC_WEBSOCKET_ACCEPT], "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
        let near = unwrap(TokioIo::new(hyper::upgrade::on(response).await.unwrap()), Role::Client, ()).await.unwrap();
        (near, accept(accepted.recv().await.unwrap(), ()).await.unwrap())
    }

    #[tokio::test]
    async fn each_direction_ends_by_itself_with_all_its_bytes() {
        let (mut near, mut far) = ends().await;
        let (sent, mut received) = (vec![7; 500_000], Vec::new());
        for _ in 0..2 {
            let writing = async { near.write_all(&sent).await.and(near.shutdown().await) };
            tokio::try_join!(writing, far.read_to_end(&mut received)).unwrap();
            assert!(std::mem::take(&mut received) == sent);
            std::mem::swap(&mut near, &mut far);
        }
    }

    #[tokio::test]
    async fn a_silent_peer_is_reset_and_gives_its_place_back() {
        let ((near, far), (held, released)) = (tokio::io::duplex(1_024), tokio::sync::oneshot::channel::<()>());
        let mut inside = unwrap(far, Role::Server, held).await.unwrap();
        assert_eq!(inside.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert!(released.await.is_err());
        drop(near);
    }

    #[tokio::test]
    async fn a_reset_stays_a_reset() {
        let (near, mut far) = ends().await;
        near.set_zero_linger().unwrap();
        drop(near);
        assert_eq!(far.read(&mut [0]).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    }
}
