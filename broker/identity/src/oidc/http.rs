//! Requests to identity providers: short, small, without redirects, and only to addresses that brokers may connect to.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use jiff::Timestamp;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::HeaderMap;
use reqwest::{Client, Method, RequestBuilder, StatusCode, Url};
use rustls::ClientConfig;
use selvedge_broker_core::address::may_connect;
use selvedge_broker_core::authorities;
use selvedge_proto::http_client;
use selvedge_proto::outbound::{self, Proxy};
use serde::de::DeserializeOwned;

use super::Error;

/// Time limit for a whole request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Addresses that are tried. Those of one family share [`TIMEOUT`].
const ADDRESSES_MAX: usize = 4;
/// Longest pause that a provider can ask for: its blocked users stay signed in meanwhile.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
/// Largest answer accepted, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// An HTTP client for one identity provider.
pub(crate) struct Http {
    client: Client,
    tls: ClientConfig,
    allow_private: bool,
    /// Names that only the proxy can resolve, so that their addresses cannot be checked.
    proxy_names: Vec<String>,
}

/// A response with any status.
pub(super) struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

impl Reply {
    /// **Errors** [`Error::Busy`] for 429 and 503.
    pub(super) fn unless_busy(self) -> Result<Self, Error> {
        if is_busy(self.status) {
            return Err(Error::Busy { status: self.status, wait: retry_after(&self.headers, Timestamp::now()) });
        }
        Ok(self)
    }
}

impl Http {
    /// `ca` is the PEM certificate of the provider's certification authority; empty for those of this machine.
    pub(crate) fn new(ca: &str, allow_private: bool) -> Result<Self, Error> {
        let tls = authorities::trusted(ca).map_err(|why| Error::Settings(format!("`ca` {why}")))?.client();
        let client = build(http_client::direct(tls.clone()).dns_resolver(Guarded { allow_private }))?;
        Ok(Self { client, tls, allow_private, proxy_names: Vec::new() })
    }

    /// Lets these names go to the proxy unchecked.
    pub(crate) fn with_proxy_names(self, names: &[String]) -> Self {
        Self { proxy_names: names.to_vec(), ..self }
    }

    /// Fetches a JSON document.
    pub(super) async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, Error> {
        serde_json::from_slice(&self.bytes(url).await?).map_err(|error| unexpected_json(url, &error))
    }

    /// Fetches a JSON document with an access token.
    pub(super) async fn get_as<T: DeserializeOwned>(&self, url: &str, access_token: &str) -> Result<T, Error> {
        match self.send(self.client.get(self.checked(url)?).bearer_auth(access_token)).await? {
            (StatusCode::OK, bytes) => serde_json::from_slice(&bytes).map_err(|error| unexpected_json(url, &error)),
            (status, _) => Err(Error::Unreachable(format!("{url} returned {status}"))),
        }
    }

    /// Fetches a text.
    pub(crate) async fn text(&self, url: &str) -> Result<String, Error> {
        let text = selvedge_proto::text_file::decode(&self.bytes(url).await?);
        text.map_err(|_| Error::Unreachable(format!("{url} is neither UTF-8 nor UTF-16")))
    }

    async fn bytes(&self, url: &str) -> Result<Vec<u8>, Error> {
        let url = self.checked(url)?;
        let (status, bytes) = self.send(self.client.get(url.clone())).await?;
        match status {
            StatusCode::OK => Ok(bytes),
            _ => Err(Error::Unreachable(format!("{url} returned {status}"))),
        }
    }

    /// Posts a form; any status but 429 and 503 is a success. `login` is a user name and password.
    pub(super) async fn post(
        &self,
        url: &str,
        form: &[(&str, &str)],
        login: Option<(String, String)>,
    ) -> Result<(StatusCode, Vec<u8>), Error> {
        let body = form_urlencoded(form);
        let request = self.client.post(self.checked(url)?).body(body);
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        self.send(match login {
            Some((user, password)) => request.basic_auth(user, Some(password)),
            None => request,
        })
        .await
    }

