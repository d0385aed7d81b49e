//! All sockets that a broker listens on, bound before anything else happens.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use selvedge_domain::rows::BrokerRole;
use selvedge_proto::incoming::{Handover, Incoming};

use super::Error;
use super::portal::LocalPortal;
use super::shared_port::{Routes, SharedPort};
use crate::config::Valid;

pub(super) struct Listeners {
    pub(super) edge: Incoming,
    pub(super) web: Incoming,
    pub(super) peer: Incoming,
    pub(super) ops: tokio::net::TcpListener,
    pub(super) portal: Arc<LocalPortal>,
    /// Feeds those of the first three that have no socket of their own.
    pub(super) shared: Option<SharedPort>,
}

impl Listeners {
    pub(super) fn bind(config: &Valid, roles: &[BrokerRole]) -> Result<Self, Error> {
        let balanced = |socket| Incoming::own(socket).map(|incoming| incoming.behind(&config.proxy_protocol_from));
        let listener = |name, address| -> Result<(Option<Handover>, Incoming), Error> {
            if config.listen == Some(address) {
                let (handover, incoming) = Incoming::shared(address);
                return Ok((Some(handover), incoming));
            }
            // Brokers dial each other's own port without a load balancer.
            Ok((
                None,
                if name == "peer" { bind(name, address, Incoming::own)? } else { bind(name, address, balanced)? },
            ))
        };
        let (to_edge, edge) = listener("edge", config.edge.bind)?;
        let (to_web, web) = listener("web", config.web.bind)?;
        let (to_peer, peer) = listener("peer", config.peer.bind)?;
        let portal = LocalPortal::new(config.portal_socket.clone());
        let routes = Routes {
            edge: to_edge.filter(|_| roles.contains(&BrokerRole::Edge)),
            web: to_web.filter(|_| roles.contains(&BrokerRole::Web)),
            peer: to_peer,
            portal: portal.clone(),
            web_hosts: config.web_hosts(),
        };
        let shared = config.listen.map(|address| bind("listen", address, balanced)).transpose()?;
        let shared = match (shared, config.listen_local) {
            (Some(shared), Some(address)) => Some(bind("listen_local", address, |socket| shared.with_direct(socket))?),
            (shared, _) => shared,
        };
        let ops = bind("ops", config.ops.bind, |socket| {
            socket.set_nonblocking(true)?;
            tokio::net::TcpListener::from_std(socket)
        })?;
        Ok(Self { edge, web, peer, ops, portal, shared: shared.map(|incoming| SharedPort { incoming, routes }) })
    }
}

fn bind<T>(
    listener: &'static str,
    address: SocketAddr,
    take: impl FnOnce(TcpListener) -> std::io::Result<T>,
) -> Result<T, Error> {
    let failed = |source| Error::Listen { listener, address: address.to_string(), source };
    TcpListener::bind(address).and_then(take).map_err(failed)
}
