//! Client for the admin API. Reads go to the first endpoint that responds and is not behind this user's latest change.
//! A change is sent to one endpoint after another, with the same `Idempotency-Key`, until its outcome is known.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url};
use selvedge_api::cluster::ClusterView;
use selvedge_api::problem::{Problem, StreamEnd};
use selvedge_proto::http_client::{self, cause};
use selvedge_proto::identity::Pin;
use selvedge_proto::outbound::Bridge;
use selvedge_proto::tls;
use serde::de::DeserializeOwned;
use serde::{Deserialize as _, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::context::{Context, Token};
use crate::seen::Seen;
use crate::throttle::{Throttle, announce_retry};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Half of the slowest supported link: a change goes to the leader, and from there to the others.
const REPLICATED_BYTES_PER_SECOND: usize = 60_000;
/// As long as brokers work on a request.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(150);
/// Longest time that a broker waits for `Prefer: enforced`; extends the timeout of the change.
const ENFORCED_WAIT: Duration = Duration::from_secs(120);
/// How long to retry a change while there is no leader or its outcome is unknown.
const CHANGE_DEADLINE: Duration = Duration::from_secs(20);
/// How long a command waits for a quorum after its first shut-out is held: enough for an election.
const HELD_DEADLINE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(500);
const READ_HEADER: &str = "selvedge-read";
const POSITION_HEADER: &str = "selvedge-position";
const AGE_HEADER: &str = "selvedge-age-ms";
/// The routes that take `at`.
const PAST_ROUTES: [&str; 5] =
    ["/api/v1/explain", "/api/v1/explain/talk", "/api/v1/objects", "/api/v1/reach/what", "/api/v1/reach/who"];
const KEEPALIVE: Duration = Duration::from_secs(30);
/// Limit on the size of a response, and on the length of one line of a stream.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// By `host:port`, the endpoints where TLS is terminated or inspected. Streams outlive their [`Client`], so these do too.
static BRIDGES: Mutex<BTreeMap<String, Bridge>> = Mutex::const_new(BTreeMap::new());

static FIRST_HELD: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Not an endpoint URL.
    #[error("`{0}` is not a valid endpoint: expected `https://HOST:PORT`")]
    Endpoint(String),
    /// TLS setup failed.
    #[error("cannot set up TLS")]
    Tls(#[from] tls::Error),
    /// HTTP client setup failed.
    #[error("cannot set up the HTTP client")]
    Http(#[source] reqwest::Error),
    /// The body of the request cannot be written as JSON.
    #[error("cannot encode the request")]
    Request(#[source] serde_json::Error),
    /// No endpoint was reachable and able to handle the request.
    #[error("{}", unreachable(.0))]
    Unreachable(Vec<(String, String)>),
    /// The change may or may not have been applied.
    #[error(
        "the outcome is unknown: the change may have been applied, or may still be applied{}",
        each(.0)
    )]
    Unknown(Vec<(String, String)>),
    /// The broker rejected the request.
    #[error("{detail} ({code})")]
    Refused {
        /// HTTP status.
        status: u16,
        /// Error code.
        code: String,
        /// The broker's explanation.
        detail: String,
    },
    /// Incomplete, malformed or oversized response.
    #[error("cannot read the response from `{0}`: {1}")]
    Answer(String, String),
}

impl Error {
    /// Returns true if the broker answered 404.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }
}

fn unreachable(tried: &[(String, String)]) -> String {
    match tried {
        [(endpoint, why)] => format!("the request to {endpoint} failed: {why}"),
        _ => format!("the request failed at every endpoint:{}", each(tried)),
    }
}

fn each(tried: &[(String, String)]) -> String {
    tried.iter().map(|(endpoint, why)| format!("\n  {endpoint}: {why}")).collect()
}

/// Parses an endpoint: `https://host:port`, without path, query or credentials.
pub fn endpoint(text: &str) -> Result<String, String> {
    let url = Url::parse(text).ok().filter(|url| {
        let bare = url.path() == "/" && url.query().is_none() && url.username().is_empty() && url.password().is_none();
        url.scheme() == "https" && url.has_host() && bare
    });
    let url = url.ok_or_else(|| Error::Endpoint(text.to_owned()).to_string())?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// When a change counts as complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Wait {
    /// Stored in the log of a majority.
    #[default]
    Committed,
    /// Enforced: no broker forwards any traffic that the change forbids.
    Enforced,
}

/// How current the results of a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Read {
    /// State of the responding broker, possibly out of date
    Local,
    /// Includes everything committed before the request
    Linearizable,
    /// State of the broker on this machine, even without a quorum; needs root, and no credential
    Stale,
}

