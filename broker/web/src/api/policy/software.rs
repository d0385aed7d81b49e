//! What a change of software identities, or of policies about them, does that its author may not expect.

use selvedge_domain::State;
use selvedge_domain::agent::{Identities, is_network_service};
use selvedge_domain::rows::{Agent, Inventory, Site, Software, Transport};
use selvedge_domain::segment::{parse_network, parse_ports, transport_name};
use selvedge_domain::spec::{self, Object};
use selvedge_domain::state::IndexKey;

/// A host with an agent.
struct Host {
    name: String,
    site: String,
    inventory: Inventory,
}

/// Surprises about objects that were just applied.
pub(crate) fn surprises(before: &State, after: &State, applied: &[&Object]) -> Vec<String> {
    let host = |agent: Agent| {
        let site = after.by_id::<Site>(agent.site).filter(|_| !agent.revoked)?.name;
        Some(Host { inventory: after.by_id(agent.id()).unwrap_or_default(), name: agent.name, site })
    };
    let hosts = std::cell::LazyCell::new(|| after.rows().filter_map(host).collect::<Vec<Host>>());
    let of = |object: &&Object| match object {
        Object::Software(software) => {
            let why = lost(before, after, &software.name, &hosts).or_else(|| futile(software, &hosts))?;
            Some(format!("software `{}` {why}", software.name))
        }
        Object::Policy(policy) if policy.deny.is_some() => {
            Some(format!("policy `{}` {}", policy.name, essential(policy, &hosts)?))
        }
        _ => None,
    };
    applied.iter().filter_map(of).collect()
}

/// A program in use that an identity no longer matches.
fn lost(before: &State, after: &State, name: &str, hosts: &[Host]) -> Option<String> {
    let [old, new] = [before, after].map(|state| state.find::<Software>(IndexKey::name(name)));
    let [old, new] = [Some(old?).filter(|old| Some(old) != new.as_ref())?, new?].map(|row| Identities::new([row]));
    hosts.iter().find_map(|Host { name, site, inventory }| {
        let mut programs = inventory.listeners.iter().map(|listener| &listener.program).chain(&inventory.clients);
        let gone = programs.find(|it| old.of_program(site, name, it).len() > new.of_program(site, name, it).len())?;
        Some(format!("no longer matches `{}` on `{name}`, which loses the access that policies grant it", gone.path))
    })
}

/// An entry that is unlikely ever to match.
fn futile(software: &spec::Software, hosts: &[Host]) -> Option<String> {
    let is_unknown = |name: &&String| !name.contains('*') && hosts.iter().all(|host| host.name != **name);
    if let Some(name) = software.hosts.iter().find(is_unknown) {
        return Some(format!("names the host `{name}`, but no agent has that name"));
    }
    let is_linked = |path: &&String| ["/bin/", "/sbin/", "/lib/"].iter().any(|start| path.starts_with(start));
    if let Some(path) = software.paths.iter().chain(&software.parents).find(is_linked) {
        return Some(format!("names `{path}`, but agents resolve symbolic links: on most hosts that is `/usr{path}`"));
    }
    if software.users.iter().any(|user| user == "0") {
        return Some("names the user `0`, but agents report users by name: write `root`".to_owned());
    }
    let networks = software.addresses.iter().filter_map(|text| parse_network(text));
    networks.filter(|network| network.prefix_len() == network.max_prefix_len()).find_map(|network| {
        let address = network.addr().to_string();
        let at_site = |host: &&Host| software.sites.is_empty() || software.sites.contains(&host.site);
        let Host { name, .. } =
            hosts.iter().filter(at_site).find(|host| host.inventory.addresses.contains(&address))?;
        Some(format!("does not match {address}, because that host has an agent: write `hosts: [{name}]`"))
    })
}

/// A port that a policy denies, and a host lets pass anyway.
fn essential(policy: &spec::Policy, hosts: &[Host]) -> Option<String> {
    let rule = policy.deny.as_ref()?;
    hosts.iter().find_map(|Host { name, inventory, .. }| {
        let passed = inventory.essentials.iter().find(|essential| {
            let named = if essential.transport() == Transport::Tcp { &rule.tcp } else { &rule.udp };
            let mut named = named.iter().filter_map(|text| parse_ports(text).ok());
            u16::try_from(essential.first).is_ok_and(|port| {
                is_network_service(essential.transport(), port)
                    && named.any(|(first, last)| (first..=last).contains(&port))
            })
        })?;
        let port = format!("{}/{}", passed.first, transport_name(passed.transport()));
        Some(format!("has no effect on {port} where that is one of the agent's `essentials`, as on `{name}`"))
    })
}
