//! Logins through a browser: this machine's, which comes back through a loopback port, or any other, in which the user
//! enters a code.
//!
//! Invariant: the result is of use only together with the verifier, which never leaves this process before the end.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use aws_lc_rs::rand;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::ClientConfig;
pub use selvedge_proto::control::StepUp;
use selvedge_proto::https;
use selvedge_proto::identity::{Anchors, Pin, sha256};
use selvedge_proto::tls;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::enrol::{Answer, Error, refusal};

/// How long the browser gets to show how the login ended.
const FAREWELL: Duration = Duration::from_secs(2);
/// How long to retry a request that a broker sheds or rate limits.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster's web listener.
#[derive(Clone, Debug)]
pub struct Server {
    /// `host:port`.
    web: String,
    /// Pin of the cluster's issuer. Without one, the certificate must be from an authority that this machine trusts.
    pin: Option<Pin>,
}

impl Server {
    /// Parses `https://HOST`, `HOST` or either with a port.
    ///
    /// **Errors**: the text is something else.
    pub fn parse(text: &str, pin: Option<Pin>) -> Result<Self, Error> {
        let wrong = || Error::Web(https::Error::Address(text.to_owned()));
        let host = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
        if host.is_empty() || host.contains(['/', '@', '?', ' ']) {
            return Err(wrong());
        }
        let has_port =
            host.rsplit_once(':').is_some_and(|(name, port)| port.parse::<u16>().is_ok() && !name.ends_with(':'));
        let web = if has_port { host.to_owned() } else { format!("{host}:443") };
        Ok(Self { web, pin })
    }

    /// A listener that is identified by the cluster's pin.
    pub fn pinned(web: String, pin: Pin) -> Self {
        Self { web, pin: Some(pin) }
    }

    /// Replaces a pin that the machine in `dir` knows to be compromised, such as one that is still in its configuration.
    pub fn for_machine(self, dir: &std::path::Path) -> Result<Self, Error> {
        let Some(pin) = self.pin else { return Ok(self) };
        Ok(Self::pinned(self.web, crate::authorities::replacement_of(dir, pin)?.unwrap_or(pin)))
    }

    /// `host:port`.
    pub fn web(&self) -> &str {
        &self.web
    }

    /// Pin of the cluster's issuer, if it is known.
    pub fn pin(&self) -> Option<Pin> {
        self.pin
    }

    /// Posts JSON to a path and parses the answer. Retries for a while if the broker asks for that.
    pub async fn ask<A: DeserializeOwned>(&self, path: &str, body: &Value) -> Result<A, Error> {
        self.ask_announcing(path, body, || ()).await
    }

    /// The same, and calls `announce` before the first wait.
    async fn ask_announcing<A: DeserializeOwned>(
        &self,
        path: &str,
        body: &Value,
        announce: impl FnOnce(),
    ) -> Result<A, Error> {
        let mut announce = Some(announce);
        let body = body.to_string();
        let begun = Instant::now();
        let (status, bytes) = loop {
            let (status, bytes) = match self.pin {
                Some(pin) => https::post(&self.web, pin, &tls::system_time(), path, &body).await?,
                None => https::post_trusting(&self.web, trusted()?, path, &body).await?,
            };
            match retry_after(status, &bytes).filter(|wait| begun.elapsed() + *wait < RETRY_TIMEOUT) {
                Some(wait) => {
                    if let Some(announce) = announce.take() {
                        announce();
                    }
                    // Callers who were refused together must not return together.
                    sleep(wait.mul_f64(1.0 + ::rand::random::<f64>())).await;
                }
                None => break (status, bytes),
            }
        };
        match status {
            204 => serde_json::from_str("null"),
            200 | 201 => serde_json::from_slice(&bytes),
            _ => return Err(refusal(status, &bytes)),
        }
        .map_err(Error::invalid_json)
    }
}

/// The wait that a 429 response asks for. Brokers repeat `Retry-After` in the body.
fn retry_after(status: u16, body: &[u8]) -> Option<Duration> {
    #[derive(Deserialize)]
    struct Problem {
        retry_after_s: u32,
    }
    if status != 429 {
        return None;
    }
    let problem: Problem = serde_json::from_slice(body).ok()?;
    Some(Duration::from_secs(problem.retry_after_s.max(1).into()))
}

/// TLS that trusts the certification authorities of this machine.
pub(crate) fn trusted() -> Result<ClientConfig, Error> {
    let mut config = crate::os::trust::client_config().map_err(tls::Error::from)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// What the user logs in to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Purpose {
    /// The client on this machine.
    Client,
    /// The administrators' API.
    Admin,
}

/// Where the user signs in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// In a browser on this machine.
    Browser,
    /// In any browser, by entering a code.
    Code,
}

/// What the user has to do.
#[derive(Debug)]
pub enum Prompt<'a> {
    /// Wait: the broker has asked for a retry.
    Wait,
    /// Open a URL in a browser on this machine.
    Open {
        /// The URL.
        url: &'a str,
        /// The port on this machine to which the browser comes back.
        port: u16,
    },
    /// Open a URL in any browser, and enter a code.
    Enter {
        /// The URL.
        url: &'a str,
        /// The code.
        code: &'a str,
    },
}

