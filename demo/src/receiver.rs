//! A log receiver: stores RFC 5424 messages, received over TCP with octet counting, in a file with one per line. Can be
//! stopped and restarted.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Size limit of a message.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Length limit of an octet count, including the space after it.
const COUNT_BYTES_MAX: u64 = 8;

/// A log receiver.
pub struct Receiver {
    address: SocketAddr,
    file: PathBuf,
    out: Arc<Mutex<std::fs::File>>,
    running: Option<(CancellationToken, TaskTracker)>,
}

impl Receiver {
    /// Starts to accept connections.
    pub async fn start(listener: TcpListener, file: &Path) -> io::Result<Self> {
        let address = listener.local_addr()?;
        let out = std::fs::OpenOptions::new().create(true).append(true).open(file)?;
        let mut receiver = Self { address, file: file.to_owned(), out: Arc::new(Mutex::new(out)), running: None };
        receiver.listen(listener);
        Ok(receiver)
    }

    /// Closes the listener and every connection.
    pub async fn stop(&mut self) {
        if let Some((stop, tasks)) = self.running.take() {
            stop.cancel();
            tasks.wait().await;
        }
    }

    /// Listens on the same address again.
    pub async fn resume(&mut self) -> io::Result<()> {
        if self.running.is_none() {
            let listener = TcpListener::bind(self.address).await?;
            self.listen(listener);
        }
        Ok(())
    }

    /// Returns the address of the listener.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the file that contains the messages.
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Returns true if the receiver is listening.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Accepts connections from a listener that the caller has bound.
    pub fn listen(&mut self, listener: TcpListener) {
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let (until, connections, out) = (stop.clone(), tasks.clone(), self.out.clone());
        tasks.spawn(async move {
            loop {
                let accepted = tokio::select! {
                    () = until.cancelled() => return,
                    accepted = listener.accept() => accepted,
                };
                let Ok((socket, _)) = accepted else { continue };
                let (until, out) = (until.clone(), out.clone());
                connections.spawn(async move {
                    tokio::select! {
                        () = until.cancelled() => {}
                        // A framing error closes the connection, and the sender reconnects.
                        _ = receive(socket, &out) => {}
                    }
                });
            }
        });
        tasks.close();
        self.running = Some((stop, tasks));
    }
}

async fn receive(socket: TcpStream, out: &Mutex<std::fs::File>) -> anyhow::Result<()> {
    let mut read = BufReader::new(socket);
    loop {
        let mut count = Vec::new();
        if (&mut read).take(COUNT_BYTES_MAX).read_until(b' ', &mut count).await? == 0 {
            return Ok(());
        }
        let count: usize = std::str::from_utf8(&count)?.trim_end().parse().context("not an octet count")?;
        if count > MESSAGE_BYTES_MAX {
            bail!("message too long: {count} bytes");
        }
        let mut message = vec![0; count];
        read.read_exact(&mut message).await?;
        message.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
        message.push(b'\n');
        out.lock().write_all(&message)?;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[tokio::test]
    async fn messages_are_stored_one_per_line_and_a_stopped_receiver_refuses_connections() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut receiver = Receiver::start(listener, &dir.path().join("received.log")).await.unwrap();
        let mut socket = TcpStream::connect(receiver.address()).await.unwrap();
        socket.write_all(b"5 hello3 a b").await.unwrap();
        socket.shutdown().await.unwrap();
        assert_eq!(socket.read(&mut [0; 1]).await.unwrap(), 0);
        assert_eq!(std::fs::read_to_string(receiver.file()).unwrap(), "hello\na b\n");
        receiver.stop().await;
        assert!(TcpStream::connect(receiver.address()).await.is_err());
        receiver.resume().await.unwrap();
        TcpStream::connect(receiver.address()).await.unwrap();
    }
}
