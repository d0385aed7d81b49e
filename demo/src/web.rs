//! A small HTTP client for a broker's `web` listener with a pinned issuer. It sends what a directory would push, and
//! requests whose duration is measured.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use selvedge_proto::identity::Pin;
use selvedge_proto::{http_client, tls};
use serde_json::Value;

use super::clock::Moment;

/// Longest wait for a response.
const ANSWER_LIMIT: Duration = Duration::from_secs(15);

/// An API client with the token of a directory, which pushes users and groups, or of an administrator.
#[derive(Clone)]
pub struct Caller {
    client: reqwest::Client,
    token: String,
}

impl Caller {
    /// Creates a client with a bearer token.
    pub fn new(pin: Pin, token: String) -> anyhow::Result<Self> {
        let tls = tls::pinned_web_client(pin, &tls::system_time())?;
        // Brokers are killed between requests, so none uses an earlier connection.
        Ok(Self { client: http_client::direct(tls).pool_max_idle_per_host(0).build()?, token })
    }

    /// Sends `POST /scim/v2/{kind}` and returns the ID of the new object.
    pub async fn create(&self, web: SocketAddr, kind: &str, body: &Value) -> anyhow::Result<String> {
        let answer = self.call(web, "POST", &format!("/scim/v2/{kind}"), body).await?;
        answer.body["id"].as_str().map(str::to_owned).context("the response has no `id`")
    }

    /// Sends a `GET` request, and returns the response's body.
    pub async fn get(&self, web: SocketAddr, path: &str) -> anyhow::Result<Value> {
        Ok(self.call(web, "GET", path, &Value::Null).await?.body)
    }

    /// Sends `DELETE /scim/v2/{path}`.
    pub async fn delete(&self, web: SocketAddr, path: &str) -> anyhow::Result<()> {
        self.call(web, "DELETE", &format!("/scim/v2/{path}"), &Value::Null).await.map(drop)
    }

    /// Changes one attribute with `PATCH /scim/v2/Users/{id}`, and returns when the response arrived.
    pub async fn patch(&self, web: SocketAddr, id: &str, attribute: &str, value: Value) -> anyhow::Result<Moment> {
        let body = serde_json::json!({
            "schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"],
            "Operations": [{ "op": "replace", "path": attribute, "value": value }],
        });
        Ok(self.call(web, "PATCH", &format!("/scim/v2/Users/{id}"), &body).await?.at)
    }

    /// Applies one object with `POST /api/v1/apply`, and returns when the response arrived.
    pub async fn apply(&self, web: SocketAddr, object: Value) -> anyhow::Result<Moment> {
        let body = serde_json::json!({ "objects": [object] });
        Ok(self.call(web, "POST", "/api/v1/apply", &body).await?.at)
    }

    async fn call(&self, web: SocketAddr, method: &str, path: &str, body: &Value) -> anyhow::Result<Answer> {
        let work = self.exchange(web, method, path, body);
        tokio::time::timeout(ANSWER_LIMIT, work).await.with_context(|| format!("{method} {path}: timed out"))?
    }

    async fn exchange(&self, web: SocketAddr, method: &str, path: &str, body: &Value) -> anyhow::Result<Answer> {
        let request = self.client.request(method.parse()?, format!("https://{web}{path}")).bearer_auth(&self.token);
        let content_type = if path.starts_with("/scim/") { "application/scim+json" } else { "application/json" };
        let response = request.header("content-type", content_type).body(serde_json::to_vec(body)?).send().await?;
        let status = response.status();
        let bytes = response.bytes().await?;
        let at = Moment::now();
        if !status.is_success() {
            bail!(
                "{method} {path}: {status}: {}",
                String::from_utf8_lossy(&bytes).chars().take(400).collect::<String>()
            );
        }
        Ok(Answer { body: serde_json::from_slice(&bytes).unwrap_or(Value::Null), at })
    }
}

struct Answer {
    body: Value,
    at: Moment,
}
