//! A link between two places: a TCP proxy that delays every byte according to the distance, and that can be cut.
//!
//! Each chunk carries the time at which it is due. The queue holds more than any link here can have in flight, so
//! distance adds latency but does not reduce throughput. A cut link drops nothing and forwards nothing: both directions
//! stall, as with lost packets that are retransmitted, and resume when the link is restored.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Limit on bytes in flight in one direction of one connection; the reader waits when it is reached.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// Size limit of one read.
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// Limit on chunks in flight in one direction of one connection.
const IN_FLIGHT_CHUNKS_MAX: usize = 16 << 10;
/// Delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// A link.
pub struct Link {
    listen: SocketAddr,
    cut: watch::Sender<bool>,
    bytes: Arc<AtomicU64>,
}

impl Link {
    /// Forwards connections from `listener` to `target`, with `delay` in each direction.
    pub fn start(listener: TcpListener, target: SocketAddr, delay: Duration) -> io::Result<Self> {
        let listen = listener.local_addr()?;
        let (cut, state) = watch::channel(false);
        let bytes = Arc::new(AtomicU64::new(0));
        let count = bytes.clone();
        selvedge_proto::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((socket, _)) => {
                        selvedge_proto::spawn(carry(socket, target, delay, state.clone(), count.clone()));
                    }
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                }
            }
        });
        Ok(Self { listen, cut, bytes })
    }

    /// Cuts or restores the link.
    pub fn set_cut(&self, cut: bool) {
        self.cut.send_replace(cut);
    }

    /// Returns the address to connect to instead of the target.
    pub fn address(&self) -> SocketAddr {
        self.listen
    }

    /// Returns the number of bytes forwarded so far, in both directions.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        // This value and the task that accepts have the other two references.
        Arc::strong_count(&self.bytes) - 2
    }

    /// Returns true if the link is cut.
    pub fn is_cut(&self) -> bool {
        *self.cut.borrow()
    }
}

/// Waits until the link is not cut.
async fn whole(cut: &mut watch::Receiver<bool>) {
    if cut.wait_for(|cut| !cut).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn carry(
    near: TcpStream,
    target: SocketAddr,
    delay: Duration,
    mut cut: watch::Receiver<bool>,
    bytes: Arc<AtomicU64>,
) {
    // The three-way handshake of a real connection takes one round trip before the first byte can be sent.
    let opened = Instant::now() + 2 * delay;
    whole(&mut cut).await;
    let Ok(far) = TcpStream::connect(target).await else {
        tokio::time::sleep_until(opened).await;
        reset_on_close(&near);
        return;
    };
    if near.set_nodelay(true).is_err() || far.set_nodelay(true).is_err() {
        return;
    }
    let reset = CancellationToken::new();
    let both = async {
        tokio::join!(
            direction(&near, &far, opened, delay, &cut, &reset, &bytes),
            direction(&far, &near, opened, delay, &cut, &reset, &bytes),
        )
    };
    tokio::select! {
        _ = both => {}
        () = reset.cancelled() => {
            reset_on_close(&near);
            reset_on_close(&far);
        }
    }
}

enum Chunk {
    Bytes(Bytes, OwnedSemaphorePermit),
    End,
    Reset,
}

async fn direction(
    from: &TcpStream,
    to: &TcpStream,
    not_before: Instant,
    delay: Duration,
    cut: &watch::Receiver<bool>,
    reset: &CancellationToken,
    count: &AtomicU64,
) {
    let (send, receive) = mpsc::channel(IN_FLIGHT_CHUNKS_MAX);
    tokio::join!(collect(from, send, not_before, delay, cut.clone()), deliver(to, receive, cut.clone(), reset, count));
}

async fn collect(
    from: &TcpStream,
    send: mpsc::Sender<(Instant, Chunk)>,
    not_before: Instant,
    delay: Duration,
    mut cut: watch::Receiver<bool>,
) {
    let room = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX));
    let mut buffer = vec![0; CHUNK_BYTES_MAX];
    loop {
        whole(&mut cut).await;
        let result = tokio::select! {
            result = read(from, &mut buffer) => result,
            () = send.closed() => return,
        };
        let due = Instant::now().max(not_before) + delay;
        let chunk = match result {
            Ok(0) => Chunk::End,
            Ok(count) => {
                let Ok(permit) = room.clone().acquire_many_owned(count as u32).await else { return };
                Chunk::Bytes(Bytes::copy_from_slice(&buffer[..count]), permit)
            }
            Err(_) => Chunk::Reset,
        };
        let last = !matches!(chunk, Chunk::Bytes(..));
        if send.send((due, chunk)).await.is_err() || last {
            return;
        }
    }
}

async fn deliver(
    to: &TcpStream,
    mut receive: mpsc::Receiver<(Instant, Chunk)>,
    mut cut: watch::Receiver<bool>,
    reset: &CancellationToken,
    count: &AtomicU64,
) {
    while let Some((due, chunk)) = receive.recv().await {
        tokio::time::sleep_until(due).await;
        whole(&mut cut).await;
        let result = match chunk {
            Chunk::Bytes(bytes, _permit) => {
                count.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                write_all(to, &bytes).await
            }
            Chunk::End => socket2::SockRef::from(to).shutdown(std::net::Shutdown::Write),
            Chunk::Reset => {
                reset.cancel();
                return;
            }
        };
        if result.is_err() {
            return;
        }
    }
}

async fn read(socket: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        socket.readable().await?;
        match socket.try_read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}

async fn write_all(socket: &TcpStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        socket.writable().await?;
        match socket.try_write(bytes) {
            Ok(count) => bytes = &bytes[count..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn reset_on_close(socket: &TcpStream) {
    // Ignored: a socket that is already closed needs no reset.
    let _ = socket2::SockRef::from(socket).set_linger(Some(Duration::ZERO));
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn echo() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = socket.split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                    let _ = write.shutdown().await;
                });
            }
        });
        address
    }

    async fn link(delay_ms: u64) -> Link {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Link::start(listener, echo().await, Duration::from_millis(delay_ms)).unwrap()
    }

    #[tokio::test]
    async fn distance_delays_the_first_answer_but_not_bulk_data() {
        let link = link(40).await;
        let started = Instant::now();
        let mut socket = TcpStream::connect(link.address()).await.unwrap();
        socket.write_all(b"hello").await.unwrap();
        let mut answer = [0; 5];
        socket.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"hello");
        let first = started.elapsed();
        assert!(first >= Duration::from_millis(160), "{first:?}");

        const BYTES: usize = 24 << 20;
        let (mut read, mut write) = socket.into_split();
        let writer = tokio::spawn(async move {
            write.write_all(&vec![7; BYTES]).await.unwrap();
            write.shutdown().await.unwrap();
        });
        let mut bytes = Vec::new();
        read.read_to_end(&mut bytes).await.unwrap();
        writer.await.unwrap();
        assert_eq!(bytes.len(), BYTES);
    }

    #[tokio::test]
    async fn a_cut_link_forwards_nothing_and_resumes_when_restored() {
        let link = link(1).await;
        let mut socket = TcpStream::connect(link.address()).await.unwrap();
        socket.write_all(b"a").await.unwrap();
        assert_eq!(socket.read_u8().await.unwrap(), b'a');
        link.set_cut(true);
        socket.write_all(b"b").await.unwrap();
        assert!(tokio::time::timeout(Duration::from_millis(100), socket.read_u8()).await.is_err());
        link.set_cut(false);
        assert_eq!(socket.read_u8().await.unwrap(), b'b');
    }
}
