//! Downloads from the cluster's source URL. Signatures protect the files, so plain HTTP and redirects are allowed.
//!
//! **Invariant:** every redirect passes the same address check as a notification channel.

use std::io;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use reqwest::{Response, StatusCode, Url, header};
use selvedge_broker_core::authorities;
use selvedge_proto::http_client;
use selvedge_update::{Chunks, Version};

use super::origin::Error;
use crate::notify;

const REDIRECTS_MAX: usize = 5;
/// Time limit for the response's headers, including redirects.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// The folder of one release on a web server.
pub(crate) struct SourceUrl {
    pub folder: Url,
    proxy_names: Vec<String>,
}

impl SourceUrl {
    /// Replaces `{version}` in the URL.
    pub(crate) fn new(url: &str, version: &Version, proxy_names: &[String]) -> Result<Self, Error> {
        let url = url.trim_end_matches('/').replace("{version}", &version.to_string());
        let folder = Url::parse(&format!("{url}/")).map_err(|_| Error::InvalidUrl)?;
        let has_secret = !folder.username().is_empty() || folder.password().is_some() || folder.query().is_some();
        if has_secret || folder.fragment().is_some() || !["http", "https"].contains(&folder.scheme()) {
            return Err(Error::InvalidUrl);
        }
        Ok(Self { folder, proxy_names: proxy_names.to_vec() })
    }

    pub(crate) async fn open(&self, name: &str) -> io::Result<Chunks> {
        let url = self.folder.join(name).map_err(io::Error::other)?;
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.follow_redirects(url)).await??;
        let kind = match response.status() {
            StatusCode::OK => return Ok(response.bytes_stream().map_err(failure).boxed()),
            // S3 answers 403 for a missing file unless the bucket may be listed.
            StatusCode::NOT_FOUND | StatusCode::FORBIDDEN => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        Err(io::Error::new(kind, format!("HTTP status {}", response.status())))
    }

    async fn follow_redirects(&self, mut url: Url) -> io::Result<Response> {
        for _ in 0..=REDIRECTS_MAX {
            let response = self.get(&url).await?;
            let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
            match location {
                Some(next) if response.status().is_redirection() => url = url.join(next).map_err(io::Error::other)?,
                _ => return Ok(response),
            }
        }
        Err(io::Error::other("too many redirects"))
    }

    async fn get(&self, url: &Url) -> io::Result<Response> {
        let address = url.host_str().zip(url.port_or_known_default());
        let (host, port) = address.ok_or_else(|| io::Error::other("redirected to a URL without a host"))?;
        let (proxy, addresses) = notify::route(host, port, &self.proxy_names).await.map_err(|error| match error {
            notify::Error::Send(why) => io::Error::other(why),
            other => io::Error::other(other),
        })?;
        let mut client = if url.scheme() == "https" {
            let trusted = authorities::trusted("").map_err(|_| io::Error::other("no trusted CA certificates"))?;
            http_client::direct(trusted.client())
        } else {
            http_client::plain()
        };
        if let Some(proxy) = proxy {
            client = proxy.apply(client).map_err(failure)?;
        }
        let client = client.resolve_to_addrs(host, &addresses).http1_only().build().map_err(failure)?;
        client.get(url.clone()).send().await.map_err(failure)
    }
}

fn failure(error: reqwest::Error) -> io::Error {
    io::Error::other(http_client::cause(&error))
}
