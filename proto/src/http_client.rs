//! The HTTP client for every request that Selvedge makes on its own behalf.
//!
//! **Invariant:** it follows no redirect, and trusts only what the caller's TLS configuration trusts.

use std::net::SocketAddr;
use std::time::Duration;

use reqwest::{Client, ClientBuilder, Response, redirect};
use rustls::{ClientConfig, RootCertStore};

use crate::cause::{chain, describe};
use crate::tls;

pub(crate) const USER_AGENT: &str = concat!("selvedge/", env!("CARGO_PKG_VERSION"));

/// reqwest races IPv6 against IPv4, but tries the addresses of one family in turn, and divides this time among them.
/// Without a limit, one silent address would use up the whole request.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Why a response's body could not be read.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The connection failed.
    #[error("{}", cause(.0))]
    Broken(reqwest::Error),
    /// It has more than this many bytes.
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
}

/// Prepares a client that connects directly.
pub fn direct(tls: ClientConfig) -> ClientBuilder {
    through_proxies(tls).no_proxy()
}

/// Prepares a client that uses the proxies that the environment names.
pub fn through_proxies(tls: ClientConfig) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(redirect::Policy::none())
        .user_agent(USER_AGENT)
        .connect_timeout(CONNECT_TIMEOUT)
}

/// Prepares a direct client for `http://` URLs only: it trusts no certificate.
pub fn plain() -> ClientBuilder {
    let tls = ClientConfig::builder_with_provider(tls::provider().clone()).with_safe_default_protocol_versions();
    let tls = tls.expect("the provider has cipher suites for the default versions");
    direct(tls.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

/// Returns true if a health port answers `GET /readyz` with a success in time.
pub async fn is_ready(address: SocketAddr, within: Duration) -> bool {
    let ask = async { plain().timeout(within).build()?.get(format!("http://{address}/readyz")).send().await };
    ask.await.is_ok_and(|response| response.status().is_success())
}

/// Reads a body of at most `bytes_max`.
pub async fn body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, BodyError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(BodyError::Broken)? {
        if bytes.len() + chunk.len() > bytes_max {
            return Err(BodyError::TooLong(bytes_max));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// The root cause of an error, which is what a user can act on. Never includes the URL, which may contain a secret.
pub fn cause(error: &reqwest::Error) -> String {
    match causes(error).last() {
        _ if error.is_timeout() => "timed out".to_owned(),
        Some(root) => describe(root),
        None => "the request failed".to_owned(),
    }
}

/// Returns true if the request failed in the TLS handshake, for example because of the server's certificate.
pub fn is_tls_failure(error: &reqwest::Error) -> bool {
    error.is_connect() && causes(error).any(|cause| cause.is::<rustls::Error>())
}

/// Returns true if the server closed the connection instead of answering.
pub fn is_closed(error: &reqwest::Error) -> bool {
    let mut failures = causes(error).filter_map(|cause| cause.downcast_ref::<hyper::Error>());
    failures.any(|failure| failure.is_canceled() || failure.is_incomplete_message())
}

fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    chain(error).skip(1)
}
