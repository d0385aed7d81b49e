//! The HTTP half of the proxy: CONNECT (RFC 9110, section 9.3.6), plain requests with an absolute URI, and the PAC file.
//!
//! Invariants: an application is given only headers that are meant for it; a request that an application may have
//! received is never repeated; web pages cannot read the PAC file.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self as client, SendRequest};
use hyper::ext::ReasonPhrase;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::server::conn::http1 as server;
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use selvedge_link::hop_by_hop::strip;
use selvedge_proto::cause;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::front::{Report, carry};
use super::proxy::{REQUEST_TIMEOUT, open};
use super::{Client, Error, Tunnel, pac};
use crate::run::{Caller, NextProxy};

type Body = Either<Full<Bytes>, Incoming>;

/// A program's connection to the proxy.
struct Served<'a, R> {
    client: &'a Client,
    caller: Option<&'a Caller>,
    program: Option<&'a str>,
    report: &'a R,
    own: SocketAddr,
    /// The session of an accepted CONNECT, and the connection that it will be joined with.
    tunnel: Mutex<Option<(OnUpgrade, Tunnel, String)>>,
    /// The last application, whose connection the next request can use.
    kept: Mutex<Option<Kept>>,
}

struct Kept {
    target: (String, u16),
    /// None if the connection is direct.
    session: Option<u128>,
    /// Set if the connection leads to another proxy.
    next: Option<NextProxy>,
    sender: SendRequest<Incoming>,
}

/// Serves HTTP on a connection until it ends.
pub(super) async fn serve<R: Fn(Report) + Sync>(
    client: &Client,
    caller: Option<&Caller>,
    stream: TcpStream,
    program: Option<&str>,
    shutdown: &CancellationToken,
    report: &R,
) {
    let Ok(own) = stream.local_addr() else { return };
    let served = Served { client, caller, program, report, own, tunnel: Mutex::default(), kept: Mutex::default() };
    let connection = server::Builder::new()
        .auto_date_header(false)
        .preserve_header_case(true)
        .timer(TokioTimer::new())
        .header_read_timeout(REQUEST_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service_fn(|request| served.answer(request)))
        .with_upgrades();
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        debug!(%error, "proxy connection failed");
    }
    let accepted = served.tunnel.lock().take();
    if let Some((upgrade, tunnel, target)) = accepted {
        join(client, upgrade, tunnel, target, report).await;
    }
}

/// Answers one request, if it begins with `path`, which is that of the PAC file with a key. Returns false for any other.
pub(super) async fn serve_settings(client: &Client, stream: TcpStream, path: Option<&str>) -> bool {
    let (Some(path), Ok(own)) = (path, stream.local_addr()) else { return false };
    let served = Served {
        client,
        caller: None,
        program: None,
        report: &drop,
        own,
        tunnel: Mutex::default(),
        kept: Mutex::default(),
    };
    let answer = async |request: Request<Incoming>| {
        let asked = request.uri().path_and_query().and_then(|asked| asked.as_str().as_bytes().get(..path.len()));
        aws_lc_rs::constant_time::verify_slices_are_equal(asked.unwrap_or_default(), path.as_bytes())
            .map_err(|_| "no key")?;
        Ok::<_, &str>(served.local(&request).await)
    };
    let mut builder = server::Builder::new();
    builder.keep_alive(false).auto_date_header(false);
    let serving = builder.serve_connection(TokioIo::new(stream), service_fn(answer));
    matches!(tokio::time::timeout(REQUEST_TIMEOUT, serving).await, Ok(Ok(())))
}

/// Joins the connection of an accepted CONNECT with its session.
async fn join(
    client: &Client,
    upgrade: OnUpgrade,
    mut tunnel: Tunnel,
    target: String,
    report: &(impl Fn(Report) + Sync),
) {
    let Ok(Ok(parts)) = upgrade.await.map(|upgraded| upgraded.downcast::<TokioIo<TcpStream>>()) else { return };
    if tunnel.write_all(&parts.read_buf).await.is_ok() {
        carry(client, parts.io.into_inner(), tunnel, target, report).await;
    }
}

