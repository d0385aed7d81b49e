//! Where a captured connection goes, for TCP and UDP alike.

use std::net::SocketAddr;

use selvedge_client::egress::{Permit, Way};
use selvedge_client::{Error, Tunnel};
use selvedge_proto::control::NameCheck;
use selvedge_proto::frame::{SessionCode, Transport};
use tracing::{debug, info};

use super::Gateway;
use super::sockets::Flow;
use crate::metric_names::GATEWAY_CONNECTIONS;

/// The far side of a permitted connection.
pub(super) enum Far {
    Session(Box<Tunnel>),
    /// The address that the workload has named, from this machine.
    Direct(Box<Permit>),
}

impl Gateway {
    /// Asks a broker; none if the connection is denied or cannot be carried. `name` is the server name, or empty.
    pub(super) async fn far(&self, flow: Flow, transport: Transport, name: &str) -> Option<Far> {
        let far = self.ask(flow, transport, name).await;
        let (from, to) = (flow.from.ip(), flow.to);
        let outcome = match &far {
            Ok(Far::Session(_)) => "session",
            Ok(Far::Direct(_)) => "direct",
            Err(error) if error.exit_code() == 1 => {
                debug!(%from, %to, %error, "connection denied");
                "denied"
            }
            Err(error) => {
                info!(%from, %to, reason = error.without_names(), "cannot carry a connection");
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

    async fn ask(&self, Flow { from, to }: Flow, transport: Transport, name: &str) -> Result<Far, Error> {
        let client = self.client.speaking_for(from.ip());
        let open = async |host: &str| Ok(Far::Session(client.open(host, to.port(), transport).await?.into()));
        if self.names.is_in_pool(to.ip()) {
            // An address without a name is asked for too, so that the attempt is recorded.
            let name = self.names.find(&client, to.ip()).await?;
            return open(&name.unwrap_or_else(|| to.ip().to_string())).await;
        }
        let known = if self.seen.has(name, to.ip()) { NameCheck::Matches } else { NameCheck::Unchecked };
        let mut way = client.egress(to, transport, name, known).await?;
        if matches!(way, Way::CheckName) {
            let matches = self.has_address(name, to.ip()).await;
            way = client
                .egress(to, transport, name, if matches { NameCheck::Matches } else { NameCheck::Differs })
                .await?;
        }
        let failed = |code| Error::Session { host: to.ip().to_string(), code };
        match way {
            Way::Session(host) => open(&host).await,
            Way::Direct(permit) if self.config().allows(to) => Ok(Far::Direct(permit)),
            Way::Direct(mut permit) => {
                permit.code = SessionCode::NotAllowed;
                Err(failed(permit.code))
            }
            Way::CheckName => Err(failed(SessionCode::ProtocolError)),
        }
    }
}
