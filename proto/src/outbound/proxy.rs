//! The HTTP proxy that the environment names, and its `CONNECT`.
//!
//! **Source** RFC 9110, section 9.3.6.

use std::net::{IpAddr, SocketAddr};
use std::sync::{LazyLock, OnceLock};
use std::{fmt, io};

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::system::SETTINGS;

/// The variables that name a proxy, and those that exempt hosts from it.
pub const VARIABLES: [&str; 6] = ["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy", "NO_PROXY", "no_proxy"];

/// Longest head of a proxy's answer.
const HEAD_BYTES_MAX: usize = 16 * 1024;

static ENVIRONMENT: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);
/// Where this process is a proxy itself.
static OWN: OnceLock<SocketAddr> = OnceLock::new();

/// A proxy. Neither `Debug` nor `Display` shows its password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxy {
    scheme: String,
    /// `host:port`.
    address: String,
    authorization: Option<String>,
}

impl Proxy {
    /// The proxy for `host:port`; none for this machine itself.
    pub fn of(address: &str) -> Option<Self> {
        Self::by(&ENVIRONMENT, address).filter(|proxy| !proxy.is_own())
    }

    /// Like [`Proxy::of`], or else the proxy that was last found in the machine's settings.
    pub fn known(address: &str) -> Option<Self> {
        Self::of(address).or_else(|| SETTINGS.get()?.known(address).filter(|proxy| !proxy.is_own()))
    }

    /// Like [`Proxy::known`], but reads the machine's settings again if needed.
    pub(super) async fn find(address: &str) -> Option<Self> {
        let is_remote = address.rsplit_once(':').is_some_and(|(host, _)| !is_loopback(host));
        if let Some(settings) = SETTINGS.get().filter(|_| is_remote && Self::of(address).is_none()) {
            settings.refresh(address).await;
        }
        Self::known(address)
    }

    /// The proxy at `url`, unless `NO_PROXY` exempts `address`.
    pub(super) fn from_setting(url: &str, address: &str) -> Option<Self> {
        if Self::by(&Matcher::builder().https(url).build_lossy(), address).is_none() {
            // Not quoted: it may contain a password.
            tracing::warn!("ignoring the proxy in this machine's settings: expected `http://HOST:PORT`");
        }
        let exempt = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy")).unwrap_or_default();
        Self::by(&Matcher::builder().https(url).no(exempt).build_lossy(), address)
    }

    /// Keeps this process from dialling through the proxy that it runs itself.
    pub fn exclude(own: SocketAddr) {
        OWN.get_or_init(|| own);
    }

    /// `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Makes an HTTP client use this proxy.
    pub fn apply(&self, client: reqwest::ClientBuilder) -> reqwest::Result<reqwest::ClientBuilder> {
        let proxy = reqwest::Proxy::all(format!("http://{}", self.address))?;
        Ok(client.proxy(match self.authorization.as_deref().map(HeaderValue::from_str) {
            Some(Ok(authorization)) => proxy.custom_http_auth(authorization),
            _ => proxy,
        }))
    }

    /// Opens a connection to `host:port`. `preferred` is the address of the proxy to try first.
    pub(super) async fn connect(&self, to: &str, preferred: Option<IpAddr>) -> io::Result<TcpStream> {
        if self.scheme != "http" {
            let why = format!("`{}://` proxies are not supported; use an `http://` one", self.scheme);
            return Err(io::Error::new(io::ErrorKind::Unsupported, why));
        }
        let mut stream = super::race::connect(&self.address, preferred).await?;
        let authorization = self.authorization.as_ref().map(|value| format!("Proxy-Authorization: {value}\r\n"));
        let request = format!("CONNECT {to} HTTP/1.1\r\nHost: {to}\r\n{}\r\n", authorization.unwrap_or_default());
        stream.write_all(request.as_bytes()).await?;
        let mut head = Vec::new();
        // One byte at a time: what follows belongs to the caller.
        while !(head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n")) && head.len() < HEAD_BYTES_MAX {
            let closed = |_| io::Error::new(io::ErrorKind::ConnectionReset, "the proxy closed the connection");
            head.push(stream.read_u8().await.map_err(closed)?);
        }
        self.check(&head).map(|()| stream).map_err(io::Error::other)
    }

