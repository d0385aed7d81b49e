//! The hosts that a deny singles out by comparing `context.observed.host`.

use serde_json::Value;

use crate::name::Host;

/// The texts and patterns of the denies that read the host. They may include some that are compared with something else.
#[derive(Clone, Debug, Default)]
pub(super) struct DeniedHosts {
    pub hosts: Vec<Host>,
    /// For each pattern of `like`, the texts between its wildcards.
    patterns: Vec<Vec<String>>,
}

/// Returns true if a stored policy may read the host.
pub(super) fn reads_host(template: &str) -> bool {
    template.contains(r#""attr":"host""#)
}

impl DeniedHosts {
    /// Adds those of a stored policy, if it denies connections by their host.
    pub fn add(&mut self, template: &str) {
        let policy: Option<Value> = reads_host(template).then(|| serde_json::from_str(template).ok()).flatten();
        if let Some(policy) = policy.filter(|it| it["effect"] == "forbid" && it["action"]["entity"]["id"] != "egress") {
            self.scan(&policy["conditions"]);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.patterns.is_empty()
    }

    /// Returns true if a pattern may match this host.
    pub fn may_match(&self, host: &str) -> bool {
        self.patterns.iter().any(|texts| texts.iter().all(|text| host.contains(text)))
    }

    fn scan(&mut self, value: &Value) {
        if let Some(text) = value["Value"].as_str().filter(|text| text.is_ascii()) {
            self.hosts.extend(Host::parse(text));
        }
        if let Some(parts) = value["like"]["pattern"].as_array() {
            let text = |run: &[Value]| run.iter().filter_map(|part| part["Literal"].as_str()).collect();
            self.patterns.push(parts.split(|part| part == "Wildcard").map(text).collect());
        }
        match value {
            Value::Object(fields) => fields.values().for_each(|field| self.scan(field)),
            Value::Array(items) => items.iter().for_each(|item| self.scan(item)),
            _ => {}
        }
    }
}
