//! A UDP session as a connector passes it to its successor. Field numbers must never be reused.

use std::io;
use std::net::UdpSocket;

use bytes::BytesMut;
use prost::Message as _;
use selvedge_proto::frame::{Datagram, DatagramCodec};
use socket2::SockRef;
use tokio_util::codec::{Decoder as _, Encoder as _};

use super::{Flow, Flows};

#[derive(prost::Message)]
struct Saved {
    #[prost(string, tag = "1")]
    target: String,
    /// In the order of the sockets.
    #[prost(uint32, repeated, tag = "2")]
    flows: Vec<u32>,
    #[prost(bytes = "vec", tag = "3")]
    undecoded: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    unwritten: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    replies: Vec<u8>,
}

impl Flows {
    /// Continues a session from what [`Self::export`] returned.
    pub fn import(state: &[u8], sockets: Vec<UdpSocket>) -> io::Result<Self> {
        let saved = Saved::decode(state)?;
        if saved.flows.len() != sockets.len() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "UDP flows and sockets differ in number"));
        }
        let mut flows = Self::new(saved.target.parse().map_err(io::Error::other)?);
        flows.undecoded.extend_from_slice(&saved.undecoded);
        flows.unwritten.extend_from_slice(&saved.unwritten);
        for (number, socket) in saved.flows.into_iter().zip(sockets) {
            flows.flows.insert(number, Flow::new(socket)?);
        }
        let mut replies = BytesMut::from(&saved.replies[..]);
        while let Some(reply) = DatagramCodec.decode_eof(&mut replies).map_err(io::Error::other)? {
            flows.queue(reply);
        }
        Ok(flows)
    }

    /// Returns the state, and a duplicate of each flow's socket.
    pub fn export(&self) -> io::Result<(Vec<u8>, Vec<UdpSocket>)> {
        let saved = Saved {
            target: self.target.to_string(),
            flows: self.flows.keys().copied().collect(),
            undecoded: [frames(&self.unsent)?, self.undecoded.to_vec()].concat(),
            unwritten: self.unwritten.to_vec(),
            replies: frames(self.replies.iter().map(|(reply, _)| reply))?,
        };
        let sockets = self.flows.values().map(|flow| SockRef::from(&*flow.socket).try_clone().map(UdpSocket::from));
        Ok((saved.encode_to_vec(), sockets.collect::<io::Result<_>>()?))
    }
}

fn frames<'a>(datagrams: impl IntoIterator<Item = &'a Datagram>) -> io::Result<Vec<u8>> {
    let mut bytes = BytesMut::new();
    for datagram in datagrams {
        DatagramCodec.encode(datagram.clone(), &mut bytes).map_err(io::Error::other)?;
    }
    Ok(bytes.to_vec())
}