/// The option of the commands that can look at the past.
#[derive(Clone, Debug, clap::Args)]
pub struct AsOf {
    /// Look at the state at this time, such as `2030-03-31T18:00:00Z`, or at the end of this day in UTC
    #[arg(long, value_name = "TIME", value_parser = selvedge_api::past::checked)]
    pub at: Option<String>,
}

impl AsOf {
    /// Says that an error is about the earlier time, whose names may not be today's.
    pub fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        match &self.at {
            Some(at) => error.context(format!("as of {at}")),
            None => error,
        }
    }
}

/// Client for the admin API of one cluster.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    direct: reqwest::Client,
    endpoints: Vec<Url>,
    pin: Pin,
    token: Token,
    /// `None` leaves the choice to the broker.
    read: Option<Read>,
    seen: Seen,
    change_timeout: Duration,
    /// The earlier time that reads ask about.
    at: Option<String>,
}

/// Query parameters.
pub type Query<'a> = &'a [(&'a str, String)];

impl Error {
    /// Returns true if the broker rejected the request with this code.
    pub fn has_code(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { code, .. } if code == wanted)
    }
}

impl Client {
    /// Creates a client with the endpoints, pin and token of a context.
    pub fn new(context: &Context, read: Option<Read>) -> Result<Self, Error> {
        let endpoint = |text: &String| Url::parse(text).map_err(|_| Error::Endpoint(text.clone()));
        Ok(Self {
            http: http(context.pin)?.build().map_err(Error::Http)?,
            direct: http(context.pin)?.no_proxy().build().map_err(Error::Http)?,
            endpoints: context.endpoints.iter().map(endpoint).collect::<Result<_, _>>()?,
            pin: context.pin,
            token: context.token.clone(),
            read,
            seen: Seen::of(context.pin),
            change_timeout: CHANGE_TIMEOUT,
            at: None,
        })
    }

    /// Creates a client that reads from this machine's broker, through its local socket.
    #[cfg(feature = "broker")]
    pub fn stale(socket: std::path::PathBuf) -> Result<Self, Error> {
        const ENDPOINT: &str = "http://admin.sock";
        // Never checked, because the socket needs no TLS.
        let pin = Pin::from([0; 32]);
        let http = http(pin)?.no_proxy().https_only(false).unix_socket(socket).build().map_err(Error::Http)?;
        Ok(Self {
            direct: http.clone(),
            http,
            endpoints: vec![Url::parse(ENDPOINT).map_err(|_| Error::Endpoint(ENDPOINT.to_owned()))?],
            pin,
            token: Token::new("none"),
            read: Some(Read::Stale),
            seen: Seen::of(pin),
            change_timeout: CHANGE_TIMEOUT,
            at: None,
        })
    }

    /// Returns true if only this machine's broker is asked.
    pub fn is_stale(&self) -> bool {
        self.read == Some(Read::Stale)
    }

    /// Waits for each change as long as brokers work on it: for large changes whose response no retry can repeat.
    pub fn for_bulk_changes(self) -> Self {
        Self { change_timeout: QUESTION_TIMEOUT, ..self }
    }

    /// Reads the state at an earlier time, from the routes that have one.
    pub fn looking_at(self, at: &AsOf) -> Self {
        Self { at: at.at.clone(), ..self }
    }

    /// Returns one client for each broker that serves `web`, for data that every broker keeps to itself.
    pub async fn brokers(&self) -> Result<Vec<Self>, Error> {
        if self.is_stale() {
            return Ok(vec![self.clone()]);
        }
        let view: ClusterView = self.read("/api/v1/cluster", &[]).await?;
        let present = view.brokers.iter().filter(|row| !row.removed);
        Ok(present.filter_map(|row| self.at(&row.web)).collect())
    }

    /// The first endpoint, to show in messages.
    pub fn name(&self) -> String {
        self.endpoints.first().map(shown).unwrap_or_default()
    }

    /// Returns a client for the broker whose web listener is at `host:port`.
    pub fn at(&self, address: &str) -> Option<Self> {
        if self.is_stale() {
            return None;
        }
        let endpoint = Url::parse(&format!("https://{address}")).ok()?;
        Some(Self { endpoints: vec![endpoint], ..self.clone() })
    }

    /// Fetches a JSON document.
    pub async fn read<T: DeserializeOwned>(&self, path: &str, query: Query<'_>) -> Result<T, Error> {
        let (name, response) = match self.at.clone().filter(|_| PAST_ROUTES.contains(&path)) {
            Some(at) => self.get(path, &[query, &[("at", at)]].concat(), Some(QUESTION_TIMEOUT)).await?,
            None => self.get(path, query, Some(READ_TIMEOUT)).await?,
        };
        let bytes = whole(response).await.map_err(|why| Error::Answer(name.clone(), why))?;
        serde_json::from_slice(&bytes).map_err(|error| Error::Answer(name, error.to_string()))
    }

    /// Opens a stream of newline-delimited JSON.
    pub async fn lines(&self, path: &str, query: Query<'_>) -> Result<Lines, Error> {
        let (name, response) = self.get(path, query, None).await?;
        Ok(Lines { name, body: response, buffer: Vec::new(), seen: 0 })
    }

    async fn get(&self, path: &str, query: Query<'_>, limit: Option<Duration>) -> Result<(String, Response), Error> {
        match self.get_no_older(path, query, limit).await {
            Err(Error::Refused { code, .. }) if code == "reset" && self.seen.position().is_some() => {
                tracing::warn!("the cluster was restored; changes made before that may be lost");
                self.seen.forget();
                self.get_no_older(path, query, limit).await
            }
            got => got,
        }
    }

    async fn get_no_older(
        &self,
        path: &str,
        query: Query<'_>,
        limit: Option<Duration>,
    ) -> Result<(String, Response), Error> {
        let mut throttle = Throttle::new();
        loop {
            let mut tried = Vec::new();
            for endpoint in &self.endpoints {
                let mut url = endpoint.clone();
                url.set_path(path);
                if !query.is_empty() {
                    url.query_pairs_mut().extend_pairs(query);
                }
                let mut request = self.request(Method::GET, url);
                if let Some(position) = self.seen.position() {
                    request = request.header(POSITION_HEADER, position.to_string());
                }
                if let Some(mode) = self.read.and_then(|read| clap::ValueEnum::to_possible_value(&read)) {
                    request = request.header(READ_HEADER, mode.get_name());
                }
                if let Some(limit) = limit {
                    request = request.timeout(limit);
                }
                match self.send(&mut throttle, request).await {
                    Ok(response) if response.status().is_success() => {
                        warn_if_stale(&response);
                        return Ok((shown(endpoint), response));
                    }
                    Ok(response) => match refusal(response).await {
                        // Another broker may be able to handle the request.
                        Error::Refused { status: 429 | 500.., detail, .. } => tried.push((shown(endpoint), detail)),
                        refused => return Err(refused),
                    },
                    Err(error) => tried.push((shown(endpoint), error.why)),
                }
            }
            if !throttle.wait().await {
                return Err(Error::Unreachable(tried));
            }
        }
    }

    /// Sends a change and returns the body of the response. In both directions, `()` stands for no body.
    ///
    /// **Errors** [`Error::Unknown`] if an attempt may have been applied but no broker confirmed it.
    pub async fn change<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
        wait: Wait,
    ) -> Result<T, Error> {
        self.change_with(method, path, &[], body, wait).await
    }

    /// The same, with parameters.
    pub async fn change_with<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, String)],
        body: &impl Serialize,
        wait: Wait,
    ) -> Result<T, Error> {
        let body = &serde_json::to_value(body).map_err(Error::Request)?;
        let key = uuid::Uuid::now_v7().to_string();
        let mut deadline = Instant::now() + CHANGE_DEADLINE;
        let mut held = None;
        let is_dry_run = body["dry_run"] == true;
        let mut unknown = false;
        let mut throttle = Throttle::new();
        loop {
            let (mut tried, mut reached) = (Vec::new(), false);
            for endpoint in &self.endpoints {
                let mut url = endpoint.clone();
                url.set_path(path);
                if !query.is_empty() {
                    url.query_pairs_mut().extend_pairs(query);
                }
                match self.change_at(endpoint, &method, url, body, wait, &key, &mut throttle).await {
                    // Another broker may have a quorum.
                    Attempt::Answered(Err(error)) if error.has_code("held") => {
                        deadline = deadline.min(*FIRST_HELD.get_or_init(Instant::now) + HELD_DEADLINE);
                        reached = true;
                        held = Some(error);
                    }
                    Attempt::Answered(answer) => {
                        let answer = serde_json::from_value(answer?);
                        return answer.map_err(|error| Error::Answer(shown(endpoint), error.to_string()));
                    }
                    Attempt::NotDone(why) => {
                        reached = true;
                        tried.push((shown(endpoint), why));
                    }
                    Attempt::Unknown(why) => {
                        unknown = !is_dry_run;
                        reached = true;
                        tried.push((shown(endpoint), why));
                    }
                    Attempt::NotReached(why) => tried.push((shown(endpoint), format!("cannot connect: {why}"))),
                }
            }
            let retry_after = throttle.take_wait();
            let pause = retry_after.unwrap_or(PAUSE);
            if !(reached || unknown) || Instant::now() + pause > deadline {
                return Err(held.unwrap_or(if unknown { Error::Unknown(tried) } else { Error::Unreachable(tried) }));
            }
            if retry_after.is_some() {
                announce_retry();
            }
            sleep(pause).await;
        }
    }

    /// Sends a question that needs a body and may take a while to answer. It changes nothing.
    pub async fn ask<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> Result<T, Error> {
        let mut throttle = Throttle::new();
        let mut shed = None;
        loop {
            let mut tried = Vec::new();
            for endpoint in &self.endpoints {
                let mut url = endpoint.clone();
                url.set_path(path);
                let request = self.request(Method::POST, url).timeout(QUESTION_TIMEOUT).json(body);
                match self.send(&mut throttle, request).await {
                    Ok(response) if response.status().is_success() => {
                        let wrong = |why| Error::Answer(shown(endpoint), why);
                        let bytes = whole(response).await.map_err(wrong)?;
                        return serde_json::from_slice(&bytes).map_err(|error| wrong(error.to_string()));
                    }
                    Ok(response) => match refusal(response).await {
                        refused @ Error::Refused { status: 429, .. } => shed = Some(refused),
                        refused => return Err(refused),
                    },
                    Err(error) => tried.push((shown(endpoint), error.why)),
                }
            }
            if !throttle.wait().await {
                // Callers may skip an unreachable broker, but must not skip an overloaded one.
                return Err(shed.unwrap_or(Error::Unreachable(tried)));
            }
        }
    }

    async fn change_at(
        &self,
        endpoint: &Url,
        method: &Method,
        url: Url,
        body: &Value,
        wait: Wait,
        key: &str,
        throttle: &mut Throttle,
    ) -> Attempt {
        // A retry would send the change over the links between brokers again.
        let transfer = Duration::from_secs((body.to_string().len() / REPLICATED_BYTES_PER_SECOND) as u64);
        let request = self.request(method.clone(), url).header("idempotency-key", key);
        let mut request = request.timeout(self.change_timeout + transfer);
        if !body.is_null() {
            request = request.json(body);
        }
        if wait == Wait::Enforced {
            let prefer = format!("enforced, wait={}", ENFORCED_WAIT.as_secs());
            request = request.header("prefer", prefer).timeout(CHANGE_TIMEOUT + ENFORCED_WAIT + transfer);
        }
        let response = match self.send(throttle, request).await {
            Ok(response) => response,
            Err(error) if error.is_unsent => return Attempt::NotReached(error.why),
            Err(error) => return Attempt::Unknown(error.why),
        };
        let status = response.status();
        if !status.is_success() {
            return match refusal(response).await {
                held if held.has_code("held") => Attempt::Answered(Err(held)),
                Error::Refused { status: 429 | 503, detail, .. } => Attempt::NotDone(detail),
                Error::Refused { status: 500.., detail, .. } => Attempt::Unknown(detail),
                refused => Attempt::Answered(Err(refused)),
            };
        }
        let position = response.headers().get(POSITION_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        if let Some(position) = position {
            self.seen.note(position);
        }
        match whole(response).await {
            Ok(_) if status == StatusCode::NO_CONTENT => Attempt::Answered(Ok(Value::Null)),
            Ok(bytes) => {
                let answer = serde_json::from_slice(&bytes);
                Attempt::Answered(answer.map_err(|error| Error::Answer(shown(endpoint), error.to_string())))
            }
            Err(why) => Attempt::Unknown(why),
        }
    }

    /// Sends an attempt; inside a WebSocket if something other than the broker answers the TLS handshake.
    async fn send(&self, throttle: &mut Throttle, request: RequestBuilder) -> Result<Response, NoResponse> {
        let (http, request) = request.build_split();
        let mut request = request?;
        let url = request.url();
        let web = format!("{}:{}", url.host_str().expect("an endpoint has a host"), url.port().unwrap_or(443));
        let known = BRIDGES.lock().await.get(&web).map(Bridge::address);
        let bridge = match known {
            Some(address) => address,
            None => {
                let copy = request.try_clone().expect("bodies are not streamed");
                let error = match throttle.send(RequestBuilder::from_parts(http, copy)).await {
                    Err(error) if http_client::is_tls_failure(&error) => error,
                    outcome => return Ok(outcome?),
                };
                let bridge =
                    Box::pin(Bridge::open(web.clone(), self.pin)).await.map_err(|second| match second.kind() {
                        std::io::ErrorKind::ConnectionRefused => {
                            NoResponse { why: second.to_string(), is_unsent: true }
                        }
                        _ => NoResponse::from(error),
                    })?;
                BRIDGES.lock().await.entry(web).or_insert(bridge).address()
            }
        };
        let url = request.url_mut();
        url.set_ip_host(bridge.ip()).and(url.set_port(Some(bridge.port()))).expect("an endpoint has a host");
        Ok(throttle.send(RequestBuilder::from_parts(self.direct.clone(), request)).await?)
    }

    fn request(&self, method: Method, url: Url) -> RequestBuilder {
        // An outbound proxy cannot reach this machine's loopback addresses.
        let local = url.host_str().is_some_and(|host| {
            let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
            host == "localhost" || address.is_ok_and(|address| address.is_loopback())
        });
        let http = if local { &self.direct } else { &self.http };
        http.request(method, url).bearer_auth(self.token.reveal())
    }
}

