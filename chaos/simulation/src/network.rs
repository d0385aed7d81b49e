//! The network of simulated machines: the real RPC code over turmoil's TCP, with each HTTP/2 frame recorded.
//!
//! Peers name themselves in the first bytes, not by TLS: no seed controls the randomness that TLS uses.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_cluster::{Handshake, Link, Listener, Transport, broker_id};
use selvedge_proto::identity::Peer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::Sleep;
use turmoil::net::{TcpListener, TcpStream};

use super::testbed::Testbed;

pub(super) const PORT: u16 = 7000;
pub(super) const TRUST_DOMAIN: &str = "corp.example";

pub(super) fn host(node: u64) -> String {
    format!("b{node}")
}

pub(super) fn address(node: u64) -> String {
    format!("b{node}:{PORT}")
}

/// One machine's network.
pub(super) struct SimNetwork {
    pub(super) testbed: Testbed,
    pub(super) node: u64,
}

impl SimNetwork {
    fn link(testbed: &Testbed, node: u64, other: u64, socket: Socket, dialled: bool) -> io::Result<Link> {
        let id = broker_id(TRUST_DOMAIN, other).map_err(io::Error::other)?;
        let peer = Peer {
            id,
            serial: other.to_string(),
            spki_sha256: [0; 32],
            issued_ms: u64::MAX,
            not_after_ms: u64::MAX,
            authority: 0,
        };
        let number = socket.number;
        let name = format!("{}{}{} #{number}", host(node), if dialled { "->" } else { "<-" }, host(other));
        let stream = Recorded {
            socket,
            // The headers of a server's response contain the real date.
            sent: Frames::new(format!("{name} sent"), if dialled { PREFACE_BYTES } else { 0 }, !dialled),
            received: Frames::new(format!("{name} received"), if dialled { 0 } else { PREFACE_BYTES }, dialled),
            to_read: Vec::new(),
            direction: (other, node),
            delay: None,
            testbed: testbed.clone(),
        };
        Ok(Link { stream: Box::new(stream), peer })
    }
}

async fn say_and_hear(tcp: &mut Socket, node: u64) -> io::Result<u64> {
    tcp.write_all(&node.to_be_bytes()).await?;
    tcp.read_u64().await
}

#[tonic::async_trait]
impl Transport for SimNetwork {
    async fn listen(&self) -> io::Result<Box<dyn Listener>> {
        let tcp = TcpListener::bind(("0.0.0.0", PORT)).await?;
        Ok(Box::new(SimListener { tcp, testbed: self.testbed.clone(), node: self.node }))
    }

    async fn connect(&self, address: &str) -> io::Result<Link> {
        let mut socket = Socket::new(&self.testbed, self.node, TcpStream::connect(address).await?);
        let other = say_and_hear(&mut socket, self.node).await?;
        Self::link(&self.testbed, self.node, other, socket, true)
    }
}

struct SimListener {
    tcp: TcpListener,
    testbed: Testbed,
    node: u64,
}

#[tonic::async_trait]
impl Listener for SimListener {
    async fn accept(&mut self) -> io::Result<Handshake> {
        let (tcp, _) = self.tcp.accept().await?;
        let (testbed, node) = (self.testbed.clone(), self.node);
        let mut socket = Socket::new(&testbed, node, tcp);
        Ok(Box::pin(async move {
            let other = say_and_hear(&mut socket, node).await?;
            SimNetwork::link(&testbed, node, other, socket, false)
        }))
    }
}

/// A connection, until its machine closes it.
pub(super) type Held = Arc<Mutex<Option<TcpStream>>>;

/// A connection that its machine can close when the process dies. Tokio drops a runtime's tasks in an order that
/// depends on a process-wide counter, so no seed would determine what they send while they are dropped.
struct Socket {
    number: u64,
    tcp: Held,
}

impl Socket {
    fn new(testbed: &Testbed, node: u64, tcp: TcpStream) -> Self {
        let tcp = Arc::new(Mutex::new(Some(tcp)));
        Self { number: testbed.opened(node, &tcp), tcp }
    }

