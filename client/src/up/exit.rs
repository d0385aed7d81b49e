//! `client up --exit`: what is not for an application goes through a connector group to the internet.
//!
//! **Invariant:** only the brokers, the sign-in pages, and pages that the user names are reached directly. That is decided by
//! name, so a network whose DNS gives a broker another site's address does not get that site's traffic.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::Message;
use ipnet::IpNet;
use parking_lot::Mutex;
use selvedge_proto::cause;
use selvedge_proto::outbound::{Proxy, mark};
use selvedge_session::Scope;
use selvedge_session::dns::Seen;
use selvedge_types::name::is_public;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::machine::{Exemptions, Machine};
use super::routes::Lifelines;
use super::{Flow, Shared, captive};
use crate::dns::Question;
use crate::os::{PROGRAM, ThisMachine};
use crate::{Client, Error, Profile, Status, Tunnel};

/// What `--allow-lan` keeps reachable. Not the machine's own networks as such, because a network can claim any numbers.
const LAN: [&str; 9] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "169.254.0.0/16",
    "224.0.0.0/4",
    "255.255.255.255/32",
    "fc00::/7",
    "fe80::/10",
    "ff00::/8",
];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a client's exit.
#[derive(Default)]
pub(super) struct Exit {
    seen: Seen,
    /// The hosts that the user has named as sign-in pages, and until when. `None` while the exit works.
    pages: Mutex<Option<Vec<(String, Instant)>>>,
}

/// Checks that a profile can use an exit, and marks this process's sockets. Must come before it connects to a broker.
pub(crate) fn prepare(profile: &Profile) -> Result<(), Error> {
    ThisMachine::check_exit().map_err(|error| Error::Machine(cause::describe(&error)))?;
    if let Some(other) = profile.others().first() {
        return Err(Error::Machine(format!(
            "an exit takes the whole machine: first run `{PROGRAM} down{}`",
            other.flag()
        )));
    }
    mark::turn_on();
    Ok(())
}

/// Puts an exit's block in place for a client that starts later, unless there is one.
pub(crate) fn block(allow_lan: bool) -> Result<(), Error> {
    if is_blocking() {
        return Ok(());
    }
    let open = exemptions::<ThisMachine>(&[], allow_lan);
    ThisMachine::block(&open).map_err(|error| Error::Machine(cause::describe(&error)))
}

/// Returns true if an exit's block is in place.
pub(crate) fn is_blocking() -> bool {
    ThisMachine::is_blocking()
}

/// The warning that a block has outlived its client.
pub(crate) fn still_blocked() -> crate::Report {
    crate::Report::Trouble(format!("the internet stays blocked until you run `{} down`", crate::os::PROGRAM))
}

/// Lifts an exit's block, unless another profile still uses it. Returns false if there is none to lift.
///
/// **Errors:** if the machine does not permit it.
pub fn unblock(profile: &Profile) -> Result<bool, Error> {
    if !profile.others().is_empty() {
        return Ok(false);
    }
    let was_blocking = is_blocking();
    ThisMachine::unblock().map(|()| was_blocking).map_err(|error| Error::Machine(cause::describe(&error)))
}

/// What to tell the user about an exit.
///
/// **Errors:** why they cannot use it.
pub(crate) fn describe(status: &Status, group: &str) -> Result<String, String> {
    if let Some(exit) = status.exits.iter().find(|exit| exit.group.eq_ignore_ascii_case(group)) {
        return Ok(format!("internet traffic goes through the exit `{}`: {}", exit.group, exit.privacy()));
    }
    let others = Vec::from_iter(status.exits.iter().map(|exit| format!("`{}`", exit.group))).join(", ");
    let others = if others.is_empty() { "no other is either".to_owned() } else { format!("you may use {others}") };
    Err(format!("the exit `{group}` is not available to you ({others})"))
}

/// The hosts of the brokers and the sign-in pages. Not that of a proxy, through which anything could leak.
pub(crate) fn direct_hosts(client: &Client) -> Vec<String> {
    let lifelines = client.lifelines();
    let proxy = lifelines.iter().find_map(|address| Proxy::known(address));
    let brokers = lifelines.iter().filter(|address| proxy.as_ref().is_none_or(|proxy| proxy.address() != *address));
    brokers.filter_map(|address| host_of(address)).chain(client.sign_in_hosts()).collect()
}

fn host_of(address: &str) -> Option<String> {
    Some(address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_ascii_lowercase())
}

/// What bypasses an exit that starts now. Blocks.
pub(super) fn exemptions<M: Machine>(except: &[IpNet], allow_lan: bool) -> Exemptions {
    let mut networks = except.to_vec();
    if allow_lan {
        networks.extend(LAN.map(|text| text.parse::<IpNet>().expect("a valid network")));
    }
    Exemptions { networks, visitors: M::visitors().into_iter().filter(|visitor| !visitor.is_loopback()).collect() }
}

