//! Sessions and DNS queries through an exit: a connector group that carries a client's traffic to the internet.

use std::net::IpAddr;

use ipnet::IpNet;
use selvedge_proto::control::{Query, QueryAnswer};
use selvedge_types::name::{Host, is_public};

use crate::{Client, Error, Scope};

/// What a session through the exit says about its destination, besides the host.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) dialled: Option<IpAddr>,
}

impl Client {
    /// Chooses this process's exit, once.
    pub fn use_exit(&self, group: &str) {
        self.0.exit.get_or_init(|| group.to_owned());
    }

    /// The name of the connector group that is this process's exit.
    pub fn exit(&self) -> Option<&str> {
        self.0.exit.get().map(String::as_str)
    }

    /// A client whose sessions go through the exit. `dialled` is the address that a program has connected to.
    pub fn through_exit(&self, dialled: Option<IpAddr>) -> Self {
        let mut client = self.clone();
        client.5 = Some(Route { dialled });
        client
    }

    /// The exit, if there is one and a host is not an application that this user reaches otherwise.
    pub async fn exit_for(&self, host: &str) -> Option<&str> {
        let exit = self.exit()?;
        let is_other = match Host::parse(host).ok()? {
            Host::Address(address) => {
                let has_it = |text: &String| text.parse().is_ok_and(|network: IpNet| network.contains(&address));
                is_public(address) && !self.status().await.ok()?.networks.iter().any(has_it)
            }
            Host::Name(name) => match self.scope(&name).await {
                Scope::Public => true,
                Scope::Private => false,
                Scope::Pass => matches!(self.resolve(&name).await, Err(Error::NoSuchName { .. })),
            },
        };
        is_other.then_some(exit)
    }

    /// Returns true if another process holds the control streams of this client's state directory.
    pub fn is_guest(&self) -> bool {
        self.own().is_err()
    }

    /// The hosts of the sign-in pages, which must work while the exit does not.
    pub fn sign_in_hosts(&self) -> Vec<String> {
        let known = self.own().ok().and_then(|own| Some(own.end.zones.borrow().as_ref()?.sign_in_hosts.clone()));
        known.unwrap_or_default()
    }

    /// Has a connector of the exit resolve a name.
    pub(crate) async fn query_exit(&self, name: &str, dns_type: u16) -> Result<QueryAnswer, Error> {
        let exit = self.exit().ok_or_else(|| Error::NotPrivate(name.to_owned()))?.to_owned();
        let query = Query { name: name.to_owned(), exit, dns_type: dns_type.into(), ..Query::default() };
        self.own()?.send_query(query, "exit").await
    }
}