    fn poll<T>(&self, poll: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        match self.tcp.lock().as_mut() {
            Some(tcp) => poll(Pin::new(tcp)),
            None => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll(|tcp| tcp.poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll(|tcp| tcp.poll_write(cx, buf))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|tcp| tcp.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(|tcp| tcp.poll_shutdown(cx))
    }
}

/// A connection whose frames are recorded in the trace.
struct Recorded {
    socket: Socket,
    sent: Frames,
    received: Frames,
    /// Received bytes that have not been read yet.
    to_read: Vec<u8>,
    /// The link that they came over, and how long it holds them back.
    direction: (u64, u64),
    delay: Option<Pin<Box<Sleep>>>,
    testbed: Testbed,
}

impl AsyncRead for Recorded {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        while this.to_read.is_empty() {
            let mut bytes = [0; READ_BYTES];
            let mut read = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.socket).poll_read(cx, &mut read))?;
            if read.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            // One second of real time after resetting a stream, h2 forgets it and then answers frames that still arrive
            // on it. No seed controls that, so such frames are dropped.
            this.to_read = this.received.take(read.filled(), &this.sent.resets, &this.testbed);
            let now_us = this.testbed.now().us();
            let delay_us = this.testbed.bottlenecks(|all| all.delay_us(this.direction, this.to_read.len(), now_us));
            this.delay = (delay_us > 0).then(|| Box::pin(tokio::time::sleep(Duration::from_micros(delay_us))));
        }
        if let Some(delay) = &mut this.delay {
            ready!(delay.as_mut().poll(cx));
        }
        let read = this.to_read.len().min(buf.remaining());
        buf.put_slice(&this.to_read[..read]);
        this.to_read.drain(..read);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Recorded {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let says = this.sent.with_plain_headers(buf);
        let written = ready!(Pin::new(&mut this.socket).poll_write(cx, &says))?;
        assert_eq!(written, says.len(), "turmoil accepts every write completely");
        this.sent.take(&says, &BTreeSet::new(), &this.testbed);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const READ_BYTES: usize = 16 * 1024;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
/// Sets `SETTINGS_HEADER_TABLE_SIZE` to 0, so that each header block can be read without the previous ones.
const PLAIN_HEADERS: [u8; 6] = [0, 1, 0, 0, 0, 0];
const CONTINUATION: u8 = 9;

/// Follows the HTTP/2 frames of one direction.
struct Frames {
    name: String,
    skip: usize,
    /// Whether to omit the content of header frames, which contains the date.
    dated: bool,
    head: Vec<u8>,
    left: usize,
    digest: Digest,
    /// Whether the current frame is dropped.
    left_out: bool,
    /// Streams that were reset.
    resets: BTreeSet<u32>,
    /// Whether the settings were sent.
    settled: bool,
}

impl Frames {
    fn new(name: String, skip: usize, dated: bool) -> Self {
        let (head, digest) = (Vec::with_capacity(HEAD_BYTES), Digest::default());
        Self { name, skip, dated, head, left: 0, digest, left_out: false, resets: BTreeSet::new(), settled: false }
    }

    /// Adds [`PLAIN_HEADERS`] to the first frame, which contains the settings.
    fn with_plain_headers<'a>(&mut self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        if self.skip > 0 || self.settled || bytes.is_empty() {
            return Cow::Borrowed(bytes);
        }
        self.settled = true;
        assert!(bytes[3] == SETTINGS && bytes[1] == 0, "the first frame has the settings, and is short");
        let (head, rest) = bytes.split_at(HEAD_BYTES);
        let mut says = [head, &PLAIN_HEADERS, rest].concat();
        says[2] += PLAIN_HEADERS.len() as u8;
        Cow::Owned(says)
    }

