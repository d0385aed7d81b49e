//! SOCKS5 (RFC 1928) and HTTP on one loopback port, for this user only.
//!
//! Invariants: a connection from another user is closed without sending a byte, unless it knows the PAC file's key; a name outside the zones is refused,
//! never connected to directly. The proxy of `run` shares the protocols, and has its own rules in [`Caller`].

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use selvedge_link::metrics;
use selvedge_types::name::Host;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::front::{Listen, Report, accept, carry, program_of};
use super::{Client, Error, Tunnel, forward, pac};
use crate::os;
use crate::run::Caller;

/// Time limit for receiving a request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

const SOCKS5: u8 = 5;
const NO_AUTHENTICATION: u8 = 0;
const PASSWORD: u8 = 2;
/// Version of the exchange for [`PASSWORD`].
const PASSWORD_VERSION: u8 = 1;
const NO_METHOD: u8 = 0xff;
const COMMAND_CONNECT: u8 = 1;

/// Serves SOCKS5 and HTTP on a loopback address. After `shutdown`, accepts no more connections, and returns when the open
/// ones have ended.
pub async fn proxy(
    client: &Client,
    listen: Listen,
    shutdown: CancellationToken,
    report: impl Fn(Report) + Send + Sync + 'static,
) -> Result<(), Error> {
    serve_all(client, listen, None, shutdown, report).await
}

/// The same. Other users get the PAC file if they know `key`: the system fetches it in services of its own.
pub(crate) async fn serve_all(
    client: &Client,
    listen: Listen,
    key: Option<String>,
    shutdown: CancellationToken,
    report: impl Fn(Report) + Send + Sync + 'static,
) -> Result<(), Error> {
    let listener = listen.bind(tokio::net::TcpListener::bind, tokio::net::TcpListener::local_addr, &report).await?;
    let address = listener[0].local_addr()?;
    selvedge_proto::outbound::Proxy::exclude(address);
    let path = key.as_ref().map_or_else(|| pac::PATH.to_owned(), |key| format!("{}?{key}", pac::PATH));
    report(Report::ProxySettings(format!("http://{address}{path}")));
    let shared = Arc::new((client.clone(), shutdown.clone(), report, key.map(|_| path)));
    accept(listener, &shutdown, &shared.2, |stream, place| {
        let shared = shared.clone();
        selvedge_proto::spawn(async move {
            let (client, shutdown, report, open_path) = &*shared;
            if is_same_user(&stream).await {
                serve(client, None, stream, shutdown, report).await;
            } else if !forward::serve_settings(client, stream, open_path.as_deref()).await {
                ::metrics::counter!(metrics::FRONT_REFUSED, "reason" => "other_user").increment(1);
                warn!("refused a connection from another user");
            }
            drop(place);
        });
    })
    .await;
    Ok(())
}

/// Serves one connection. `caller` is set for the proxy of `run`.
pub(crate) async fn serve(
    client: &Client,
    caller: Option<&Caller>,
    mut stream: TcpStream,
    shutdown: &CancellationToken,
    report: &(impl Fn(Report) + Sync),
) {
    let program = program_of(&stream).await;
    let mut first = [0];
    match timeout(REQUEST_TIMEOUT, stream.peek(&mut first)).await {
        Ok(Ok(1)) if first[0] == SOCKS5 => {}
        Ok(Ok(1)) if first[0].is_ascii_uppercase() => {
            return forward::serve(client, caller, stream, program.as_deref(), shutdown, report).await;
        }
        _ => return debug!("neither SOCKS5 nor HTTP"),
    }
    let (host, port) = match timeout(REQUEST_TIMEOUT, read_socks(&mut stream, caller)).await {
        Ok(Ok(target)) => target,
        Ok(Err(error)) => return debug!(%error, "malformed SOCKS5 request"),
        Err(_) => return debug!("timed out waiting for a SOCKS5 request"),
    };
    let target = format!("{host}:{port}");
    match open(client, caller, program.as_deref(), &host, port).await {
        Ok(tunnel) => {
            if stream.write_all(&socks_reply(0)).await.is_ok() {
                carry(client, stream, tunnel, target, report).await;
            }
        }
        Err(error) => {
            // This answer tells the caller why, if it is still connected.
            let _ = stream.write_all(&socks_reply(code_of(&error))).await;
            let _ = stream.shutdown().await;
            report(Report::Failed { target, error });
        }
    }
}

/// Opens a session if the host is private, or the client has an exit.
pub(super) async fn open(
    client: &Client,
    caller: Option<&Caller>,
    program: Option<&str>,
    host: &str,
    port: u16,
) -> Result<Tunnel, Error> {
    if let Some(caller) = caller {
        return caller.open(program, host, port).await;
    }
    let name = Host::parse(host).map_err(|_| Error::no_such_name(host))?;
    if client.exit_for(host).await.is_some() {
        client.through_exit(None).open_for(program, host, port).await
    } else if client.is_private(&name).await? {
        client.open_for(program, host, port).await
    } else {
        Err(Error::NotPrivate(host.to_owned()))
    }
}

pub(crate) async fn is_same_user(stream: &TcpStream) -> bool {
    let (Ok(peer), Ok(own)) = (stream.peer_addr(), stream.local_addr()) else { return false };
    os::is_same_user(peer, own).await.unwrap_or_else(|error| {
        warn!(%error, "cannot read the kernel's socket tables");
        false
    })
}

/// The SOCKS5 reply for an error (RFC 1928, section 6).
fn code_of(error: &Error) -> u8 {
    match error {
        Error::NoSuchName { .. } => 4,
        Error::Unavailable(_) | Error::TimedOut(_) => 5,
        Error::NotPrivate(_)
        | Error::Reauthenticate
        | Error::StepUp { .. }
        | Error::Posture { .. }
        | Error::DeviceUnapproved { .. }
        | Error::Approval { .. }
        | Error::Upgrade => 2,
        _ => 1,
    }
}

