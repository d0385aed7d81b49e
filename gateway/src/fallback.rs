//! Connects to a workload's server, or to another address of the same name if that server is down.
//!
//! The workload cannot fall back by itself: its handshake has succeeded before the gateway learns the server name.
//!
//! **Invariant:** another address is tried only if the dialled one is permitted, and after a broker's decision of its own.
//! **Invariant:** only the winner gets bytes of the workload.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use selvedge_link::copy::Ended;
use selvedge_link::dial;
use selvedge_proto::control::NameCheck;
use selvedge_proto::frame::{SessionCode, Transport};
use selvedge_proto::outbound::race;
use selvedge_session::egress::{Permit, Way};
use selvedge_session::{Error, Tunnel};
use selvedge_types::name::{Host, is_private};
use tokio::net::TcpStream;

use super::Gateway;
use super::carry::{Far, count, failure};
use super::sockets::Flow;

/// Time limit for connecting to a server on the internet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A server that has accepted a TCP connection.
pub(super) enum Server {
    Session(Box<Tunnel>),
    Direct(Box<Permit>, SocketAddr, TcpStream),
}

impl Gateway {
    /// Returns none if the connection is denied, or no server answers. `name` is the server name, or empty.
    pub(super) async fn server(&self, flow: Flow, name: &str) -> Option<Server> {
        let server = self.race_servers(flow, name).await;
        count(flow, server.as_ref().map(|server| matches!(server, Server::Direct(..))));
        server.ok()
    }

    async fn race_servers(&self, flow: Flow, server_name: &str) -> Result<Server, Error> {
        let (way, flow) = self.ask(flow, Transport::Tcp, server_name).await?;
        let names = match &way {
            // The connector resolves the name, and races its addresses.
            Way::Session(host) if matches!(Host::parse(host), Ok(Host::Name(_))) => Vec::new(),
            Way::Direct(_) if !self.config().allows(flow.to) => Vec::new(),
            _ if is_private(flow.to.ip()) => Vec::new(),
            _ if server_name.is_empty() => self.resolved_names(flow),
            _ => vec![server_name.to_owned()],
        };
        let name = names.first().map_or("", String::as_str);
        let attempt = |to: SocketAddr, decided: Option<Way>| async move {
            let flow = Flow { to, ..flow };
            let way = match decided {
                Some(way) => way,
                None => self.ask_about_alternative(flow, name, server_name.is_empty()).await?,
            };
            connect(self.follow(way, flow, Transport::Tcp).await?).await
        };
        let mut attempts = vec![attempt(flow.to, Some(way))];
        attempts.extend(self.alternatives(&names, flow.to).into_iter().map(|to| attempt(to, None)));
        race::first(attempts).await.map_err(|errors| {
            // The workload's own connection was permitted, so a failure explains more than a denied alternative.
            errors.into_iter().max_by_key(Error::exit_code).expect("the dialled address was attempted")
        })
    }

    /// The addresses to try after `dialled`, in order.
    fn alternatives(&self, names: &[String], dialled: SocketAddr) -> Vec<SocketAddr> {
        let others = self.seen.alternatives(names, dialled.ip()).into_iter();
        let others = others.filter(|address| !is_private(*address) && !self.names.is_made_up(*address));
        let others = others.filter(|address| !self.block_lists.has_address(*address));
        let all = std::iter::once(dialled).chain(others.map(|address| SocketAddr::new(address, dialled.port())));
        race::interleave(all).into_iter().take(dial::ADDRESSES_MAX).skip(1).collect()
    }

    /// A name that is only inferred from DNS responses counts if policy permits it by name. Otherwise anybody could
    /// divert connections to an address, by publishing it next to their own.
    async fn ask_about_alternative(&self, flow: Flow, name: &str, is_inferred: bool) -> Result<Way, Error> {
        let client = self.client.speaking_for(flow.from.ip());
        let name = name.to_owned();
        // A task outlives a lost race, so that a permit which is already on its way gets returned.
        let asking = selvedge_proto::spawn(async move {
            if is_inferred {
                let mut way = client.egress(flow.to, Transport::Tcp, &name, NameCheck::Unchecked, Vec::new()).await?;
                if let Way::Direct(permit) = &mut way {
                    permit.code = SessionCode::NotAllowed;
                }
                if !matches!(way, Way::CheckName) {
                    return Err(failure(flow.to, SessionCode::NotAllowed));
                }
            }
            client.egress(flow.to, Transport::Tcp, &name, NameCheck::Matches, Vec::new()).await
        });
        asking.await.map_err(io::Error::other)?
    }
}

async fn connect(far: Far) -> Result<Server, Error> {
    let (mut permit, to) = match far {
        Far::Session(tunnel) => return Ok(Server::Session(tunnel)),
        Far::Direct(permit, to) => (permit, to),
    };
    // Recorded if another address answers first.
    permit.code = SessionCode::AppTimeout;
    let cut = permit.limits().cut.cloned().ok_or_else(|| failure(to, SessionCode::ProtocolError))?;
    permit.code = match cut.run_until_cancelled(dial::application(&[to], CONNECT_TIMEOUT)).await {
        Some(Ok(stream)) => {
            permit.code = SessionCode::Unspecified;
            dial::reset_on_close(&stream);
            return Ok(Server::Direct(permit, to, stream));
        }
        Some(Err(error)) => dial::application_code(&error),
        None => Ended::Cut.code(),
    };
    Err(failure(to, permit.code))
}
