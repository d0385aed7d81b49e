//! Passes a request on to its application, and the response back, both as they arrive.
//!
//! **Invariant:** without `keep_alive`, an HTTP/1.1 connection that has carried a body is not used again, so a body that an
//! application leaves unread is never taken for a request.
//! **Invariant:** only GET, HEAD and OPTIONS are ever sent twice.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::{Body as _, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::http::uri::Scheme;
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use selvedge_link::places::subscriber;
use selvedge_proto::frame::{SessionCode, Transport};
use selvedge_session::Error;
use tokio::io::{AsyncWriteExt as _, copy_bidirectional};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::debug;

use super::diagnosis::Cause;
use super::headers::{self, Passage};
use super::pages::Problem;
use super::pool::{IDLE_MAX, Share};
use super::program::Credential;
use super::relayed::Relayed;
use super::route::Asked;
use super::stream::Stream;
use super::upstream::{Purpose, Way};
use super::visitors::Known;
use super::{Body, Response, target};

/// Connections on which an HTTP/2 request is tried, if they turn out to be closed.
const ATTEMPTS_MAX: usize = 3;
/// After this long without a response, later requests get another HTTP/2 connection: its server may have vanished.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// A longer body, or one of unknown length, gets a connection of its own even with `keep_alive`.
const SHORT_BODY_BYTES_MAX: u64 = 32 << 10;
/// A request that cannot be repeated must not meet a server that is closing an idle connection. Gunicorn does so after 2 s.
const UNREPEATABLE_IDLE_MAX: Duration = Duration::from_secs(1);
const BAD_BODY: Problem = Problem::Rejected("the body is malformed or incomplete");

/// Forwards a request for an application. The body is taken only when it is sent.
pub(super) async fn forward(asked: &mut Asked<'_>, body: &mut Option<Incoming>) -> Result<Response, Problem> {
    let upgrade = asked.head.extensions.remove::<OnUpgrade>().filter(|_| asked.wants_websocket());
    let credential = Credential::of(asked)?.ok_or(Problem::SignIn)?;
    let is_anonymous = matches!(credential, Credential::OpenPath(_));
    let take_place = || asked.portal.anonymous.take(subscriber(asked.source)).ok_or(Problem::Busy);
    let place = is_anonymous.then(take_place).transpose()?;
    let known = asked.portal.visitors.find(asked, &credential).await?;
    asked.connection.has_login.fetch_or(!is_anonymous, Ordering::Relaxed);
    let client = asked.client(credential.grant().clone());
    // A user can sign a grant for any name, so nothing about an application shows before a broker has admitted them.
    let Some(application) = asked.site.application(&asked.hostname) else {
        let opened = Box::pin(client.open(&asked.hostname, 443, Transport::Tcp)).await;
        return Err(opened.map_or_else(Problem::from, |_| Problem::Busy));
    };
    let way = Way { portal: asked.portal, client, application, is_anonymous };
    if !application.raw_paths && target::is_raw(asked.head.uri.path()) {
        known.pool.check_access(&way).await?;
        return Err(Problem::RawPath);
    }
    let passage = Passage { site: &asked.site, application, source: asked.source };
    let mut request = Request::new(());
    *request.method_mut() = asked.head.method.clone();
    *request.uri_mut() = asked.head.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    request.headers_mut().clone_from(&asked.head.headers);
    credential.withhold(request.headers_mut());
    passage.for_application(request.headers_mut(), &known.identity);
    let version = asked.head.version;
    let takes_no_body = target::takes_no_body(request.method());
    let is_short = body.as_ref().and_then(|body| body.size_hint().exact()).is_some_and(|it| it <= SHORT_BODY_BYTES_MAX);
    let upload = || {
        let Some(body) = body.take_if(|body| !takes_no_body && !body.is_end_stream()) else { return no_body() };
        let withheld = application.withheld_headers.clone();
        Either::Right(Relayed::new(body, version, move |trailers| {
            credential.withhold(trailers);
            headers::trailers_for_application(trailers, &withheld);
        }))
    };
    let (mut response, joined) = match upgrade {
        Some(upgrade) => Box::pin(websocket(&way, &known, request, upgrade)).await?,
        None if application.http2 => {
            if headers::accepts_trailers(&asked.head.headers) {
                request.headers_mut().insert(header::TE, HeaderValue::from_static("trailers"));
            }
            (Box::pin(multiplexed(&way, &known, request, upload)).await?, false)
        }
        None if takes_no_body => (repeatable(&way, &known, &request).await?, false),
        None if application.keep_alive && is_short && !is_anonymous => {
            (kept_alive(&way, &known, request, upload).await?, false)
        }
        None => (Box::pin(once(&way, &known, request, upload)).await?, false),
    };
    way.succeeded();
    asked.connection.has_login.store(true, Ordering::Relaxed);
    if response.status() == StatusCode::SWITCHING_PROTOCOLS && !joined {
        return Err(way.report(
            Cause::Unknown,
            &io::Error::other("the application switched to a protocol that was not requested"),
        ));
    }
    passage.for_browser(response.headers_mut());
    if joined {
        set_upgrade(response.headers_mut());
    }
    let version = std::mem::replace(response.version_mut(), Version::HTTP_11);
    let share = response.extensions_mut().remove::<Share>();
    Ok(response
        .map(|body| Either::Right(Relayed::new(body, version, headers::trailers_for_browser).holding(place, share))))
}

