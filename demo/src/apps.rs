//! The private applications: an HTTP server, a line server and a ledger, each on its own loopback address.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::clock::Moment;

/// Interval between frames of `chat`, in both directions.
pub const FRAME_EVERY: Duration = Duration::from_millis(10);
/// Largest blob that `crm` generates.
const BLOB_BYTES_MAX: u64 = 1 << 30;
/// Longest line or request head that an application reads.
const LINE_BYTES_MAX: u64 = 8 << 10;
/// Number of networks to try in turn: 127.77.0.0/24 to 127.77.99.0/24.
const NETWORKS: u8 = 100;

/// The HTTP server, by its private name and port.
pub const CRM: (&str, u16) = ("crm.internal", 8080);
/// The line server.
pub const CHAT: (&str, u16) = ("chat.internal", 7000);
/// The ledger of the workload `billing`.
pub const LEDGER: (&str, u16) = ("ledger.internal", 9000);

/// Line servers that are used through a broad segment.
pub const TICKETS: (&str, u16) = ("tickets.office.internal", 7100);
/// The other one.
pub const WIKI: (&str, u16) = ("wiki.office.internal", 7200);

/// The running applications.
pub struct Apps {
    /// Address of each host name.
    pub hosts: BTreeMap<&'static str, SocketAddr>,
    /// True if the usual addresses were in use.
    pub moved: bool,
    /// When the line servers last heard from each framing session.
    pub heard: Heard,
}

/// When the last line of each framing session reached the application, by the word that identifies the session.
#[derive(Clone, Default)]
pub struct Heard(Arc<Mutex<BTreeMap<String, Moment>>>);

impl Heard {
    /// When the last line of a session arrived.
    pub fn last(&self, word: &str) -> Option<Moment> {
        self.0.lock().get(word).copied()
    }

    fn note(&self, word: &str) {
        self.0.lock().insert(word.to_owned(), Moment::now());
    }
}

impl Apps {
    /// Starts all applications on the first free network.
    pub async fn start() -> io::Result<Self> {
        let mut last = io::ErrorKind::AddrInUse.into();
        for network in 0..NETWORKS {
            match bind(network).await {
                Ok([crm, chat, ledger, tickets, wiki]) => {
                    let hosts = BTreeMap::from([
                        (CRM.0, crm.local_addr()?),
                        (CHAT.0, chat.local_addr()?),
                        (LEDGER.0, ledger.local_addr()?),
                        (TICKETS.0, tickets.local_addr()?),
                        (WIKI.0, wiki.local_addr()?),
                    ]);
                    let heard = Heard::default();
                    serve(crm, crm_request);
                    for lines in [chat, tickets, wiki] {
                        let talk = heard.clone();
                        serve(lines, move |socket| line_session(socket, talk.clone()));
                    }
                    serve(ledger, ledger_session);
                    return Ok(Self { hosts, moved: network > 0, heard });
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

async fn bind(network: u8) -> io::Result<[TcpListener; 5]> {
    let at = |host: u8, port: u16| SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 77, network, host)), port);
    Ok([
        TcpListener::bind(at(10, CRM.1)).await?,
        TcpListener::bind(at(20, CHAT.1)).await?,
        TcpListener::bind(at(30, LEDGER.1)).await?,
        TcpListener::bind(at(40, TICKETS.1)).await?,
        TcpListener::bind(at(50, WIKI.1)).await?,
    ])
}

fn serve<F>(listener: TcpListener, session: impl Fn(TcpStream) -> F + Send + 'static)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    selvedge_proto::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((socket, _)) => {
                    let work = session(socket);
                    // An error on one connection ends only that connection.
                    selvedge_proto::spawn(async move { drop(work.await) });
                }
                Err(_) => tokio::time::sleep(FRAME_EVERY).await,
            }
        }
    });
}

/// Generates a blob. The bytes depend only on the length.
pub fn blob(bytes: u64) -> impl Iterator<Item = Vec<u8>> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut left = bytes;
    std::iter::from_fn(move || {
        let size = left.min(64 << 10) as usize;
        left -= size as u64;
        let mut chunk = Vec::with_capacity(size + 8);
        while chunk.len() < size {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            chunk.extend_from_slice(&state.to_le_bytes());
        }
        chunk.truncate(size);
        (size > 0).then_some(chunk)
    })
}

