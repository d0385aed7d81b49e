//! For tests: the web routes of a cluster of one broker.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use selvedge_broker_context::route::Source;
use selvedge_broker_core::testing::SingleBroker;
use selvedge_domain::rows::Token;
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Actor, Asker, Body as Asked, Credential};
use serde_json::{Value, json};
use tower::ServiceExt as _;

pub use crate::api::people::invitations::deliver;
pub use crate::api::people::leads::has_session;
use crate::server::router;
use crate::{Console, Context, Site, oidc, saml};
pub use selvedge_broker_core::testing::{DOMAIN, OWNER};

pub struct Server {
    pub context: Arc<Context>,
    pub broker: SingleBroker,
    router: Router,
}

/// A response that was read to the end.
pub struct Got {
    pub status: StatusCode,
    pub headers: axum::http::HeaderMap,
    pub text: String,
}

impl Got {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }

    pub fn expect(self, status: u16) -> Value {
        assert_eq!(self.status.as_u16(), status, "{}", self.text);
        if self.text.is_empty() { Value::Null } else { self.json() }
    }
}

impl Server {
    /// The routes of a broker that forms a cluster of its own, without a console.
    pub async fn new() -> Self {
        Self::of(SingleBroker::new().await, Console::default())
    }

    /// The same, with cluster keys that seal secrets.
    pub async fn with_secrets(dir: &std::path::Path) -> Self {
        use selvedge_broker_core::issuer::Seal;
        use selvedge_broker_core::secrets::{SealingKey, Secrets};
        use selvedge_domain::Asker;
        use selvedge_domain::command::{Body, PutSealingKey};
        use selvedge_domain::rows::SecretScope;

        let key = SealingKey::load_or_make(dir, &Seal::File(dir.join("seal.key"))).unwrap();
        let mut broker = SingleBroker::new().await;
        let publish = Body::PutSealingKey(PutSealingKey { public_key: key.public().to_vec() });
        broker.cluster.propose(Asker::BROKER, publish, None).await.unwrap();
        broker.secrets = Arc::new(Secrets::new(broker.cluster.node(), Some(key)));
        for scope in [SecretScope::Brokers, SecretScope::Web] {
            let key = broker.secrets.new_key(&broker.cluster.state(), scope).unwrap();
            broker.cluster.propose(Asker::BROKER, Body::AddSecretKey(key), None).await.unwrap();
        }
        Self::of(broker, Console::default())
    }

    pub fn of(broker: SingleBroker, console: Console) -> Self {
        let providers = Arc::new(oidc::Providers::new(true));
        let shared = selvedge_broker_context::testing::context(&broker);
        let context = Context::of(shared, providers, Arc::new(saml::Providers::new(true)), Site::default());
        let router = router::router(context.clone(), console);
        Self { context, broker, router }
    }

    pub async fn send(&self, request: Request<Body>) -> Got {
        self.send_from([127, 0, 0, 1], request).await
    }

    /// Sends a request from another address.
    pub async fn send_from(&self, address: [u8; 4], mut request: Request<Body>) -> Got {
        request.extensions_mut().insert(Source((address, 4_000).into()));
        let response: Response<Body> = self.router.clone().oneshot(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes();
        Got { status: parts.status, headers: parts.headers, text: String::from_utf8(bytes.to_vec()).unwrap() }
    }

    /// Sends a request and returns the response body unread.
    pub async fn open(&self, path: &str, token: &str) -> Body {
        let mut request = Request::get(path).header(header::HOST, "web.demo.test");
        request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        let mut request = request.body(Body::empty()).unwrap();
        request.extensions_mut().insert(Source(([127, 0, 0, 1], 4_000).into()));
        let response = self.router.clone().oneshot(request).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        response.into_body()
    }

    pub async fn call(&self, method: &str, path: &str, token: &str, body: impl Into<Option<Value>>) -> Got {
        self.call_with(method, path, token, body, &[]).await
    }

    pub async fn call_with(
        &self,
        method: &str,
        path: &str,
        token: &str,
        body: impl Into<Option<Value>>,
        headers: &[(&str, &str)],
    ) -> Got {
        let mut request = Request::builder().method(method).uri(path).header(header::HOST, "web.demo.test");
        if !token.is_empty() {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = body.into().map(|body: Value| body.to_string()).unwrap_or_default();
        self.send(request.body(Body::from(body)).unwrap()).await
    }

    /// Proposes a command as the first owner.
    pub async fn as_owner(&self, body: Asked) {
        let owner = self.context.cluster.state().find::<Token>(IndexKey::name("owner")).unwrap();
        let asker = Asker::holder(Actor::token(owner.id(), owner.generation), Credential::new(OWNER));
        self.context.cluster.propose(asker, body, None).await.unwrap();
    }

    pub async fn token(&self, role: &str) -> String {
        let made = self.call("POST", "/api/v1/tokens", OWNER, json!({ "name": role, "role": role })).await.expect(201);
        made["token"].as_str().unwrap().to_owned()
    }

    pub async fn directory(&self, name: &str) -> String {
        let made = self.call("POST", "/api/v1/directories", OWNER, json!({ "name": name })).await.expect(201);
        made["token"].as_str().unwrap().to_owned()
    }

    pub async fn key(&self, body: Value) -> String {
        let made = self.call("POST", "/api/v1/keys", OWNER, body).await.expect(201);
        made["secret"].as_str().unwrap().to_owned()
    }

    /// Makes the broker shed scans.
    pub fn make_busy(&self) {
        self.context.limits.overload.force(selvedge_broker_core::overload::Level::Busy);
    }

    pub fn followers(&self) -> &tokio::sync::Semaphore {
        &self.context.followers
    }

    pub fn imports(&self) -> &crate::api::people::import_progress::Imports {
        &self.context.imports
    }

    pub fn records(&self) -> Vec<Value> {
        let mut reader = self.broker.journal.reader(self.broker.journal.stream(), 1).unwrap();
        let records = reader.next_batch(10_000, 64 << 20).unwrap();
        records.iter().map(|record| serde_json::from_slice(record.body()).unwrap()).collect()
    }
}

/// A small configuration to apply.
pub fn objects() -> Value {
    json!([
        { "Region": { "name": "eu", "latitude": 50.0, "longitude": 8.0 } },
        { "Zone": { "name": "internal" } },
        { "ConnectorGroup": { "name": "dc", "region": "eu" } },
        { "Segment": { "name": "crm", "hosts": ["crm.internal"], "tcp": ["8080"], "connector_groups": ["dc"] } },
        { "Policy": { "name": "sales-crm",
            "cedar": "permit(principal in Group::\"sales\", action, resource in Segment::\"crm\");" } },
    ])
}
