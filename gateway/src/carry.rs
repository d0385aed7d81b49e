//! Where a captured connection goes, for TCP and UDP alike.

use std::net::SocketAddr;

use selvedge_proto::control::NameCheck;
use selvedge_proto::frame::{SessionCode, Transport};
use selvedge_session::egress::{Permit, Way};
use selvedge_session::{Error, Tunnel};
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
        let far = self.ask(flow, transport, name).await;
        let (from, to) = (flow.from.ip(), flow.to);
        let outcome = match &far {
            Ok(Far::Session(_)) => "session",
            Ok(Far::Direct(..)) => "direct",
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
        far.ok()
    }

    /// Returns once `allow` no longer permits an address, which a reload can bring about.
    pub(super) async fn disallowed(&self, to: SocketAddr) {
        // The sender is `self`, so it outlives the wait.
        let _ = self.config.subscribe().wait_for(|config| !config.allows(to)).await;
    }

    async fn ask(&self, Flow { from, mut to }: Flow, transport: Transport, name: &str) -> Result<Far, Error> {
        let client = self.client.speaking_for(from.ip());
        let port = to.port();
        let open = async |host: &str| Ok(Far::Session(client.open(host, port, transport).await?.into()));
        if self.names.is_made_up(to.ip()) {
            // An address without a name is asked for too, so that the attempt is recorded.
            let name = self.names.find(&client, to.ip()).await?;
            return open(&name.unwrap_or_else(|| to.ip().to_string())).await;
        }
        let known = if self.seen.has(name, to.ip()) { NameCheck::Matches } else { NameCheck::Unchecked };
        // On these ports, one address serves many sites, and every client says which one it wants.
        let is_nameless = name.is_empty() && !matches!(port, 80 | 443);
        let resolved = if is_nameless { self.seen.names(to.ip(), from.ip()) } else { Vec::new() };
        let mut way = client.egress(to, transport, name, known, resolved).await?;
        if matches!(way, Way::CheckName) {
            // The workload may have asked another name server, and been given another of the name's addresses.
            let address = self.address_for(name, to.ip()).await;
            to.set_ip(address.unwrap_or(to.ip()));
            let check = if address.is_some() { NameCheck::Matches } else { NameCheck::Differs };
            way = client.egress(to, transport, name, check, Vec::new()).await?;
        }
        let failed = |code| Error::Session { host: to.ip().to_string(), code };
        match way {
            Way::Session(host) => open(&host).await,
            Way::Direct(permit) if self.config().allows(to) => Ok(Far::Direct(permit, to)),
            Way::Direct(mut permit) => {
                permit.code = SessionCode::NotAllowed;
                Err(failed(permit.code))
            }
            Way::CheckName => Err(failed(SessionCode::ProtocolError)),
        }
    }
}
