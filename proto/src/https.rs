//! A single request to a web listener that is identified by a pin. Used for enrolment and renewal, when there is no
//! valid identity yet or any longer, and for downloads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, USER_AGENT};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use reqwest::Url;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::cause::{describe, tls_error};
use crate::http_client;
use crate::identity::{AUTHORITIES_PATH, Authorities, Pin};
use crate::outbound::{self, Failure, Proxy, Target};
use crate::tls::{self, TimeSource};
use crate::websocket::Listener;

/// Time limit for a direct connection, and for a TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum size of a response in bytes.
pub const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Time limit for sending a request and reading its response.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is not `host:port`.
    #[error("`{0}` is not a valid `host:port` address")]
    Address(String),
    /// The web listener could not be reached.
    #[error("cannot reach `{address}`: {}{}", describe(.source), proxy_advice(*.may_need_proxy))]
    Unreachable {
        /// Address of the listener.
        address: String,
        /// Nothing responded, and no proxy is configured.
        may_need_proxy: bool,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The web listener did not respond in time.
    #[error("request to `{0}` timed out; it is safe to retry")]
    TimedOut(String),
    /// The listener's key is not the pinned one.
    #[error("cannot verify `{address}`: {}", describe(.source))]
    WrongCluster {
        /// Address of the listener.
        address: String,
        /// The TLS error.
        #[source]
        source: io::Error,
    },
    /// The listener's certificate is not from an authority that this machine trusts.
    #[error(
        "this machine does not trust the certificate of `{address}` ({}); if it is your cluster, pass the cluster \
         fingerprint with `--pin`",
        describe(.source)
    )]
    Untrusted {
        /// Address of the listener.
        address: String,
        /// The TLS error.
        #[source]
        source: io::Error,
    },
    /// The TLS handshake failed for a reason that a pin would not fix.
    #[error("cannot connect securely to `{address}`: {}", describe(.source))]
    Handshake {
        /// Address of the listener.
        address: String,
        /// The TLS error.
        #[source]
        source: io::Error,
    },
    /// TLS could not be configured.
    #[error("cannot configure TLS")]
    Tls(#[from] tls::Error),
    /// The HTTP request failed.
    #[error("HTTP request to `{address}` failed; it is safe to retry: {reason}")]
    Exchange {
        /// Address of the listener.
        address: String,
        /// The reason.
        reason: String,
    },
}

/// Posts a JSON body to `path` on the web listener at `web` (`host:port`); returns the status and body of the response.
/// The request is sent only after the listener has proven the pinned key.
///
/// **Errors**: if there is no response. A response of any status is a success.
pub async fn post(web: &str, pin: Pin, time: &TimeSource, path: &str, json: &str) -> Result<(u16, Vec<u8>), Error> {
    exchange(web, tls::pinned_web_client(pin, time)?, not_pinned, path, json).await
}

/// The same for a listener whose certificate is verified as `config` says.
pub async fn post_trusting(web: &str, config: ClientConfig, path: &str, json: &str) -> Result<(u16, Vec<u8>), Error> {
    let failed = |address, source: io::Error| {
        if is_untrusted(&source) { Error::Untrusted { address, source } } else { Error::Handshake { address, source } }
    };
    exchange(web, config, failed, path, json).await
}

/// Fetches the cluster's authorities; `None` if the broker has none to announce. The listener is not authenticated,
/// because the caller may not know its CA yet: check the result with [`crate::identity::Anchors::update`].
///
/// **Errors**: if there is no response, or it is not a consistent history.
pub async fn authorities(web: &str) -> Result<Option<Authorities>, Error> {
    let failed = |reason: String| Error::Exchange { address: web.to_owned(), reason };
    match post_trusting(web, tls::unverified_web_client()?, AUTHORITIES_PATH, "{}").await? {
        (200, body) => Authorities::from_bytes(&body).map(Some).map_err(|error| failed(error.to_string())),
        (404 | 405, _) => Ok(None),
        (status, _) => Err(failed(format!("status {status}"))),
    }
}

/// Where a machine that reaches no broker shows its checkpoint.
pub const CHECKPOINT_PATH: &str = "/enrol/v1/checkpoint";

/// The request to [`CHECKPOINT_PATH`].
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct ShownCheckpoint {
    /// An encoded `SignedCheckpoint`, in hex.
    pub checkpoint: String,
}

/// Shows a checkpoint, which is no secret. The listener is not authenticated, because one that was rolled back may have a
/// CA that the caller no longer trusts; so its response means nothing.
///
/// **Errors**: if there is no response.
pub async fn show_checkpoint(web: &str, checkpoint: &[u8]) -> Result<(), Error> {
    let body = serde_json::json!(ShownCheckpoint { checkpoint: hex::encode(checkpoint) }).to_string();
    post_trusting(web, tls::unverified_web_client()?, CHECKPOINT_PATH, &body).await.map(drop)
}

