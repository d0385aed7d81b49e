//! Sessions and DNS queries that lead to the internet: through an exit, or to an application with `internet`.
//!
//! **Invariant:** an exit reaches only public addresses, and none of this machine's networks, its brokers or its applications,
//! whatever `allow` has.
//! **Invariant:** from DNS servers that may know internal names, an exit's users learn only public addresses.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt as _;
use hickory_proto::op::{Message, OpCode};
use hickory_proto::rr::{RData, Record, RecordType};
use ipnet::IpNet;
use selvedge_link::dial::ADDRESSES_MAX;
use selvedge_proto::control::{Query, QueryAnswer, QueryOutcome};
use selvedge_proto::frame::SessionCode;
use selvedge_proto::outbound::mark;
use selvedge_types::name::{Host, is_private, is_public};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{Role, query};

/// How often the reserved addresses are looked up again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
const LOOKUPS_AT_ONCE: usize = 16;
/// Largest DNS response that is passed on.
const MESSAGE_BYTES_MAX: usize = 8 * 1024;

/// What a `Dial` says about a session to the internet.
pub(super) struct Destination {
    pub(super) is_exit: bool,
    /// The address that the user's program has connected to.
    pub(super) dialled: Option<IpAddr>,
    pub(super) allows_dialled: bool,
    /// Set if a block list has refused it.
    pub(super) blocked_by: OnceLock<String>,
}

/// The public addresses that are not on the internet for this connector.
#[derive(Default)]
pub(super) struct Reserved {
    /// Of its private applications; `None` until a broker has sent them.
    hosts: watch::Sender<Option<Vec<String>>>,
    /// `None` until they have been looked up.
    networks: watch::Sender<Option<Vec<IpNet>>>,
}

impl Reserved {
    pub(super) fn set_hosts(&self, hosts: Vec<String>) {
        let hosts = Some(hosts);
        self.hosts.send_if_modified(|known| std::mem::replace(known, hosts.clone()) != hosts);
    }
}

impl Destination {
    /// The addresses to try, at least one.
    pub(super) async fn addresses(&self, role: &Role, host: &Host, port: u16) -> Result<Vec<SocketAddr>, SessionCode> {
        self.check_lists(role, [host.clone()])?;
        let mut found = match self.dialled.map(|address| SocketAddr::new(address, port)) {
            Some(dialled) if self.allows_dialled => vec![dialled],
            dialled => {
                let found = role.resolve(host, port).await?;
                dialled.filter(|dialled| found.contains(dialled)).map_or(found, |dialled| vec![dialled])
            }
        };
        self.check_lists(role, found.iter().map(|address| Host::Address(address.ip().to_canonical())))?;
        let config = role.config.load_full();
        if config.exit {
            // The sender is `role`, so it outlives the wait.
            let _ = role.reserved.networks.subscribe().wait_for(Option::is_some).await;
        }
        // Whoever owns a public name decides which addresses it has.
        found.retain(|address| match self.is_exit {
            true => is_outside(role, address.ip()) && !config.allow.lists_server(address.ip()),
            false => is_outside(role, address.ip()) || (!is_private(address.ip()) && role.is_allowed(*address)),
        });
        found.truncate(ADDRESSES_MAX);
        if found.is_empty() { Err(SessionCode::NotAllowed) } else { Ok(found) }
    }

    fn check_lists(&self, role: &Role, hosts: impl IntoIterator<Item = Host>) -> Result<(), SessionCode> {
        let Some(list) = role.block_lists.blocking(hosts) else { return Ok(()) };
        self.blocked_by.get_or_init(|| list);
        Err(SessionCode::NotAllowed)
    }
}

/// Returns true if this connector is an exit, and an address is on the internet.
fn is_outside(role: &Role, address: IpAddr) -> bool {
    let address = address.to_canonical();
    role.config.load().exit
        && is_public(address)
        && role.reserved.networks.borrow().as_ref().is_some_and(|all| !all.iter().any(|it| it.contains(&address)))
        && !role.brokers.load().values().flatten().any(|broker| *broker == address)
}

/// Resolves a name for a user of the exit. Leaves out private addresses, and whatever else may be internal.
pub(super) async fn resolve(role: &Role, query: &Query) -> Option<QueryAnswer> {
    let missing =
        |blocked_by| QueryAnswer { outcome: QueryOutcome::NoSuchName.into(), blocked_by, ..QueryAnswer::default() };
    let kind = RecordType::from(u16::try_from(query.dns_type).ok()?);
    if !role.config.load().exit || matches!(kind, RecordType::AXFR | RecordType::IXFR | RecordType::ANY) {
        return None;
    }
    if let Some(list) = role.block_lists.blocking(Host::parse(&query.name)) {
        return Some(missing(list));
    }
    let is_public_dns = has_public_dns(role);
    if !is_public_dns && !kind.is_ip_addr() {
        return with_records(QueryOutcome::Found, Vec::new());
    }
    let (outcome, response) = query::ask(role, &query.name, kind).await?;
    if let Some(list) = role.block_lists.blocking(response.answers.iter().filter_map(host_in)) {
        return Some(missing(list));
    }
    let is_usable = |address: IpAddr| is_public(address) && mark::udp_socket((address, 443).into()).is_ok();
    let mut records = response.answers;
    records.retain(|record| record.data.ip_addr().is_none_or(is_usable));
    // An alias without an address may name an internal server.
    if kind.is_ip_addr() && records.iter().all(|record| record.data.ip_addr().is_none()) {
        records.clear();
    }
    // An internal name must look like one that does not exist.
    with_records(if is_public_dns { outcome } else { QueryOutcome::Found }, records)
}

