//! Questions to name servers, and the records that connectors look up for clients.

pub mod records;
pub mod upstream;

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

/// Port of name servers.
pub const PORT: u16 = 53;
/// A stream on which nothing moves for this long is closed.
pub const IDLE: Duration = Duration::from_secs(10);

/// Reads a message from a stream.
///
/// **Source** RFC 1035, section 4.2.2: the length comes first.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut message = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Writes a message to a stream.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    timeout(IDLE, stream.write_all(&[&length.to_be_bytes(), message].concat())).await?
}