impl Exit {
    /// Notes the brokers' addresses, which programs may have from the hosts file.
    pub(super) fn note(&self, lifelines: &Lifelines) {
        for (host, addresses) in lifelines.iter().filter_map(|(address, found)| Some((host_of(address)?, found))) {
            self.seen.note_addresses(&host, None, addresses);
        }
    }

    /// Sign-in pages can be named only while the exit does not work.
    pub(super) fn set_working(&self, is_working: bool) {
        let mut pages = self.pages.lock();
        let open = pages.take().unwrap_or_default().into_iter().filter(|(_, until)| Instant::now() < *until);
        *pages = (!is_working).then(|| open.collect());
    }

    fn is_direct(&self, client: &Client, host: &str) -> bool {
        self.pages.lock().iter().flatten().any(|(page, _)| page == host)
            || direct_hosts(client).iter().any(|it| it == host)
    }
}

impl Shared {
    /// The exit, if there is one and an address is neither a name's nor an application's.
    pub(super) fn exit_to(&self, address: IpAddr) -> Option<&Exit> {
        let exit = self.exit.as_ref()?;
        (!self.is_made_up(address) && self.routed_host(address).is_none()).then_some(exit)
    }

    /// Asks the DNS servers that are not ours: the exit's, or the network's.
    pub(super) async fn forward(&self, question: &Question<'_>) -> Vec<u8> {
        let (name, servers) = (&question.name, self.network.load().servers_for(&question.name));
        let Some(exit) = &self.exit else { return question.forward(&servers).await };
        // The lifelines also have the name of a proxy.
        let is_direct = exit.is_direct(&self.client, name)
            || self.client.lifelines().iter().any(|it| host_of(it).as_ref() == Some(name));
        let response =
            if is_direct { question.forward(&servers).await } else { question.forward_to_exit(&self.client).await };
        if let Ok(message) = Message::from_vec(&response) {
            exit.seen.note(name, None, &message);
        }
        response
    }

    /// Connects a program to a real address. `server_name` is from its first bytes, or empty.
    pub(super) async fn open_outside(
        &self,
        exit: &Exit,
        client: &Client,
        (from, to): Flow,
        server_name: &str,
    ) -> Option<Tunnel> {
        let host = match server_name {
            "" => exit.host_at(to),
            name => name.to_owned(),
        };
        let is_direct = exit.is_direct(client, &to.ip().to_string())
            || (exit.is_direct(client, &host) && exit.seen.has(&host, to.ip()));
        if is_direct {
            let connected = timeout(CONNECT_TIMEOUT, mark::connect(to)).await.ok()?;
            return connected.inspect_err(|error| debug!(%error, %to, "cannot connect")).ok().map(Tunnel::direct);
        }
        // A browser with its own DNS has the real address of an internet application.
        let client = match client.scope(&host).await {
            Scope::Private if !server_name.is_empty() => client.clone(),
            _ if is_public(to.ip()) => client.through_exit(Some(to.ip())),
            _ => return None,
        };
        let program = crate::platform::program_at(from, to).await;
        // Not reported: the log would become a browsing history.
        client
            .open_for(program.as_deref(), &host, to.port())
            .await
            .inspect_err(|error| debug!(%error, "cannot use the exit"))
            .ok()
    }

    /// The host for UDP packets to an address; none if they are not for the exit.
    pub(super) fn outside_host(&self, to: SocketAddr) -> Option<String> {
        let exit = self.exit_to(to.ip()).filter(|_| is_public(to.ip()))?;
        Some(exit.host_at(to)).filter(|host| !exit.is_direct(&self.client, host))
    }

    /// Makes a sign-in page reachable. Without a host, finds the network's page and returns its URL.
    pub(super) async fn bypass_exit(
        &self,
        exit: &Exit,
        host: &str,
        port: Option<u16>,
    ) -> Result<Option<String>, Error> {
        let working = || Error::Machine("the exit works, so no sign-in page needs to bypass it".to_owned());
        exit.pages.lock().as_ref().ok_or_else(working)?;
        let found = if host.is_empty() { Some(self.find_sign_in_page().await?) } else { None };
        let (host, port) = found.as_ref().map_or((host, port), |page| (page.host.as_str(), page.port));
        exit.pages
            .lock()
            .as_mut()
            .ok_or_else(working)?
            .push((host.to_ascii_lowercase(), Instant::now() + captive::BYPASS_FOR));
        // Fails unless the page is also in an application's network.
        let _ = self.bypass(host, port).await;
        Ok(found.map(|page| page.url))
    }
}

impl Exit {
    /// The name that an address was last given for, or the address itself.
    fn host_at(&self, to: SocketAddr) -> String {
        self.seen.names(to.ip(), to.ip()).into_iter().next().unwrap_or_else(|| to.ip().to_string())
    }
}
