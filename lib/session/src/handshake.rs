//! The client's side of a session's TLS handshake. It begins before the hop is connected, so that a copy of its hello can
//! travel ahead in `Open`.

use std::io;

use selvedge_link::end;
use selvedge_link::hop_socket::HopSocket;
use selvedge_link::resume::TLS_BUFFER_BYTES;
use selvedge_proto::control::Broker;
use selvedge_proto::hello::Ticket;
use selvedge_proto::tls::HOP_ALPN;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::Connect;
use tokio_rustls::client::TlsStream;

use crate::{Client, Error};

pub(crate) struct Handshake {
    /// The ClientHello, as TLS records.
    pub(crate) hello: Vec<u8>,
    rest: Box<Connect<HopSocket>>,
}

impl Handshake {
    pub(crate) fn begin(client: &Client, broker: &Broker, ticket: &Ticket) -> Result<Self, Error> {
        let server = end::server_name(broker).map_err(|error| Error::Detached(error.to_string()))?;
        let mut hello = Vec::new();
        let alpn = vec![HOP_ALPN.to_vec(), ticket.alpn()];
        let rest = client.hop_connector()?.with_alpn(alpn).connect_with(server, HopSocket::default(), |connection| {
            connection.set_buffer_limit(Some(TLS_BUFFER_BYTES));
            // Writing to memory cannot fail.
            let _ = connection.write_tls(&mut hello);
        });
        Ok(Self { hello, rest: Box::new(rest) })
    }

    pub(crate) async fn finish(mut self, mut stream: TcpStream) -> io::Result<TlsStream<HopSocket>> {
        stream.write_all(&self.hello).await?;
        if let Some(socket) = self.rest.get_mut() {
            *socket = HopSocket::new(stream, Vec::new());
        }
        self.rest.await
    }
}
