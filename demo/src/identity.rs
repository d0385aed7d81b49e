//! The demo's identity provider: OpenID Connect with one page, on which a click on a name signs that user in.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use selvedge_types::printable::attribute_value;
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// The brokers' name and password at the provider.
pub const CLIENT: (&str, &str) = ("selvedge", "demo");

/// A running provider.
#[derive(Clone)]
pub struct Identity {
    address: SocketAddr,
    shared: Arc<Shared>,
}

struct Shared {
    issuer: String,
    key: EcdsaKeyPair,
    /// User name and display name.
    users: Vec<(&'static str, &'static str)>,
    disabled: Mutex<BTreeSet<String>>,
    /// What codes and refresh tokens stand for.
    codes: Mutex<BTreeMap<String, Code>>,
    refresh: Mutex<BTreeMap<String, String>>,
}

/// A user who has signed in, and the request for which.
struct Code {
    user: String,
    nonce: String,
    challenge: String,
    redirect_uri: String,
}

/// The provider's permanent ID of a user, which is the `externalId` that its directory pushes.
pub fn id_of(user: &str) -> String {
    format!("demo-{}", user.split('@').next().unwrap_or_default())
}

impl Identity {
    /// Serves on a loopback address until the process ends.
    pub fn start(listener: TcpListener, users: &[(&'static str, &'static str)]) -> anyhow::Result<Self> {
        let address = listener.local_addr()?;
        let key = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING)?;
        let shared = Arc::new(Shared {
            issuer: format!("http://{address}"),
            key,
            users: users.to_vec(),
            disabled: Mutex::default(),
            codes: Mutex::default(),
            refresh: Mutex::default(),
        });
        let serving = shared.clone();
        selvedge_proto::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let shared = serving.clone();
                let service = hyper::service::service_fn(move |request| {
                    let shared = shared.clone();
                    async move { Ok::<_, Infallible>(shared.answer(request).await) }
                });
                // An error on one connection ends only that connection.
                selvedge_proto::spawn(
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
                );
            }
        });
        Ok(Self { address, shared })
    }

    /// Its issuer URL.
    pub fn issuer(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Keeps a user from signing in, and from staying signed in.
    pub fn disable(&self, user: &str) {
        self.shared.disabled.lock().insert(user.to_owned());
    }
}

impl Shared {
    async fn answer(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let query = pairs(request.uri().query().unwrap_or_default());
        match request.uri().path() {
            "/.well-known/openid-configuration" => json_answer(StatusCode::OK, &self.description()),
            "/keys" => json_answer(StatusCode::OK, &json!({ "keys": [self.public_key()] })),
            "/authorize" => self.authorize(request.uri().query().unwrap_or_default(), &query),
            "/token" => {
                let login = request.headers().get(AUTHORIZATION).cloned();
                let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
                let answer = self.token(login.as_ref(), &pairs(&String::from_utf8_lossy(&body)));
                match answer {
                    Ok(tokens) => json_answer(StatusCode::OK, &tokens),
                    Err(error) => json_answer(StatusCode::BAD_REQUEST, &json!({ "error": error })),
                }
            }
            _ => page(StatusCode::NOT_FOUND, "Not found", ""),
        }
    }

