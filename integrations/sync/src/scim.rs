//! Requests to the cluster's SCIM API, with retries and time limits.

use std::time::Duration;

use reqwest::header::{AUTHORIZATION, HeaderValue, IF_MATCH, RETRY_AFTER};
use reqwest::{Method, StatusCode};
use selvedge_proto::outbound::Proxy;
use selvedge_proto::{http_client, tls};
use selvedge_types::{Backoff, printable};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::config::{self, Config};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a failed request is retried: enough for an election.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// How long a request is retried after a 429, which also stands for overload, a lost quorum and an unknown outcome.
const THROTTLED_MAX: Duration = Duration::from_secs(120);
const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(3));
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// Why a request to the cluster failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The token could not be read.
    #[error(transparent)]
    TokenFile(#[from] config::SecretError),
    /// The token is not valid.
    #[error("invalid SCIM token; `token_file` must contain the latest token from `selvedge directory create`")]
    Token,
    /// TLS could not be configured for the fingerprint.
    #[error("cannot configure TLS")]
    Tls(#[from] tls::Error),
    /// The trusted certificates could not be loaded.
    #[error(transparent)]
    Trust(#[from] crate::trust::Error),
    /// The TLS handshake failed.
    #[error("cannot verify the cluster's certificate: {}; check `url`, and `pin` or `ca`", http_client::cause(.0))]
    Untrusted(reqwest::Error),
    /// There was no response.
    #[error("cannot reach the cluster: {}; check `url`", http_client::cause(.0))]
    Unreachable(reqwest::Error),
    /// The response was cut short or too long.
    #[error("cannot read the cluster's response")]
    Body(#[from] http_client::BodyError),
    /// The response is not the expected JSON.
    #[error("unexpected response from the cluster")]
    Malformed(#[from] serde_json::Error),
    /// A route or feature is missing.
    #[error("the server does not support directory sync; check `url`, or upgrade every broker")]
    Unsupported,
    /// Someone else wrote first.
    #[error("it was changed in the cluster during this run")]
    Stale,
    /// The cluster responded with an error.
    #[error("the cluster responded with {status}: {detail}")]
    Status {
        /// HTTP status.
        status: StatusCode,
        /// The cluster's explanation.
        detail: String,
        /// The `Retry-After` header.
        retry_after: Option<Duration>,
        /// True if an earlier attempt may have made the change.
        is_repeated: bool,
    },
}

impl Error {
    /// Returns true if only this change failed, so that others are worth trying.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self, Self::Stale | Self::Status { .. }) && self.retry_period().is_zero()
    }

    fn retry_period(&self) -> Duration {
        match self {
            Self::Status { status, .. } if *status == StatusCode::TOO_MANY_REQUESTS => THROTTLED_MAX,
            Self::Status { status, .. } if status.is_server_error() => OUTAGE_MAX,
            Self::Unreachable(_) | Self::Body(http_client::BodyError::Broken(_)) => OUTAGE_MAX,
            _ => Duration::ZERO,
        }
    }
}

impl From<reqwest::Error> for Error {
    fn from(error: reqwest::Error) -> Self {
        if http_client::is_tls_failure(&error) { Self::Untrusted(error) } else { Self::Unreachable(error) }
    }
}

pub(crate) struct Client {
    http: reqwest::Client,
    base: String,
    authorization: HeaderValue,
}

impl Client {
    /// Reads the token and the trusted certificates from their files.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let token = config::read_secret(&config.token_file)?;
        let mut authorization = HeaderValue::from_str(&format!("Bearer {}", token.trim())).map_err(|_| Error::Token)?;
        authorization.set_sensitive(true);
        let tls = match config.pin {
            Some(pin) => tls::pinned_web_client(pin, &tls::system_time())?,
            None => crate::trust::client_config(config.ca.as_deref())?,
        };
        let mut http = http_client::direct(tls).https_only(true).timeout(REQUEST_TIMEOUT);
        if let Some(proxy) = proxy_for(&config.url) {
            http = proxy.apply(http)?;
        }
        Ok(Self { http: http.build()?, base: format!("{}/scim/v2", config.url), authorization })
    }

    #[cfg(test)]
    pub fn unencrypted(base: String) -> Self {
        Self {
            http: http_client::plain().build().unwrap(),
            base,
            authorization: HeaderValue::from_static("Bearer test"),
        }
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.send(Method::GET, path, None, None).await
    }

    pub async fn post<T: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<T, Error> {
        self.send(Method::POST, path, None, Some(body)).await
    }

    /// Sends a request, conditional on `version`. Repeating a write that has succeeded is harmless: it changes nothing,
    /// or fails on its name or version.
    pub async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        version: Option<&str>,
        body: Option<&Value>,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let mut backoff = RETRY;
        let mut is_repeated = false;
        loop {
            let error = match self.attempt(method.clone(), path, version, body, is_repeated).await {
                Ok(bytes) => return Ok(serde_json::from_slice(&bytes)?),
                Err(error) => error,
            };
            let mut wait = backoff.fail_with_jitter(rand::random());
            if let Error::Status { retry_after: Some(asked), .. } = &error {
                wait = wait.max(*asked);
            }
            if started.elapsed().saturating_add(wait) > error.retry_period() {
                return Err(error);
            }
            sleep(wait).await;
            is_repeated = true;
        }
    }

    async fn attempt(
        &self,
        method: Method,
        path: &str,
        version: Option<&str>,
        body: Option<&Value>,
        is_repeated: bool,
    ) -> Result<Vec<u8>, Error> {
        let url = format!("{}/{path}", self.base);
        let mut request = self.http.request(method, url).header(AUTHORIZATION, self.authorization.clone());
        if let Some(version) = version {
            request = request.header(IF_MATCH, version);
        }
        if let Some(body) = body {
            request = request.json(body);
        }
        let response = request.send().await?;
        let status = response.status();
        let retry_after_s = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let bytes = http_client::body(response, RESPONSE_BYTES_MAX).await?;
        match status {
            _ if status.is_success() => Ok(bytes),
            StatusCode::UNAUTHORIZED => Err(Error::Token),
            StatusCode::PRECONDITION_FAILED => Err(Error::Stale),
            StatusCode::NOT_FOUND if matches!(path, "Sync" | "Sync/denied-groups") => Err(Error::Unsupported),
            _ => {
                let problem = serde_json::from_slice::<Problem>(&bytes);
                let detail =
                    problem.map_or_else(|_| "no details".to_owned(), |problem| printable::line(&problem.detail));
                Err(Error::Status { status, detail, retry_after: retry_after_s.map(Duration::from_secs), is_repeated })
            }
        }
    }
}

#[derive(Deserialize)]
struct Problem {
    detail: String,
}

fn proxy_for(url: &str) -> Option<Proxy> {
    let url = reqwest::Url::parse(url).ok()?;
    Proxy::of(&format!("{}:{}", url.host_str()?, url.port_or_known_default()?))
}