    fn by(matcher: &Matcher, address: &str) -> Option<Self> {
        let uri: Uri = format!("https://{address}").parse().ok()?;
        let found = matcher.intercept(&uri).filter(|_| !uri.host().is_none_or(is_loopback))?;
        Some(Self {
            scheme: found.uri().scheme_str()?.to_owned(),
            address: format!("{}:{}", found.uri().host()?, found.uri().port_u16().unwrap_or(80)),
            authorization: found.basic_auth().and_then(|value| Some(value.to_str().ok()?.to_owned())),
        })
    }

    fn is_own(&self) -> bool {
        let is_at = |own: &SocketAddr, (host, port): (&str, &str)| is_loopback(host) && port.parse() == Ok(own.port());
        OWN.get().zip(self.address.rsplit_once(':')).is_some_and(|(own, address)| is_at(own, address))
    }

    /// Explains an answer that is not a success. None of its text is repeated: a proxy could write to the terminal.
    fn check(&self, head: &[u8]) -> Result<(), String> {
        let mut headers = [httparse::EMPTY_HEADER; 100];
        let mut answer = httparse::Response::new(&mut headers);
        let code = answer.parse(head).ok().filter(httparse::Status::is_complete).and(answer.code);
        let takes_basic = answer.headers.iter().any(|header| {
            header.name.eq_ignore_ascii_case("proxy-authenticate")
                && String::from_utf8_lossy(header.value).to_lowercase().contains("basic")
        });
        Err(match code {
            Some(200..=299) => return Ok(()),
            Some(407) if !takes_basic => {
                "407: the proxy requires NTLM or Kerberos, and only Basic is supported".to_owned()
            }
            Some(407) if self.authorization.is_none() => {
                "407: the proxy requires a password: set HTTPS_PROXY=http://USER:PASSWORD@HOST:PORT".to_owned()
            }
            Some(code @ (401 | 407)) => format!("{code}: the proxy rejected the user and password in HTTPS_PROXY"),
            Some(403) => "403: the proxy does not permit this host or port".to_owned(),
            Some(code @ 500..) => format!("{code}: the proxy cannot reach this host"),
            Some(code) => format!("the proxy returned HTTP {code}"),
            None => "the proxy's response is not HTTP".to_owned(),
        })
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "proxy {}", self.address)
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exempt_hosts_and_this_machine_have_no_proxy_and_the_password_is_never_shown() {
        let matcher =
            Matcher::builder().https("http://ann:p%40ss@proxy.test:3128").no(".corp.test, 10.0.0.0/8").build_lossy();
        for exempt in ["b.corp.test:443", "10.1.2.3:443", "127.0.0.1:443", "[::1]:443", "localhost:443"] {
            assert_eq!(Proxy::by(&matcher, exempt), None, "{exempt}");
        }
        let proxy = Proxy::by(&matcher, "[2001:db8::1]:443").unwrap();
        assert_eq!(proxy.authorization.as_deref(), Some("Basic YW5uOnBAc3M="));
        assert_eq!(format!("{proxy:?}"), "proxy proxy.test:3128");
    }

    #[test]
    fn a_refusal_names_its_cause() {
        let proxy = Proxy::by(&Matcher::builder().https("proxy.test:3128").build_lossy(), "b.test:443").unwrap();
        assert_eq!(proxy.check(b"HTTP/1.0 200 Connection established\n\n"), Ok(()));
        for (head, cause) in [
            ("HTTP/1.1 407 x\r\nProxy-Authenticate: Basic realm=a\r\n\r\n", "requires a password"),
            ("HTTP/1.1 407 x\r\nProxy-Authenticate: NTLM\r\n\r\n", "only Basic"),
            ("HTTP/1.1 403 x\r\n\r\n", "does not permit"),
            ("SSH-2.0-OpenSSH\r\n\r\n", "not HTTP"),
        ] {
            assert!(proxy.check(head.as_bytes()).unwrap_err().contains(cause), "{head}");
        }
    }
}
