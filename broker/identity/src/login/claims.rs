//! What identity providers say about a user, for policies.

use std::collections::BTreeMap;

use selvedge_domain::limits::CLAIMS_BYTES_MAX;
use selvedge_domain::spec;
use serde::{Deserialize, Serialize};

use crate::oidc::Said;

/// The claims that a directory lets policies use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct ForPolicies {
    /// Values, by the names that policies use.
    pub(super) values: BTreeMap<String, Vec<String>>,
    /// Those that have too many values.
    pub(super) omitted: Vec<String>,
}

impl ForPolicies {
    /// Picks a directory's claims; `said` finds one by the provider's name for it.
    pub(super) fn pick(settings: &spec::Directory, said: impl Fn(&str) -> Said) -> Self {
        let (mut picked, mut left) = (Self::default(), CLAIMS_BYTES_MAX);
        for (name, claim) in &settings.claims {
            let values = match said(claim) {
                Said::Values(values) => values,
                Said::Withheld => {
                    picked.omitted.push(name.clone());
                    continue;
                }
                Said::Nothing => continue,
            };
            let bytes = name.len() + values.iter().map(String::len).sum::<usize>();
            match left.checked_sub(bytes) {
                Some(rest) => {
                    left = rest;
                    picked.values.insert(name.clone(), values);
                }
                None => picked.omitted.push(name.clone()),
            }
        }
        if !picked.omitted.is_empty() {
            let omitted = picked.omitted.join(", ");
            tracing::warn!(
                directory = settings.name,
                omitted,
                "a sign-in is missing claims: they have too many values, or the identity provider could not be queried"
            );
        }
        picked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_with_too_many_values_are_reported_and_do_not_displace_others() {
        let claims = ["a", "b", "c", "d"].map(|name| (name.to_owned(), format!("urn:{name}"))).into();
        let settings = spec::Directory { claims, ..spec::Directory::default() };
        let picked = ForPolicies::pick(&settings, |claim| match claim {
            "urn:a" => Said::Values(vec!["x".repeat(CLAIMS_BYTES_MAX)]),
            "urn:b" => Said::Withheld,
            "urn:c" => Said::Values(vec!["y".to_owned()]),
            _ => Said::Nothing,
        });
        assert_eq!(picked.omitted, ["a", "b"]);
        assert_eq!(picked.values, [("c".to_owned(), vec!["y".to_owned()])].into());
    }
}
