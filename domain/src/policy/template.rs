//! Cedar's JSON form of a policy: replacing the entities it refers to, and splitting it into parts.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::clock::is_zone;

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

/// A part of a policy that must hold: where it comes from, and a policy that consists only of it.
pub(super) struct Part {
    pub of: PartOf,
    pub alone: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartOf {
    Principal,
    Action,
    Resource,
    When,
    Unless,
}

/// Splits a policy into its scope and clauses; a `when` that joins conditions with `&&` is split further.
pub(super) fn parts(policy: &Value) -> Vec<Part> {
    let all = || json!({ "op": "All" });
    let alone = |scope: Option<&str>, conditions: Value| {
        let mut alone = json!({ "effect": "permit", "principal": all(), "action": all(), "resource": all(), "conditions": conditions });
        if let Some(scope) = scope {
            alone[scope] = policy[scope].clone();
        }
        alone
    };
    let mut parts = vec![
        Part { of: PartOf::Principal, alone: alone(Some("principal"), json!([])) },
        Part { of: PartOf::Action, alone: alone(Some("action"), json!([])) },
        Part { of: PartOf::Resource, alone: alone(Some("resource"), json!([])) },
    ];
    for clause in policy["conditions"].as_array().into_iter().flatten() {
        if clause["kind"] == "unless" {
            parts.push(Part { of: PartOf::Unless, alone: alone(None, json!([clause])) });
            continue;
        }
        for body in conjuncts(&clause["body"]) {
            parts.push(Part { of: PartOf::When, alone: alone(None, json!([{ "kind": "when", "body": body }])) });
        }
    }
    parts
}

/// The conditions that an expression joins with `&&`.
pub(super) fn conjuncts(body: &Value) -> Vec<&Value> {
    match body.get("&&") {
        Some(and) => [conjuncts(&and["left"]), conjuncts(&and["right"])].concat(),
        None => vec![body],
    }
}

/// The conditions that the `when` clauses of a policy all require.
pub(crate) fn when_conjuncts(policy: &Value) -> impl Iterator<Item = &Value> {
    let clauses = policy["conditions"].as_array().into_iter().flatten();
    clauses.filter(|clause| clause["kind"] == "when").flat_map(|clause| conjuncts(&clause["body"]))
}

/// Which time-dependent values a policy reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Times {
    /// Reads the hour or the weekday.
    pub hour: bool,
    /// Reads the time itself.
    pub now: bool,
    /// Reads the age of the login.
    pub auth_age: bool,
    /// Reads the age of an approval, or whether there is one.
    pub approval_age: bool,
    /// Every integer in the policy, because ages are compared with these.
    pub numbers: Vec<i64>,
}

impl Times {
    /// Finds the time-dependent values that a policy reads.
    pub fn read_by(policy: &Value) -> Self {
        let mut times = Self::default();
        times.scan(&policy["conditions"]);
        times
    }

    fn scan(&mut self, value: &Value) {
        match value {
            Value::Object(fields) => {
                for (key, field) in fields {
                    match key.as_str() {
                        "." => match context_path(value) {
                            Some(path) => self.read(&path),
                            None => self.scan(field),
                        },
                        // The presence of other attributes does not change with time.
                        "has" if context_path(&field["left"]).is_some() => {
                            self.approval_age |= field["attr"] == "approval_age";
                        }
                        "Var" if field == "context" => self.read(&[]),
                        "Value" => self.numbers.extend(field.as_i64()),
                        _ => self.scan(field),
                    }
                }
            }
            Value::Array(items) => items.iter().for_each(|item| self.scan(item)),
            _ => {}
        }
    }

    fn read(&mut self, path: &[&str]) {
        match path {
            [] => (self.hour, self.now, self.auth_age, self.approval_age) = (true, true, true, true),
            ["clock", "hour" | "weekday", ..] => self.hour = true,
            ["clock", "now", ..] => self.now = true,
            ["clock", ..] => (self.hour, self.now) = (true, true),
            ["auth_age", ..] => self.auth_age = true,
            ["approval_age", ..] => self.approval_age = true,
            _ => {}
        }
    }
}