/// A login to begin.
#[derive(Debug)]
pub struct Options {
    /// The cluster.
    pub server: Server,
    /// What the user logs in to.
    pub purpose: Purpose,
    /// Where the user signs in.
    pub way: Way,
    /// Name of this machine.
    pub machine: String,
    /// Ask for the password even if the identity provider remembers the user.
    pub anew: bool,
    /// The login is to enrol this device.
    pub is_new: bool,
    /// What the login must have.
    pub step_up: StepUp,
}

#[derive(Deserialize)]
struct Begun {
    url: String,
    #[serde(default)]
    code: Option<String>,
    interval_s: u64,
    expires_in_s: u64,
}

/// A user who has signed in. [`SignedIn::finish`] makes a login of it.
pub struct SignedIn {
    server: Server,
    result: String,
    verifier: String,
    browser: Option<Waiting>,
}

/// The browser, which waits to be told how the login ended.
struct Waiting {
    /// The page to show after a success.
    done: String,
    outcome: oneshot::Sender<Result<String, String>>,
    connections: TaskTracker,
    _serving: AbortOnDropHandle<()>,
}

/// Who is logged in, and what this machine needs.
#[derive(Debug, Deserialize)]
pub struct Finished {
    /// The user's name in the directory.
    pub user_name: String,
    /// Name of the directory.
    pub directory: String,
    /// When the login ends, in milliseconds of Unix time.
    pub expires_ms: u64,
    /// The device reaches nothing until an administrator approves it.
    #[serde(default)]
    pub awaits_approval: bool,
    /// The grant of an enrolled device.
    #[serde(default)]
    pub grant: Option<String>,
    /// The identity of a new device.
    #[serde(default)]
    pub enrolled: Option<Answer>,
    /// For administrators.
    #[serde(default)]
    pub admin: Option<Admin>,
}

/// What an administrator's commands need.
#[derive(Deserialize)]
pub struct Admin {
    /// The credential.
    pub token: String,
    /// The administrator's roles.
    pub roles: Vec<String>,
    /// The cluster's trust anchors.
    #[serde(deserialize_with = "crate::enrol::anchors")]
    pub anchors: Anchors,
    /// The cluster's trust domain.
    pub trust_domain: String,
    /// `host:port` of all web listeners.
    pub webs: Vec<String>,
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admin").field("roles", &self.roles).finish_non_exhaustive()
    }
}

/// Waits until the user has signed in.
///
/// **Errors**: the cluster refuses, cannot be reached, or the user takes too long.
pub async fn sign_in(options: Options, prompt: impl Fn(Prompt<'_>)) -> Result<SignedIn, Error> {
    let Options { server, purpose, way, machine, anew, is_new, step_up } = options;
    let mut random = [0; 32];
    rand::fill(&mut random).map_err(|_| Error::Answer("the system random number generator failed".to_owned()))?;
    let verifier = URL_SAFE_NO_PAD.encode(random);
    let listener = match way {
        Way::Browser => Some(TcpListener::bind("127.0.0.1:0").await.map_err(Error::Listen)?),
        Way::Code => None,
    };
    let port = match &listener {
        Some(listener) => Some(listener.local_addr().map_err(Error::Listen)?.port()),
        None => None,
    };
    let challenge = hex::encode(sha256(verifier.as_bytes()));
    let begin = json!({
        "purpose": purpose, "challenge": challenge, "port": port, "machine": machine, "anew": anew, "is_new": is_new,
        "methods": step_up.methods, "levels": step_up.levels,
    });
    let begun: Begun = server.ask_announcing("/login/v1/begin", &begin, || prompt(Prompt::Wait)).await?;
    let within = Duration::from_secs(begun.expires_in_s);
    if let Some(listener) = listener {
        let (results, mut came) = mpsc::channel(1);
        let connections = TaskTracker::new();
        let serving = AbortOnDropHandle::new(selvedge_proto::spawn(serve(listener, results, connections.clone())));
        let done = format!("{}/login/done", begun.url.split("/login").next().unwrap_or_default());
        prompt(Prompt::Open { url: &begun.url, port: port.unwrap_or_default() });
        let (result, outcome) = timeout(within, came.recv()).await.ok().flatten().ok_or(Error::TooSlow)?;
        return Ok(SignedIn {
            server,
            result,
            verifier,
            browser: Some(Waiting { done, outcome, connections, _serving: serving }),
        });
    }
    let code = begun.code.ok_or_else(|| Error::Answer("the sign-in code is missing".to_owned()))?;
    prompt(Prompt::Enter { url: &begun.url, code: &code });
    #[derive(Deserialize)]
    struct Asked {
        result: Option<String>,
    }
    let confirmed = async {
        loop {
            sleep(Duration::from_secs(begun.interval_s.max(1))).await;
            match server.ask("/login/v1/code", &json!({ "code": code, "verifier": verifier })).await {
                Ok(Asked { result: Some(result) }) => return Ok(result),
                Ok(Asked { result: None }) => {}
                Err(Error::Refused { status: 410, .. }) => return Err(Error::TooSlow),
                Err(error @ Error::Refused { status: 400..=428, .. }) => return Err(error),
                // Another attempt may reach another broker.
                Err(error) => tracing::debug!(%error, "cannot ask whether the code was confirmed"),
            }
        }
    };
    let result = timeout(within, confirmed).await.map_err(|_| Error::TooSlow)??;
    Ok(SignedIn { server, result, verifier, browser: None })
}

impl SignedIn {
    /// Completes the login. `proof` is what this machine contributes. Also tells the browser how it ended.
    pub async fn finish(self, mut proof: Value) -> Result<Finished, Error> {
        proof["result"] = self.result.into();
        proof["verifier"] = self.verifier.into();
        let finished: Result<Finished, Error> = self.server.ask("/login/v1/finish", &proof).await;
        if let Some(Waiting { done, outcome, connections, _serving }) = self.browser {
            // The browser may be gone.
            let _ = outcome.send(match &finished {
                Ok(_) => Ok(done),
                Err(Error::Refused { detail, .. }) => Err(detail.clone()),
                Err(error) => Err(error.to_string()),
            });
            connections.close();
            let _ = timeout(FAREWELL, connections.wait()).await;
        }
        finished
    }
}

/// A result, and where to say how the login ended: the page to show, or what went wrong.
type Back = (String, oneshot::Sender<Result<String, String>>);

/// Ends an administrator's login.
pub async fn log_out(server: &Server, token: &str) -> Result<(), Error> {
    server.ask::<Value>("/login/v1/logout", &json!({ "token": token })).await.map(drop)
}

/// Receives the browser when it comes back, and keeps it waiting until the login has ended.
async fn serve(listener: TcpListener, results: mpsc::Sender<Back>, connections: TaskTracker) {
    let results = Arc::new(results);
    loop {
        let Ok((stream, _)) = listener.accept().await else { continue };
        let results = results.clone();
        let service = service_fn(move |request: Request<hyper::body::Incoming>| {
            let results = results.clone();
            async move { Ok::<_, Infallible>(answer(&request, &results).await) }
        });
        connections.spawn(async move {
            // Errors concern only the browser.
            let _ = http1::Builder::new()
                .keep_alive(false)
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service)
                .await;
        });
    }
}