type Answer = hyper::Response<Incoming>;

fn no_body() -> Body {
    Either::Left(Full::default())
}

fn empty(request: Request<()>) -> Request<Body> {
    request.map(|()| no_body())
}

/// Sends a request on the caller's HTTP/2 connection. If that has been closed meanwhile, a request that has not left
/// the portal, or that changes nothing, is sent on a new one.
async fn multiplexed(
    way: &Way<'_>,
    known: &Known,
    mut head: Request<()>,
    upload: impl FnOnce() -> Body,
) -> Result<Answer, Problem> {
    let mut uri = head.uri().clone().into_parts();
    uri.scheme = Some(if way.application.tls { Scheme::HTTPS } else { Scheme::HTTP });
    uri.authority = head.headers_mut().remove(header::HOST).and_then(|host| host.as_bytes().try_into().ok());
    *head.uri_mut() = Uri::from_parts(uri).map_err(|error| way.report(Cause::Unknown, &error))?;
    *head.version_mut() = Version::HTTP_2;
    let (mut sender, mut share, mut is_used) = known.pool.http2(way).await?;
    let mut spare = target::takes_no_body(head.method()).then(|| head.clone());
    let mut request = head.map(|()| upload());
    let mut attempts = 1;
    loop {
        let mut sending = Box::pin(sender.try_send_request(request));
        let sent = match timeout(SILENCE_MAX, &mut sending).await {
            Ok(sent) => sent,
            Err(_) => {
                known.pool.retire(&share);
                sending.await
            }
        };
        let mut error = match sent {
            Ok(mut answer) => {
                answer.extensions_mut().insert(share);
                return Ok(answer);
            }
            Err(error) => error,
        };
        let again = error.take_message().or_else(|| spare.take().map(empty));
        request =
            again.filter(|_| is_used && attempts < ATTEMPTS_MAX).ok_or_else(|| way.failed(&error.into_error()))?;
        (sender, share, is_used) = known.pool.http2(way).await?;
        attempts += 1;
    }
}

/// Sends a request without a body on an idle connection, and again on a new one if that has been closed meanwhile.
async fn repeatable(way: &Way<'_>, known: &Known, request: &Request<()>) -> Result<Answer, Problem> {
    let (mut sender, is_used) = known.pool.any(way, IDLE_MAX).await?;
    let mut answer = sender.send_request(empty(request.clone())).await;
    if is_used && answer.is_err() {
        sender = known.pool.open(way, Purpose::ShortRequests).await?.sender;
        answer = sender.send_request(empty(request.clone())).await;
    }
    let answer = answer.map_err(|error| way.failed(&error))?;
    // Anonymous callers at one address share a pool, and some schemes authenticate the connection.
    if !(way.is_anonymous && request.headers().contains_key(header::AUTHORIZATION)) {
        known.pool.keep(sender);
    }
    Ok(answer)
}

