//! A connection between two brokers that a third one carries. TLS stays between the two, so the third learns nothing and
//! cannot speak for either.

use std::io;

use futures::{Stream as Items, StreamExt as _, TryStreamExt as _, stream};
use selvedge_proto::peer::TunnelData;
use selvedge_proto::peer::peer_client::PeerClient;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_util::io::ReaderStream;
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

use crate::core::Core;
use crate::peers::dial::{CONNECT_TIMEOUT, PeerChannel};
use crate::peers::transport::Stream;

/// Most bytes in one message.
const DATA_BYTES: usize = 64 << 10;

/// Opens a connection to a node through the broker at the other end of a channel. It lasts until `ended`.
pub(crate) async fn open(via: PeerChannel, to: u64, ended: CancellationToken) -> io::Result<Box<dyn Stream>> {
    let ended = ended.child_token();
    let (near, far) = tokio::io::duplex(DATA_BYTES);
    let (reader, writer) = tokio::io::split(far);
    let first = stream::iter([TunnelData { to, data: Vec::new() }]);
    let sent = first.chain(messages(reader)).take_until(ended.clone().cancelled_owned());
    let received = PeerClient::new(via).tunnel(sent).await.map_err(io::Error::other)?.into_inner();
    selvedge_proto::spawn(pass_on(received, writer, ended));
    Ok(Box::new(near))
}

/// Carries another broker's connection to a member.
pub(crate) async fn carry(
    core: &Core,
    mut received: Streaming<TunnelData>,
) -> Result<impl Items<Item = Result<TunnelData, Status>> + use<>, Status> {
    let to = received.message().await?.map(|first| first.to).filter(|to| core.members().contains(to));
    let to = to.ok_or_else(|| Status::invalid_argument("a tunnel must lead to a member"))?;
    let opened = tokio::time::timeout(CONNECT_TIMEOUT, core.dialer.open(to)).await;
    let opened = opened.map_err(|_| Status::unavailable("timed out"))?;
    let (reader, writer) = tokio::io::split(opened.map_err(|error| Status::unavailable(error.to_string()))?);
    let ended = core.stop.child_token();
    core.tasks.spawn(pass_on(received, writer, ended.clone()));
    Ok(messages(reader).take_until(ended.cancelled_owned()).map(Ok))
}

/// What arrives on a connection, until it ends or fails.
fn messages(reader: impl AsyncRead) -> impl Items<Item = TunnelData> {
    let read = ReaderStream::with_capacity(reader, DATA_BYTES).map_ok(|data| TunnelData { to: 0, data: data.into() });
    read.filter_map(|message| std::future::ready(message.ok()))
}

/// Writes messages to a connection. When either ends, so does the other.
async fn pass_on(mut received: Streaming<TunnelData>, mut writer: impl AsyncWrite + Unpin, ended: CancellationToken) {
    let pass = async {
        while let Ok(Some(message)) = received.message().await
            && writer.write_all(&message.data).await.is_ok()
        {}
    };
    ended.run_until_cancelled(pass).await;
    ended.cancel();
    // The connection may be gone already.
    let _ = writer.shutdown().await;
}
