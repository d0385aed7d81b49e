//! What Windows and macOS print, and what to change on them. Nothing here calls a system.

pub(super) mod launchd;
pub(super) mod lsof;
pub(super) mod macos_posture;
pub(super) mod netstat;
pub(super) mod networksetup;
pub(super) mod outbound_proxy;
pub(super) mod proxy_plan;
pub(super) mod resolver_files;
pub(super) mod resolver_plan;
pub(super) mod windows_posture;

use std::collections::BTreeMap;

/// Brokers drop longer values.
const VALUE_BYTES_MAX: usize = 100;

/// The facts that have a value.
fn known<const N: usize>(facts: [(&str, Option<String>); N]) -> BTreeMap<String, String> {
    let is_valid = |value: &String| (1..=VALUE_BYTES_MAX).contains(&value.len());
    facts.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value.filter(is_valid)?))).collect()
}
