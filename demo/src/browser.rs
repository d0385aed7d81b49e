//! As much of a browser as a login needs: it follows redirects and returns cookies.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, bail};
use http::Uri;
use reqwest::Response;
use reqwest::header::{ACCEPT, CONTENT_TYPE, COOKIE, LOCATION, SET_COOKIE};
use rustls::pki_types::CertificateDer;
use selvedge_proto::identity::Pin;
use selvedge_proto::{http_client, tls};

const REDIRECTS_MAX: usize = 10;
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// A browser that trusts one cluster.
pub struct Browser {
    tls: rustls::ClientConfig,
    /// For names below `localhost`.
    portal_tls: Option<rustls::ClientConfig>,
    /// By host and port.
    cookies: BTreeMap<(String, String), String>,
    shown: String,
    token: Option<String>,
}

impl Browser {
    pub fn new(pin: Pin) -> anyhow::Result<Self> {
        Ok(Self {
            tls: tls::pinned_web_client(pin, &tls::system_time())?,
            portal_tls: None,
            cookies: BTreeMap::new(),
            shown: String::new(),
            token: None,
        })
    }

    /// Also trusts a portal's own certificate.
    pub fn trusting(self, certificate: &CertificateDer<'static>) -> anyhow::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone())?;
        let builder = rustls::ClientConfig::builder_with_provider(tls::provider().clone());
        let config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        Ok(Self { portal_tls: Some(config), ..self })
    }

    /// The last page.
    pub fn shown(&self) -> &str {
        &self.shown
    }

    /// Opens a page, and returns the URL at which the redirects ended.
    pub async fn open(&mut self, url: &str) -> anyhow::Result<String> {
        self.follow(url, None).await
    }

    /// Sends a form of the last page with its hidden field `state`, and follows the redirects.
    pub async fn submit(&mut self, url: &str, fields: &[(&str, &str)]) -> anyhow::Result<String> {
        let state = self.between("name=\"state\" value=\"", "\"")?;
        let form =
            form_urlencoded::Serializer::new(String::new()).append_pair("state", state).extend_pairs(fields).finish();
        self.follow(url, Some(form)).await
    }

    /// Sends a form that has no hidden field.
    pub async fn post(&mut self, url: &str, form: &str) -> anyhow::Result<String> {
        self.follow(url, Some(form.to_owned())).await
    }

    /// Sends a token with every request from now on, as a program does.
    pub fn with_token(self, token: &str) -> Self {
        Self { token: Some(token.to_owned()), ..self }
    }

    /// The first text of the last page that is between two others.
    pub fn between(&self, before: &str, after: &str) -> anyhow::Result<&str> {
        let found = self.shown.split_once(before).and_then(|(_, rest)| rest.split_once(after));
        Ok(found.with_context(|| format!("the page lacks `{before}`"))?.0)
    }

    async fn follow(&mut self, url: &str, mut form: Option<String>) -> anyhow::Result<String> {
        let mut url = url.to_owned();
        for _ in 0..REDIRECTS_MAX {
            let response =
                tokio::time::timeout(ANSWER_LIMIT, self.fetch(&url, form.take())).await.context("timed out")??;
            let uri: Uri = url.parse()?;
            let site = uri.authority().context("no host")?.to_string();
            for cookie in response.headers().get_all(SET_COOKIE) {
                let pair = cookie.to_str()?.split(';').next().unwrap_or_default();
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                self.cookies.insert((site.clone(), name.to_owned()), value.to_owned());
            }
            let Some(location) = response.headers().get(LOCATION) else {
                let status = response.status();
                let body = response.bytes().await?;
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

    async fn fetch(&self, url: &str, form: Option<String>) -> anyhow::Result<Response> {
        let uri: Uri = url.parse()?;
        let site = uri.authority().context("no host")?.to_string();
        let cookies = self.cookies.iter().filter(|((of, _), _)| *of == site);
        let cookies: Vec<String> = cookies.map(|((_, name), value)| format!("{name}={value}")).collect();
        let client = match (uri.host().filter(|host| host.ends_with(".localhost")), &self.portal_tls) {
            (Some(host), Some(tls)) => http_client::direct(tls.clone()).resolve(host, (Ipv4Addr::LOCALHOST, 0).into()),
            _ => http_client::direct(self.tls.clone()),
        };
        let request = match form {
            Some(form) => client
                .build()?
                .post(url)
                .header("sec-fetch-site", "same-origin")
                .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form),
            None => client.build()?.get(url),
        };
        let request = self.token.iter().fold(request, |request, token| request.bearer_auth(token));
        Ok(request.header(ACCEPT, "text/html").header(COOKIE, cookies.join("; ")).send().await?)
    }
}
