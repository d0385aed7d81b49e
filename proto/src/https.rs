//! A single request to a web listener that is identified by a pin. Used for enrolment and renewal, when there is no
//! valid identity yet or any longer.

use std::io;
use std::time::Duration;

use reqwest::Url;
use reqwest::header::CONTENT_TYPE;
use rustls::ClientConfig;

use crate::http_client;
use crate::identity::Pin;
use crate::tls::{self, TimeSource};

/// Maximum size of a response in bytes.
pub const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Time limit for the whole exchange: connecting, sending and reading.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address is not `host:port`.
    #[error("`{0}` is not a valid `host:port` address")]
    Address(String),
    /// The web listener could not be reached.
    #[error("cannot reach `{address}`: {source}")]
    Unreachable {
        /// Address of the listener.
        address: String,
        /// The operating system's error.
        #[source]
        source: io::Error,
    },
    /// The web listener did not respond in time.
    #[error("request to `{0}` timed out; it is safe to retry")]
    TimedOut(String),
    /// The listener's key is not the pinned one.
    #[error("cannot verify `{address}` against the pinned cluster key: {source}")]
    WrongCluster {
        /// Address of the listener.
        address: String,
        /// The TLS error.
        #[source]
        source: io::Error,
    },
    /// The listener's certificate is not from an authority that this machine trusts.
    #[error(
        "this machine does not trust the certificate of `{address}` ({source}); if it is your cluster, give its pin with `--pin`"
    )]
    Untrusted {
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
    let wrong = |address, source| Error::WrongCluster { address, source };
    within(web, exchange(web, tls::pinned_web_client(pin, time)?, wrong, path, json)).await
}

/// The same for a listener whose certificate is verified as `config` says.
pub async fn post_trusting(web: &str, config: ClientConfig, path: &str, json: &str) -> Result<(u16, Vec<u8>), Error> {
    within(web, exchange(web, config, |address, source| Error::Untrusted { address, source }, path, json)).await
}

async fn within<T>(web: &str, exchange: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(TIMEOUT, exchange).await.map_err(|_| Error::TimedOut(web.to_owned()))?
}

async fn exchange(
    web: &str,
    config: ClientConfig,
    untrusted: impl FnOnce(String, io::Error) -> Error,
    path: &str,
    json: &str,
) -> Result<(u16, Vec<u8>), Error> {
    let has_port = web.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let url =
        Url::parse(&format!("https://{web}{path}")).ok().filter(|_| has_port && !web.contains(['/', '@', '?', '#']));
    let url = url.ok_or_else(|| Error::Address(web.to_owned()))?;
    let request = async {
        let client = http_client::direct(config).http1_only().build()?;
        client.post(url).header(CONTENT_TYPE, "application/json").body(json.to_owned()).send().await
    };
    let response = request.await.map_err(|error| {
        let (address, reason) = (web.to_owned(), http_client::cause(&error));
        if http_client::is_tls_failure(&error) {
            untrusted(address, io::Error::other(reason))
        } else if error.is_connect() {
            Error::Unreachable { address, source: io::Error::other(reason) }
        } else {
            Error::Exchange { address, reason }
        }
    })?;
    let status = response.status().as_u16();
    let body = http_client::body(response, ANSWER_BYTES_MAX).await;
    Ok((status, body.map_err(|error| Error::Exchange { address: web.to_owned(), reason: error.to_string() })?))
}
