//! Sites, and the addresses of their workloads.

use std::collections::BTreeMap;

use ipnet::IpNet;

use crate::command::{Rejected, RejectedCode};
use crate::decide::policy::apply::put_row;
use crate::decide::register;
use crate::decide::{Draft, invalid, not_found};
use crate::event::Event;
use crate::id::Id;
use crate::limits::Limit;
use crate::rows::{Agent, Gateway, HolderKind, Placement, Site, Workload};
use crate::segment::parse_network;
use crate::spec;
use crate::state::{IndexKey, Shared, State};

pub(crate) fn put_site(draft: &mut Draft, site: &spec::Site) -> Result<(), Rejected> {
    let resolvers = networks(draft, &site.resolvers).map_err(|why| invalid(format!("site `{}`: {why}", site.name)))?;
    let row = |id| Site { id: Some(id), name: site.name.clone(), resolvers };
    put_row(draft, &site.name, row, Event::SitePut, Site::id);
    Ok(())
}

pub(crate) fn put_workload(draft: &mut Draft, workload: &spec::Workload) -> Result<(), Rejected> {
    let name = &workload.name;
    let wrong = |why: String| invalid(format!("workload `{name}`: {why}"));
    let site = draft.state.find::<Site>(IndexKey::name(&workload.site));
    let site = site.ok_or_else(|| not_found("site", &workload.site))?.id();
    if workload.addresses.is_empty() {
        return Err(wrong("`addresses` is required".to_owned()));
    }
    let addresses = networks(draft, &workload.addresses).map_err(wrong)?;
    // A revoked one keeps its addresses, so that they do not count as those of a larger network's workload.
    let workload = workload_named(draft, name);
    let row = |id| Placement { id: Some(id), name: name.clone(), workload, site, addresses };
    put_row(draft, name, row, Event::PlacementPut, Placement::id);
    Ok(())
}

/// The workload that a configuration object names; it is created if it does not exist.
pub(crate) fn workload_named(draft: &mut Draft, name: &str) -> Id {
    if let Some(known) = draft.state.find::<Workload>(IndexKey::name(name)) {
        return known.id();
    }
    let id = create_workload(draft, name);
    register::arrive_in_transaction(draft, HolderKind::Workload, id, None);
    id
}

/// Creates the identity of a workload.
pub(crate) fn create_workload(draft: &mut Draft, name: &str) -> Id {
    let id = draft.next_id();
    draft.emit(Event::WorkloadPut(Workload {
        id: Some(id),
        name: name.to_owned(),
        generation: 1,
        ..Workload::default()
    }));
    id
}

/// Rejects deleting a site that has gateways or agents: they would not join a new site of the same name.
pub(crate) fn check_has_no_end(state: &State, site: Id, name: &str) -> Result<(), Rejected> {
    let gateways = state.sharing::<Gateway>(&Shared::Owner(site)).into_iter().filter(|row| !row.revoked);
    let agents = state.sharing::<Agent>(&Shared::Owner(site)).into_iter().filter(|row| !row.revoked);
    match gateways.map(|row| ("gateway", row.name)).chain(agents.map(|row| ("agent", row.name))).next() {
        Some((kind, end)) => {
            let message = format!("site `{name}` still has the {kind} `{end}`: revoke it first");
            Err(Rejected::new(RejectedCode::InUse, message))
        }
        None => Ok(()),
    }
}

/// After all changes: every workload's site exists, and no two workloads of a site have the same network.
pub(crate) fn check_placements(state: &State) -> Result<(), Rejected> {
    let mut taken = BTreeMap::new();
    for Placement { name, site, addresses, .. } in state.rows::<Placement>() {
        if state.by_id::<Site>(site).is_none() {
            let message = format!("the site still has the workload `{name}`: delete or move it first");
            return Err(Rejected::new(RejectedCode::InUse, message));
        }
        for network in addresses {
            if let Some(other) = taken.insert((site, network.clone()), name.clone()).filter(|other| *other != name) {
                let message =
                    format!("workloads `{other}` and `{name}` are at the same site and both have `{network}`");
                return Err(Rejected::new(RejectedCode::Conflict, message));
            }
        }
    }
    Ok(())
}

