//! Channels that are a URL: Slack, Teams, webhooks and heartbeats.

use std::io;
use std::net::SocketAddr;

use reqwest::Url;
use selvedge_broker_audit::chat;
use selvedge_broker_core::authorities;
use selvedge_domain::spec::{Channel, ChannelType};
use selvedge_proto::outbound::{self, Proxy};
use selvedge_proto::tls::Trusted;
use selvedge_proto::{cause, http_client};

use super::destination::is_loopback;
use super::{Error, Message, guard};

pub struct Webhook {
    channel_type: ChannelType,
    url: Url,
    host: String,
    port: u16,
    /// None for `http://`.
    tls: Option<Trusted>,
}

impl Webhook {
    pub(super) fn new(channel: &Channel, url: &str) -> Result<Self, Error> {
        let invalid = || Error::setting("url", "must be a whole URL that starts with https://");
        let url = Url::parse(url.trim()).map_err(|_| invalid())?;
        let (host, port) = url.host_str().zip(url.port_or_known_default()).ok_or_else(invalid)?;
        guard::check_host("url", host)?;
        let tls = match url.scheme() {
            "https" => Some(authorities::trusted(&channel.tls_ca).map_err(|why| Error::setting("tls_ca", why))?),
            "http" if is_loopback(host) => None,
            _ => return Err(invalid()),
        };
        let host = host.to_owned();
        Ok(Self { channel_type: channel.channel_type(), url, host, port, tls })
    }

    /// Follows no redirect, and does not read the response's body: it may come from any server that a broker can reach.
    pub(super) async fn send(self, message: &Message, proxy_names: &[String]) -> Result<(), Error> {
        let Self { channel_type, url, host, port, tls } = self;
        let (proxy, addresses) = route(&host, port, proxy_names).await?;
        let client = match tls.map(|trusted| http_client::direct(trusted.client())) {
            Some(client) => match proxy {
                Some(proxy) => proxy.apply(client).map_err(failure)?,
                None => client,
            },
            None => http_client::plain(),
        };
        let client = client.resolve_to_addrs(&host, &addresses).http1_only().build().map_err(failure)?;
        let link = message.link.as_ref();
        let request = match channel_type {
            ChannelType::Heartbeat => client.get(url),
            ChannelType::Slack => client.post(url).json(&chat::slack(&message.as_chat_lines(), link)),
            ChannelType::Teams => client.post(url).json(&chat::teams(&message.as_chat_lines(), link)),
            ChannelType::Webhook | ChannelType::Mail => client.post(url).json(&message.as_json()),
        };
        let status = request.send().await.map_err(failure)?.status();
        if status.is_success() { Ok(()) } else { Err(Error::Status(status)) }
    }
}

/// The proxy to use, and the checked addresses for a direct connection.
pub(crate) async fn route(
    host: &str,
    port: u16,
    proxy_names: &[String],
) -> Result<(Option<Proxy>, Vec<SocketAddr>), Error> {
    let address = format!("{host}:{port}");
    let proxy = Proxy::of(&address);
    if proxy.is_some() && proxy_names.iter().any(|name| name.eq_ignore_ascii_case(host)) {
        return Ok((proxy, Vec::new()));
    }
    let addresses = guard::resolve(host, port).await.map_err(|error| {
        let mut why = cause::describe(&error);
        if proxy.is_some() && error.kind() != io::ErrorKind::PermissionDenied {
            why.push_str("; if only the proxy can resolve the host, add it to `login.proxy_names`");
        }
        Error::Send(why)
    })?;
    let proxy = outbound::proxy_for(&address).await.map_err(|error| Error::Send(cause::describe(&error)))?;
    Ok((proxy, addresses))
}

fn failure(error: reqwest::Error) -> Error {
    Error::Send(http_client::cause(&error))
}