impl<R: Fn(Report) + Sync> Served<'_, R> {
    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Body>, hyper::Error> {
        if self.caller.is_some_and(|caller| !caller.is_authorized(request.headers())) {
            let mut response = refused(StatusCode::PROXY_AUTHENTICATION_REQUIRED, "this proxy is for one command only");
            let challenge = HeaderValue::from_static("Basic realm=\"selvedge run\"");
            response.headers_mut().insert(header::PROXY_AUTHENTICATE, challenge);
            return Ok(response);
        }
        if request.method() == Method::CONNECT {
            return Ok(self.connect(request).await);
        }
        match request.uri().scheme() {
            None => Ok(self.local(&request).await),
            Some(scheme) if *scheme == Scheme::HTTP => self.forward(request).await,
            Some(_) => Ok(refused(StatusCode::BAD_REQUEST, "only `http` URLs can be requested; use CONNECT")),
        }
    }

    async fn connect(&self, request: Request<Incoming>) -> Response<Body> {
        let Some((host, port)) = request.uri().authority().and_then(|target| Some((bare(target), target.port_u16()?)))
        else {
            return refused(StatusCode::BAD_REQUEST, "CONNECT needs a host and a port");
        };
        match open(self.client, self.caller, self.program, &host, port).await {
            Ok(tunnel) => {
                let target = format!("{host}:{port}");
                *self.tunnel.lock() = Some((hyper::upgrade::on(request), tunnel, target));
                let mut accepted = Response::new(Either::Left(Full::default()));
                accepted.extensions_mut().insert(ReasonPhrase::from_static(b"Connection established"));
                accepted
            }
            Err(error) => self.failed(&host, port, error),
        }
    }

    /// Answers a request for this port itself.
    async fn local(&self, request: &Request<Incoming>) -> Response<Body> {
        if !is_own_name(request.headers()) {
            // A web page whose name was made to resolve to this machine.
            return refused(StatusCode::FORBIDDEN, "the `Host` of this request is not a loopback address");
        }
        if request.uri().path() != pac::PATH {
            let text = format!(
                "this is a proxy: set it as your program's HTTP proxy, or use http://{}{}",
                self.own,
                pac::PATH
            );
            return refused(StatusCode::NOT_FOUND, &text);
        }
        let status = match self.client.zones().await {
            Ok(status) => status,
            Err(error) => return refused(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        };
        let Some(known) = status.known() else {
            return refused(
                StatusCode::SERVICE_UNAVAILABLE,
                "private DNS zones have not been received from a broker yet; try again",
            );
        };
        let file = match self.client.exit() {
            Some(_) => pac::with_exit(self.own, &crate::up::exit::direct_hosts(self.client)),
            None => pac::file(self.own, &known),
        };
        let mut response = Response::new(Either::Left(file.into()));
        let headers = [
            (header::CONTENT_TYPE, "application/x-ns-proxy-autoconfig"),
            (header::CACHE_CONTROL, "no-store"),
            // A web page could otherwise run the file as a script, and learn the names in it.
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        ];
        response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
        response
    }

    /// Passes a request on to an application.
    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Body>, hyper::Error> {
        let Some((target, mut request)) = rewritten(request) else {
            return Ok(refused(StatusCode::BAD_REQUEST, "the URL has no valid host"));
        };
        let (host, port) = &target;
        let kept = self.kept.lock().take().filter(|kept| kept.target == target);
        if let Some(mut kept) = kept
            && kept.sender.ready().await.is_ok()
        {
            match kept.sender.try_send_request(addressed(request, kept.next.as_ref())).await {
                Ok(response) => return Ok(self.keep(kept, response)),
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    // The application may have received it. Closing the connection lets the program decide.
                    None => return Err(error.into_error()),
                },
            }
        }
        let opened = match self.caller {
            Some(caller) => caller.open_http(self.program, host, *port).await,
            None => open(self.client, None, self.program, host, *port).await.map(|tunnel| (tunnel, None)),
        };
        let (tunnel, next) = match opened {
            Ok(opened) => opened,
            Err(error) => return Ok(self.failed(host, *port, error)),
        };
        let session = (!tunnel.is_direct()).then(|| tunnel.session());
        let (sender, connection) =
            client::Builder::new().preserve_header_case(true).handshake(TokioIo::new(tunnel)).await?;
        selvedge_proto::spawn(async move {
            match connection.without_shutdown().await {
                Ok(parts) => parts.io.into_inner().close().await,
                Err(error) => debug!(%error, "connection to an application failed"),
            }
        });
        let mut kept = Kept { target: target.clone(), session, next, sender };
        match kept.sender.send_request(addressed(request, kept.next.as_ref())).await {
            Ok(response) => Ok(self.keep(kept, response)),
            Err(error) => {
                debug!(%error, "no response from an application");
                let reason = match kept.session {
                    Some(session) => self.client.ending(session).await,
                    None => cause::describe(&error),
                };
                Ok(self.failed(host, *port, Error::Ended { host: host.clone(), reason }))
            }
        }
    }

    fn keep(&self, kept: Kept, mut response: Response<Incoming>) -> Response<Body> {
        *self.kept.lock() = Some(kept);
        strip(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        response.map(Either::Right)
    }

    fn failed(&self, host: &str, port: u16, error: Error) -> Response<Body> {
        let status = match error {
            Error::NoSuchName { .. } | Error::Ended { .. } => StatusCode::BAD_GATEWAY,
            Error::NotPrivate(_)
            | Error::Reauthenticate
            | Error::StepUp { .. }
            | Error::Posture { .. }
            | Error::DeviceUnapproved { .. }
            | Error::Approval { .. }
            | Error::Upgrade => StatusCode::FORBIDDEN,
            Error::TimedOut(_) => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        let mut response = refused(status, &error.to_string());
        if let Some(seconds) = error.retry_after_s() {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        (self.report)(Report::Failed { target: format!("{host}:{port}"), error });
        response
    }
}

/// A response that names the cause, and ends the connection.
fn refused(status: StatusCode, cause: &str) -> Response<Body> {
    let mut response = Response::new(Either::Left(format!("{cause}\n").into()));
    *response.status_mut() = status;
    let headers = [(header::CONTENT_TYPE, "text/plain; charset=utf-8"), (header::CONNECTION, "close")];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// The host, without the brackets of an IPv6 address.
fn bare(authority: &Authority) -> String {
    authority.host().trim_start_matches('[').trim_end_matches(']').to_owned()
}

/// Returns the target of a request, and the request as its application expects it.
fn rewritten<B>(mut request: Request<B>) -> Option<((String, u16), Request<B>)> {
    let authority = request.uri().authority()?;
    let target = (bare(authority), authority.port_u16().unwrap_or(80));
    // Without a user name and password, which the URL may contain.
    let host = authority.as_str().rsplit('@').next().and_then(|host| HeaderValue::from_str(host).ok())?;
    let path = request.uri().path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    *request.uri_mut() = Uri::from(path);
    *request.version_mut() = Version::HTTP_11;
    strip(request.headers_mut());
    request.headers_mut().insert(header::HOST, host);
    Some((target, request))
}

/// Turns a [`rewritten`] request into one for the next proxy, or back if there is none.
fn addressed<B>(mut request: Request<B>, next: Option<&NextProxy>) -> Request<B> {
    let mut parts = request.uri().clone().into_parts();
    let host = next.and(request.headers().get(header::HOST));
    parts.authority = host.and_then(|host| Authority::try_from(host.as_bytes()).ok());
    parts.scheme = parts.authority.is_some().then_some(Scheme::HTTP);
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    match next.and_then(|next| next.authorization.clone()) {
        Some(authorization) => request.headers_mut().insert(header::PROXY_AUTHORIZATION, authorization),
        None => request.headers_mut().remove(header::PROXY_AUTHORIZATION),
    };
    request
}

/// Returns true if a request names this machine as its host, or no host at all.
fn is_own_name(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST) else { return true };
    let Some(host) = host.to_str().ok().and_then(|host| host.parse::<Authority>().ok()) else { return false };
    let host = bare(&host);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_application_gets_the_path_and_only_headers_meant_for_it() {
        let request = Request::get("http://ann:secret@crm.internal:8080/list?all=1")
            .header("host", "somewhere.else")
            .header("connection", "keep-alive, x-hop")
            .header("x-hop", "1")
            .header("proxy-authorization", "Basic x")
            .header("proxy-connection", "keep-alive")
            .header("transfer-encoding", "chunked")
            .header("content-length", "5")
            .header("accept", "*/*")
            .body(())
            .unwrap();
        let (target, request) = rewritten(request).unwrap();
        assert_eq!(target, ("crm.internal".to_owned(), 8080));
        assert_eq!(request.uri(), "/list?all=1");
        let mut headers: Vec<_> =
            request.headers().iter().map(|(name, value)| (name.as_str(), value.to_str().unwrap())).collect();
        headers.sort();
        assert_eq!(headers, [("accept", "*/*"), ("host", "crm.internal:8080")]);
        let (target, request) = rewritten(Request::get("http://[::1]").body(()).unwrap()).unwrap();
        assert_eq!((target, request.uri().path()), (("::1".to_owned(), 80), "/"));
    }

    #[test]
    fn the_pac_file_is_only_for_requests_to_a_loopback_name() {
        let is_own =
            |host: &'static str| is_own_name(&HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(host))]));
        for host in ["127.0.0.1:1080", "localhost", "LOCALHOST:1080", "[::1]:1080"] {
            assert!(is_own(host), "{host}");
        }
        for host in ["evil.example:1080", "127.0.0.1.evil.example", "10.0.0.1", ""] {
            assert!(!is_own(host), "{host}");
        }
    }
}