async fn answer<B>(request: &Request<B>, results: &mpsc::Sender<Back>) -> Response<Full<Bytes>> {
    let result = request.uri().query().and_then(|query| query.strip_prefix("result="));
    let (Some(result), "/") = (result, request.uri().path()) else {
        return page(StatusCode::NOT_FOUND, "Not found", "");
    };
    let (outcome, ended) = oneshot::channel();
    if results.send((result.to_owned(), outcome)).await.is_err() {
        return page(StatusCode::GONE, "This sign-in is no longer active", "");
    }
    match ended.await {
        Ok(Ok(url)) => {
            let mut response = page(StatusCode::SEE_OTHER, "You are signed in", "");
            if let Ok(url) = url.parse() {
                response.headers_mut().insert(LOCATION, url);
            }
            response
        }
        Ok(Err(why)) => page(StatusCode::FORBIDDEN, "Sign-in failed", &why),
        Err(_) => page(StatusCode::GONE, "Sign-in was cancelled", ""),
    }
}

#[derive(Template)]
#[template(path = "sign_in_result.html")]
struct ResultPage<'a> {
    heading: &'a str,
    text: &'a str,
}

/// A page in the style of the brokers' own.
fn page(status: StatusCode, heading: &str, text: &str) -> Response<Full<Bytes>> {
    let html = ResultPage { heading, text }.render().unwrap_or_default();
    let mut response = Response::new(Full::new(Bytes::from(html)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_429_that_names_a_wait_is_retried() {
        assert_eq!(retry_after(429, br#"{"code":"overloaded","retry_after_s":2}"#), Some(Duration::from_secs(2)));
        assert_eq!(retry_after(429, br#"{"retry_after_s":0}"#), Some(Duration::from_secs(1)));
        assert_eq!(retry_after(429, br#"{"code":"too_many"}"#), None);
        assert_eq!(retry_after(503, br#"{"retry_after_s":2}"#), None);
    }

    #[test]
    fn a_server_is_named_by_url_or_by_address() {
        for (text, web) in [
            ("https://login.example.com", "login.example.com:443"),
            ("https://login.example.com:8443/", "login.example.com:8443"),
            ("login.example.com", "login.example.com:443"),
            ("127.0.0.1:7201", "127.0.0.1:7201"),
            ("[::1]", "[::1]:443"),
            ("[::1]:7201", "[::1]:7201"),
        ] {
            assert_eq!(Server::parse(text, None).unwrap().web(), web, "{text}");
        }
        for text in ["", "https://", "http://x", "https://x/login", "ann@x", "a b"] {
            assert!(Server::parse(text, None).is_err(), "{text}");
        }
    }
}
