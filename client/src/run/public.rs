//! Connections of the proxy to what is not private: directly, or through the proxy that the command would have used.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use hyper::Uri;
use hyper::header::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;
use selvedge_proto::outbound::{Proxy, Target, Way};
use tokio::net::TcpStream;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

static ENVIRONMENT: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);

/// The proxy for `http` URLs. It gets whole requests, because most proxies refuse CONNECT to port 80.
pub(crate) struct NextProxy {
    uri: Uri,
    pub(crate) authorization: Option<HeaderValue>,
}

impl NextProxy {
    /// The proxy that the environment names for a host.
    pub(super) fn of(host: &str, port: u16) -> Option<Self> {
        let found = ENVIRONMENT.intercept(&format!("http://{}", address(host, port)).parse().ok()?)?;
        Some(Self { uri: found.uri().clone(), authorization: found.basic_auth().cloned() })
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let (Some("http"), Some(host)) = (self.uri.scheme_str(), self.uri.host()) else {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "only `http://` proxies are supported"));
        };
        open(&format!("{host}:{}", self.uri.port_u16().unwrap_or(80)), None).await
    }
}

/// Opens a connection for any protocol.
pub(super) async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let address = address(host, port);
    open(&address, Proxy::of(&address)).await
}

/// Opens a connection without a proxy.
pub(super) async fn connect_directly(host: &str, port: u16) -> io::Result<TcpStream> {
    open(&address(host, port), None).await
}

async fn open(address: &str, proxy: Option<Proxy>) -> io::Result<TcpStream> {
    let target = Target { address, behind: None, within: CONNECT_TIMEOUT };
    Ok(Way { proxy, ..Way::default() }.open(target).await?.0)
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
