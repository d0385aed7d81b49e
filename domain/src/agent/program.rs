//! What is known about a program, and which software identities it matches.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::Id;
use crate::name::is_private;
use crate::segment::parse_network;
use crate::{rows, spec};

/// Stands for all public addresses.
pub const PUBLIC: &str = "public";

/// What an agent knows about a process. Facts that it does not know are empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema, prost::Message)]
#[serde(default)]
pub struct Program {
    /// Path of the executable, or of the script that it interprets.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "1")]
    pub path: String,
    /// SHA-256 of that file, in hexadecimal digits.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "2")]
    pub sha256: String,
    /// The package that installed a file at this path.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "3")]
    pub package: String,
    /// Version of the package.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "4")]
    pub version: String,
    /// True if the file is not the one that the package installed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[prost(bool, tag = "5")]
    pub modified: bool,
    /// Its systemd service.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "6")]
    pub unit: String,
    /// Name or ID of its container.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "7")]
    pub container: String,
    /// Name or number of its user on the host.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "8")]
    pub user: String,
    /// Path of the executable of its parent.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[prost(string, tag = "9")]
    pub parent: String,
}

/// All software identities.
#[derive(Debug, Default)]
pub struct Identities(Vec<Identity>);

#[derive(Debug)]
struct Identity {
    id: Id,
    spec: spec::Software,
    networks: Vec<IpNet>,
}

impl Identities {
    /// Prepares these for matching.
    pub fn new(rows: impl IntoIterator<Item = rows::Software>) -> Self {
        let identity = |row: rows::Software| {
            let networks = row.spec.addresses.iter().filter_map(|text| parse_network(text)).collect();
            Identity { id: row.id(), spec: row.spec, networks }
        };
        Self(rows.into_iter().map(identity).collect())
    }

    /// The software that a program on a host matches.
    pub fn of_program(&self, site: &str, host: &str, program: &Program) -> Vec<Id> {
        self.on_host(site, host).filter(|one| describes(&one.spec, program)).map(|one| one.id).collect()
    }

    /// The software that some program on a host could match.
    pub fn possible_on(&self, site: &str, host: &str) -> Vec<Id> {
        self.on_host(site, host).map(|one| one.id).collect()
    }

    /// The software that a host without an agent matches.
    pub fn of_address(&self, site: &str, address: IpAddr) -> Vec<Id> {
        let has_it = |one: &&Identity| {
            one.networks.iter().any(|network| network.contains(&address))
                || (!is_private(address) && one.spec.addresses.iter().any(|text| text == PUBLIC))
        };
        self.at_site(site).filter(has_it).map(|one| one.id).collect()
    }

    /// The definition of a software identity.
    pub fn spec(&self, id: Id) -> Option<&spec::Software> {
        self.0.iter().find(|one| one.id == id).map(|one| &one.spec)
    }

    /// The names of software identities.
    pub fn names(&self, ids: &[Id]) -> Vec<String> {
        ids.iter().filter_map(|id| self.spec(*id)).map(|spec| spec.name.clone()).collect()
    }

    fn on_host<'a>(&'a self, site: &'a str, host: &'a str) -> impl Iterator<Item = &'a Identity> {
        self.at_site(site).filter(move |one| one.spec.addresses.is_empty() && accepts(&one.spec.hosts, host))
    }

    fn at_site<'a>(&'a self, site: &'a str) -> impl Iterator<Item = &'a Identity> {
        let is_it = |name: &String| name.to_lowercase() == site.to_lowercase();
        self.0.iter().filter(move |one| one.spec.sites.is_empty() || one.spec.sites.iter().any(is_it))
    }
}

fn describes(software: &spec::Software, program: &Program) -> bool {
    let facts = [
        (&software.packages, &program.package),
        (&software.paths, &program.path),
        (&software.sha256, &program.sha256),
        (&software.units, &program.unit),
        (&software.containers, &program.container),
        (&software.users, &program.user),
        (&software.parents, &program.parent),
    ];
    // Only `hosts`: whatever runs there.
    if facts.iter().all(|(patterns, _)| patterns.is_empty()) {
        return true;
    }
    facts.iter().all(|(patterns, fact)| accepts(patterns, fact))
        // An image can claim any path and package.
        && (program.container.is_empty() || !software.containers.is_empty())
        && (!program.modified || !software.sha256.is_empty())
}

/// Returns true if there are no patterns, or one of them matches a fact that is known.
fn accepts(patterns: &[String], fact: &str) -> bool {
    patterns.is_empty() || (!fact.is_empty() && patterns.iter().any(|pattern| is_like(pattern, fact)))
}

/// Returns true if a text matches a pattern, in which `*` stands for any text.
pub(crate) fn is_like(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = text.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    let after = |text: &'_ str, part: &str| text.find(part).map(|at| at + part.len());
    between
        .is_some_and(|text| middle.split('*').try_fold(text, |text, part| Some(&text[after(text, part)?..])).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, text, expected) in [
            ("a", "a", true),
            ("a", "ab", false),
            ("postgresql-*", "postgresql-15", true),
            ("a*a", "a", false),
            ("/opt/*/bin/*d", "/opt/x/bin/sshd", true),
            ("/opt/*/bin/*d", "/opt/x/sshd", false),
        ] {
            assert_eq!(is_like(pattern, text), expected, "{pattern} {text}");
        }
    }
}
