//! Applications that speak HTTP/2, as gRPC uses it.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Body as _, Bytes, Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::header::{HeaderMap, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use selvedge_e2e::{DEADLINE, wait};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_stream::wrappers::ReceiverStream;

use crate::portal::visitor::read_until;
use crate::portal::{APP, Front};

type Piece = Result<Frame<Bytes>, &'static str>;
type Piped = StreamBody<ReceiverStream<Piece>>;
type Seen = Arc<Mutex<Vec<String>>>;

fn pipe() -> (mpsc::Sender<Piece>, Piped) {
    let (sender, receiver) = mpsc::channel(4);
    (sender, StreamBody::new(ReceiverStream::new(receiver)))
}

/// Starts a server for HTTP/1.1 and HTTP/2 that notes what it sees, and returns its port.
fn serve(runtime: &Runtime, tls: Option<TlsAcceptor>, seen: Seen) -> u16 {
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let port = listener.local_addr().expect("bound").port();
    runtime.spawn(async move {
        while let Ok((stream, from)) = listener.accept().await {
            let (peer, seen) = (from.port(), seen.clone());
            let tls = tls.clone();
            tokio::spawn(async move {
                let Some(tls) = tls else { return connection(stream, peer, seen).await };
                if let Ok(stream) = tls.accept(stream).await {
                    connection(stream, peer, seen).await;
                }
            });
        }
    });
    port
}

async fn connection(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, peer: u16, seen: Seen) {
    let service = service_fn(move |request| respond(request, peer, seen.clone()));
    let builder = auto::Builder::new(TokioExecutor::new());
    let _ = builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await;
}

async fn respond(
    request: Request<Incoming>,
    peer: u16,
    seen: Seen,
) -> Result<Response<http_body_util::combinators::BoxBody<Bytes, &'static str>>, &'static str> {
    let note = move |text: String| seen.lock().expect("not poisoned").push(text);
    let (head, mut body) = request.into_parts();
    note(format!("{} {} {:?} {:?}", head.method, head.uri, head.version, head.headers));
    let response = Response::builder().header("peer", peer);
    let nothing = http_body_util::Empty::new().map_err(|never: Infallible| match never {}).boxed();
    let response = match head.uri.path() {
        "/reset" => return Err("the stream is reset"),
        "/socket" => response.status(101).header("connection", "upgrade").header("upgrade", "websocket").body(nothing),
        "/echo" => {
            let (sender, echo) = pipe();
            tokio::spawn(async move {
                while let Some(frame) = body.frame().await {
                    let Ok(mut frame) = frame else { return note("cancelled".to_owned()) };
                    // A request can end with an empty frame. Its echo would not end the response, and h2 takes more
                    // than 100 such frames on a connection for a flood.
                    if frame.data_ref().is_some_and(Bytes::is_empty) {
                        continue;
                    }
                    if let Some(trailers) = frame.trailers_mut() {
                        note(format!("trailers {trailers:?}"));
                        for name in ["grpc-status", "set-cookie", "x-selvedge-identity"] {
                            trailers.insert(name, HeaderValue::from_static("0"));
                        }
                    }
                    let _ = sender.send(Ok(frame)).await;
                }
            });
            response.body(echo.boxed())
        }
        _ => response.header("grpc-status", "12").body(nothing),
    };
    Ok(response.expect("a response"))
}

/// A program with a token and one HTTP/2 connection to the portal.
struct Caller {
    sender: SendRequest<Piped>,
    token: String,
}

impl Caller {
    async fn connect(front: &Front, token: &str) -> Self {
        let mut roots = rustls::RootCertStore::empty();
        let own = CertificateDer::from_pem_file(front.shop.deployment.path("public.crt")).expect("a certificate");
        roots.add(own).expect("an authority");
        let mut config = rustls::ClientConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let socket = tokio::net::TcpStream::connect(front.listen).await.expect("a connection");
        let stream = TlsConnector::from(Arc::new(config)).connect(APP.try_into().expect("a name"), socket).await;
        let shaken = handshake(TokioExecutor::new(), TokioIo::new(stream.expect("TLS"))).await;
        let (sender, connection) = shaken.expect("HTTP/2");
        tokio::spawn(connection);
        Self { sender, token: token.to_owned() }
    }

