//! Completes flows with what agents have reported since.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Flow, Party, SiteRules};
use crate::rows::Site;
use crate::state::State;

/// Names the hosts that had no agent yet when a flow was recorded, and the listeners that were not known yet. An identity
/// for their addresses would never match again.
pub fn complete(state: &State, flows: &mut [Flow]) {
    for site in state.rows::<Site>() {
        complete_at(&SiteRules::compile(state, site.id(), |_| true), flows);
    }
}

pub(super) fn complete_at(site: &SiteRules, flows: &mut [Flow]) {
    let mut hosts = BTreeMap::<IpAddr, _>::new();
    for peer in &site.peers {
        for address in peer.addresses.iter().filter_map(|text| text.parse().ok()) {
            // An address that several hosts have says nothing.
            hosts.entry(address).and_modify(|known| *known = None).or_insert(Some(peer));
        }
    }
    let name = |party: &mut Party| {
        let peer = (*hosts.get(&party.address?)?).filter(|peer| !party.is_managed() || party.host == peer.name)?;
        party.host.clone_from(&peer.name);
        party.address.zip(Some(peer))
    };
    for flow in flows.iter_mut().filter(|flow| flow.site == site.name) {
        name(&mut flow.from);
        if let (Some((address, peer)), None) = (name(&mut flow.to), &flow.to.program) {
            let place = peer.listener(address, flow.transport.into(), flow.port);
            flow.to.program = place.and_then(|place| site.programs.get(place)).cloned();
        }
    }
}
