//! The stored form of a policy: Cedar's JSON, with numbered references instead of names.
//!
//! **Invariant:** the same policy always gets the same text and numbers, because stored forms are compared to find changes.

use serde::Deserialize;
use serde_json::Value;

use super::entity::EntityKind;
use crate::rows::Policy;

/// Entity types that policies refer to by name, and that are stored as references.
pub(super) const REFERENCED_KINDS: [&str; 6] = ["User", "Group", "Workload", "Segment", "SegmentGroup", "Software"];

/// Calls `change` with the type and ID of each entity that a policy names, in a fixed order.
///
/// **Errors** with the first error that `change` returns, or `deep()` if the policy is nested too deeply to be parsed
/// again.
pub(super) fn each_entity<E>(
    policy: &mut Value,
    deep: impl Fn() -> E,
    mut change: impl FnMut(&str, &mut String) -> Result<(), E>,
) -> Result<(), E> {
    for scope in ["principal", "action", "resource"] {
        let Some(scope) = policy.get_mut(scope) else { continue };
        if let Some(entity) = scope.get_mut("entity") {
            visit(entity, &mut change)?;
        }
        if let Some(entity) = scope.get_mut("in").and_then(|inner| inner.get_mut("entity")) {
            visit(entity, &mut change)?;
        }
        for entity in scope.get_mut("entities").and_then(Value::as_array_mut).into_iter().flatten() {
            visit(entity, &mut change)?;
        }
    }
    match policy.get_mut("conditions") {
        Some(conditions) => walk(conditions, 0, &deep, &mut change),
        None => Ok(()),
    }
}

/// `serde_json` parses at most 128 levels.
const DEPTH_MAX: usize = 120;

fn walk<E>(
    value: &mut Value,
    depth: usize,
    deep: &impl Fn() -> E,
    change: &mut impl FnMut(&str, &mut String) -> Result<(), E>,
) -> Result<(), E> {
    if depth > DEPTH_MAX {
        return Err(deep());
    }
    match value {
        Value::Object(fields) => {
            for (key, field) in fields {
                match field.get_mut("__entity") {
                    Some(entity) if key == "Value" => visit(entity, change)?,
                    _ => walk(field, depth + 1, deep, change)?,
                }
            }
            Ok(())
        }
        Value::Array(items) => items.iter_mut().try_for_each(|item| walk(item, depth + 1, deep, change)),
        _ => Ok(()),
    }
}

fn visit<E>(entity: &mut Value, change: &mut impl FnMut(&str, &mut String) -> Result<(), E>) -> Result<(), E> {
    let kind = entity.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
    if let Some(Value::String(id)) = entity.get_mut("id") {
        change(&kind, id)?;
    }
    Ok(())
}

/// The effect and scope of a stored policy; reading them takes a fraction of the time that parsing the policy takes.
#[derive(Deserialize)]
pub(super) struct Head {
    pub effect: Effect,
    pub principal: Constraint,
    pub action: Constraint,
    pub resource: Constraint,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Effect {
    Permit,
    Forbid,
}

/// What the principal, action or resource must be.
#[derive(Deserialize)]
pub(super) struct Constraint {
    pub op: Operator,
    pub entity: Option<Named>,
    pub entity_type: Option<EntityKind>,
    #[serde(rename = "in")]
    pub within: Option<Within>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum Operator {
    All,
    #[serde(rename = "==")]
    Equals,
    #[serde(rename = "in")]
    In,
    #[serde(rename = "is")]
    Is,
}

#[derive(Deserialize)]
pub(super) struct Within {
    pub entity: Named,
}

#[derive(Deserialize)]
pub(super) struct Named {
    #[serde(rename = "type")]
    pub kind: EntityKind,
    pub id: String,
}

impl Head {
    /// None if the stored form cannot be read.
    pub fn of(template: &str) -> Option<Self> {
        serde_json::from_str(template).ok()
    }
}

impl Constraint {
    /// The entity after `==` or `in`.
    pub fn named(self) -> Option<Named> {
        self.entity.or(self.within.map(|within| within.entity))
    }
}

impl Policy {
    /// Returns true for a deny, and for a policy that cannot be read, which denies too.
    pub fn is_deny(&self) -> bool {
        Head::of(&self.template).is_none_or(|head| head.effect == Effect::Forbid)
    }

    /// Returns true for a permit whose scope says `principal is Anonymous`.
    pub fn permits_anonymous(&self) -> bool {
        Head::of(&self.template).is_some_and(|head| {
            head.effect == Effect::Permit && head.principal.entity_type == Some(EntityKind::Anonymous)
        })
    }
}

/// The number of the reference that an entity's ID `$n` stands for.
pub(super) fn reference_number(id: &str) -> Option<usize> {
    id.strip_prefix('$')?.parse().ok()
}

/// Returns true if a stored form has one of these operators, attributes or texts. This is far quicker than parsing it.
pub(super) fn mentions(template: &str, words: &[&str]) -> bool {
    words.iter().any(|word| template.contains(&format!("\"{word}\"")))
}
