//! HTTP/1.1 connections to applications, each in a session of its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};
use selvedge_client::{Client, Error};
use selvedge_proto::control::WebApplication;
use selvedge_proto::frame::Transport;
use selvedge_proto::tls::provider;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tracing::{debug, warn};

use super::Config;
use super::stream::Stream;
use super::upload::Sent;

/// How long an idle connection is kept.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// Idle connections of one browser to one application.
const KEPT_MAX: usize = 16;
/// Connections that one browser opens at a time. A page with many images then reuses them instead of opening more.
const OPENING_MAX: usize = 6;
/// Time limit for opening a session, with the wait for a turn.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for an application's side of a TLS handshake.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// TLS that trusts the machine's authorities and those in `application_ca`.
pub(super) fn tls(config: &Config) -> Result<TlsConnector, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if let Some(path) = &config.application_ca {
        let wrong = |why: &dyn ToString| format!("`application_ca`: `{}`: {}", path.display(), why.to_string());
        let text = selvedge_proto::text_file::read(path).map_err(|error| wrong(&error))?;
        let own = CertificateDer::pem_slice_iter(text.as_bytes()).flatten();
        if roots.add_parsable_certificates(own).0 == 0 {
            return Err(wrong(&"it has no certificate in PEM form"));
        }
    }
    let builder = ClientConfig::builder_with_provider(provider().clone()).with_safe_default_protocol_versions();
    let mut tls = builder.map_err(|error| error.to_string())?.with_root_certificates(roots).with_no_client_auth();
    // A resumed TLS session would link the connections of different users.
    tls.resumption = rustls::client::Resumption::disabled();
    tls.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(tls).into())
}

/// How to reach an application for one browser.
pub(super) struct Way<'a> {
    pub(super) client: Client,
    pub(super) application: &'a WebApplication,
    pub(super) tls: &'a TlsConnector,
}

/// A connection that has carried no request yet.
pub(super) struct Opened {
    pub(super) sender: SendRequest<Sent>,
    /// Gets the stream, and what was read beyond the response, when HTTP has ended on it. If this is dropped, it is closed.
    pub(super) rest: oneshot::Receiver<(Stream, Bytes)>,
}

impl Way<'_> {
    async fn open(&self) -> Result<Opened, Error> {
        let WebApplication { host, port, tls, hostname, .. } = self.application;
        let tunnel =
            timeout(OPEN_TIMEOUT, self.client.open(host, u16::try_from(*port).unwrap_or(0), Transport::Tcp)).await;
        let tunnel = tunnel.map_err(|_| Error::TimedOut(hostname.clone()))??;
        let stream = if *tls {
            let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
            let secured = timeout(TLS_TIMEOUT, self.tls.connect(name, tunnel)).await.map_err(io::Error::from).flatten();
            Stream::Secured(
                secured.inspect_err(|error| warn!(hostname, %error, "TLS to an application failed; check `tls` and `application_ca`"))?.into(),
            )
        } else {
            Stream::Plain(tunnel.into())
        };
        // Some applications compare the names of headers with their usual spelling.
        let handshake = http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(stream)).await;
        let ((sender, connection), (hand_over, rest)) = (handshake.map_err(io::Error::other)?, oneshot::channel());
        tokio::spawn(async move {
            match connection.without_shutdown().await {
                Ok(parts) => {
                    if let Err((stream, _)) = hand_over.send((parts.io.into_inner(), parts.read_buf)) {
                        stream.close().await;
                    }
                }
                Err(error) => debug!(%error, "connection to an application failed"),
            }
        });
        Ok(Opened { sender, rest })
    }
}

/// The idle connections of one browser to one application.
pub(super) struct Pool {
    idle: Mutex<Vec<(SendRequest<Sent>, Instant)>>,
    returned: Notify,
    opening: Semaphore,
}

impl Default for Pool {
    fn default() -> Self {
        Self { idle: Mutex::default(), returned: Notify::new(), opening: Semaphore::new(OPENING_MAX) }
    }
}

impl Pool {
    /// Opens a new connection.
    pub(super) async fn open(&self, way: &Way<'_>) -> Result<Opened, Error> {
        let _turn = self.opening.acquire().await;
        way.open().await
    }

    /// Any connection, and true if it has been used before.
    pub(super) async fn any(&self, way: &Way<'_>) -> Result<(SendRequest<Sent>, bool), Error> {
        let mut turn = std::pin::pin!(self.opening.acquire());
        loop {
            let returned = self.returned.notified();
            self.tidy();
            if let Some((sender, _)) = self.idle.lock().pop() {
                return Ok((sender, true));
            }
            tokio::select! {
                biased;
                () = returned => {}
                _turn = &mut turn => return Ok((way.open().await?.sender, false)),
            }
        }
    }

    /// Takes a connection back once its response has been read to the end.
    pub(super) fn keep(self: Arc<Self>, mut sender: SendRequest<Sent>) {
        tokio::spawn(async move {
            if sender.ready().await.is_ok() {
                let mut idle = self.idle.lock();
                if idle.len() < KEPT_MAX {
                    idle.push((sender, Instant::now()));
                    self.returned.notify_one();
                }
            }
        });
    }

    /// Drops the connections that have ended or been idle for too long.
    pub(super) fn tidy(&self) {
        self.idle.lock().retain(|(sender, since)| !sender.is_closed() && since.elapsed() < IDLE_MAX);
    }
}