/// Returns true if the operator has named DNS servers, and all of them are on the internet.
fn has_public_dns(role: &Role) -> bool {
    let config = role.config.load();
    let is_on_internet = |server: &SocketAddr| is_outside(role, server.ip()) && !config.allow.lists_server(server.ip());
    !config.name_servers.is_empty() && config.name_servers.iter().all(is_on_internet)
}

fn with_records(outcome: QueryOutcome, records: Vec<Record>) -> Option<QueryAnswer> {
    let mut message = Message::response(0, OpCode::Query);
    message.answers = records;
    let message = message.to_vec().ok().filter(|bytes| bytes.len() <= MESSAGE_BYTES_MAX)?;
    Some(QueryAnswer { outcome: outcome.into(), message, ..QueryAnswer::default() })
}

/// Finds the block list that has a host, one of its aliases or one of its addresses.
pub(super) async fn check_block_lists(role: &Role, query: &Query) -> Option<QueryAnswer> {
    let host = Host::parse(&query.name).ok()?;
    let mut list = role.block_lists.listing([host.clone()]);
    if let (None, Host::Name(name)) = (&list, &host) {
        let (v4, v6) = tokio::join!(query::ask(role, name, RecordType::A), query::ask(role, name, RecordType::AAAA));
        list = role.block_lists.listing(v4.iter().chain(&v6).flat_map(|(_, it)| &it.answers).filter_map(host_in));
    }
    Some(QueryAnswer {
        outcome: QueryOutcome::Found.into(),
        blocked_by: list.unwrap_or_default(),
        ..QueryAnswer::default()
    })
}

fn host_in(record: &Record) -> Option<Host> {
    match &record.data {
        RData::CNAME(alias) => Host::parse(&alias.0.to_ascii()).ok(),
        data => data.ip_addr().map(|address| Host::Address(address.to_canonical())),
    }
}

/// Follows the block lists and the reserved addresses until `shutdown`.
pub(super) async fn run(role: Arc<Role>, shutdown: CancellationToken) {
    let paths = || role.config.load().block_lists.clone();
    let lists = role.block_lists.clone().follow(paths, |trouble| *role.end.block_list_trouble.lock() = trouble);
    shutdown.run_until_cancelled(async { tokio::join!(lists, follow_reserved(&role)) }).await;
}

async fn follow_reserved(role: &Role) {
    let mut changes = role.reserved.hosts.subscribe();
    let mut known = BTreeMap::<String, Vec<SocketAddr>>::new();
    while role.config.load().exit {
        let hosts = changes.borrow_and_update().clone();
        if let Some(hosts) = hosts {
            let lookups = futures::stream::iter(hosts).map(|host| look_up(role, host, &known));
            known = lookups.buffer_unordered(LOOKUPS_AT_ONCE).collect().await;
            match attached_networks() {
                Ok(mut networks) => {
                    networks.extend(known.values().flatten().map(|it| IpNet::from(it.ip().to_canonical())));
                    networks.retain(|network| !is_private(network.addr()));
                    role.reserved.networks.send_replace(Some(networks));
                }
                Err(error) => warn!(%error, "cannot list this machine's networks, which an exit must refuse"),
            }
        }
        // Either outcome starts the next round.
        let _ = timeout(REFRESH_INTERVAL, changes.changed()).await;
    }
}

/// A name that does not resolve keeps its addresses.
async fn look_up(role: &Role, host: String, known: &BTreeMap<String, Vec<SocketAddr>>) -> (String, Vec<SocketAddr>) {
    let found = role.resolve(&Host::Name(host.clone()), 0).await.ok();
    let addresses = found.or_else(|| known.get(&host).cloned()).unwrap_or_default();
    (host, addresses)
}

fn attached_networks() -> std::io::Result<Vec<IpNet>> {
    let network = |interface: getifaddrs::Interface| {
        let address = interface.address.ip_addr()?;
        Some(
            interface
                .address
                .netmask()
                .and_then(|mask| IpNet::with_netmask(address, mask).ok())
                .unwrap_or(address.into()),
        )
    };
    Ok(getifaddrs::getifaddrs()?.filter_map(network).collect())
}
