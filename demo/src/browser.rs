//! As much of a browser as a login needs: it follows redirects and returns cookies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use http::Uri;
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, COOKIE, HOST, LOCATION, SET_COOKIE};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls::pki_types::{CertificateDer, ServerName};
use selvedge_proto::identity::Pin;
use selvedge_proto::tls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

const REDIRECTS_MAX: usize = 10;
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// A browser that trusts one cluster.
pub struct Browser {
    tls: Arc<rustls::ClientConfig>,
    /// For names below `localhost`.
    portal_tls: Option<Arc<rustls::ClientConfig>>,
    /// By host and port.
    cookies: BTreeMap<(String, String), String>,
    shown: String,
}

impl Browser {
    pub fn new(pin: Pin) -> anyhow::Result<Self> {
        Ok(Self {
            tls: Arc::new(tls::pinned_web_client(pin, &tls::system_time())?),
            portal_tls: None,
            cookies: BTreeMap::new(),
            shown: String::new(),
        })
    }

    /// Also trusts a portal's own certificate.
    pub fn trusting(self, certificate: &CertificateDer<'static>) -> anyhow::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone())?;
        let builder = rustls::ClientConfig::builder_with_provider(tls::provider().clone());
        let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        Ok(Self { portal_tls: Some(Arc::new(config)), ..self })
    }

    /// The last page.
    pub fn shown(&self) -> &str {
        &self.shown
    }

    /// Opens a page, and returns the URL at which the redirects ended.
    pub async fn open(&mut self, url: &str) -> anyhow::Result<String> {
        let mut url = url.to_owned();
        for _ in 0..REDIRECTS_MAX {
            let response = tokio::time::timeout(ANSWER_LIMIT, self.fetch(&url)).await.context("timed out")??;
            let uri: Uri = url.parse()?;
            let site = uri.authority().context("no host")?.to_string();
            for cookie in response.headers().get_all(SET_COOKIE) {
                let pair = cookie.to_str()?.split(';').next().unwrap_or_default();
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                self.cookies.insert((site.clone(), name.to_owned()), value.to_owned());
            }
            let Some(location) = response.headers().get(LOCATION) else {
                let status = response.status();
                let body = response.into_body().collect().await?.to_bytes();
                self.shown = String::from_utf8_lossy(&body).into_owned();
                if !status.is_success() {
                    bail!("{url}: {status}: {}", self.shown);
                }
                return Ok(url);
            };
            let location = location.to_str()?;
            let scheme = uri.scheme_str().unwrap_or_default();
            url = if location.starts_with('/') { format!("{scheme}://{site}{location}") } else { location.to_owned() };
        }
        bail!("too many redirects");
    }

    async fn fetch(&self, url: &str) -> anyhow::Result<Response<Incoming>> {
        let uri: Uri = url.parse()?;
        let site = uri.authority().context("no host")?.to_string();
        let cookies = self.cookies.iter().filter(|((of, _), _)| *of == site);
        let cookies: Vec<String> = cookies.map(|((_, name), value)| format!("{name}={value}")).collect();
        let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
            .header(HOST, &site)
            .header(ACCEPT, "text/html")
            .header(COOKIE, cookies.join("; "))
            .body(Empty::new())?;
        let (address, tls) = match (site.rsplit_once(".localhost:"), &self.portal_tls) {
            (Some((_, port)), Some(tls)) => (format!("127.0.0.1:{port}"), tls),
            _ => (site, &self.tls),
        };
        let socket = TcpStream::connect(address).await?;
        if uri.scheme_str() != Some("https") {
            return send(socket, request).await;
        }
        let name = ServerName::try_from(uri.host().context("no host")?.to_owned())?;
        send(tokio_rustls::TlsConnector::from(tls.clone()).connect(name, socket).await?, request).await
    }
}

async fn send(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Empty<Bytes>>,
) -> anyhow::Result<Response<Incoming>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await?)
}