/// Gets `path` from a listener that has proven the pinned key. The caller must limit the size and duration of the body.
///
/// **Errors**: as [`post`].
pub async fn get(web: &str, pin: Pin, time: &TimeSource, path: &str) -> Result<Response<Incoming>, Error> {
    let connection = Connection::open(web, tls::pinned_web_client(pin, time)?, not_pinned).await?;
    let response = timeout(TIMEOUT, connection.send(Request::get(path), "")).await;
    response.map_err(|_| Error::TimedOut(web.to_owned()))?.map_err(|error| exchange_failed(web, error))
}

async fn exchange(
    web: &str,
    config: ClientConfig,
    untrusted: impl FnOnce(String, io::Error) -> Error,
    path: &str,
    json: &str,
) -> Result<(u16, Vec<u8>), Error> {
    let connection = Connection::open(web, config, untrusted).await?;
    let request = async {
        let request = Request::post(path).header(CONTENT_TYPE, "application/json");
        let (head, body) = connection.send(request, json).await?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?;
        Ok::<_, HttpError>((head.status.as_u16(), body.to_bytes().into()))
    };
    let answer = timeout(TIMEOUT, request).await.map_err(|_| Error::TimedOut(web.to_owned()))?;
    answer.map_err(|error| exchange_failed(web, error))
}

type HttpError = Box<dyn std::error::Error + Send + Sync>;

/// A connection for one request.
struct Connection {
    address: String,
    stream: TlsStream<TcpStream>,
}

impl Connection {
    async fn open(
        web: &str,
        mut config: ClientConfig,
        untrusted: impl FnOnce(String, io::Error) -> Error,
    ) -> Result<Self, Error> {
        let has_port = web.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let url =
            Url::parse(&format!("https://{web}/")).ok().filter(|_| has_port && !web.contains(['/', '@', '?', '#']));
        let url = url.ok_or_else(|| Error::Address(web.to_owned()))?;
        let address = format!("{}:{}", url.host_str().unwrap_or_default(), url.port().unwrap_or(443));
        let name = tls::server_name_of(&address).map_err(|_| Error::Address(web.to_owned()))?;
        config.alpn_protocols.retain(|protocol| protocol != b"h2");
        let tls = TlsConnector::from(Arc::new(config));
        let handshake = |stream| {
            let handshake = timeout(CONNECT_TIMEOUT, tls.connect(name.clone(), stream));
            async { handshake.await? }
        };
        let target = Target { address: &address, behind: Some((&address, Listener::Web)), within: CONNECT_TIMEOUT };
        let stream = match Box::pin(outbound::connect(target, &handshake)).await {
            Ok(connected) => connected.stream,
            Err(Failure::Handshake(error)) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(untrusted(web.to_owned(), error));
            }
            Err(failure) => {
                let source = failure.into_error();
                let may_need_proxy =
                    Proxy::known(&address).is_none() && source.kind() != io::ErrorKind::ConnectionRefused;
                return Err(Error::Unreachable { address: web.to_owned(), may_need_proxy, source });
            }
        };
        Ok(Self { address, stream })
    }

    async fn send(self, request: hyper::http::request::Builder, body: &str) -> Result<Response<Incoming>, HttpError> {
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(self.stream)).await?;
        // Ends when the response has been read or dropped.
        crate::spawn(connection);
        let request = request.header(HOST, &self.address).header(USER_AGENT, http_client::USER_AGENT);
        let request = request.body(Full::<bytes::Bytes>::from(body.to_owned()))?;
        Ok(sender.send_request(request).await?)
    }
}

fn exchange_failed(web: &str, error: HttpError) -> Error {
    let reason = match error.is::<LengthLimitError>() {
        true => http_client::BodyError::TooLong(ANSWER_BYTES_MAX).to_string(),
        false => describe(&*error),
    };
    Error::Exchange { address: web.to_owned(), reason }
}

fn not_pinned(address: String, source: io::Error) -> Error {
    if tls_error(&source).is_some_and(tls::is_about_time) {
        Error::Handshake { address, source }
    } else {
        Error::WrongCluster { address, source }
    }
}

/// Returns true if the server's certificate was rejected for a reason other than its validity period.
fn is_untrusted(error: &io::Error) -> bool {
    use rustls::CertificateError::{Expired, ExpiredContext, NotValidYetContext};
    match tls_error(error) {
        Some(rustls::Error::InvalidCertificate(why)) => {
            !matches!(why, Expired | ExpiredContext { .. } | NotValidYetContext { .. })
        }
        _ => false,
    }
}

fn proxy_advice(may_need_proxy: bool) -> &'static str {
    if may_need_proxy { "; if this network has a proxy, set HTTPS_PROXY (with sudo, after `sudo`)" } else { "" }
}
