//! Finds the smallest change that would allow a denied request.

use std::collections::BTreeSet;

use cedar_policy::pst::{BinaryOp, EntityUID, Expr, Var};

use super::entity::EntityKind;
use super::explain::Traced;
use super::expression::Expression as _;
use super::parts::{Part, PartOf};
use super::reads::{is_about_accounts, profiles_in};
use super::subject::Subject;
use super::{Explanation, PolicyOutcome, PolicyTrace, Reason, Unmet};
use crate::segment::Fate;

/// The smallest change that would allow a denied request.
pub(super) fn change(explanation: &Explanation, subject: Option<&Subject>, traced: &[Traced]) -> Option<String> {
    let (host, port, transport) = (&explanation.host, explanation.port, &explanation.transport);
    match &explanation.reason {
        Reason::Allowed | Reason::Stale | Reason::PrincipalUnknown | Reason::Unanswerable { .. } => None,
        Reason::PortalOnly => {
            Some("open it at its portal, or remove `identity_headers` from the web application".into())
        }
        Reason::NotForPhones => Some("check `selvedge phone status`".into()),
        Reason::NoSegment => Some(format!("add `{host}` to an application")),
        Reason::ApplicationDisabled => {
            let first = explanation.segments.iter().find(|segment| segment.fate == Fate::Matched)?;
            Some(format!("enable application `{}`", first.name))
        }
        Reason::WrongPort => {
            let first = explanation.segments.first()?;
            Some(format!("add {transport} port {port} to application `{}`", first.name))
        }
        Reason::PrincipalInactive => Some(format!("activate `{}` in its directory", subject?.name)),
        Reason::PrincipalRevoked => Some(format!("enrol `{}` again", subject?.name)),
        Reason::Restored => Some(match subject?.kind {
            EntityKind::User => {
                format!("have the directory provision `{}` again, or release the device from quarantine", subject?.name)
            }
            _ => format!("release `{}` from quarantine", subject?.name),
        }),
        Reason::DeviceRevoked => Some("enrol the device again".into()),
        Reason::DeviceUnapproved => Some("approve the device with `selvedge device approve`".into()),
        Reason::PolicyError { policy, .. } => Some(format!("correct policy `{}`", policy.name)),
        Reason::Forbidden { .. } | Reason::NoPermit => policy_changes(explanation, subject?, traced),
    }
}

/// One change for a missing permit, and one for each deny that applies: any of them alone denies the request.
fn policy_changes(explanation: &Explanation, subject: &Subject, traced: &[Traced]) -> Option<String> {
    let mut changes = Vec::new();
    let lacks_permit = explanation.policies_left_out == 0 && !traced.iter().any(Traced::permits);
    if explanation.reason == Reason::NoPermit || lacks_permit {
        changes.extend(permit_change(explanation, subject, traced));
    }
    let applies = |it: &PolicyTrace| it.deciding || it.outcome == PolicyOutcome::Applies;
    for deny in traced.iter().filter(|it| it.is_enforced_deny() && applies(&it.trace)) {
        let name = &deny.trace.policy.name;
        let change = repair(explanation, &deny.profiles).unwrap_or_else(|| {
            if explanation.unknown.is_empty() || !explanation.posture.is_empty() {
                format!("narrow or remove policy `{name}`")
            } else {
                format!("provide the unknown facts, or narrow policy `{name}`")
            }
        });
        if !changes.contains(&change) {
            changes.push(change);
        }
    }
    (!changes.is_empty()).then(|| changes.join("; also "))
}

/// What to change on the device for one of these profiles.
fn repair(explanation: &Explanation, asked: &BTreeSet<String>) -> Option<String> {
    let profile = explanation.posture.iter().find(|profile| asked.contains(&profile.name))?;
    Some(format!("make the device pass posture check `{}`: {}", profile.name, profile.lacks.join("; ")))
}

