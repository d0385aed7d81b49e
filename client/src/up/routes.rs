//! Which of the networks that the user may reach lead to the device.
//!
//! **Invariant:** the machine's own networks, and whatever this client needs in order to reach a broker, never do.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use selvedge_types::networks::without;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout};

use super::machine::Network;

/// Addresses that mean something only on this machine or its link.
pub(crate) const LOCAL: [&str; 7] =
    ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3", "::/8", "fe80::/10", "ff00::/8"];
const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses of brokers and the proxy, by `host:port`.
#[derive(Default)]
pub(crate) struct Lifelines {
    addresses: BTreeMap<String, Vec<IpAddr>>,
    resolved: Option<Instant>,
}

impl Lifelines {
    /// Resolves them if that is due. A name that does not resolve keeps its addresses.
    pub(crate) async fn refresh(&mut self, all: Vec<String>) -> Vec<IpAddr> {
        let is_due = self.resolved.is_none_or(|at| at.elapsed() > RESOLVE_INTERVAL);
        if is_due || all.iter().any(|one| !self.addresses.contains_key(one)) {
            let resolve = async |one: String| {
                let found = timeout(RESOLVE_TIMEOUT, lookup_host(one.clone())).await.ok().and_then(Result::ok);
                let found = found.map(|found| found.map(|address| address.ip().to_canonical()).collect());
                let addresses = found.or_else(|| self.addresses.get(&one).cloned()).unwrap_or_default();
                (one, addresses)
            };
            self.addresses = futures::future::join_all(all.into_iter().map(resolve)).await.into_iter().collect();
            self.resolved = Some(Instant::now());
        }
        self.addresses.values().flatten().copied().collect()
    }

    /// Makes the next refresh come early if a name has no address yet, as after a start without a network. A route may
    /// have taken that address meanwhile.
    pub(super) fn retry_unresolved(&mut self) {
        if self.addresses.values().any(Vec::is_empty) {
            self.resolved.take_if(|at| at.elapsed() > RETRY_INTERVAL);
        }
    }

    /// Each `host:port` with its addresses.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Vec<IpAddr>)> {
        self.addresses.iter()
    }
}

/// The routes for the device, and what they were computed from.
#[derive(Default)]
pub(crate) struct Routes {
    inputs: (Vec<IpNet>, Vec<IpNet>),
    pub(crate) networks: Vec<IpNet>,
    /// The machine's own networks and lifelines that overlap with what the user may reach.
    pub(super) left_out: Vec<IpNet>,
}

impl Routes {
    pub(super) fn permitted(&self) -> &[IpNet] {
        &self.inputs.0
    }

    pub(crate) fn update(&mut self, permitted: &[IpNet], machine: &Network, lifelines: &[IpAddr], except: &[IpNet]) {
        let single =
            machine.servers().map(|server| server.ip()).chain(machine.gateways.iter().chain(lifelines).copied());
        let own =
            machine.addresses.iter().map(IpNet::trunc).chain(single.map(IpNet::from)).chain(except.iter().copied());
        let inputs = (permitted.to_vec(), IpNet::aggregate(&own.collect()));
        if inputs == self.inputs {
            return;
        }
        let wanted = without(permitted, &LOCAL.map(|text| text.parse().expect("a valid network")));
        let overlaps = |own: &&IpNet| wanted.iter().any(|network| network.contains(*own) || own.contains(network));
        self.left_out = inputs.1.iter().filter(overlaps).copied().collect();
        self.networks = without(&wanted, &self.left_out);
        self.inputs = inputs;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_even_a_permit_for_everything_takes_the_local_network_or_the_brokers() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let machine = Network { addresses: vec!["192.168.1.7/24".parse().unwrap()], ..Network::default() };
        let mut routes = Routes::default();
        routes.update(
            &["0.0.0.0/0".parse().unwrap()],
            &machine,
            &[address("10.0.0.5")],
            &["100.127.0.0/16".parse().unwrap()],
        );
        let is_routed = |text| routes.networks.iter().any(|network| network.contains(&address(text)));
        assert!(["10.0.0.4", "10.0.0.6", "192.168.2.1"].into_iter().all(is_routed));
        assert!(!["10.0.0.5", "192.168.1.1", "127.0.0.1", "169.254.169.254", "100.127.0.2"].into_iter().any(is_routed));
    }
}
