//! The hosts that a deny singles out by comparing `context.observed.host`.

use cedar_policy::pst::Expr;

use super::entity::ActionKind;
use super::expression::{Expression as _, pattern_texts};
use super::tree::Tree;
use crate::name::Host;

/// The texts and patterns of a deny that reads the host. They may include some that are compared with something else.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeniedHosts {
    pub hosts: Vec<Host>,
    /// For each pattern of `like`, the texts between its wildcards.
    patterns: Vec<Vec<String>>,
}

impl DeniedHosts {
    /// Empty unless this policy denies connections by their host.
    pub fn of(policy: &Tree) -> Self {
        let mut found = Self::default();
        let denies_connections = policy.forbids() && !policy.is_only_about(ActionKind::Egress);
        if denies_connections && policy.nodes().any(|node| node.is_context(&["observed", "host"])) {
            for node in policy.nodes() {
                found
                    .hosts
                    .extend(node.as_text().filter(|text| text.is_ascii()).and_then(|text| Host::parse(text).ok()));
                if let Expr::Like { pattern, .. } = node {
                    found.patterns.push(pattern_texts(pattern));
                }
            }
        }
        found
    }

    pub fn extend(&mut self, other: &Self) {
        self.hosts.extend_from_slice(&other.hosts);
        self.patterns.extend_from_slice(&other.patterns);
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.patterns.is_empty()
    }

    /// Returns true if a pattern may match this name.
    pub fn may_match(&self, name: &str) -> bool {
        self.patterns.iter().any(|texts| texts.iter().all(|text| name.contains(text)))
    }

    /// Patterns do not single out addresses: `like "10.*"` asks for names, and must not close the names too.
    pub fn has(&self, host: &Host) -> bool {
        self.hosts.contains(host) || matches!(host, Host::Name(name) if self.may_match(name))
    }
}
