//! Connections to applications, each in a session of its own.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::io;
use std::pin::pin;
use std::time::Duration;

use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls_pki_types::ServerName;
use selvedge_proto::control::WebApplication;
use selvedge_proto::frame::Transport;
use selvedge_session::{Client, Error};
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::backlog::Backlog;
use super::diagnosis::{self, Cause};
use super::mend::{self, Mended};
use super::pages::Problem;
use super::stream::{ClosedOnDrop, Stream};
use super::trust::Verifier;
use super::{Body, Portal};

/// Time limit for opening a session.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for an application's side of a TLS handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of an HTTP/2 response that can wait in memory.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
/// The same for a connection. It is large so that responses which a browser does not read hold up no others.
const CONNECTION_WINDOW_BYTES: u32 = super::pool::STREAMS_MAX as u32 * STREAM_WINDOW_BYTES;

/// The settings with which each application has last sent a response, by host name.
#[derive(Default)]
pub(super) struct Answered(Mutex<BTreeMap<String, WebApplication>>);

/// How to reach an application for one browser.
pub(super) struct Way<'a> {
    pub(super) portal: &'a Portal,
    pub(super) client: Client,
    pub(super) application: &'a WebApplication,
    /// An anonymous caller is not told what is wrong with an application.
    pub(super) is_anonymous: bool,
}

/// An HTTP/1.1 connection that has carried no request yet.
pub(super) struct Opened {
    pub(super) sender: http1::SendRequest<Body>,
    /// Gets the stream, and what was read beyond the response, when HTTP has ended on it. If this is dropped, it is closed.
    pub(super) rest: oneshot::Receiver<(Stream, Vec<u8>)>,
}

/// What an HTTP/1.1 connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    OneRequest,
    ShortRequests,
}

impl Way<'_> {
    pub(super) async fn open_http1(&self, purpose: Purpose) -> Result<Opened, Problem> {
        let stream = Mended::new(self.connect(false).await?, purpose == Purpose::ShortRequests);
        let handshake = http1::Builder::new()
            // Some applications compare the names of headers with their usual spelling.
            .title_case_headers(true)
            // Mending can add one.
            .max_headers(mend::HEADERS_MAX + 1)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(|error| self.failed(&error))?;
        let (hand_over, rest) = oneshot::channel();
        // Boxed, like the handshake in `connect`, to keep large state out of futures that are copied.
        let serving = Box::pin(connection.without_shutdown());
        selvedge_proto::spawn(async move {
            match serving.await {
                Ok(parts) => {
                    let (stream, unread) = parts.io.into_inner().into_parts();
                    if let Err((stream, _)) = hand_over.send((stream, [&parts.read_buf[..], &unread].concat())) {
                        Box::pin(stream.close()).await;
                    }
                }
                Err(error) => debug!(%error, "connection to an application failed"),
            }
        });
        Ok(Opened { sender, rest })
    }

    /// The connection sends no pings: gRPC servers punish those, and a session notices by itself when it breaks.
    pub(super) async fn open_http2(&self) -> Result<http2::SendRequest<Body>, Problem> {
        let stream = ClosedOnDrop::new(self.connect(true).await?);
        let handshake = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_header_list_size(mend::HEAD_BYTES_MAX as u32)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(|error| self.failed(&error))?;
        selvedge_proto::spawn(async move {
            if let Err(error) = connection.await {
                debug!(%error, "connection to an application failed");
            }
        });
        Ok(sender)
    }

    /// Notes that the application has sent a response.
    pub(super) fn succeeded(&self) {
        let hostname = &self.application.hostname;
        if self.portal.troubles.set(hostname, None) {
            info!(hostname, "an application is responding again");
        }
        if !self.has_answered() {
            self.portal.answered.0.lock().insert(hostname.clone(), self.application.clone());
        }
    }

    /// Reports a request that got no valid response.
    pub(super) fn failed(&self, error: &hyper::Error) -> Problem {
        self.report(diagnosis::of_request(error, self.application), error)
    }

    /// Reports a failure: a known cause once, and any other each time.
    pub(super) fn report(&self, cause: Cause, error: &(dyn StdError + 'static)) -> Problem {
        let hostname = &self.application.hostname;
        let error = selvedge_proto::cause::describe(error);
        let trouble = match cause {
            Cause::Certain(text) => format!("`{hostname}` {text}"),
            Cause::Likely(text) if !self.has_answered() => format!("`{hostname}` {text}"),
            Cause::Likely(_) | Cause::Unknown => {
                info!(hostname, error, tls = self.application.tls, "no valid response from an application");
                return Problem::NoResponse;
            }
        };
        if self.portal.troubles.set(hostname, Some(trouble.clone())) {
            warn!(hostname, error, "{trouble}");
        }
        if self.is_anonymous { Problem::NoResponse } else { Problem::Certificate(trouble.replace('`', "")) }
    }

    fn has_answered(&self) -> bool {
        self.portal.answered.0.lock().get(&self.application.hostname) == Some(self.application)
    }

    async fn connect(&self, wants_http2: bool) -> Result<Stream, Problem> {
        let WebApplication { host, port, tls, hostname, .. } = self.application;
        let port = u16::try_from(*port).unwrap_or(0);
        let opening = pin!(timeout(OPEN_TIMEOUT, self.client.open(host, port, Transport::Tcp)));
        // It has left its caller's queue, but can still wait behind other callers.
        let tunnel = Backlog::default().wait(opening, || self.client.is_shed()).await?;
        let tunnel = tunnel.map_err(|_| Error::TimedOut(hostname.clone()))??;
        if !*tls {
            return Ok(Stream::Plain(tunnel.into()));
        }
        let name = ServerName::try_from(host.clone()).map_err(|error| self.report(Cause::Unknown, &error))?;
        let protocol: &[u8] = if wants_http2 { b"h2" } else { b"http/1.1" };
        let verifier = Verifier::new(self.portal.trust.load_full(), self.application);
        let handshake = Box::pin(verifier.clone().connector(protocol).connect(name, tunnel));
        let secured = timeout(TLS_TIMEOUT, handshake).await.map_err(io::Error::from).flatten().map_err(|error| {
            let presented = verifier.presented().map(|leaf| &leaf[..]);
            self.report(diagnosis::of_handshake(&error, self.application, presented, wants_http2), &error)
        })?;
        if wants_http2 && secured.get_ref().1.alpn_protocol() != Some(protocol) {
            let cause = Cause::Certain(diagnosis::NO_HTTP2.to_owned());
            return Err(self.report(cause, &rustls::Error::NoApplicationProtocol));
        }
        Ok(Stream::Secured(secured.into()))
    }
}
