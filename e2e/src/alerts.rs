//! The metrics that the alert rules in `docs/alerts.yaml` read.

use std::collections::BTreeSet;

/// Returns the metrics in an expression, without the suffixes of histograms.
pub fn metrics_of(expression: &str) -> BTreeSet<String> {
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("selvedge_"));
    names
        .map(|name| {
            ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name).to_owned()
        })
        .collect()
}

/// Returns every metric that an alert rule uses.
pub fn metrics_of_alerts() -> BTreeSet<String> {
    let file: serde_json::Value = serde_yaml_ng::from_str(include_str!("../../docs/alerts.yaml")).expect("YAML");
    let groups = file["groups"].as_array().expect("groups");
    let rules = groups.iter().flat_map(|group| group["rules"].as_array().expect("rules"));
    rules.flat_map(|rule| metrics_of(rule["expr"].as_str().expect("an expression"))).collect()
}