/// Sends a request with a short body on an idle connection. It goes to a new one only if no byte of it has left.
async fn kept_alive(
    way: &Way<'_>,
    known: &Known,
    mut request: Request<()>,
    upload: impl FnOnce() -> Body,
) -> Result<Answer, Problem> {
    let (mut sender, _) = known.pool.any(way, UNREPEATABLE_IDLE_MAX).await?;
    let taken = Instant::now();
    let body = upload().collect().await.map_err(|_| BAD_BODY)?.to_bytes();
    if taken.elapsed() > UNREPEATABLE_IDLE_MAX / 2 {
        (sender, _) = known.pool.any(way, UNREPEATABLE_IDLE_MAX).await?;
    }
    if !body.is_empty() || request.method() != Method::DELETE {
        request.headers_mut().insert(header::CONTENT_LENGTH, body.len().into());
    }
    let answer = match sender.try_send_request(request.map(|()| Either::Left(Full::new(body)))).await {
        Ok(answer) => answer,
        Err(mut error) => {
            let unsent = error.take_message().ok_or_else(|| way.failed(&error.into_error()))?;
            sender = known.pool.open(way, Purpose::ShortRequests).await?.sender;
            sender.send_request(unsent).await.map_err(|error| way.failed(&error))?
        }
    };
    // Even good servers have left bodies unread when they refused or redirected a request.
    if answer.status().is_success() {
        known.pool.keep(sender);
    }
    Ok(answer)
}

/// Sends a request on a connection of its own.
async fn once(
    way: &Way<'_>,
    known: &Known,
    mut request: Request<()>,
    upload: impl FnOnce() -> Body,
) -> Result<Answer, Problem> {
    let mut sender = known.pool.open(way, Purpose::OneRequest).await?.sender;
    request.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    let body = upload();
    if let Some(length) = body.size_hint().exact().filter(|length| *length > 0 || request.method() != Method::DELETE) {
        request.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    sender.send_request(request.map(|()| body)).await.map_err(|error| match error.is_user() {
        true => BAD_BODY,
        false => way.failed(&error),
    })
}

/// Asks for a WebSocket, always in HTTP/1.1. Returns true with the response if the application has agreed.
async fn websocket(
    way: &Way<'_>,
    known: &Known,
    mut request: Request<()>,
    browser: OnUpgrade,
) -> Result<(Answer, bool), Problem> {
    let mut opened = known.pool.open(way, Purpose::OneRequest).await?;
    set_upgrade(request.headers_mut());
    let answer = opened.sender.send_request(empty(request)).await.map_err(|error| match way.application.http2 {
        true => way.report(Cause::Unknown, &error),
        false => way.failed(&error),
    })?;
    let has_agreed = answer.status() == StatusCode::SWITCHING_PROTOCOLS && is_websocket(answer.headers());
    if has_agreed {
        selvedge_proto::spawn(async move {
            if let Err(error) = join(browser, opened.rest).await {
                debug!(%error, "a WebSocket broke off");
            }
        });
    }
    Ok((answer, has_agreed))
}

async fn join(browser: OnUpgrade, application: oneshot::Receiver<(Stream, Vec<u8>)>) -> io::Result<()> {
    let mut browser = TokioIo::new(browser.await.map_err(io::Error::other)?);
    let (mut application, read) = application.await.map_err(io::Error::other)?;
    browser.write_all(&read).await?;
    browser.flush().await?;
    copy_bidirectional(&mut browser, &mut application).await.map(drop)
}

/// Returns true if these headers name WebSocket as the next protocol. No other upgrade is passed on.
pub(super) fn is_websocket(headers: &HeaderMap) -> bool {
    headers.get(header::UPGRADE).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

fn set_upgrade(headers: &mut HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        match error {
            Error::Reauthenticate | Error::StepUp { .. } => Self::SignIn,
            Error::NoSuchName { denial, .. } => Self::NotAvailable { denial },
            Error::Approval { remedy, .. } => Self::Unapproved { note: remedy },
            Error::Busy { .. }
            | Error::Overloaded { .. }
            | Error::Detached(_)
            | Error::Upgrade
            | Error::Machine(_)
            | Error::Session {
                code: SessionCode::Stale | SessionCode::LeaseOver | SessionCode::BrokerDraining, ..
            } => {
                debug!(%error, "cannot serve a request");
                Self::Busy
            }
            error => {
                debug!(%error, "cannot reach an application");
                Self::NoResponse
            }
        }
    }
}
