//! The application's side of a session.

use std::io;
use std::net::SocketAddr;

use selvedge_link::copy::{self, Counts, Direction, Ended, Limits, Side};
use selvedge_link::dial;
use selvedge_link::udp::Flows;
use socket2::Socket;
use tokio::net::TcpStream;

use super::Role;
use super::upstream::Upstream;

/// Sockets, and the bytes that are on their way from and to them.
pub(super) enum App {
    /// Dropping it resets the connection, unless the session has ended cleanly.
    Tcp(TcpStream, [Direction; 2], Option<Box<Upstream>>),
    Udp(Box<Flows>),
}

/// An [`App`] without its sockets.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Snapshot {
    #[prost(message, optional, tag = "1")]
    from_app: Option<copy::Snapshot>,
    #[prost(message, optional, tag = "2")]
    to_app: Option<copy::Snapshot>,
    /// For UDP, instead of the directions.
    #[prost(bytes = "vec", tag = "3")]
    flows: Vec<u8>,
}

impl App {
    pub(super) fn restore(snapshot: Snapshot, mut sockets: Vec<Socket>) -> io::Result<Self> {
        let Some((forth, back)) = snapshot.from_app.zip(snapshot.to_app) else {
            let flows = Flows::import(&snapshot.flows, sockets.into_iter().map(Into::into).collect())?;
            return Ok(Self::Udp(flows.into()));
        };
        let socket = sockets.pop().ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self::Tcp(TcpStream::from_std(socket.into())?, [forth, back].map(Direction::restore), None))
    }

    pub(super) fn into_snapshot(self) -> io::Result<(Snapshot, Vec<Socket>)> {
        Ok(match self {
            Self::Tcp(stream, directions, _) => {
                let [from_app, to_app] = directions.map(|direction| Some(direction.snapshot()));
                (Snapshot { from_app, to_app, flows: Vec::new() }, vec![stream.into_std()?.into()])
            }
            Self::Udp(flows) => {
                let (flows, sockets) = flows.export()?;
                (Snapshot { flows, ..Snapshot::default() }, sockets.into_iter().map(Socket::from).collect())
            }
        })
    }

    /// Moves bytes until the session ends. **Cancel safety**: nothing is lost.
    pub(super) async fn pump(
        &mut self,
        role: &Role,
        far: &mut impl Side,
        counts: &Counts,
        limits: Limits<'_>,
    ) -> Ended {
        let (stream, directions, upstream) = match self {
            Self::Tcp(stream, directions, upstream) => (stream, directions, upstream.as_deref()),
            Self::Udp(flows) => return Box::pin(flows.pump(far, counts, limits)).await,
        };
        let ended = tokio::select! {
            biased;
            ended = copy::pump_with(directions, stream, far, counts, limits) => ended,
            never = Upstream::watch(upstream, role, counts) => match never {},
        };
        if matches!(ended, Ended::Clean) {
            dial::close_in_order(stream);
        }
        ended
    }

    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(stream, ..) => stream.peer_addr(),
            Self::Udp(flows) => Ok(flows.target()),
        }
    }
}
