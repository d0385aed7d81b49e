//! Connections to the edge and to the web listener that arrive inside a WebSocket.
//!
//! **Invariant:** the listener treats what is inside like any connection from the same address, with its own limits.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use selvedge_broker_edge::Edge;
use selvedge_proto::incoming::Handover;
use selvedge_proto::websocket::{self, Listener};

/// The listeners that WebSockets lead to.
#[derive(Clone)]
pub(super) struct Tunnels {
    pub(super) edge: Option<Arc<Edge>>,
    pub(super) web: Handover,
}

impl Tunnels {
    /// Accepts a request for such a WebSocket; none for any other request.
    pub(super) fn accept<B>(&self, request: &mut hyper::Request<B>, source: SocketAddr) -> Option<Response<Body>> {
        let listener = match Listener::at(request.uri().path())? {
            Listener::Edge => self.edge.as_ref()?.handover()?,
            Listener::Web => self.web.clone(),
        };
        let (response, upgrade) = (websocket::acceptance(request.headers())?, hyper::upgrade::on(request));
        tokio::spawn(async move {
            match websocket::accept(upgrade).await.and_then(tokio::net::TcpStream::into_std) {
                // If too many are waiting, it is closed.
                Ok(stream) => drop(listener.try_send((stream, source))),
                Err(error) => tracing::debug!(%error, "cannot accept a WebSocket"),
            }
        });
        Some(response)
    }
}
