//! Connections to the edge and to the web listener that arrive inside a WebSocket.
//!
//! **Invariant:** the listener treats what is inside like any connection from the same address, with its own limits.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use selvedge_broker_edge::Edge;
use selvedge_proto::incoming::Handover;
use selvedge_proto::places::{Places, prefix};
use selvedge_proto::websocket::{self, Listener};

/// WebSockets at a time, and from one address prefix. An office behind a proxy has one for each client and session.
const OPEN_MAX: usize = 10_000;
const OPEN_PER_PREFIX_MAX: usize = 4_096;
/// Room above both limits for the web listener, so that sessions cannot crowd out sign-ins and sign-outs.
const WEB_RESERVE: usize = 1_024;

/// The listeners that WebSockets lead to.
#[derive(Clone)]
pub(super) struct Tunnels {
    edge: Option<Arc<Edge>>,
    web: Handover,
    /// By prefix; without one, in all.
    open: Arc<Places<Option<IpAddr>>>,
}

impl Tunnels {
    pub(super) fn new(edge: Option<Arc<Edge>>, web: Handover) -> Self {
        Self { edge, web, open: Arc::default() }
    }

    /// Accepts a request for such a WebSocket; none for any other request.
    pub(super) fn accept<B>(&self, request: &mut hyper::Request<B>, source: SocketAddr) -> Option<Response<Body>> {
        let (listener, reserve) = match Listener::at(request.uri().path())? {
            Listener::Edge => (self.edge.as_ref()?.handover()?, 0),
            Listener::Web => (self.web.clone(), WEB_RESERVE),
        };
        let (response, upgrade) = (websocket::acceptance(request.headers())?, hyper::upgrade::on(request));
        let of_prefix = self.open.take(Some(prefix(source.ip())), OPEN_PER_PREFIX_MAX + reserve);
        let Some(places) = of_prefix.zip(self.open.take(None, OPEN_MAX + reserve)) else {
            super::listener::refused("websockets");
            return Some(StatusCode::SERVICE_UNAVAILABLE.into_response());
        };
        selvedge_proto::spawn(async move {
            match websocket::accept(upgrade, places).await.and_then(tokio::net::TcpStream::into_std) {
                // If too many are waiting, it is closed.
                Ok(stream) => drop(listener.try_send((stream, source))),
                Err(error) => tracing::debug!(%error, "cannot accept a WebSocket"),
            }
        });
        Some(response)
    }
}