fn permit_change(explanation: &Explanation, subject: &Subject, traced: &[Traced]) -> Option<String> {
    if subject.kind == EntityKind::Anonymous {
        let segment = &explanation.segments.first()?.name;
        return Some(format!("add or widen a policy with `allow: {{anonymous: true, segments: [{segment}]}}`"));
    }
    let permits = || traced.iter().filter(|traced| traced.trace.effect == "permit");
    let one_short = || {
        permits().filter(|traced| !traced.trace.simulated).filter_map(|traced| match &traced.unmet[..] {
            [(part, unmet)] => Some((&traced.trace.policy, part, unmet)),
            _ => None,
        })
    };
    let is_denied = |group: &str| {
        let mut denies = traced.iter().filter(|traced| traced.is_enforced_deny());
        denies.any(|deny| matches!(&deny.unmet[..], [(part, _)] if is_met_by_joining(part, group)))
    };
    let into_group = one_short().find_map(|(_, part, _)| {
        let group = missing_group(part).filter(|group| subject.kind == EntityKind::User && !is_denied(group))?;
        if subject.has_disabled_group(group) {
            return Some(format!("enable group `{group}`"));
        }
        Some(format!("add `{}` to group `{group}`", subject.name))
    });
    let enforce = || {
        let simulated = permits().find(|t| t.trace.simulated && t.trace.outcome == PolicyOutcome::Applies)?;
        Some(format!("enforce policy `{}`, which is simulated", simulated.trace.policy.name))
    };
    let meet = || {
        // Another user, application or account is no remedy.
        let is_remedy = |unmet: &Unmet| !unmet.text.contains("resource ") && !unmet.text.starts_with("principal ");
        one_short().find(|(_, part, unmet)| is_remedy(unmet) && !is_about_accounts(&part.alone)).map(
            |(policy, part, unmet)| match (part.of, &unmet.words) {
                (PartOf::Unless, Some(words)) => format!("policy `{}` would allow it unless {words}", policy.name),
                (_, Some(words)) => format!("policy `{}` would allow it if {words}", policy.name),
                (PartOf::Unless, None) => {
                    format!("policy `{}` would allow it if this condition were false: {}", policy.name, unmet.text)
                }
                _ => format!("policy `{}` would allow it if this condition were true: {}", policy.name, unmet.text),
            },
        )
    };
    let meet_posture = || {
        one_short().filter(|(_, part, _)| part.of == PartOf::When).find_map(|(_, part, _)| {
            let mut asked = BTreeSet::new();
            profiles_in(part.condition()?, &mut asked);
            repair(explanation, &asked)
        })
    };
    let write = || {
        let segment = explanation.segments.iter().find(|segment| segment.fate == Fate::Matched)?;
        Some(format!("add a policy that allows `{}` to access application `{}`", subject.name, segment.name))
    };
    let approve = || {
        one_short().find(|(.., unmet)| unmet.text.contains("approval_age"))?;
        let segment = explanation.segments.iter().find(|segment| segment.fate == Fate::Matched)?;
        Some(format!(
            "have `{}` request access, and an owner of application `{}` approve it",
            subject.name, segment.name
        ))
    };
    into_group.or_else(enforce).or_else(meet_posture).or_else(approve).or_else(meet).or_else(write)
}

/// The group that a scope or a condition `principal in Group::"g"` requires.
fn missing_group(part: &Part) -> Option<&str> {
    group_name(match part.of {
        PartOf::Principal => part.alone.principal.entity.as_ref()?,
        PartOf::When => part.condition()?.as_membership(&Var::Principal)?.as_entity()?,
        _ => return None,
    })
}

/// Returns true if a scope or condition holds for every member of a group, also as one of several alternatives.
fn is_met_by_joining(part: &Part, group: &str) -> bool {
    fn holds(condition: &Expr, group: &str) -> bool {
        if let Some((BinaryOp::Or, left, right)) = condition.as_binary() {
            return holds(left, group) || holds(right, group);
        }
        let is_group = |parent: &Expr| parent.as_entity().and_then(group_name) == Some(group);
        condition.as_membership(&Var::Principal).is_some_and(|parents| {
            is_group(parents) || parents.as_set().is_some_and(|parents| parents.iter().any(|parent| is_group(parent)))
        })
    }
    missing_group(part) == Some(group)
        || part.of == PartOf::When && part.condition().is_some_and(|condition| holds(condition, group))
}

fn group_name(uid: &EntityUID) -> Option<&str> {
    (EntityKind::of(&uid.ty) == Some(EntityKind::Group)).then_some(&uid.eid)
}