    /// Records frames and returns all bytes except the data and headers of `closed` streams.
    fn take(&mut self, mut bytes: &[u8], closed: &BTreeSet<u32>, testbed: &Testbed) -> Vec<u8> {
        let skipped = self.skip.min(bytes.len());
        self.skip -= skipped;
        let mut kept = bytes[..skipped].to_vec();
        bytes = &bytes[skipped..];
        while !bytes.is_empty() {
            if self.head.len() < HEAD_BYTES {
                let taken = (HEAD_BYTES - self.head.len()).min(bytes.len());
                self.head.extend_from_slice(&bytes[..taken]);
                bytes = &bytes[taken..];
                if self.head.len() < HEAD_BYTES {
                    return kept;
                }
                self.left_out = matches!(self.head[3], DATA | HEADERS) && closed.contains(&self.stream());
                if !self.left_out {
                    kept.extend_from_slice(&self.head);
                }
                self.left = u32::from_be_bytes([0, self.head[0], self.head[1], self.head[2]]) as usize;
                self.digest = Digest::default();
            } else {
                let taken = self.left.min(bytes.len());
                self.digest.update(&bytes[..taken]);
                if !self.left_out {
                    kept.extend_from_slice(&bytes[..taken]);
                }
                self.left -= taken;
                bytes = &bytes[taken..];
            }
            if self.left == 0 {
                self.record(testbed);
                if self.head[3] == RST_STREAM {
                    self.resets.insert(self.stream());
                }
                self.head.clear();
            }
        }
        kept
    }

    fn stream(&self) -> u32 {
        u32::from_be_bytes([self.head[5], self.head[6], self.head[7], self.head[8]])
    }

    fn record(&self, testbed: &Testbed) {
        let (kind, flags) = (self.head[3], self.head[4]);
        let (name, stream) = (&self.name, self.stream());
        if self.dated && matches!(kind, HEADERS | CONTINUATION) {
            testbed.trace(format_args!("{name} frame {kind} flags {flags} stream {stream}"));
        } else {
            let (length, digest) = (self.digest.length, self.digest.value);
            testbed.trace(format_args!(
                "{name} frame {kind} flags {flags} stream {stream} length {length} content {digest:016x}"
            ));
        }
    }
}

/// FNV-1a hash, to tell contents apart.
pub(super) struct Digest {
    value: u64,
    length: usize,
}

impl Default for Digest {
    fn default() -> Self {
        Self { value: 0xcbf2_9ce4_8422_2325, length: 0 }
    }
}

impl Digest {
    fn update(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        for byte in bytes {
            self.value = (self.value ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

pub(super) fn digest(bytes: &[u8]) -> u64 {
    let mut digest = Digest::default();
    digest.update(bytes);
    digest.value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, content: &[u8]) -> Vec<u8> {
        [&[0, 0, content.len() as u8, kind, 4, 0, 0, 0, 7], content].concat()
    }

    #[test]
    fn frames_on_a_reset_stream_are_dropped_however_the_bytes_are_split() {
        let testbed = Testbed::new(1, 3, 0, crate::Bug::None);
        let mut sent = Frames::new("x".to_owned(), 0, false);
        sent.take(&frame(RST_STREAM, &[0, 0, 0, 8]), &BTreeSet::new(), &testbed);
        let (ping, data) = (frame(6, b"ping"), frame(DATA, b"hello"));
        let all = [&data[..], &frame(HEADERS, b"head"), &ping, &data].concat();
        for cut in [1, 10, all.len()] {
            let mut received = Frames::new("x".to_owned(), 0, false);
            let kept = all.chunks(cut).flat_map(|chunk| received.take(chunk, &sent.resets, &testbed));
            assert_eq!(kept.collect::<Vec<_>>(), ping);
        }
    }

    #[test]
    fn frames_are_recorded_whole_however_the_bytes_are_split() {
        let all = [vec![b'P'; PREFACE_BYTES], frame(0, b"hello"), frame(HEADERS, b"date"), frame(6, b"")].concat();
        let traces = [1, 2, 10, all.len()].map(|cut| {
            let testbed = Testbed::new(1, 3, 0, crate::Bug::None);
            let mut frames = Frames::new("x".to_owned(), PREFACE_BYTES, true);
            let kept: Vec<u8> =
                all.chunks(cut).flat_map(|chunk| frames.take(chunk, &BTreeSet::new(), &testbed)).collect();
            assert_eq!(kept, all);
            testbed.take_trace()
        });
        assert_eq!(traces[0].lines().count(), 3, "{}", traces[0]);
        assert!(traces[0].contains("stream 7 length 5"), "{}", traces[0]);
        assert!(!traces[0].contains("length 4"), "the content of dated headers is omitted: {}", traces[0]);
        assert!(traces.iter().all(|trace| *trace == traces[0]));
    }
}
