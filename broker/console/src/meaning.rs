//! Says in one sentence what a policy means.

use selvedge_domain::spec::{Action, Conditions, Policy, Rule};
use selvedge_domain::words::some_of;

/// `None` for a policy that is written in Cedar.
pub(super) fn of(policy: &Policy) -> Option<String> {
    let rule = policy.allow.as_deref().or(policy.deny.as_deref())?;
    let allows = policy.allow.is_some();
    let says = if rule.is_about_talk() { talk(rule, allows) } else { access(rule, allows) };
    Some(if policy.expires.is_empty() { says } else { format!("{says}, until {}", policy.expires) })
}

fn access(rule: &Rule, allows: bool) -> String {
    let directories = Vec::from_iter(rule.directories.iter().map(|name| format!("all users of {name}")));
    let who = [&rule.groups[..], &directories, &rule.users, &rule.workloads].concat();
    let who = match (or(&who, if rule.anonymous { "Anonymous visitors" } else { "Everyone" }), allows) {
        (_, false) if who.is_empty() && !rule.anonymous => "Nobody may".to_owned(),
        (who, false) => format!("{who} may not"),
        (who, true) => format!("{who} may"),
    };
    let (noun, place) =
        if rule.action() == Action::Egress { ("destination", " on the internet") } else { ("application", "") };
    let all = match (allows, rule.action()) {
        (true, _) => format!("every {noun}"),
        (_, Action::Unspecified) if !rule.has_accounts() => {
            "any application or the internet through a gateway".to_owned()
        }
        _ => format!("any {noun}"),
    };
    let what = or(&[&rule.segments[..], &rule.segment_groups].concat(), &all);
    let clause = |word: &str, given: Option<&Conditions>| {
        given
            .map(Conditions::in_words)
            .filter(|text| !text.is_empty())
            .map(|text| format!("{word} {text}"))
            .unwrap_or_default()
    };
    let forwarding = if rule.forwarding { " with forwarding" } else { "" };
    let place =
        if rule.has_accounts() { format!(" as {}{forwarding}", or(&rule.accounts, "")) } else { place.to_owned() };
    format!("{who} use {what}{place}{}{}", clause(" if", rule.when.as_ref()), clause(", unless", rule.unless.as_ref()))
}

fn talk(rule: &Rule, allows: bool) -> String {
    let ports: Vec<String> =
        rule.tcp.iter().cloned().chain(rule.udp.iter().map(|port| format!("{port}/udp"))).collect();
    let ports = if ports.is_empty() { String::new() } else { format!(" on port {}", some_of(&ports)) };
    let may = if allows { "may" } else { "may not" };
    format!("{} {may} connect to {}{ports}", or(&rule.software, "Programs"), or(&rule.to, "anything"))
}

fn or(names: &[String], all: &str) -> String {
    if names.is_empty() { all.to_owned() } else { some_of(names) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn rules_are_told_in_words() {
        for (effect, rule, words) in [
            ("allow", json!({"groups": ["sales"], "segments": ["crm", "chat"]}), "sales may use crm, chat"),
            (
                "deny",
                json!({"unless": {"country": ["DE", "FR"]}}),
                "Nobody may use any application or the internet through a gateway, unless they are in DE or FR",
            ),
            (
                "allow",
                json!({"when": {"posture": ["a", "b"], "attributes": {"team": "x"}}}),
                "Everyone may use every application if their device passes a and b, and their team is x",
            ),
            ("allow", json!({"workloads": ["ci"], "action": "egress"}), "ci may use every destination on the internet"),
            ("allow", json!({"software": ["billing"], "udp": [53]}), "billing may connect to anything on port 53/udp"),
        ] {
            let policy = serde_json::from_value(json!({ "name": "a", effect: rule })).unwrap();
            assert_eq!(super::of(&policy).unwrap(), words);
        }
    }
}