/// Reads a SOCKS5 request, and returns the requested host and port.
async fn read_socks<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    caller: Option<&Caller>,
) -> io::Result<(String, u16)> {
    if stream.read_u8().await? != SOCKS5 {
        return Err(malformed("unsupported SOCKS version"));
    }
    let method = if caller.is_some() { PASSWORD } else { NO_AUTHENTICATION };
    if !read_field(stream).await?.contains(&method) {
        stream.write_all(&[SOCKS5, NO_METHOD]).await?;
        return Err(malformed("no supported authentication method"));
    }
    stream.write_all(&[SOCKS5, method]).await?;
    stream.flush().await?;
    if let Some(caller) = caller {
        check_password(stream, caller).await?;
    }

    let mut head = [0; 4];
    stream.read_exact(&mut head).await?;
    let [version, command, _, kind] = head;
    if version != SOCKS5 {
        return Err(malformed("unsupported SOCKS version"));
    }
    let host = match kind {
        1 => {
            let mut address = [0; 4];
            stream.read_exact(&mut address).await?;
            Some(Ipv4Addr::from(address).to_string())
        }
        3 => String::from_utf8(read_field(stream).await?).ok().filter(|name| !name.is_empty()),
        4 => {
            let mut address = [0; 16];
            stream.read_exact(&mut address).await?;
            Some(Ipv6Addr::from(address).to_string())
        }
        _ => {
            stream.write_all(&socks_reply(8)).await?;
            return Err(malformed("unknown address type"));
        }
    };
    let port = stream.read_u16().await?;
    if command != COMMAND_CONNECT {
        stream.write_all(&socks_reply(7)).await?;
        return Err(malformed("unsupported command: only CONNECT is served"));
    }
    let Some(host) = host else {
        stream.write_all(&socks_reply(4)).await?;
        return Err(malformed("invalid host name"));
    };
    Ok((host, port))
}

/// **Source** RFC 1929.
async fn check_password<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, caller: &Caller) -> io::Result<()> {
    let version = stream.read_u8().await?;
    let given = [read_field(stream).await?, read_field(stream).await?].join(&b':');
    let is_right = version == PASSWORD_VERSION && caller.is_credential(&given);
    stream.write_all(&[PASSWORD_VERSION, u8::from(!is_right)]).await?;
    if is_right { Ok(()) } else { Err(malformed("wrong password")) }
}

/// Reads a length of one byte, and that many bytes.
async fn read_field(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut field = vec![0; usize::from(stream.read_u8().await?)];
    stream.read_exact(&mut field).await?;
    Ok(field)
}

fn socks_reply(code: u8) -> Vec<u8> {
    vec![SOCKS5, code, 0, 1, 0, 0, 0, 0, 0, 0]
}

fn malformed(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    /// Sends `bytes` and closes; returns the parsed request and the reply.
    async fn request(bytes: &[u8]) -> (io::Result<(String, u16)>, Vec<u8>) {
        let (mut near, mut far) = duplex(64 * 1024);
        near.write_all(bytes).await.unwrap();
        near.shutdown().await.unwrap();
        let outcome = timeout(Duration::from_secs(5), read_socks(&mut far, None)).await.unwrap();
        drop(far);
        let mut sent = Vec::new();
        near.read_to_end(&mut sent).await.unwrap();
        (outcome, sent)
    }

    fn wanted(host: &str, port: u16) -> (String, u16) {
        (host.to_owned(), port)
    }

    #[tokio::test]
    async fn socks_requests_for_names_and_addresses_are_parsed() {
        let name = b"\x05\x02\x01\x00\x05\x01\x00\x03\x0ccrm.internal\x1f\x90";
        let (read, sent) = request(name).await;
        assert_eq!(read.unwrap(), wanted("crm.internal", 8080));
        assert_eq!(sent, [5, 0]);
        let (read, _) = request(b"\x05\x01\x00\x05\x01\x00\x01\x0a\x00\x00\x01\x00\x50").await;
        assert_eq!(read.unwrap(), wanted("10.0.0.1", 80));
        let v6 = [b"\x05\x01\x00\x05\x01\x00\x04".as_slice(), &[0; 15], b"\x01\x00\x50"].concat();
        let (read, _) = request(&v6).await;
        assert_eq!(read.unwrap(), wanted("::1", 80));
    }

    #[tokio::test]
    async fn malformed_socks_requests_get_the_replies_that_the_rfc_defines() {
        let cases: [(&[u8], &[u8]); 8] = [
            (b"\x05\x01\x02", &[5, 0xff]),
            (b"\x05\x00", &[5, 0xff]),
            (b"\x05\x01\x00\x05\x02\x00\x01\x0a\x00\x00\x01\x00\x50", &[5, 0, 5, 7]),
            (b"\x05\x01\x00\x05\x01\x00\x09", &[5, 0, 5, 8]),
            (b"\x05\x01\x00\x05\x01\x00\x03\x00\x00\x50", &[5, 0, 5, 4]),
            (b"\x05\x01\x00\x05\x01\x00\x03\x02\xff\xfe\x00\x50", &[5, 0, 5, 4]),
            (b"\x05\x01\x00\x04\x01\x00\x01", &[5, 0]),
            (b"\x05", &[]),
        ];
        for (bytes, begins) in cases {
            let (read, sent) = request(bytes).await;
            assert!(read.is_err(), "{bytes:?}");
            assert!(sent.starts_with(begins), "{bytes:?}: {sent:?}");
        }
    }
}
