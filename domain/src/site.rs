//! Which workload a source address stands for.
//!
//! **Invariant:** an address means something only within one site, so sites may use the same ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;

use crate::id::Id;
use crate::rows::{Gateway, Placement, Site, Workload};
use crate::segment::parse_network;
use crate::state::{IndexKey, Shared, State};

/// Lookup index of the workloads at all sites. Built once per policy revision.
#[derive(Clone, Debug, Default)]
pub struct SiteIndex(BTreeMap<Id, Entry>);

#[derive(Clone, Debug, Default)]
struct Entry {
    by_network: BTreeMap<IpNet, Id>,
    workloads: BTreeSet<Id>,
    resolvers: Vec<IpNet>,
}

impl SiteIndex {
    /// Indexes the sites of a state.
    pub fn build(state: &State) -> Self {
        let mut sites = BTreeMap::<Id, Entry>::new();
        for site in state.rows::<Site>() {
            let resolvers = site.resolvers.iter().filter_map(|text| parse_network(text)).collect();
            sites.insert(site.id(), Entry { resolvers, ..Entry::default() });
        }
        for placement in state.rows::<Placement>() {
            let Some(site) = sites.get_mut(&placement.site) else { continue };
            let networks = placement.addresses.iter().filter_map(|text| parse_network(text));
            site.by_network.extend(networks.map(|network| (network, placement.workload)));
            site.workloads.insert(placement.workload);
        }
        Self(sites)
    }

    /// The workload with the smallest network that contains an address.
    pub fn workload(&self, site: Id, address: IpAddr) -> Option<Id> {
        let by_network = &self.0.get(&site)?.by_network;
        let mut networks = std::iter::successors(Some(IpNet::from(address.to_canonical())), IpNet::supernet);
        networks.find_map(|network| by_network.get(&network).copied())
    }

    /// All workloads of a site.
    pub fn workloads(&self, site: Id) -> impl Iterator<Item = Id> {
        self.0.get(&site).into_iter().flat_map(|site| site.workloads.iter().copied())
    }

    /// Returns true if an address is that of a name server that asks on behalf of a site's workloads.
    pub fn is_resolver(&self, site: Id, address: IpAddr) -> bool {
        self.0.get(&site).is_some_and(|site| site.resolvers.iter().any(|network| network.contains(&address)))
    }
}

impl State {
    /// The gateways that speak for a workload.
    pub fn gateways_of(&self, workload: Id) -> Vec<Gateway> {
        let name = self.by_id::<Workload>(workload).map(|row| row.name);
        let placement = name.and_then(|name| self.find::<Placement>(IndexKey::name(&name)));
        let gateways = placement.map(|placement| self.sharing::<Gateway>(&Shared::Owner(placement.site)));
        gateways.into_iter().flatten().filter(|gateway| !gateway.revoked).collect()
    }
}
