//! Turns any number of changes into one message of bounded size.

use serde_json::json;

use super::tracker::{Change, Problem};
use crate::notify::{Link, Message};

/// Findings of one kind that the text lists, so that thousands do not hide the others.
const LISTED_MAX: usize = 5;
/// Findings of one kind that a webhook gets as JSON.
const DETAILED_MAX: usize = 100;

/// `changes` must be ordered by kind; `cluster` is the trust domain.
pub(super) fn digest(changes: &[Change], cluster: &str, console_url: String) -> Message {
    let [raised, resolved] = [false, true].map(|is_resolved| {
        Vec::from_iter(changes.iter().filter(|it| it.is_resolved == is_resolved).map(|it| &it.alert.problem))
    });
    let (label, first) = if raised.is_empty() { ("Resolved", resolved.first()) } else { ("Problem", raised.first()) };
    let more = if changes.len() > 1 { format!(" (and {} more)", changes.len() - 1) } else { String::new() };
    let mut lines = list(&raised, "Problem", |finding| format!("{}. What to do: {}.", finding.message, finding.next));
    lines.extend(list(&resolved, "Resolved", |finding| format!("{}.", finding.message)));
    let [raised, resolved] = [detailed(&raised), detailed(&resolved)];
    let omitted = changes.len() - raised.len() - resolved.len();
    Message {
        title: format!("[Selvedge {cluster}] {label}: {}{more}", first.map_or("", |finding| finding.message.as_str())),
        lines,
        link: Some(Link { label: "Open the console", url: console_url }),
        details: json!({ "cluster": cluster, "raised": raised, "resolved": resolved, "omitted": omitted }),
        invitation: None,
    }
}

fn list(findings: &[&Problem], label: &str, describe: fn(&Problem) -> String) -> Vec<String> {
    let mut lines = Vec::new();
    for kind in findings.chunk_by(|one, next| one.kind == next.kind) {
        lines.extend(kind.iter().take(LISTED_MAX).map(|finding| format!("{label}: {}", describe(finding))));
        if kind.len() > LISTED_MAX {
            lines.push(format!("{label}: {} more of this kind.", kind.len() - LISTED_MAX));
        }
    }
    lines
}

fn detailed<'a>(findings: &[&'a Problem]) -> Vec<&'a Problem> {
    let kinds = findings.chunk_by(|one, next| one.kind == next.kind);
    kinds.flat_map(|kind| kind.iter().take(DETAILED_MAX)).copied().collect()
}

#[cfg(test)]
mod tests {
    use selvedge_api::health::{Finding, FindingKind, Subject};

    use super::*;
    use crate::alerts::tracker::Alert;

    fn change(kind: FindingKind, name: &str, is_resolved: bool) -> Change {
        Change {
            alert: Alert::new(Finding::new(kind, Subject::Named(name), format!("{name} is down"), "start it"), None),
            is_resolved,
        }
    }

    #[test]
    fn thousands_of_one_kind_do_not_hide_another() {
        let mut changes =
            Vec::from_iter((0..10_000).map(|n| change(FindingKind::AgentOffline, &format!("a{n}"), false)));
        changes
            .extend([change(FindingKind::GatewayOffline, "g", false), change(FindingKind::PortalOffline, "p", true)]);
        let message = digest(&changes, "example.com", String::new());
        assert_eq!(message.title, "[Selvedge example.com] Problem: a0 is down (and 10001 more)");
        let rest =
            ["Problem: 9995 more of this kind.", "Problem: g is down. What to do: start it.", "Resolved: p is down."];
        assert_eq!(message.lines[LISTED_MAX..], rest);
        assert_eq!(message.details["raised"][DETAILED_MAX]["subject"], "g");
        assert_eq!(message.details["omitted"], 9_900);
    }

    #[test]
    fn the_title_of_a_recovery_names_the_problem() {
        let message = digest(&[change(FindingKind::PortalOffline, "p", true)], "example.com", String::new());
        assert_eq!(message.title, "[Selvedge example.com] Resolved: p is down");
    }
}