    fn description(&self) -> Value {
        let at = |path: &str| format!("{}{path}", self.issuer);
        json!({
            "issuer": self.issuer,
            "authorization_endpoint": at("/authorize"),
            "token_endpoint": at("/token"),
            "jwks_uri": at("/keys"),
            "response_types_supported": ["code"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
            "code_challenge_methods_supported": ["S256"],
            "scopes_supported": ["openid", "email", "profile", "offline_access"],
            "authorization_response_iss_parameter_supported": true,
        })
    }

    fn public_key(&self) -> Value {
        let point = self.key.public_key().as_ref();
        let part = |from: usize| URL_SAFE_NO_PAD.encode(&point[from..from + 32]);
        json!({ "kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": "demo", "x": part(1), "y": part(33) })
    }

    /// Lists the users; with `user`, signs that one in.
    fn authorize(&self, query: &str, asked: &BTreeMap<String, String>) -> Response<Full<Bytes>> {
        let text = |name: &str| asked.get(name).cloned().unwrap_or_default();
        let redirect_uri = text("redirect_uri");
        if text("client_id") != CLIENT.0 || !redirect_uri.ends_with("/login/callback") {
            return page(StatusCode::BAD_REQUEST, "This link is not from a demo broker", "");
        }
        let Some(user) = asked.get("user").filter(|user| self.users.iter().any(|(known, _)| known == user)) else {
            let link = |(user, name): &(&str, &str)| {
                format!(
                    "<a href=\"/authorize?{}&amp;user={user}\">{name}<small>{user}</small></a>",
                    attribute_value(query)
                )
            };
            let links: String = self.users.iter().map(link).collect();
            return page(StatusCode::OK, "Choose an account", &links);
        };
        if self.disabled.lock().contains(user) {
            return page(StatusCode::FORBIDDEN, "This account is disabled", "");
        }
        let code = random();
        let state = text("state");
        let location = format!("{redirect_uri}?code={code}&state={state}&iss={}", self.issuer);
        let (nonce, challenge) = (text("nonce"), text("code_challenge"));
        self.codes.lock().insert(code, Code { user: user.clone(), nonce, challenge, redirect_uri });
        let mut response = page(StatusCode::SEE_OTHER, "Signed in", "");
        if let Ok(location) = HeaderValue::from_str(&location) {
            response.headers_mut().insert(LOCATION, location);
        }
        response
    }

    fn token(&self, login: Option<&HeaderValue>, asked: &BTreeMap<String, String>) -> Result<Value, &'static str> {
        let expected = format!("Basic {}", STANDARD.encode(format!("{}:{}", CLIENT.0, CLIENT.1)));
        if login.is_none_or(|login| login.as_bytes() != expected.as_bytes()) {
            return Err("invalid_client");
        }
        let text = |name: &str| asked.get(name).map(String::as_str).unwrap_or_default();
        let (user, nonce) = if text("grant_type") == "refresh_token" {
            (self.refresh.lock().remove(text("refresh_token")).ok_or("invalid_grant")?, None)
        } else {
            let code = self.codes.lock().remove(text("code")).ok_or("invalid_grant")?;
            let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, text("code_verifier").as_bytes()));
            if challenge != code.challenge || text("redirect_uri") != code.redirect_uri {
                return Err("invalid_grant");
            }
            (code.user, Some(code.nonce))
        };
        if self.disabled.lock().contains(&user) {
            return Err("invalid_grant");
        }
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let name = self.users.iter().find(|(known, _)| *known == user).map(|(_, name)| *name);
        let claims = json!({
            "iss": self.issuer, "aud": CLIENT.0, "sub": id_of(&user), "iat": now_s, "exp": now_s + 300,
            "nonce": nonce, "email": user, "email_verified": true, "name": name,
        });
        let refresh_token = random();
        self.refresh.lock().insert(refresh_token.clone(), user);
        Ok(json!({
            "token_type": "Bearer", "expires_in": 300, "access_token": random(), "refresh_token": refresh_token,
            "id_token": self.signed(&claims).ok_or("server_error")?,
        }))
    }

    fn signed(&self, claims: &Value) -> Option<String> {
        let header = URL_SAFE_NO_PAD.encode(json!({ "alg": "ES256", "kid": "demo" }).to_string());
        let text = format!("{header}.{}", URL_SAFE_NO_PAD.encode(claims.to_string()));
        let signature = self.key.sign(&SystemRandom::new(), text.as_bytes()).ok()?;
        Some(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

fn random() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

fn json_answer(status: StatusCode, value: &Value) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(value.to_string())));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn page(status: StatusCode, heading: &str, content: &str) -> Response<Full<Bytes>> {
    let html = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>{heading} · Demo identity provider</title><style>\
         :root {{ color-scheme: light dark; font: 16px/24px system-ui, sans-serif }}\
         main {{ max-width: 464px; margin: 14vh auto 0; padding: 0 32px; display: grid; gap: 16px }}\
         h1 {{ font-size: 24px; line-height: 32px }} p, small {{ color: GrayText }}\
         a {{ display: flex; justify-content: space-between; border-top: 1px solid ButtonBorder; padding: 14px 0 0 }}\
         </style><main><p>Demo identity provider</p><h1>{heading}</h1>{content}</main></html>"
    );
    let mut response = Response::new(Full::new(Bytes::from(html)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    response
}

/// Decodes form fields.
fn pairs(text: &str) -> BTreeMap<String, String> {
    let decode = |part: &str| {
        let (mut bytes, mut rest) = (Vec::new(), part.as_bytes());
        while let [first, tail @ ..] = rest {
            rest = tail;
            match (first, tail) {
                (b'+', _) => bytes.push(b' '),
                (b'%', [high, low, after @ ..]) => {
                    let byte =
                        std::str::from_utf8(&[*high, *low]).ok().and_then(|hex| u8::from_str_radix(hex, 16).ok());
                    bytes.push(byte.unwrap_or(b'?'));
                    rest = after;
                }
                _ => bytes.push(*first),
            }
        }
        String::from_utf8_lossy(&bytes).into_owned()
    };
    text.split('&').filter_map(|pair| pair.split_once('=')).map(|(name, value)| (decode(name), decode(value))).collect()
}
