//! The IPv4 addresses that stand for private names, and whether packets really get there and back.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use ipnet::Ipv4Net;
use selvedge_link::dns::{PORT, upstream};
use selvedge_proto::cause;
use tokio::time::timeout;

use super::Shared;
use super::machine::{Machine, source_for};
use crate::dns::Names;
use crate::{Error, Profile, Report};

/// Tried in this order, unless the user has chosen one.
const USUAL: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(100, 127, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 19, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 29, 0, 0), 16),
];
/// A question that our name server answers at once, with a code that no other would give.
pub(super) const PROBE: (&str, ResponseCode) = ("probe.selvedge.invalid", ResponseCode::NotAuth);
const PROBES: usize = 4;
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Pool {
    pub(super) network: Ipv4Net,
    /// The machine's address on the device.
    pub(super) own: Ipv4Addr,
    /// Our name server.
    pub(super) server: Ipv4Addr,
    pub(super) names: Names,
}

impl Pool {
    pub(super) fn new(network: Ipv4Net) -> Self {
        let [own, server] = [1, 2].map(|place| Ipv4Addr::from_bits(network.network().to_bits() + place));
        Self { network, own, server, names: Names::new(network) }
    }

    /// The pools that no other network of the machine uses, the preferred one first.
    ///
    /// **Errors:** if there is none.
    pub(super) fn candidates<M: Machine>(profile: &Profile, chosen: Option<Ipv4Net>) -> Result<Vec<Ipv4Net>, Error> {
        let device = profile.device();
        let all = chosen.map_or_else(|| usual(profile), |pool| vec![pool]);
        let free: Vec<Ipv4Net> = all.iter().copied().filter(|pool| M::overlap(&device, *pool).is_none()).collect();
        match M::overlap(&device, all[0]).filter(|_| free.is_empty()) {
            Some(route) => {
                Err(Error::Machine(format!("{} is in use ({route}): choose other addresses with `--pool`", all[0])))
            }
            None => Ok(if free.is_empty() { all } else { free }),
        }
    }

    /// Gives the device an address of `network`, in place of the one that it has.
    pub(super) fn on(device: &tun_rs::AsyncDevice, network: Ipv4Net) -> Result<Arc<Self>, Error> {
        let pool = Self::new(network);
        let addressed = device.set_network_address(pool.own, network.prefix_len(), None);
        addressed.map_err(|error| {
            Error::Machine(format!("cannot give the network device an address: {}", cause::describe(&error)))
        })?;
        Ok(Arc::new(pool))
    }

    pub(super) fn name_server(&self) -> SocketAddr {
        (self.server, PORT).into()
    }

    /// Asks our name server as a program would. If that fails, says why.
    pub(super) async fn obstacle(&self) -> Option<String> {
        let Self { network, server, .. } = self;
        let begun = std::time::Instant::now();
        while source_for((*server).into()) != Some(self.own.into()) {
            if begun.elapsed() >= crate::os::ThisMachine::SETTLE {
                return Some(format!("another VPN or a routing rule overrides the route to {server}"));
            }
            tokio::time::sleep(PROBE_TIMEOUT / 5).await;
        }
        for _ in 0..PROBES {
            let answer = timeout(PROBE_TIMEOUT, upstream::look_up(&[self.name_server()], PROBE.0, RecordType::A)).await;
            if answer.is_ok_and(|answer| answer.is_some_and(|answer| answer.metadata.response_code == PROBE.1)) {
                return None;
            }
        }
        let example = match *network == USUAL[0] {
            true => "Tailscale has such a rule for 100.64.0.0/10, and some VPNs have one for DNS",
            false => "some VPNs have such a rule for DNS",
        };
        Some(format!("a firewall rule drops packets to or from {network} ({example})"))
    }
}

/// A named profile leaves the default pools alone, and prefers one that follows from its name: an address that a program
/// remembers must not lead to another organisation after a restart.
fn usual(profile: &Profile) -> Vec<Ipv4Net> {
    let Some(name) = profile.name() else { return USUAL.to_vec() };
    let hash = name.bytes().fold(0_u8, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte));
    let own = |step: u8| (100, 101 + (hash % 26 + step) % 26);
    let all = [own(0), own(1), (198, 18), (172, 28), (172, 27), own(2), own(3)];
    all.map(|(first, second)| Ipv4Net::new_assert(Ipv4Addr::new(first, second, 0, 0), 16)).to_vec()
}

impl Shared {
    /// Changes to the first of these pools that works. Returns false, and keeps the current one, if none does.
    pub(super) async fn change_pool(&self, candidates: &[Ipv4Net], obstacle: &str) -> Result<bool, Error> {
        let before = self.pool.load_full();
        for network in candidates.iter().filter(|network| **network != before.network) {
            self.pool.store(Pool::on(&self.device, *network)?);
            if self.pool.load_full().obstacle().await.is_none() {
                (self.report)(Report::Trouble(format!("{obstacle}; using {network} instead")));
                return Ok(true);
            }
        }
        if self.pool.load().network != before.network {
            Pool::on(&self.device, before.network)?;
            self.pool.store(before);
        }
        Ok(false)
    }
}
