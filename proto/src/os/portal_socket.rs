//! How a broker talks to the portal on its server: one message and one [`Status`] for each connection to a Unix socket.
//!
//! A browser's connection is passed as a descriptor, so the broker relays none of its bytes. **Source** unix(7).

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::UnixStream;
use tokio::time::timeout;

/// Where brokers look for the socket. Only the portal may write to its directory.
pub const PATH: &str = "/run/selvedge-portal/broker.sock";
/// The TLS server name with which a web server that terminates TLS reaches the portal, for any application.
pub const PROXIED_NAME: &str = "portal.invalid";

const TIMEOUT: Duration = Duration::from_secs(3);
const BYTES_MAX: u64 = 64 * 1024;

/// What a broker sends.
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// The source of the attached connection, from which no TLS has been read.
    Connection(SocketAddr),
    /// Sent every second.
    Offer(Box<Offer>),
}

/// What the portal needs to start.
#[derive(Clone, Serialize, Deserialize)]
pub struct Offer {
    /// The broker's settings.
    pub settings: Settings,
    /// The secret of a join token, if the portal should enrol.
    pub secret: Option<String>,
}

/// The settings that the portal inherits from the broker.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The name to enrol with.
    pub name: String,
    /// The `host:port` to enrol at.
    pub web: String,
    /// Addresses to dial in place of advertised ones.
    pub via: BTreeMap<String, String>,
    /// Where to order certificates.
    pub acme: Option<Acme>,
    /// Networks of the web servers that terminate TLS.
    pub forwarded_for_from: Vec<String>,
}

/// An ACME certificate authority whose terms the operator has accepted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Acme {
    /// Its directory URL.
    pub directory: String,
    /// An e-mail address.
    pub contact: Option<String>,
    /// The file that verifies the directory's certificate.
    pub ca: Option<PathBuf>,
}

/// The portal's response.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// Its ID, once it has enrolled.
    pub id: Option<String>,
    /// Its own configuration has certificate files or ACME.
    pub has_certificates: bool,
}

/// Sends a message to the portal.
pub async fn call(path: &Path, message: &Message, attached: Option<TcpStream>) -> io::Result<Status> {
    let exchange = async {
        let mut socket = UnixStream::connect(path).await?;
        socket.async_io(Interest::WRITABLE, || send_descriptor(&socket, attached.as_ref())).await?;
        drop(attached);
        write(&mut socket, message).await?;
        read(&mut socket).await
    };
    timeout(TIMEOUT, exchange).await?
}

/// Receives a message, and responds. Only processes of the user `broker_uid` may send one; by default, of this user.
pub async fn answer(
    mut socket: UnixStream,
    broker_uid: Option<u32>,
    status: &Status,
) -> io::Result<(Message, Option<TcpStream>)> {
    if socket.peer_cred()?.uid() != broker_uid.unwrap_or_else(|| rustix::process::geteuid().as_raw()) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let exchange = async {
        let attached = socket.async_io(Interest::READABLE, || receive_descriptor(&socket)).await?;
        let message = read(&mut socket).await?;
        write(&mut socket, status).await.map(|()| (message, attached))
    };
    timeout(TIMEOUT, exchange).await?
}

/// TLS with a new self-signed certificate, for web servers that terminate the browser's TLS.
pub fn proxied_tls() -> io::Result<rustls::ServerConfig> {
    let own = crate::tls::self_signed(PROXIED_NAME).map_err(io::Error::other)?;
    let key = rustls_pki_types::PrivatePkcs8KeyDer::from(own.signing_key.serialize_der());
    let mut config = rustls::ServerConfig::builder_with_provider(crate::tls::provider().clone())
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(vec![own.cert.der().clone()], key.into()))
        .map_err(io::Error::other)?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

fn send_descriptor(socket: &UnixStream, attached: Option<&TcpStream>) -> io::Result<()> {
    let descriptor = attached.map(AsFd::as_fd);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if descriptor.is_some() && !control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice())) {
        return Err(rustix::io::Errno::MSGSIZE.into());
    }
    sendmsg(socket, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

fn receive_descriptor(socket: &UnixStream) -> io::Result<Option<TcpStream>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut all) => all.next(),
        _ => None,
    });
    Ok(descriptor.map(TcpStream::from))
}

async fn write(socket: &mut UnixStream, value: &impl Serialize) -> io::Result<()> {
    socket.write_all(&serde_json::to_vec(value)?).await?;
    socket.shutdown().await
}

async fn read<T: DeserializeOwned>(socket: &mut UnixStream) -> io::Result<T> {
    let mut bytes = Vec::new();
    socket.take(BYTES_MAX).read_to_end(&mut bytes).await?;
    Ok(serde_json::from_slice(&bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_brokers_user_can_pass_a_connection() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let portal = tokio::net::UnixListener::bind(&path).unwrap();
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        for broker_uid in [None, Some(rustix::process::geteuid().as_raw() + 1)] {
            let _browser = TcpStream::connect(port.local_addr().unwrap()).unwrap();
            let (stream, from) = port.accept().unwrap();
            let message = Message::Connection(from);
            let answering = async { answer(portal.accept().await.unwrap().0, broker_uid, &Status::default()).await };
            let (sent, received) = tokio::join!(call(&path, &message, Some(stream)), answering);
            assert_eq!(sent.is_ok(), broker_uid.is_none());
            let peer = received.ok().map(|(_, stream)| stream.unwrap().peer_addr().unwrap());
            assert_eq!(peer, broker_uid.is_none().then_some(from));
        }
    }
}
