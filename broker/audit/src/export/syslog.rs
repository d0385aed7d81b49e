//! Syslog over TCP and TLS (RFC 5424, RFC 6587).
//!
//! Syslog has no acknowledgements: a record counts as delivered if the connection is still open [`SETTLE`] after the
//! receiver's kernel accepted it.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use selvedge_broker_core::os::unsent_bytes;
use selvedge_domain::spec::{Format, Framing, Receiver};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::dial::{Dialer, IO_TIMEOUT, Stream};
use super::{Error, Transport};
use crate::encode::Message;

/// How long a connection must stay open after the receiver's kernel accepted a record.
const SETTLE: Duration = Duration::from_secs(3);
/// Private enterprise number in structured data (RFC 5612: for documentation).
const ENTERPRISE: u32 = 32_473;
/// Facility `log audit` (13), severity `informational` (6).
const PRIORITY: u32 = 13 * 8 + 6;
/// Usually enough for the frame and the header of a message.
const HEADER_BYTES: usize = 200;

/// A connection to a syslog receiver.
pub(super) struct Syslog {
    stream: Stream,
    framing: Framing,
    /// None for formats that are sent as bare lines.
    host: Option<String>,
    /// The size of each unacknowledged batch, and when it was last seen on its way.
    sent: VecDeque<(usize, Instant)>,
}

impl Syslog {
    /// Connects; `host` is the hostname in the messages.
    pub(super) async fn connect(receiver: &Receiver, dialer: &Dialer, host: &str) -> Result<Self, Error> {
        let is_bare = receiver.format() == Format::Lss;
        Ok(Self {
            stream: dialer.dial(&receiver.address).await?,
            framing: if is_bare { Framing::Newline } else { receiver.framing() },
            host: (!is_bare).then(|| hostname(host)),
            sent: VecDeque::new(),
        })
    }
}

impl Transport for Syslog {
    async fn send(&mut self, batch: &[Message]) -> Result<(), Error> {
        let mut bytes = Vec::with_capacity(batch.iter().map(|message| message.text.len() + HEADER_BYTES).sum());
        let mut header = Vec::new();
        for message in batch {
            header.clear();
            if let Some(host) = &self.host {
                write_header(&mut header, message, host)?;
            }
            if self.framing == Framing::OctetCounting {
                write!(&mut bytes as &mut dyn Write, "{} ", header.len() + message.text.len())?;
            }
            bytes.extend_from_slice(&header);
            bytes.extend_from_slice(message.text.as_bytes());
            if self.framing == Framing::Newline {
                bytes.push(b'\n');
            }
        }
        let write = async {
            self.stream.write_all(&bytes).await?;
            self.stream.flush().await
        };
        timeout(IO_TIMEOUT, write).await.map_err(|_| Error::Timeout)??;
        self.sent.push_back((bytes.len(), Instant::now()));
        Ok(())
    }

    async fn acknowledged(&mut self) -> Result<usize, Error> {
        // What the receiver's kernel lacks belongs to the latest batches. With TLS, it seems to be a little more than it is.
        let mut unsent = usize::try_from(unsent_bytes(self.stream.fd())?).unwrap_or(usize::MAX);
        for (size, on_its_way) in self.sent.iter_mut().rev() {
            if unsent == 0 {
                break;
            }
            (unsent, *on_its_way) = (unsent.saturating_sub(*size), Instant::now());
        }
        let settled = self.sent.iter().take_while(|(_, on_its_way)| on_its_way.elapsed() >= SETTLE).count();
        self.sent.drain(..settled);
        Ok(settled)
    }

    async fn closed(&mut self) -> Error {
        let mut sink = [0; 512];
        loop {
            match self.stream.read(&mut sink).await {
                Ok(0) => return Error::Closed,
                Ok(_) => {}
                Err(error) => return error.into(),
            }
        }
    }
}

/// The host as RFC 5424 allows it.
fn hostname(host: &str) -> String {
    let host: String = host.chars().filter(char::is_ascii_graphic).take(255).collect();
    if host.is_empty() { "-".to_owned() } else { host }
}

/// Writes what RFC 5424 puts before the text of a message.
fn write_header(out: &mut impl Write, message: &Message, host: &str) -> io::Result<()> {
    let Message { id, kind, time_ms, .. } = message;
    match i64::try_from(*time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok()) {
        Some(time) => write!(out, "<{PRIORITY}>1 {time:.3}")?,
        None => write!(out, "<{PRIORITY}>1 -")?,
    }
    write!(out, " {host} selvedge - {kind} [selvedge@{ENTERPRISE} id=\"{id}\"] ")
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn a_batch_is_confirmed_while_later_ones_are_on_their_way_and_these_are_not() {
        let (far, near) = (TcpSocket::new_v4().unwrap(), TcpSocket::new_v4().unwrap());
        far.set_recv_buffer_size(4_096).unwrap();
        near.set_send_buffer_size(200_000).unwrap();
        far.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = far.listen(1).unwrap();
        let stream = Stream::Plain(near.connect(listener.local_addr().unwrap()).await.unwrap());
        let mut syslog = Syslog { stream, framing: Framing::Newline, host: None, sent: VecDeque::new() };
        for size in [10, 50_000] {
            let message = Message { id: String::new(), kind: String::new(), time_ms: 0, text: "x".repeat(size) };
            syslog.send(&[message]).await.unwrap();
            while size == 10 && unsent_bytes(syslog.stream.fd()).unwrap() > 0 {
                tokio::task::yield_now().await;
            }
        }
        syslog.sent.iter_mut().for_each(|(_, sent)| *sent -= SETTLE);
        assert_eq!(syslog.acknowledged().await.unwrap(), 1);
        assert_eq!(syslog.acknowledged().await.unwrap(), 0);
    }
}
