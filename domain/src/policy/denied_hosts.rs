//! The hosts that a deny singles out by comparing `context.observed.host`.

use serde_json::Value;

use super::template::context_path;
use crate::name::Host;

/// The texts and patterns of a deny that reads the host. They may include some that are compared with something else.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeniedHosts {
    pub hosts: Vec<Host>,
    /// For each pattern of `like`, the texts between its wildcards.
    patterns: Vec<Vec<String>>,
}

impl DeniedHosts {
    /// Empty unless this policy, in Cedar's JSON form, denies connections by their host.
    pub fn of(policy: &Value) -> Self {
        let mut found = Self::default();
        let denies_connections = policy["effect"] == "forbid" && policy["action"]["entity"]["id"] != "egress";
        if denies_connections && found.scan(&policy["conditions"]) { found } else { Self::default() }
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

    /// Returns true if the expression reads the host.
    fn scan(&mut self, value: &Value) -> bool {
        if let Some(text) = value["Value"].as_str().filter(|text| text.is_ascii()) {
            self.hosts.extend(Host::parse(text));
        }
        if let Some(parts) = value["like"]["pattern"].as_array() {
            let text = |run: &[Value]| run.iter().filter_map(|part| part["Literal"].as_str()).collect();
            self.patterns.push(parts.split(|part| part == "Wildcard").map(text).collect());
        }
        let mut reads_host = context_path(value) == Some(vec!["observed", "host"]);
        match value {
            Value::Object(fields) => fields.values().for_each(|field| reads_host |= self.scan(field)),
            Value::Array(items) => items.iter().for_each(|item| reads_host |= self.scan(item)),
            _ => {}
        }
        reads_host
    }
}
