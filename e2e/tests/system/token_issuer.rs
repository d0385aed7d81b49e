//! An issuer of tokens for workloads, with the service from which a GitHub Actions job gets one.
//!
//! **Source** GitHub's reference of OpenID Connect claims, and `oidc-utils.ts` in `@actions/core`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use serde_json::{Value, json};

use crate::web_server::{Request, WebServer};

/// The audience of the tests' rules; a job asks for it by default, because it is the host of their brokers.
pub const AUDIENCE: &str = "127.0.0.1";
const RUNNER_TOKEN: &str = "runner-token";

/// A signing key.
pub struct Key {
    id: String,
    pair: rcgen::KeyPair,
}

impl Key {
    pub fn new(id: &str) -> Self {
        Self { id: id.to_owned(), pair: rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key") }
    }

    /// The key set that has only this key.
    pub fn set(&self) -> Value {
        let [x, y] = [1..33, 33..65].map(|part| URL_SAFE_NO_PAD.encode(&self.pair.public_key_raw()[part]));
        json!({ "keys": [{ "kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": self.id, "x": x, "y": y }] })
    }

    pub fn sign(&self, claims: &Value) -> String {
        let header = Header { kid: Some(self.id.clone()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &EncodingKey::from_ec_der(&self.pair.serialize_der())).expect("a token")
    }
}

pub struct Issuer {
    pub server: WebServer,
    pub key: Arc<Mutex<Key>>,
    /// How often its keys were fetched.
    pub fetches: Arc<AtomicUsize>,
    /// How many of the next requests for a token fail.
    pub failures: Arc<AtomicUsize>,
}

impl Issuer {
    pub fn start() -> Self {
        let key = Arc::new(Mutex::new(Key::new("first")));
        let (fetches, failures) = (Arc::<AtomicUsize>::default(), Arc::<AtomicUsize>::default());
        let (own, fetched, failing) = (key.clone(), fetches.clone(), failures.clone());
        let server = WebServer::start(move |request: &Request| {
            let url = format!("http://{}", request.header("host").unwrap_or_default());
            let (key, job) =
                (own.lock().expect("not poisoned"), request.path.strip_prefix("/job?api-version=2.0&audience="));
            let body = match (&*request.path, job) {
                ("/.well-known/openid-configuration", _) => {
                    json!({ "issuer": url, "jwks_uri": format!("{url}/.well-known/jwks") })
                }
                ("/.well-known/jwks", _) => {
                    fetched.fetch_add(1, Ordering::SeqCst);
                    key.set()
                }
                _ if request.header("authorization") != Some(&format!("Bearer {RUNNER_TOKEN}")) => {
                    return (401, String::new());
                }
                _ if failing.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok() => {
                    return (503, "upstream connect error".to_owned());
                }
                (_, Some(audience)) => {
                    json!({ "count": 1, "value": key.sign(&claims(&url, json!({ "aud": audience }))) })
                }
                _ => return (404, String::new()),
            };
            (200, body.to_string())
        });
        Self { server, key, fetches, failures }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.server.address)
    }

    /// The token of a job on the branch `main` of `acme/shop`, with some claims changed.
    pub fn token(&self, changed: Value) -> String {
        self.key.lock().expect("not poisoned").sign(&claims(&self.url(), changed))
    }

    /// What a job with `id-token: write` has in its environment.
    pub fn job_environment(&self) -> [(&'static str, String); 2] {
        [
            ("ACTIONS_ID_TOKEN_REQUEST_URL", format!("{}/job?api-version=2.0", self.url())),
            ("ACTIONS_ID_TOKEN_REQUEST_TOKEN", RUNNER_TOKEN.to_owned()),
        ]
    }
}

pub fn now_s() -> i64 {
    jiff::Timestamp::now().as_second()
}

pub fn claims(issuer: &str, changed: Value) -> Value {
    let mut claims = json!({
        "jti": "example-id", "sub": "repo:acme/shop:ref:refs/heads/main", "aud": AUDIENCE, "ref": "refs/heads/main",
        "sha": "example-sha", "repository": "acme/shop", "repository_owner": "acme", "actor_id": "12",
        "repository_visibility": "private", "repository_id": "74", "repository_owner_id": "65", "run_id": "8",
        "run_number": "10", "run_attempt": "2", "runner_environment": "github-hosted", "actor": "octocat",
        "workflow": "deploy", "head_ref": "", "base_ref": "", "event_name": "push", "ref_type": "branch",
        "job_workflow_ref": "acme/shop/.github/workflows/deploy.yml@refs/heads/main", "iss": issuer,
        "nbf": now_s() - 600, "exp": now_s() + 300, "iat": now_s(),
    });
    for (name, value) in changed.as_object().expect("an object") {
        claims[name] = value.clone();
    }
    claims
}