struct NoResponse {
    why: String,
    /// The broker cannot have received the request.
    is_unsent: bool,
}

impl From<reqwest::Error> for NoResponse {
    fn from(error: reqwest::Error) -> Self {
        Self { why: cause(&error), is_unsent: error.is_connect() }
    }
}

enum Attempt {
    Answered(Result<Value, Error>),
    /// The broker changed nothing; another one may succeed.
    NotDone(String),
    /// The request was never sent.
    NotReached(String),
    /// The change may have been applied.
    Unknown(String),
}

fn http(pin: Pin) -> Result<reqwest::ClientBuilder, Error> {
    let tls = tls::pinned_web_client(pin, &tls::system_time())?;
    // Without the comment, a broker of 0.5.0 would silently leave settings out of exports.
    let agent =
        format!("selvedge/{} (cluster version {})", selvedge_types::version(), selvedge_domain::decide::VERSION);
    Ok(http_client::through_proxies(tls)
        .user_agent(agent)
        .https_only(true)
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_keepalive(KEEPALIVE))
}

/// Labels the output of a command once, on standard error.
fn warn_if_stale(response: &Response) {
    static WARNED: std::sync::Once = std::sync::Once::new();
    let header = |name: &str| response.headers().get(name)?.to_str().ok();
    if header(READ_HEADER) == Some("stale") {
        let confirmed = match header(AGE_HEADER).and_then(|ms| ms.parse().ok()) {
            Some(ms) => format!("a quorum last confirmed it {} ago", selvedge_types::span(ms)),
            None => "no quorum has confirmed it since the broker started".to_owned(),
        };
        WARNED.call_once(|| {
            crate::command::warn(format_args!("stale: this is only this broker's own data; {confirmed}"))
        });
    }
}