    fn checked(&self, url: &str) -> Result<Url, Error> {
        check_url(url, self.allow_private)
    }

    async fn send(&self, request: RequestBuilder) -> Result<(StatusCode, Vec<u8>), Error> {
        let reply = self.fetch(request).await?.unless_busy()?;
        Ok((reply.status, reply.body))
    }

    /// Begins a request for [`Self::fetch`].
    pub(super) fn request(&self, method: Method, url: &str) -> Result<RequestBuilder, Error> {
        Ok(self.client.request(method, self.checked(url)?))
    }

    /// Sends a request, through the proxy if there is one.
    pub(super) async fn fetch(&self, request: RequestBuilder) -> Result<Reply, Error> {
        let request = request.build().map_err(|error| Error::Settings(http_client::cause(&error)))?;
        let client = match self.proxy_for(request.url()).await? {
            Some(proxy) => {
                let client = proxy.apply(http_client::direct(self.tls.clone()));
                build(client.map_err(|error| Error::Settings(error.to_string()))?)?
            }
            None => self.client.clone(),
        };
        send(RequestBuilder::from_parts(client, request)).await
    }

    /// A proxy would connect to any address, so it gets only names whose addresses have all been checked.
    async fn proxy_for(&self, url: &Url) -> Result<Option<Proxy>, Error> {
        let host = url.host_str().unwrap_or_default();
        let address = format!("{host}:{}", url.port_or_known_default().unwrap_or(443));
        let Some(proxy) = Proxy::of(&address) else { return Ok(None) };
        if self.proxy_names.iter().any(|name| name.eq_ignore_ascii_case(host)) {
            return Ok(Some(proxy));
        }
        let Ok(Ok(found)) = tokio::time::timeout(TIMEOUT, tokio::net::lookup_host(&address)).await else {
            let advice = "if only the proxy can resolve it, add it to `login.proxy_names`";
            return Err(Error::Unreachable(format!("cannot resolve `{host}`; {advice}")));
        };
        if !found.into_iter().all(|found| may_connect(found.ip(), self.allow_private)) {
            return Ok(None);
        }
        outbound::proxy_for(&address).await.map_err(|error| Error::Unreachable(format!("{address}: {error}")))
    }
}

/// The error for a response from `url` that cannot be parsed.
pub(super) fn unexpected_json(url: &str, error: &serde_json::Error) -> Error {
    Error::Unreachable(match error.is_data() {
        true => format!(
            "{url} returned unexpected JSON: {}",
            selvedge_broker_context::rejection::json_field(&error.to_string())
        ),
        false => format!("{url} did not return valid JSON: check the URL"),
    })
}

fn build(client: reqwest::ClientBuilder) -> Result<Client, Error> {
    // A provider may close an idle connection just as it is used again, and a code can be redeemed only once.
    client
        .connect_timeout(TIMEOUT)
        .timeout(TIMEOUT)
        .pool_max_idle_per_host(0)
        .build()
        .map_err(|error| Error::Settings(http_client::cause(&error)))
}

/// Checks the URL of an identity provider. An address in place of a name is not resolved, so it is checked here.
pub(crate) fn check_url(text: &str, allow_private: bool) -> Result<Url, Error> {
    let wrong = |why: &str| Err(Error::Settings(format!("`{text}` {why}")));
    let Ok(url) = Url::parse(text) else { return wrong("is not a valid URL") };
    let Some(host) = url.host_str() else { return wrong("has no host") };
    if !url.username().is_empty() || url.password().is_some() {
        return wrong("must not contain a user name");
    }
    let address: Option<IpAddr> = host.trim_matches(['[', ']']).parse().ok();
    if address.is_some_and(|address| !may_connect(address, allow_private)) {
        return wrong("has an address that brokers may not connect to; see `login.private_providers`");
    }
    let is_local = address.is_some_and(|address| address.is_loopback());
    match url.scheme() {
        "https" => Ok(url),
        "http" if is_local => Ok(url),
        _ => wrong("must begin with `https://`"),
    }
}