    /// Begins a call, whose request stays open.
    async fn call(&self, path: &str) -> (mpsc::Sender<Piece>, Response<Incoming>) {
        let (sender, body) = pipe();
        let request = Request::post(format!("https://{APP}{path}")).header("te", "trailers");
        let request = request.header("authorization", format!("Bearer {}", self.token)).body(body);
        let response = timeout(DEADLINE, self.sender.clone().send_request(request.expect("a request"))).await;
        (sender, response.expect("in time").expect("a response"))
    }
}

async fn next(response: &mut Response<Incoming>) -> Option<hyper::Result<Frame<Bytes>>> {
    timeout(DEADLINE, response.frame()).await.expect("in time")
}

async fn assert_echoes((sender, response): &mut (mpsc::Sender<Piece>, Response<Incoming>)) {
    sender.send(Ok(Frame::data("ping".into()))).await.expect("it is open");
    assert_eq!(next(response).await.expect("more").expect("a frame").into_data().expect("data"), "ping");
}

const SETTINGS: &str = "http2: true\ntoken_life_s: 3600\nidentity_headers: {directories: [people], user: X-User}\n";

#[test]
#[ignore = "interop"]
fn calls_stream_both_ways_with_trailers_on_one_connection_for_each_caller() {
    let front = Front::open();
    let (runtime, seen) = (Runtime::new().expect("a runtime"), Seen::default());
    let count = |text: &str| seen.lock().expect("not poisoned").iter().filter(|line| line.contains(text)).count();
    let mut ann = front.ann();
    front.present("app", serve(&runtime, None, seen.clone()), SETTINGS);
    let [token, second] = [(); 2].map(|()| front.token_of(&mut ann, APP));
    let (caller, other) =
        runtime.block_on(async { (Caller::connect(&front, &token).await, Caller::connect(&front, &second).await) });

    let (mut call, mut cancelled) =
        runtime.block_on(async { tokio::join!(caller.call("/echo"), caller.call("/echo")) });
    let mut others = runtime.block_on(other.call("/echo"));
    let peer = call.1.headers()["peer"].clone();
    assert!(cancelled.1.headers()["peer"] == peer && others.1.headers()["peer"] != peer);
    assert_eq!(count(&format!("POST http://{APP}:{}/echo HTTP/2.0", front.listen.port())), 3);
    assert_eq!([r#""te": "trailers""#, r#""x-user": "ann@"#, r#""host""#].map(count), [3, 3, 0]);
    runtime.block_on(async {
        assert_echoes(&mut call).await;
        assert_echoes(&mut cancelled).await;
        cancelled.0.send(Err("cancelled")).await.expect("it is open");
        assert_echoes(&mut call).await;
        let mut trailers = HeaderMap::new();
        for (name, value) in [("sum", "1"), ("x_user", "forged"), ("x-selvedge-identity", "forged"), ("copy", &token)] {
            trailers.insert(name, value.try_into().expect("text"));
        }
        call.0.send(Ok(Frame::trailers(trailers))).await.expect("it is open");
        let trailers = next(&mut call.1).await.expect("more").expect("a frame").into_trailers().expect("trailers");
        assert!(trailers.len() == 2 && trailers["sum"] == "1" && trailers["grpc-status"] == "0", "{trailers:?}");

        let (_open, only_trailers) = caller.call("/missing").await;
        assert!(only_trailers.body().is_end_stream() && only_trailers.headers()["grpc-status"] == "12");
        assert_eq!(caller.call("/reset").await.1.status(), 502);
        assert_eq!(caller.call("/echo").await.1.headers()["peer"], peer);
    });
    wait("the cancellation", || count("cancelled") > 0);
    assert_eq!([r#"trailers {"sum": "1"}"#, "/reset", "svp_"].map(count), [1, 1, 0]);
    assert_eq!(ann.fetch(ann.request(reqwest::Method::POST, &front.url(APP, "/reset"))).status, 502);
    assert_eq!(count("/reset"), 2, "a request without a body was repeated");

    let mut call = runtime.block_on(caller.call("/echo"));
    front.shop.deployment.ok(&["portal", "token", "revoke", &token]);
    runtime.block_on(async {
        assert!(matches!(next(&mut call.1).await, Some(Err(_))), "the stream does not break off");
        assert_eq!(caller.call("/echo").await.1.status(), 401);
        assert_echoes(&mut others).await;
    });

    // With TLS the protocol is negotiated, and a WebSocket still gets HTTP/1.1.
    let [certificate, key] = front.certificate("app", "factory.test");
    let identity = selvedge_proto::tls::Identity::load_files(&certificate, &key).expect("a certificate");
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(identity.certified_key()));
    let mut config = rustls::ServerConfig::builder_with_provider(selvedge_proto::tls::provider().clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let pin = selvedge_proto::identity::sha256(&identity.chain()[0]).map(|byte| format!("{byte:02x}")).concat();
    let port = serve(&runtime, Some(Arc::new(config).into()), seen.clone());
    front.present("app", port, &format!("{SETTINGS}certificate_sha256: ['{pin}']\n"));
    wait("HTTP/2 with TLS", || ann.get(&front.url(APP, "/")).status == 200 && count("GET https://") > 0);
    let mut socket =
        ann.raw(&front, "GET /socket HTTP/1.1\r\nHOST\r\nCOOKIE\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n");
    assert!(read_until(&mut socket, "\r\n\r\n").starts_with("HTTP/1.1 101 "));

    // A connection that is open does not outlive its pin.
    front.present("app", port, &format!("{SETTINGS}certificate_sha256: ['{}']\n", "0".repeat(64)));
    wait("the refusal", || ann.get(&front.url(APP, "/")).text.contains(&pin));
}

#[test]
#[ignore = "interop"]
fn a_stream_outlasts_every_limit_on_idle_connections() {
    let front = Front::open();
    let (runtime, mut ann) = (Runtime::new().expect("a runtime"), front.ann());
    front.present("app", serve(&runtime, None, Seen::default()), SETTINGS);
    let token = front.token_of(&mut ann, APP);
    runtime.block_on(async {
        let mut call = Caller::connect(&front, &token).await.call("/echo").await;
        let silence = timeout(Duration::from_secs(90), call.1.frame()).await;
        assert!(silence.is_err(), "the stream has ended: {silence:?}");
        assert_echoes(&mut call).await;
    });
}

#[test]
#[ignore = "interop"]
fn a_connection_that_was_full_is_used_again() {
    let front = Front::open();
    let runtime = Runtime::new().expect("a runtime");
    let mut ann = front.ann();
    let port = serve(&runtime, None, Seen::default());
    front.present("app", port, SETTINGS);
    let token = front.token_of(&mut ann, APP);
    runtime.block_on(async {
        let caller = Caller::connect(&front, &token).await;
        let mut calls = VecDeque::new();
        let mut peers = BTreeSet::new();
        // More concurrent calls than one connection carries.
        for _ in 0..200 {
            let call = caller.call("/echo").await;
            peers.insert(call.1.headers()["peer"].as_bytes().to_vec());
            calls.push_back(call);
            if calls.len() > 70 {
                let (request, mut response) = calls.pop_front().expect("a call");
                drop(request);
                while let Some(frame) = next(&mut response).await {
                    frame.expect("the call ends in order");
                }
            }
        }
        assert_eq!(peers.len(), 2);
    });
}
