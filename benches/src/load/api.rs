//! Requests to the brokers' web listeners.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, bail};
use reqwest::{Method, StatusCode};
use selvedge_e2e::Deployment;
use serde_json::{Value, json};

const ATTEMPTS_MAX: usize = 300;

/// A caller with a credential and a source address.
#[derive(Clone)]
pub struct Api {
    /// Its connections.
    pub http: reqwest::Client,
    /// Its bearer token.
    pub token: String,
    webs: Vec<SocketAddr>,
    retries: bool,
}

impl Api {
    /// A caller at 127.0.0.1.
    pub fn new(deployment: &Deployment, token: String) -> anyhow::Result<Self> {
        Ok(Self {
            http: http(0)?,
            token,
            retries: true,
            webs: deployment.brokers.iter().map(|broker| broker.web).collect(),
        })
    }

    /// Another caller on the same connections.
    pub fn with_token(&self, token: String) -> Self {
        Self { token, ..self.clone() }
    }

    /// The same caller, with connections of its own from another network.
    pub fn in_network(&self, network: usize) -> anyhow::Result<Self> {
        Ok(Self { http: http(network)?, ..self.clone() })
    }

    /// The same caller, for whom a rate-limited or shed request is an error.
    pub fn without_retries(&self) -> Self {
        Self { retries: false, ..self.clone() }
    }

    /// Any number stands for one of the brokers.
    pub fn web(&self, broker: usize) -> SocketAddr {
        self.webs[broker % self.webs.len()]
    }

    /// Sends a `POST` with [`Api::send`].
    pub async fn post(&self, broker: usize, path: &str, body: Value) -> anyhow::Result<Value> {
        self.send(broker, Method::POST, path, body).await
    }

    /// Applies objects at the first broker.
    pub async fn apply(&self, objects: &[Value]) -> anyhow::Result<()> {
        self.post(0, "/api/v1/apply", json!({ "objects": objects })).await.map(drop)
    }

    /// Sends a request, and again while it is rate limited, is shed or times out.
    pub async fn send(&self, broker: usize, method: Method, path: &str, body: Value) -> anyhow::Result<Value> {
        for _ in 0..ATTEMPTS_MAX {
            let request = self.http.request(method.clone(), format!("https://{}{path}", self.web(broker)));
            let request = request.bearer_auth(&self.token).header("content-type", "application/json");
            let answer = request.body(body.to_string()).send().await?;
            match (answer.status(), answer.text().await?) {
                (StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE, _) if self.retries => {
                    tokio::time::sleep(Duration::from_millis(200)).await
                }
                (StatusCode::GATEWAY_TIMEOUT, _) if self.retries => {
                    println!("WARNING: {method} {path} has timed out; retrying");
                }
                (StatusCode::NO_CONTENT, _) => return Ok(Value::Null),
                (status, text) if status.is_success() => return Ok(serde_json::from_str(&text)?),
                (status, text) => bail!("{method} {path}: {status}: {text}"),
            }
        }
        bail!("{method} {path} has failed {ATTEMPTS_MAX} times")
    }
}

/// An address on loopback; each number has a /24 of its own.
pub fn address_in(network: usize) -> IpAddr {
    [127, (network >> 8) as u8, network as u8, 1].into()
}

/// Returns a string field of a response.
pub fn text(answer: &Value, field: &str) -> anyhow::Result<String> {
    answer[field].as_str().map(str::to_owned).with_context(|| format!("an answer lacks `{field}`"))
}

fn http(network: usize) -> reqwest::Result<reqwest::Client> {
    let builder = reqwest::Client::builder().tls_danger_accept_invalid_certs(true).no_proxy();
    builder.local_address(address_in(network)).read_timeout(Duration::from_secs(120)).build()
}