fn shown(endpoint: &Url) -> String {
    endpoint.as_str().trim_end_matches('/').to_owned()
}

async fn refusal(response: Response) -> Error {
    let status = response.status();
    let problem = whole(response).await.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let (code, detail) = match problem {
        Some(Problem { code, title, detail, .. }) => (code, if detail.is_empty() { title } else { detail }),
        None => (status.as_u16().to_string(), format!("the broker responded with {status}")),
    };
    Error::Refused { status: status.as_u16(), code, detail }
}

async fn whole(response: Response) -> Result<Vec<u8>, String> {
    let mut body = response.bytes_stream();
    let mut bytes = Vec::new();
    while let Some(chunk) = body.next().await {
        bytes.extend_from_slice(&chunk.map_err(|error| cause(&error))?);
        if bytes.len() > ANSWER_BYTES_MAX {
            return Err(format!("larger than {ANSWER_BYTES_MAX} bytes"));
        }
    }
    Ok(bytes)
}

/// A stream of newline-delimited JSON.
pub struct Lines {
    name: String,
    body: Response,
    buffer: Vec<u8>,
    /// Length of the buffer's prefix that was already searched and contains no newline.
    seen: usize,
}

impl Lines {
    /// Returns the next object, or `None` at the end of the stream.
    ///
    /// **Cancel safety** no data is lost.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Error> {
        loop {
            if let Some(at) = self.buffer[self.seen..].iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=self.seen + at).collect();
                self.seen = 0;
                let object: Value = serde_json::from_slice(&line).map_err(|error| self.broken(error.to_string()))?;
                return match StreamEnd::deserialize(&object) {
                    Ok(end) => Err(self.broken(end.error)),
                    Err(_) => serde_json::from_value(object).map(Some).map_err(|error| self.broken(error.to_string())),
                };
            }
            self.seen = self.buffer.len();
            if self.buffer.len() > ANSWER_BYTES_MAX {
                return Err(self.broken(format!("a line is longer than {ANSWER_BYTES_MAX} bytes")));
            }
            match self.body.chunk().await {
                Ok(Some(chunk)) => self.buffer.extend_from_slice(&chunk),
                Ok(None) if self.buffer.is_empty() => return Ok(None),
                Ok(None) => return Err(self.broken("the stream ended in the middle of a line".to_owned())),
                Err(error) => return Err(self.broken(cause(&error))),
            }
        }
    }

    fn broken(&self, why: String) -> Error {
        Error::Answer(self.name.clone(), why)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};

    use super::*;

    #[tokio::test]
    async fn a_shed_question_goes_to_the_next_broker_and_is_refused_if_all_shed_it() {
        assert_eq!(ask_brokers(&[429, 200]).await.unwrap(), 7);
        assert!(matches!(ask_brokers(&[429, 429]).await, Err(Error::Refused { status: 429, .. })));
    }

    async fn ask_brokers(statuses: &[u16]) -> Result<u8, Error> {
        tls::install_provider();
        let http = reqwest::Client::builder().no_proxy().build().unwrap();
        let client = Client {
            direct: http.clone(),
            http,
            endpoints: statuses.iter().copied().map(respond_once).collect(),
            pin: [0; 32].into(),
            token: Token::new("svt_test"),
            read: None,
            seen: Seen::of([0; 32].into()),
            change_timeout: CHANGE_TIMEOUT,
            at: None,
        };
        client.ask("/", &serde_json::json!({})).await
    }

    fn respond_once(status: u16) -> Url {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            BufReader::new(&socket).skip_until(b'}').unwrap();
            write!(socket, "HTTP/1.1 {status} X\r\nretry-after: 600\r\ncontent-length: 1\r\n\r\n7").unwrap();
        });
        url.parse().unwrap()
    }

    #[test]
    fn an_endpoint_is_an_https_url_with_nothing_after_the_port() {
        assert_eq!(endpoint("https://127.0.0.1:8443/"), Ok("https://127.0.0.1:8443".to_owned()));
        assert_eq!(endpoint("https://[::1]:8443"), Ok("https://[::1]:8443".to_owned()));
        for text in ["http://a:1", "a:1", "https://a/b", "https://u:p@a", "https://a?x", ""] {
            assert!(endpoint(text).is_err(), "{text}");
        }
    }
}
