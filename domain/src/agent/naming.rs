//! Names for the ends of flows: their software, or the identity that they could be given.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::versions::{any_version, plain_name};
use super::{Flow, Identities, Node, NodeKind, PUBLIC, Party, Program, Side};
use crate::id::Id;
use crate::name::is_private;
use crate::rows::Software;
use crate::spec;
use crate::state::State;
use crate::usage::Names;

/// With more public addresses than this on one port, they are the internet and not particular hosts.
const PUBLIC_ADDRESSES_MAX: usize = 20;
/// Stands in for public addresses that an agent has counted together.
const ANY_PUBLIC: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 0));
/// Anybody can put a file here, so its path says nothing.
const WRITABLE: [&str; 5] = ["/tmp/", "/var/tmp/", "/dev/shm/", "/home/", "/memfd:"];

pub(super) struct Naming {
    identities: Identities,
    names: Names,
    /// Identities that do not exist yet, by their facts.
    proposed: BTreeMap<String, spec::Software>,
    /// The side and port on which public addresses are not told apart.
    internet: BTreeSet<(Side, u16)>,
}

impl Naming {
    pub fn new(state: &State, flows: &[Flow]) -> Self {
        let mut public = BTreeMap::<(Side, u16), BTreeSet<IpAddr>>::new();
        for flow in flows {
            for (side, party) in [(Side::Client, &flow.from), (Side::Server, &flow.to)] {
                let address = party.address.filter(|address| !party.is_managed() && !is_private(*address));
                public.entry((side, flow.port)).or_default().extend(address);
            }
        }
        public.retain(|_, addresses| addresses.len() > PUBLIC_ADDRESSES_MAX);
        Self {
            identities: Identities::new(state.rows::<Software>()),
            names: Names::of_software(state),
            proposed: BTreeMap::new(),
            internet: public.into_keys().collect(),
        }
    }

    /// The software that an end matches now.
    pub fn software(&self, site: &str, party: &Party) -> Vec<Id> {
        match party.address.filter(|_| !party.is_managed()) {
            Some(address) if address.is_unspecified() => self.identities.of_address(site, ANY_PUBLIC),
            Some(address) => self.identities.of_address(site, address),
            None => {
                self.identities.of_program(site, &party.host, party.program.as_ref().unwrap_or(&Program::default()))
            }
        }
    }

    /// Names an end of a flow.
    pub fn node(&mut self, flow: &Flow, side: Side) -> Node {
        let party = if side == Side::Client { &flow.from } else { &flow.to };
        let node = |kind, name: &str| Node { kind, name: name.to_owned() };
        let software = self.software(&flow.site, party);
        let specs = software.iter().filter_map(|id| self.identities.spec(*id));
        if let Some(spec) = specs.filter(|spec| precision(spec) > 0).max_by_key(|spec| precision(spec)) {
            return node(if party.is_managed() { NodeKind::Software } else { NodeKind::Unmanaged }, &spec.name);
        }
        match (&party.program, party.address) {
            (_, Some(address)) if !party.is_managed() => {
                let is_crowd = !is_private(address) && self.internet.contains(&(side, flow.port));
                let spec = match is_crowd || address.is_unspecified() {
                    true => {
                        spec::Software { name: "internet".into(), addresses: vec![PUBLIC.into()], ..Default::default() }
                    }
                    false => spec::Software {
                        name: address.to_string(),
                        addresses: vec![address.to_string()],
                        sites: vec![flow.site.clone()],
                        ..Default::default()
                    },
                };
                node(NodeKind::Unmanaged, &self.propose(spec))
            }
            (Some(program), _) if program.modified => node(NodeKind::Modified, &program.path),
            (Some(program), _) if !program.path.is_empty() => node(NodeKind::Program, &self.propose(identity(program))),
            (None, _) if side == Side::Server => node(NodeKind::Closed, &party.host),
            _ => node(NodeKind::Unidentified, &party.host),
        }
    }

    /// The identities that were named and do not exist yet.
    pub fn proposed(self) -> impl Iterator<Item = spec::Software> {
        self.proposed.into_values()
    }

    fn propose(&mut self, mut spec: spec::Software) -> String {
        let known = self.proposed.entry(format!("{spec:?}")).or_insert_with(|| {
            let with_user = spec.users.first().filter(|_| self.names.is_taken(&spec.name));
            spec.name = self.names.take(&with_user.map_or(spec.name.clone(), |user| format!("{}-{user}", spec.name)));
            spec
        });
        known.name.clone()
    }
}

/// How closely an identity describes a program; 0 if it stands for whole hosts.
fn precision(spec: &spec::Software) -> usize {
    let of_file = [&spec.packages, &spec.paths, &spec.sha256, &spec.units, &spec.addresses];
    let of_process = [&spec.containers, &spec.users, &spec.parents];
    let given = |facts: &[&Vec<String>]| facts.iter().filter(|fact| !fact.is_empty()).count();
    4 * given(&of_file) + given(&of_process) - usize::from(spec.addresses.iter().any(|one| one == PUBLIC))
}

/// The identity of a program that outlasts an upgrade.
fn identity(program: &Program) -> spec::Software {
    let fact = |fact: &str| Vec::from_iter((!fact.is_empty()).then(|| fact.to_owned()));
    let is_packaged = !program.package.is_empty();
    // A path with a star in it would be a pattern.
    let is_at_home = !program.user.is_empty() && program.path.starts_with(&format!("/home/{}/", program.user));
    let is_unsafe =
        (WRITABLE.iter().any(|start| program.path.starts_with(start)) && !is_at_home) || program.path.contains('*');
    // Whoever can write below a star could otherwise have the identity.
    let has_owner = !program.user.is_empty() || !program.unit.is_empty();
    let path = if is_unsafe || !has_owner { program.path.clone() } else { any_version(&program.path) };
    let unit = match program.unit.split_once('@') {
        Some((template, _)) => format!("{template}@*"),
        None => program.unit.clone(),
    };

    spec::Software {
        name: if is_packaged { program.package.clone() } else { plain_name(&path) },
        packages: fact(&program.package),
        paths: if is_packaged { Vec::new() } else { fact(&path) },
        sha256: if is_unsafe && !is_packaged { fact(&program.sha256) } else { Vec::new() },
        units: fact(&unit),
        containers: fact(if program.container.is_empty() { "" } else { "*" }),
        users: fact(&program.user),
        ..spec::Software::default()
    }
}
