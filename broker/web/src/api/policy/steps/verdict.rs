//! The steps that a policy verdict contains.

use selvedge_api::explain::{AccessStep, StepKind};
use selvedge_domain::policy::{Explanation, PolicyOutcome, PolicyTrace, Reason};
use selvedge_domain::segment::Fate;

/// Returns the identity, the application and, if one matches, the policies.
pub(crate) fn of_verdict(why: &Explanation) -> Vec<AccessStep> {
    let identity = match why.reason {
        Reason::PrincipalUnknown
        | Reason::PrincipalInactive
        | Reason::PrincipalRevoked
        | Reason::DeviceRevoked
        | Reason::Restored => AccessStep::failed(StepKind::Identity, format!("{}: {}", why.principal, why.message)),
        _ => AccessStep::ok(StepKind::Identity, &why.principal),
    };
    let groups = match &why.groups[..] {
        [] => "Not in any group".to_owned(),
        groups => format!("Member of {}", groups.join(", ")),
    };
    let identity = identity.with_details([groups]);
    let names = |fate: Fate| Vec::from_iter(why.segments.iter().filter(|it| it.fate == fate).map(|it| it.name.clone()));
    let matched = names(Fate::Matched);
    if matched.is_empty() {
        let reason = if why.segments.is_empty() { Reason::NoSegment } else { Reason::WrongPort };
        let details = names(Fate::LacksPort).into_iter().map(|name| format!("{name} does not include this port"));
        return vec![identity, AccessStep::failed(StepKind::Application, reason.to_string()).with_details(details)];
    }
    let policy = if why.allowed {
        AccessStep::ok(StepKind::Policy, &why.message)
    } else if identity.has_failed() {
        AccessStep::unknown(StepKind::Policy, "policies count only once the identity is valid")
    } else {
        AccessStep::failed(StepKind::Policy, &why.message)
    };
    let posture = why.posture.iter().map(|it| format!("Posture check {} fails: {}", it.name, it.lacks.join("; ")));
    let unknown = why.unknown.iter().map(|fact| format!("Unknown value (fails closed): {fact}"));
    let policy = policy.with_details(why.policies.iter().map(in_words).chain(posture).chain(unknown));
    vec![identity, AccessStep::ok(StepKind::Application, format!("matches {}", matched.join(", "))), policy]
}

fn in_words(policy: &PolicyTrace) -> String {
    let name = format!("{}{}", policy.policy.name, if policy.simulated { " (simulated)" } else { "" });
    match (policy.outcome, &policy.unmet) {
        (PolicyOutcome::Applies, _) if policy.effect == "permit" => format!("{name} allows access"),
        (PolicyOutcome::Applies, _) => format!("{name} denies access"),
        (PolicyOutcome::Failed, _) => format!("{name} failed to evaluate"),
        (_, Some(unmet)) if let Some(words) = unmet.in_words() => format!("{name} does not apply: {words}"),
        (_, Some(unmet)) if ["when", "unless"].contains(&unmet.part.as_str()) => {
            format!("{name} does not apply: {} {}", unmet.part, unmet.text)
        }
        (_, Some(unmet)) => format!("{name} does not apply: it requires {}", unmet.text),
        (_, None) => format!("{name} does not apply"),
    }
}
