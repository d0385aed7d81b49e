//! Requests to the brokers, as a directory and an administrator send them.

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::{Method, RequestBuilder};
use selvedge_domain::Id;
use selvedge_proto::identity::Pin;
use selvedge_proto::{http_client, tls};
use serde_json::{Value, json};

use crate::observed::Failure;

/// Longer than a broker may take to give up.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A client with one token.
pub(crate) struct Api {
    client: reqwest::Client,
    token: Mutex<String>,
}

pub(crate) struct Answer {
    pub(crate) body: Value,
    pub(crate) position: Option<Id>,
    pub(crate) is_enforced: bool,
    /// The broker says that no quorum has confirmed the state that it read.
    pub(crate) is_stale: bool,
}

impl Api {
    pub(crate) fn new(pin: Pin, token: String) -> anyhow::Result<Self> {
        let client =
            http_client::direct(tls::pinned_web_client(pin, &tls::system_time())?).connect_timeout(CONNECT_TIMEOUT);
        // Pings tell a broker that is gone from one that leaves a request hanging.
        let client = client.http2_keep_alive_interval(Duration::from_secs(1)).http2_keep_alive_timeout(CONNECT_TIMEOUT);
        Ok(Self { client: client.http2_keep_alive_while_idle(true).build()?, token: Mutex::new(token) })
    }

    pub(crate) fn set_token(&self, token: String) {
        *self.token.lock() = token;
    }

    pub(crate) fn request(&self, method: Method, web: SocketAddr, path: &str) -> RequestBuilder {
        self.client.request(method, format!("https://{web}{path}")).bearer_auth(self.token.lock().as_str())
    }

    /// A SCIM `PATCH` with one operation, which is safe to repeat with the same `key`.
    pub(crate) fn patch(&self, web: SocketAddr, resource: &str, operation: &Value, key: &str) -> RequestBuilder {
        let body = json!({ "schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"], "Operations": [operation] });
        self.request(Method::PATCH, web, &format!("/scim/v2/{resource}")).header("idempotency-key", key).json(&body)
    }
}

pub(crate) async fn send(request: RequestBuilder) -> Result<Answer, Failure> {
    let exchange = async {
        let no_answer = |_| Failure::Error("no response".to_owned());
        let response = request.send().await.map_err(no_answer)?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body: Value = serde_json::from_slice(&response.bytes().await.map_err(no_answer)?).unwrap_or_default();
        if !status.is_success() {
            return Err(Failure::Error(format!("{status}: {}", body["detail"].as_str().unwrap_or_default())));
        }
        let position = headers.get("selvedge-position").and_then(|value| value.to_str().ok()?.parse().ok());
        let is_stale = headers.get("selvedge-read").is_some_and(|mode| mode == "stale");
        Ok(Answer { body, position, is_enforced: headers.contains_key("preference-applied"), is_stale })
    };
    tokio::time::timeout(ANSWER_TIMEOUT, exchange).await.unwrap_or(Err(Failure::Hung))
}
