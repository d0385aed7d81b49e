//! Connections to receivers: TCP, and TLS for those that use it.

use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use selvedge_broker_core::authorities;
use selvedge_domain::spec::Receiver;
use selvedge_proto::{http_client, outbound};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::tls_name::AtHost;
use super::{Error, guard};

/// Time limit for connecting, for the TLS handshake, and for each write.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for resolving a name in advance. Behind a proxy, DNS may not respond at all.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Azure, including Event Hubs, silently drops connections that are idle for four minutes.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Opens connections with a receiver's TLS settings.
#[derive(Clone)]
pub(super) struct Dialer {
    tls: Option<TlsConnector>,
    /// Overrides the host's own name.
    name: Option<ServerName<'static>>,
}

impl Dialer {
    /// Prepares the TLS settings; `key` is the PEM key of the receiver's client certificate.
    ///
    /// **Errors:** [`Error::Settings`] if they cannot work.
    pub(super) fn new(receiver: &Receiver, key: Option<&str>) -> Result<Self, Error> {
        let name = match receiver.tls_name.as_str() {
            "" => None,
            name => Some(server_name(name)?),
        };
        if !receiver.uses_tls() {
            if !receiver.tls_certificate.is_empty() || name.is_some() {
                return Err(Error::settings("TLS is not used: set `tls: true` or `tls_ca`"));
            }
            return Ok(Self { tls: None, name });
        }
        let wrong = |field: &str, why: String| Error::Settings(format!("`{field}` {why}"));
        let trusted = authorities::trusted(&receiver.tls_ca).map_err(|why| wrong("tls_ca", why))?;
        let config = trusted.named(name.clone()).builder();
        let config = match (receiver.tls_certificate.as_str(), key) {
            ("", None) => config.with_no_client_auth(),
            ("", _) => return Err(Error::settings("`tls_key` is set without `tls_certificate`")),
            (_, None) => return Err(Error::settings("`tls_certificate` is set without `tls_key`")),
            (chain, Some(key)) => {
                let key = PrivateKeyDer::from_pem_slice(key.trim_start_matches('\u{feff}').as_bytes())
                    .map_err(|_| Error::settings("`tls_key` is not a private key in PEM format"))?;
                let chain = authorities::certificates(chain).map_err(|why| wrong("tls_certificate", why))?;
                config.with_client_auth_cert(chain, key).map_err(|error| {
                    let why = selvedge_proto::cause::describe(&error);
                    Error::Settings(format!("`tls_certificate` and `tls_key`: {why}"))
                })?
            }
        };
        Ok(Self { tls: Some(TlsConnector::from(Arc::new(config))), name })
    }

    /// Prepares an HTTP client that connects to `host:port` as [`Dialer::dial`] does; and the origin to use in its URLs.
    pub(super) async fn http_client(&self, address: &str) -> Result<(reqwest::ClientBuilder, String), Error> {
        let (client, scheme) = match &self.tls {
            Some(tls) => (http_client::direct(ClientConfig::clone(tls.config())), "https"),
            None => (http_client::plain(), "http"),
        };
        if let Some(proxy) = outbound::proxy_for(address).await? {
            return Ok((proxy.apply(client).map_err(io::Error::other)?, format!("{scheme}://{address}")));
        }
        let client = client.dns_resolver(AtHost(address.to_owned()));
        Ok(match (&self.name, address.rsplit_once(':')) {
            // The handshake announces the name in the URL.
            (Some(ServerName::DnsName(name)), Some((_, port))) => (client, format!("https://{}:{port}", name.as_ref())),
            _ => (client, format!("{scheme}://{address}")),
        })
    }

    /// Connects to `host:port`.
    pub(super) async fn dial(&self, address: &str) -> Result<Stream, Error> {
        guard::check_literal(address)?;
        if let Ok(Err(error)) = timeout(LOOKUP_TIMEOUT, guard::resolve(address)).await
            && error.kind() == io::ErrorKind::PermissionDenied
        {
            return Err(error.into());
        }
        let connected =
            timeout(IO_TIMEOUT, outbound::tcp(address, 2 * IO_TIMEOUT)).await.map_err(|_| Error::Timeout)??;
        if connected.way.is_direct() {
            // The second DNS response may differ from the first.
            guard::check(connected.next.ip())?;
        }
        let socket = connected.stream;
        SockRef::from(&socket).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
        let Some(tls) = &self.tls else { return Ok(Stream::Plain(socket)) };
        let name = match &self.name {
            Some(name) => name.clone(),
            None => server_name(host(address))?,
        };
        let handshake = timeout(IO_TIMEOUT, tls.connect(name, socket)).await.map_err(|_| Error::Timeout)?;
        Ok(Stream::Tls(Box::new(handshake.map_err(Error::Tls)?)))
    }
}

/// The host of `host:port`, without the brackets of an IPv6 address.
pub(super) fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

fn server_name(name: &str) -> Result<ServerName<'static>, Error> {
    ServerName::try_from(name.to_owned())
        .map_err(|_| Error::Settings(format!("`{name}` is not a valid TLS server name")))
}

/// A connection to a receiver.
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// The socket's file descriptor, valid as long as the stream.
    pub(super) fn fd(&self) -> RawFd {
        match self {
            Self::Plain(socket) => socket.as_raw_fd(),
            Self::Tls(stream) => stream.get_ref().0.as_raw_fd(),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_read(context, buffer),
            Self::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_write(context, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_flush(context),
            Self::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(socket) => Pin::new(socket).poll_shutdown(context),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_cannot_work_are_rejected_with_the_field() {
        let wrong = |change: &dyn Fn(&mut Receiver), key| {
            let mut receiver = Receiver { address: "siem.test:6514".to_owned(), ..Receiver::default() };
            change(&mut receiver);
            Dialer::new(&receiver, key).err().unwrap().to_string()
        };
        let ca = rcgen::generate_simple_self_signed(vec!["siem.test".to_owned()]).unwrap();
        assert!(wrong(&|r| r.tls_ca = "siem.pem".to_owned(), None).contains("`tls_ca` is not a certificate"));
        assert!(
            wrong(&|r| (r.tls, r.tls_name) = (Some(false), "siem.test".to_owned()), None).contains("TLS is not used")
        );
        assert!(wrong(&|r| (r.tls_ca, r.tls_name) = (ca.cert.pem(), "a b".to_owned()), None).contains("`a b`"));
        let certified = |r: &mut Receiver| (r.tls_ca, r.tls_certificate) = (ca.cert.pem(), ca.cert.pem());
        assert!(wrong(&certified, None).contains("without `tls_key`"));
        assert!(wrong(&certified, Some("x")).contains("`tls_key` is not a private key"));
        let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
        assert!(wrong(&certified, Some(&other)).contains("`tls_certificate` and `tls_key`"));
    }

    #[tokio::test]
    async fn idle_connections_are_kept_alive() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialer = Dialer::new(&Receiver { tls: Some(false), ..Receiver::default() }, None).unwrap();
        let stream = dialer.dial(&listener.local_addr().unwrap().to_string()).await.unwrap();
        assert!(matches!(&stream, Stream::Plain(socket) if SockRef::from(socket).keepalive().unwrap()));
    }

    #[test]
    fn the_name_of_an_ipv6_receiver_is_its_address() {
        assert_eq!(host("[fd00::5]:6514"), "fd00::5");
        assert_eq!(host("siem.test:514"), "siem.test");
    }
}