/// Tags that a policy reads, and what else is prepared only if one does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tags {
    /// Names of time zones.
    pub zones: BTreeSet<String>,
    /// Attributes of the principal.
    pub attributes: BTreeSet<String>,
    /// True if a policy may read `clock.now`, which takes longer to prepare than everything else in the context.
    pub now: bool,
    /// True if a policy may ask for an approval.
    pub approvals: bool,
    /// Authentication methods that can grant access.
    pub methods: BTreeSet<String>,
    /// Levels of logins that can grant access.
    pub levels: BTreeSet<String>,
}

impl Tags {
    /// Adds the tags of other policies.
    pub fn extend(&mut self, other: &Self) {
        self.zones.extend(other.zones.iter().cloned());
        self.attributes.extend(other.attributes.iter().cloned());
        self.methods.extend(other.methods.iter().cloned());
        self.levels.extend(other.levels.iter().cloned());
        self.now |= other.now;
        self.approvals |= other.approvals;
    }

    /// Finds the tags that an expression reads.
    pub fn scan(&mut self, expression: &Value) {
        match expression {
            Value::Object(fields) => {
                for (key, field) in fields {
                    if matches!(key.as_str(), "getTag" | "hasTag")
                        && let Some(name) = field["right"]["Value"].as_str()
                    {
                        let is_clock = context_path(&field["left"]).is_some_and(|path| path == ["clock", "local"]);
                        let tags = if is_clock { &mut self.zones } else { &mut self.attributes };
                        tags.insert(name.to_owned());
                    }
                    self.scan(field);
                }
            }
            Value::Array(items) => items.iter().for_each(|item| self.scan(item)),
            _ => {}
        }
    }
}

/// Finds a tag whose value would never be known: one that is not named by a literal, or a time zone that does not exist.
pub(super) fn unknown_tag(expression: &Value) -> Option<String> {
    match expression {
        Value::Object(fields) => fields.iter().find_map(|(key, field)| {
            if matches!(key.as_str(), "getTag" | "hasTag") {
                let Some(name) = field["right"]["Value"].as_str() else {
                    return Some("`hasTag` and `getTag` need a name in quotes".to_owned());
                };
                let is_clock = context_path(&field["left"]).is_some_and(|path| path == ["clock", "local"]);
                if is_clock && !is_zone(name) {
                    return Some(format!("`{name}` is not a time zone: use a name such as `Europe/Berlin`"));
                }
            }
            unknown_tag(field)
        }),
        Value::Array(items) => items.iter().find_map(unknown_tag),
        _ => None,
    }
}

/// Names of the posture profiles that an expression asks for.
pub(crate) fn profiles_in(expression: &Value, names: &mut BTreeSet<String>) {
    asked_of("posture", expression, names);
}

/// The texts that an expression looks for in a set of the context.
pub(super) fn asked_of(set: &str, expression: &Value, names: &mut BTreeSet<String>) {
    match expression {
        Value::Object(fields) => {
            for (key, field) in fields {
                let is_set = |side: &str| {
                    matches!(key.as_str(), "contains" | "containsAll" | "containsAny")
                        && context_path(&field[side]).is_some_and(|path| path == [set])
                };
                match (is_set("left"), is_set("right")) {
                    (true, _) => texts_in(&field["right"], names),
                    (_, true) if set != "posture" => texts_in(&field["left"], names),
                    _ => asked_of(set, field, names),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| asked_of(set, item, names)),
        _ => {}
    }
}

/// Returns true if a stored policy reads the methods or levels of a login.
pub(crate) fn reads_login_strength(template: &str) -> bool {
    ["\"attr\":\"auth_methods\"", "\"attr\":\"auth_levels\""].iter().any(|attribute| template.contains(attribute))
}

fn texts_in(value: &Value, texts: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => fields.values().for_each(|field| texts_in(field, texts)),
        Value::Array(items) => items.iter().for_each(|item| texts_in(item, texts)),
        Value::String(text) => drop(texts.insert(text.clone())),
        _ => {}
    }
}

/// `context.a.b` as `[a, b]`; none if the expression is something else.
pub(crate) fn context_path(expression: &Value) -> Option<Vec<&str>> {
    if expression.get("Var").is_some_and(|var| var == "context") {
        return Some(Vec::new());
    }
    let access = expression.get(".")?;
    let mut path = context_path(&access["left"])?;
    path.push(access["attr"].as_str()?);
    Some(path)
}
