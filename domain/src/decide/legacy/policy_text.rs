//! Up to cluster version 4, groups were found in policies by searching the text of their JSON form.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::State;
use crate::policy::granting;
use crate::rows::Policy;

/// Keeps the folded names that occur in a condition which may take access away.
pub(crate) fn retain_denied(state: &State, names: &mut BTreeSet<String>) {
    let mut text = String::new();
    for policy in state.rows::<Policy>().filter(|it| !it.expired && it.template.contains("getTag")) {
        let json: Value = serde_json::from_str(&policy.template).unwrap_or_default();
        // What takes access away would grant it in a policy of the opposite kind.
        text.extend(granting(&json["conditions"], !policy.is_deny()).iter().map(|it| it.to_string().to_lowercase()));
    }
    names.retain(|name| text.contains(&Value::from(name.as_str()).to_string()));
}

/// Returns true if a policy reads the attribute `groups` and has a text, which may also mean a provider's claim.
pub(crate) fn compares(policy: &Policy, text: &str) -> bool {
    // Each text of a template is between quotes. Denies ignore case and surrounding spaces.
    let has = |text: &str| {
        let quoted = Value::from(text).to_string().to_lowercase();
        let mut values = policy.template.split("\"Value\":\"").skip(1);
        values.any(|rest| {
            let rest = rest.trim_start().to_lowercase();
            rest.strip_prefix(&quoted[1..quoted.len() - 1]).is_some_and(|end| end.trim_start().starts_with('"'))
        })
    };
    policy.template.contains("\"getTag\"") && has(crate::policy::GROUPS) && has(text)
}