/// Encodes form fields.
pub(super) fn form_urlencoded(fields: &[(&str, &str)]) -> String {
    let mut url = Url::parse("https://form.invalid/").expect("a valid URL");
    url.query_pairs_mut().extend_pairs(fields);
    url.query().unwrap_or_default().to_owned()
}

async fn send(request: RequestBuilder) -> Result<Reply, Error> {
    let response = request.send().await.map_err(|error| {
        let origin = error.url().map(|url| format!("{}: ", url.origin().ascii_serialization())).unwrap_or_default();
        Error::Unreachable(format!("{origin}{}", http_client::cause(&error)))
    })?;
    let (status, origin) = (response.status(), response.url().origin().ascii_serialization());
    let headers = response.headers().clone();
    if is_busy(status) {
        return Ok(Reply { status, headers, body: Vec::new() });
    }
    let body = http_client::body(response, ANSWER_BYTES_MAX).await;
    Ok(Reply { status, headers, body: body.map_err(|error| Error::Unreachable(format!("{origin}: {error}")))? })
}

fn is_busy(status: StatusCode) -> bool {
    matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE)
}

/// How long a provider asks to be left alone; zero if it does not say.
///
/// **Source** RFC 9110, section 10.2.3. Okta names the second at which its limit is reset instead.
pub(super) fn retry_after(headers: &HeaderMap, now: Timestamp) -> Duration {
    let text = |name: &str| headers.get(name)?.to_str().ok().map(str::trim);
    let until = |at: Timestamp| Duration::try_from(at.duration_since(now)).ok();
    let standard = text("retry-after").and_then(|text| match text.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => until(jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(text).ok()?),
    });
    let okta = || until(Timestamp::from_second(text("x-rate-limit-reset")?.parse().ok()?).ok()?);
    standard.or_else(okta).unwrap_or_default().min(RETRY_AFTER_MAX)
}

/// Resolves names to addresses that brokers may connect to. The connection is made to exactly these.
struct Guarded {
    allow_private: bool,
}

impl Resolve for Guarded {
    fn resolve(&self, name: Name) -> Resolving {
        let allow_private = self.allow_private;
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let found: Vec<SocketAddr> = found.filter(|found| may_connect(found.ip(), allow_private)).collect();
            if found.is_empty() {
                let why = "resolves only to addresses that brokers may not connect to; see `login.private_providers`";
                return Err(format!("`{}` {why}", name.as_str()).into());
            }
            Ok(Box::new(outbound::race::interleave(found).into_iter().take(ADDRESSES_MAX)) as Addrs)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_of_private_addresses_are_refused_however_they_are_written() {
        for url in [
            "http://169.254.169.254/latest/meta-data",
            "https://169.254.169.254/",
            "https://[fe80::1]/",
            "https://2852039166/",
            "https://0xa9fea9fe/",
            "file:///etc/passwd",
            "http://idp.example.com",
            "https://user@idp.example.com",
            "gopher://127.0.0.1/",
            "https://",
        ] {
            assert!(check_url(url, true).is_err(), "{url}");
        }
        for url in ["https://127.0.0.1/", "http://127.0.0.1:8080/realms/corp", "https://0x7f000001/", "https://[::1]/"]
        {
            assert!(check_url(url, false).is_err() && check_url(url, true).is_ok(), "{url}");
        }
        assert!(check_url("https://login.example.com/v2.0", false).is_ok());
    }

    #[tokio::test]
    async fn a_name_that_resolves_to_this_machine_is_refused_unless_private_providers_are_allowed() {
        let resolve = |allow_private| Guarded { allow_private }.resolve("localhost".parse().unwrap());
        assert!(resolve(false).await.err().unwrap().to_string().contains("login.private_providers"));
        assert!(resolve(true).await.unwrap().all(|address| address.ip().is_loopback()));
    }
}