/// Returns the SHA-256 of a blob in hexadecimal.
pub fn blob_sha256(bytes: u64) -> String {
    let mut hash = Context::new(&SHA256);
    blob(bytes).for_each(|chunk| hash.update(&chunk));
    hex::encode(hash.finish())
}

/// Serves one request per connection: `GET /` or `GET /blob?bytes=N`.
async fn crm_request(mut socket: TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (read, mut write) = socket.split();
    let mut lines = BufReader::new(read.take(LINE_BYTES_MAX)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    let mut greeting = String::new();
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
        greeting.extend(user_in(&line).map(|user| format!("The portal says that you are {user}.\n")));
    }
    let path = request.strip_prefix("GET ").and_then(|rest| rest.split(' ').next()).unwrap_or_default();
    let wanted = path.strip_prefix("/blob?bytes=").map(str::parse::<u64>);
    match wanted {
        Some(Ok(bytes)) if bytes <= BLOB_BYTES_MAX => {
            let head = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: application/octet-stream\r\ncontent-length: {bytes}\r\nx-sha256: {}\r\n\r\n",
                blob_sha256(bytes)
            );
            write.write_all(head.as_bytes()).await?;
            for chunk in blob(bytes) {
                write.write_all(&chunk).await?;
            }
        }
        None if path == "/" => {
            let body = format!(
                "This is crm.internal. No inbound port is open here: the connector makes only outbound \
                    connections.\n{greeting}"
            );
            let head = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            write.write_all(head.as_bytes()).await?;
        }
        _ => write.write_all(b"HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await?,
    }
    write.shutdown().await
}

/// The user in a portal's identity header. It is only shown; an application that acts on it must check the signature.
fn user_in(header: &str) -> Option<String> {
    let (_, token) = header.split_once(':').filter(|(name, _)| name.eq_ignore_ascii_case("x-selvedge-identity"))?;
    let claims: serde_json::Value =
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?).ok()?;
    claims["preferred_username"].as_str().map(str::to_owned)
}

/// Echoes each line in capitals. `frames WORD` starts a stream of numbered frames that lasts until the connection ends.
async fn line_session(mut socket: TcpStream, heard: Heard) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (read, mut write) = socket.split();
    let mut read = BufReader::new(read);
    write.write_all(b"welcome\n").await?;
    while let Some(line) = line(&mut read).await? {
        if let Some(word) = line.strip_prefix("frames ") {
            return frames(read, write, word, &heard).await;
        }
        write.write_all(format!("{}\n", line.to_uppercase()).as_bytes()).await?;
    }
    write.shutdown().await
}

async fn frames(
    mut read: impl tokio::io::AsyncBufRead + Unpin,
    mut write: impl tokio::io::AsyncWrite + Unpin,
    word: &str,
    heard: &Heard,
) -> io::Result<()> {
    let send = async {
        let mut ticks = tokio::time::interval(FRAME_EVERY);
        for number in 1_u64.. {
            ticks.tick().await;
            write.write_all(format!("frame {number}\n").as_bytes()).await?;
        }
        io::Result::Ok(())
    };
    let receive = async {
        while line(&mut read).await?.is_some() {
            heard.note(word);
        }
        io::Result::Ok(())
    };
    tokio::select! {
        result = send => result,
        result = receive => result,
    }
}

/// Answers `balance`; every other line is an unknown request.
async fn ledger_session(mut socket: TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (read, mut write) = socket.split();
    let mut read = BufReader::new(read);
    while let Some(line) = line(&mut read).await? {
        let answer = if line == "balance" { "balance 1204.50 EUR\n" } else { "unknown request\n" };
        write.write_all(answer.as_bytes()).await?;
    }
    write.shutdown().await
}

async fn line(read: &mut (impl tokio::io::AsyncBufRead + Unpin)) -> io::Result<Option<String>> {
    let mut line = String::new();
    let count = read.take(LINE_BYTES_MAX).read_line(&mut line).await?;
    Ok((count > 0).then(|| line.trim_end_matches(['\r', '\n']).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_has_the_requested_length_and_always_the_same_bytes() {
        assert_eq!(blob(70_001).map(|chunk| chunk.len()).sum::<usize>(), 70_001);
        assert_eq!(blob_sha256(70_001), blob_sha256(70_001));
        assert_ne!(blob_sha256(70_001), blob_sha256(70_002));
    }
}