fn networks(draft: &Draft, texts: &[String]) -> Result<Vec<String>, String> {
    let count_max = draft.limit(Limit::SegmentTargets);
    if texts.len() > count_max {
        return Err(format!("at most {count_max} addresses and networks"));
    }
    texts.iter().map(|text| Ok(network(text)?.to_string())).collect()
}

pub(crate) fn network(text: &str) -> Result<IpNet, String> {
    let network = parse_network(text).ok_or_else(|| format!("`{text}` is not a valid address or CIDR network"))?;
    // `ip address` prints a single machine in this form.
    match text.parse::<IpNet>() {
        Ok(given) if given != given.trunc() => Err(format!(
            "`{text}` is ambiguous: write `{}` for one machine, or `{network}` for the whole network",
            given.addr()
        )),
        _ => Ok(network),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Apply, ApplyPut, Body};
    use crate::site::SiteIndex;
    use crate::spec::{Key, Kind, Object};
    use crate::testing::{Replica, apply};

    fn site(name: &str) -> ApplyPut {
        ApplyPut::new(Object::Site(spec::Site { name: name.to_owned(), resolvers: Vec::new() }), None)
    }

    fn workload(name: &str, site: &str, address: &str) -> ApplyPut {
        let (name, site, addresses) = (name.to_owned(), site.to_owned(), vec![address.to_owned()]);
        ApplyPut::new(Object::Workload(spec::Workload { name, site, addresses }), None)
    }

    fn delete(kind: Kind, name: &str) -> Body {
        Body::Apply(Apply { deletes: vec![Key { kind, name: name.to_owned() }.into()], ..Apply::default() })
    }

    fn at(replica: &Replica, site: &str, address: &str) -> Option<String> {
        let site = replica.state.find::<Site>(IndexKey::name(site)).unwrap().id();
        let found = SiteIndex::build(&replica.state).workload(site, address.parse().unwrap());
        found.map(|id| replica.state.by_id::<Workload>(id).unwrap().name)
    }

    #[test]
    fn an_address_stands_for_the_workload_with_the_smallest_network_at_its_own_site() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        let workloads =
            [workload("web", "a", "10.0.0.0/24"), workload("db", "a", "10.0.0.5"), workload("other", "b", "10.0.0.5")];
        replica.done(owner.clone(), apply([site("a"), site("b")].into_iter().chain(workloads).collect()));
        let found = [("a", "10.0.0.5"), ("a", "10.0.0.6"), ("b", "10.0.0.5"), ("b", "10.0.0.6")];
        assert_eq!(
            found.map(|(site, address)| at(&replica, site, address).unwrap_or_default()),
            ["db", "web", "other", ""]
        );

        let twin = apply(vec![workload("twin", "a", "10.0.0.5/32")]);
        assert_eq!(replica.refused(owner.clone(), twin), RejectedCode::Conflict);
        for wrong in ["web", "10.0.7.5/16", "fd00::1/64"] {
            assert_eq!(replica.refused(owner.clone(), apply(vec![workload("x", "a", wrong)])), RejectedCode::Invalid);
        }
        assert_eq!(replica.refused(owner.clone(), delete(Kind::Site, "b")), RejectedCode::InUse);
    }

    #[test]
    fn a_workload_that_is_deleted_and_applied_again_is_the_same_principal() {
        let mut replica = Replica::new();
        let owner = replica.owner();
        let identity = |replica: &Replica| replica.state.find::<Workload>(IndexKey::name("db")).unwrap().id();
        replica.done(owner.clone(), apply(vec![site("a"), workload("db", "a", "10.0.0.5")]));
        let before = identity(&replica);
        replica.done(owner.clone(), delete(Kind::Workload, "db"));
        assert_eq!(at(&replica, "a", "10.0.0.5"), None);
        replica.done(owner, apply(vec![workload("db", "a", "10.0.0.6")]));
        assert_eq!((identity(&replica), at(&replica, "a", "10.0.0.6")), (before, Some("db".to_owned())));
    }
}
