//! Where a captured connection goes, for TCP and UDP alike.

use std::net::SocketAddr;

use selvedge_proto::control::NameCheck;
use selvedge_proto::frame::{SessionCode, Transport};
use selvedge_session::egress::{Permit, Way};
use selvedge_session::{Error, Tunnel};
use selvedge_types::name::{Host, is_private};
use tracing::{debug, info};

use super::Gateway;
use super::sockets::Flow;
use crate::metric_names::GATEWAY_CONNECTIONS;

/// The far side of a permitted connection.
pub(super) enum Far {
    Session(Box<Tunnel>),
    /// From this machine to an address.
    Direct(Box<Permit>, SocketAddr),
}

impl Gateway {
    /// Asks a broker; none if the connection is denied or cannot be carried. `name` is the server name, or empty.
    pub(super) async fn far(&self, flow: Flow, transport: Transport, name: &str) -> Option<Far> {
        let far = match self.ask(flow, transport, name).await {
            Ok((way, flow)) => self.follow(way, flow, transport).await,
            Err(error) => Err(error),
        };
        count(flow, far.as_ref().map(|far| matches!(far, Far::Direct(..))));
        far.ok()
    }

    /// Returns once `allow` no longer permits an address, which a reload can bring about.
    pub(super) async fn disallowed(&self, to: SocketAddr) {
        // The sender is `self`, so it outlives the wait.
        let _ = self.config.subscribe().wait_for(|config| !config.allows(to)).await;
    }

    /// Also returns the flow that was decided, which may lead to another of the name's addresses.
    pub(super) async fn ask(&self, flow: Flow, transport: Transport, name: &str) -> Result<(Way, Flow), Error> {
        let Flow { from, mut to } = flow;
        let client = self.client.speaking_for(from.ip());
        if self.names.is_made_up(to.ip()) {
            // An address without a name is asked for too, so that the attempt is recorded.
            let name = self.names.find(&client, to.ip()).await?;
            return Ok((Way::Session(name.unwrap_or_else(|| to.ip().to_string())), flow));
        }
        let known = if self.seen.has(name, to.ip()) { NameCheck::Matches } else { NameCheck::Unchecked };
        let resolved = if name.is_empty() { self.resolved_names(flow) } else { Vec::new() };
        // Of the names that share an address, only the likeliest counts.
        let named = Host::parse(resolved.first().map_or(name, String::as_str)).into_iter();
        let hosts = named.chain([Host::Address(to.ip().to_canonical())]).filter(|_| !is_private(to.ip()));
        let mut way = match self.block_lists.blocking(hosts) {
            Some(list) => client.blocked_egress(to, transport, name, resolved, list).await?,
            None => client.egress(to, transport, name, known, resolved).await?,
        };
        if matches!(way, Way::CheckName) {
            // The workload may have asked another name server, and been given another of the name's addresses.
            let address = self.address_for(name, to.ip()).await.filter(|it| !self.block_lists.has_address(*it));
            to.set_ip(address.unwrap_or(to.ip()));
            let check = if address.is_some() { NameCheck::Matches } else { NameCheck::Differs };
            way = client.egress(to, transport, name, check, Vec::new()).await?;
        }
        Ok((way, Flow { from, to }))
    }

    /// The names that a connection without a server name may be meant for.
    pub(super) fn resolved_names(&self, Flow { from, to }: Flow) -> Vec<String> {
        // On these ports, one address serves many sites, and every client says which one it wants.
        if matches!(to.port(), 80 | 443) { Vec::new() } else { self.seen.names(to.ip(), from.ip()) }
    }

    /// Opens the session, or checks a permit against `allow`.
    pub(super) async fn follow(&self, way: Way, Flow { from, to }: Flow, transport: Transport) -> Result<Far, Error> {
        match way {
            Way::Session(host) => {
                let client = self.client.speaking_for(from.ip());
                Ok(Far::Session(client.open(&host, to.port(), transport).await?.into()))
            }
            Way::Direct(permit) if self.config().allows(to) => Ok(Far::Direct(permit, to)),
            Way::Direct(mut permit) => {
                permit.code = SessionCode::NotAllowed;
                Err(failure(to, permit.code))
            }
            Way::CheckName => Err(failure(to, SessionCode::ProtocolError)),
        }
    }
}

/// Counts a connection by its outcome, and logs a failure.
pub(super) fn count(flow: Flow, is_direct: Result<bool, &Error>) {
    let (from, to) = (flow.from.ip(), flow.to);
    let outcome = match is_direct {
        Ok(false) => "session",
        Ok(true) => "direct",
        Err(error) if error.exit_code() == 1 => {
            debug!(%from, %to, %error, "connection denied");
            "denied"
        }
        Err(error) => {
            info!(%from, %to, reason = error.without_names(), "cannot forward a connection");
            "failed"
        }
    };
    metrics::counter!(GATEWAY_CONNECTIONS, "outcome" => outcome).increment(1);
}

pub(super) fn failure(to: SocketAddr, code: SessionCode) -> Error {
    Error::Session { host: to.ip().to_string(), code }
}
