//! Rewrites a policy so that every doubt counts against the caller.
//!
//! Each condition of a policy either grants access if it is met (`when` of a permit, `unless` of a forbid) or takes it
//! away; `!` swaps the two. A condition that reads an unknown fact fails where it grants access, and is met where it
//! takes access away. There, it also reaches further:
//!
//! - attributes match in any case;
//! - a segment covers everything within its hosts and networks, even what a narrower one serves;
//! - a user, group or workload covers its namesakes and heirs;
//! - the client types `client` and `browser` cover phones.
//!
//! **Invariant:** if the rewritten policies allow a request, the written ones allow it, whatever the unknown facts are.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::fact::{PATHS, attribute_path};
use super::template::context_path;
use crate::rows::HolderKind;
use crate::{Id, phone};

/// The attribute of the context that has the names of the unknown facts.
pub(super) const UNKNOWN: &str = "unknown";
/// The attribute of the context that has the profiles which the device satisfies or may satisfy.
pub(super) const POSSIBLE_POSTURE: &str = "possible_posture";
/// ID of the `User` and the `Endpoint` that stand for the principal and the resource where access is taken away.
pub(super) const WIDER: &str = "wider";
/// Each `if` or comparison of conditions within another doubles the size of the rewritten policy.
const NESTED_MAX: usize = 6;

/// The namesakes of the users, groups and workloads in a policy, by their entity IDs.
pub(super) type Namesakes = BTreeMap<String, Vec<Id>>;

/// Rewrites a policy in Cedar's JSON form. `forbids` is true if it takes access away where it applies.
pub(super) fn rewrite(policy: &Value, forbids: bool, namesakes: &Namesakes) -> Value {
    let mut policy = policy.clone();
    let mut clauses = Vec::new();
    if forbids {
        // A scope cannot be widened, but a condition can.
        let moved = ["principal", "resource"].into_iter().filter_map(|variable| take_scope(&mut policy, variable));
        clauses.extend(moved.map(|body| json!({ "kind": "when", "body": body })));
    }
    clauses.extend(policy["conditions"].as_array().into_iter().flatten().cloned());
    for clause in &mut clauses {
        clause["body"] = condition(&clause["body"], forbids != (clause["kind"] == "unless"), namesakes);
    }
    policy["conditions"] = clauses.into();
    policy
}

/// The facts that an expression reads, of those that can be unknown.
pub(super) fn facts_in(expression: &Value) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    scan(expression, &mut facts);
    facts
}

/// The simple conditions of a policy that can grant access if they are met.
pub(crate) fn granting(clauses: &Value, forbids: bool) -> Vec<&Value> {
    let clauses = clauses.as_array().into_iter().flatten();
    let mut open: Vec<_> = clauses.map(|clause| (&clause["body"], forbids != (clause["kind"] == "unless"))).collect();
    let mut found = Vec::new();
    while let Some((expression, takes_away)) = open.pop() {
        match expression.as_object().and_then(|fields| fields.iter().next()).map(|(name, it)| (name.as_str(), it)) {
            Some(("&&" | "||", both)) => open.extend([(&both["left"], takes_away), (&both["right"], takes_away)]),
            Some(("!", operand)) => open.push((&operand["arg"], !takes_away)),
            Some(("==" | "!=" | "if-then-else", _)) => found.push(expression),
            _ => found.extend((!takes_away).then_some(expression)),
        }
    }
    found
}

/// The form in which values are compared where they take access away.
pub(super) fn folded(value: &str) -> String {
    value.trim().to_lowercase()
}

/// Removes `in` from a scope, and returns it as a condition.
fn take_scope(policy: &mut Value, variable: &str) -> Option<Value> {
    let scope = &mut policy[variable];
    let entity = match scope["op"].as_str()? {
        op if op == "in" || (op == "==" && is_holder(&scope["entity"])) => {
            std::mem::replace(scope, json!({ "op": "All" }))["entity"].take()
        }
        "is" => scope.as_object_mut()?.remove("in")?["entity"].take(),
        _ => return None,
    };
    Some(json!({ "in": { "left": { "Var": variable }, "right": { "Value": { "__entity": entity } } } }))
}

fn condition(expression: &Value, takes_away: bool, namesakes: &Namesakes) -> Value {
    let Some((operator, operands)) = expression.as_object().and_then(|fields| fields.iter().next()) else {
        return expression.clone();
    };
    let inner = |name: &str| condition(&operands[name], takes_away, namesakes);
    match operator.as_str() {
        "&&" | "||" => json!({ operator: { "left": inner("left"), "right": inner("right") } }),
        "!" => json!({ "!": { "arg": condition(&operands["arg"], !takes_away, namesakes) } }),
        "!=" => json!({ "!": { "arg": condition(&json!({ "==": operands }), !takes_away, namesakes) } }),
        "==" if operands["right"]["Value"].is_boolean() => {
            compared(&operands["left"], &operands["right"], takes_away, namesakes)
        }
        "==" if operands["left"]["Value"].is_boolean() => {
            compared(&operands["right"], &operands["left"], takes_away, namesakes)
        }
        "==" if [&operands["left"], &operands["right"]].into_iter().any(is_condition) && is_shallow(operands) => {
            let otherwise = json!({ "!": { "arg": operands["right"] } });
            let choice = json!({ "if": operands["left"], "then": operands["right"], "else": otherwise });
            condition(&json!({ "if-then-else": choice }), takes_away, namesakes)
        }
        "if-then-else" if is_shallow(&operands["if"]) => {
            let both = |left: &Value, right: &str| json!({ "&&": { "left": left, "right": operands[right] } });
            let otherwise = json!({ "!": { "arg": operands["if"] } });
            condition(
                &json!({ "||": { "left": both(&operands["if"], "then"), "right": both(&otherwise, "else") } }),
                takes_away,
                namesakes,
            )
        }
        "if-then-else" => {
            let choice = json!({ operator: { "if": operands["if"], "then": inner("then"), "else": inner("else") } });
            guarded(&operands["if"], choice, takes_away)
        }
        "contains" | "containsAll" | "containsAny" if context_path(&operands["left"]) == Some(vec!["posture"]) => {
            let profiles = if takes_away { of_context(POSSIBLE_POSTURE) } else { operands["left"].clone() };
            let asked = json!({ operator: { "left": profiles, "right": operands["right"] } });
            guarded(&operands["right"], asked, takes_away)
        }
        _ => {
            let widened = takes_away.then(|| widened(operator, operands)).flatten();
            let widened = widened.unwrap_or_else(|| expression.clone());
            guarded(expression, if takes_away { or_phone(or_heirs(widened, namesakes)) } else { widened }, takes_away)
        }
    }
}

/// A condition that is also met by the namesakes and heirs of the users, groups and workloads in it.
fn or_heirs(expression: Value, namesakes: &Namesakes) -> Value {
    fn collect<'a>(value: &'a Value, holders: &mut Vec<&'a Value>) {
        match value {
            Value::Object(fields) => match fields.get("__entity") {
                Some(entity) => holders.extend((is_holder(entity) && entity["id"] != WIDER).then_some(entity)),
                None => fields.values().for_each(|field| collect(field, holders)),
            },
            Value::Array(items) => items.iter().for_each(|item| collect(item, holders)),
            _ => {}
        }
    }
    let mut holders = Vec::new();
    collect(&expression, &mut holders);
    if holders.is_empty() {
        return expression;
    }
    let literal = |kind: &Value, id: Value| json!({ "Value": { "__entity": { "type": kind, "id": id } } });
    let mut others = Vec::new();
    for holder in &holders {
        let ids = holder["id"].as_str().and_then(|id| namesakes.get(id)).into_iter().flatten();
        others.extend(ids.map(|id| literal(&holder["type"], id.to_string().into())));
    }
    let all = holders.iter().map(|holder| literal(&holder["type"], holder["id"].clone())).chain(others.iter().cloned());
    let principal = json!({ "Var": "principal" });
    let mut inherits = json!({ "in": { "left": wider(&principal), "right": { "Set": Vec::from_iter(all) } } });
    if !others.is_empty() {
        inherits =
            json!({ "||": { "left": inherits, "right": { "in": { "left": principal, "right": { "Set": others } } } } });
    }
    json!({ "||": { "left": expression, "right": inherits } })
}

fn is_holder(entity: &Value) -> bool {
    entity["type"].as_str().and_then(HolderKind::of).is_some()
}

/// A condition that a phone also meets if a client or a browser would. Like a client it reaches any port, and like a browser it
/// proves nothing about its device.
fn or_phone(expression: Value) -> Value {
    fn substitute(value: &mut Value, client_type: &str) {
        match value {
            _ if context_path(value) == Some(vec!["observed", "client_type"]) => {
                *value = json!({ "Value": client_type })
            }
            Value::Object(fields) => fields.values_mut().for_each(|field| substitute(field, client_type)),
            Value::Array(items) => items.iter_mut().for_each(|item| substitute(item, client_type)),
            _ => {}
        }
    }
    let [client, browser] = ["client", "browser"].map(|client_type| {
        let mut variant = expression.clone();
        substitute(&mut variant, client_type);
        variant
    });
    if client == expression {
        return expression;
    }
    let field = json!({ "left": of_context("observed"), "attr": "client_type" });
    let is_phone = json!({ "&&": {
        "left": { "has": field },
        "right": { "==": { "left": { ".": field }, "right": { "Value": phone::CLIENT_TYPE } } },
    } });
    let any = json!({ "contains": { "left": { "Set": [expression, client, browser] }, "right": { "Value": true } } });
    json!({ "if-then-else": { "if": is_phone, "then": any, "else": expression } })
}

fn is_condition(expression: &Value) -> bool {
    ["&&", "||", "!", "==", "!=", "in", "is", "contains", "containsAll", "containsAny"]
        .iter()
        .any(|operator| expression.get(operator).is_some())
}

/// Returns true if an expression can be written twice without making the policy too large.
fn is_shallow(expression: &Value) -> bool {
    fn depth(value: &Value) -> usize {
        let Some(fields) = value.as_object() else { return 0 };
        let doubles = |operator: &str| usize::from(["if-then-else", "==", "!="].contains(&operator));
        fields.iter().map(|(operator, operands)| doubles(operator) + depth(operands)).max().unwrap_or(0)
    }
    depth(expression) <= NESTED_MAX
}

/// A condition that is compared with `true` or `false`.
fn compared(expression: &Value, literal: &Value, takes_away: bool, namesakes: &Namesakes) -> Value {
    if literal["Value"] == true {
        condition(expression, takes_away, namesakes)
    } else {
        json!({ "!": { "arg": condition(expression, !takes_away, namesakes) } })
    }
}

/// `expression`, unless `reading` reads an unknown fact.
fn guarded(reading: &Value, expression: Value, takes_away: bool) -> Value {
    let facts: Vec<Value> = facts_in(reading).into_iter().map(|fact| json!({ "Value": fact })).collect();
    if facts.is_empty() {
        return expression;
    }
    let is_unknown = json!({ "containsAny": { "left": of_context(UNKNOWN), "right": { "Set": facts } } });
    json!({ "if-then-else": { "if": is_unknown, "then": { "Value": takes_away }, "else": expression } })
}

/// A condition that is met whenever this one is, and in doubtful cases too; none if there are no such cases.
fn widened(operator: &str, operands: &Value) -> Option<Value> {
    let (left, right) = (&operands["left"], &operands["right"]);
    let within = |parents: &Value| {
        // `or_heirs` widens the principal.
        let wider = wider(left).filter(|_| left["Var"] == "resource")?;
        Some(json!({ "||": {
            "left": { "in": { "left": left, "right": parents } },
            "right": { "in": { "left": wider, "right": parents } },
        } }))
    };
    match operator {
        "in" => within(right),
        "is" => {
            let is = json!({ "is": { "left": left, "entity_type": operands["entity_type"] } });
            Some(json!({ "&&": { "left": is, "right": within(operands.get("in")?)? } }))
        }
        "contains" | "containsAll" | "containsAny" | "=="
            if [left, right].iter().any(|it| it["getTag"].is_object()) =>
        {
            Some(json!({ operator: { "left": fold(left)?, "right": fold(right)? } }))
        }
        _ => None,
    }
}

/// The entity that stands for `principal` or `resource` where access is taken away.
fn wider(variable: &Value) -> Option<Value> {
    let kind = match variable["Var"].as_str()? {
        "principal" => "User",
        "resource" => "Endpoint",
        _ => return None,
    };
    Some(json!({ "Value": { "__entity": { "type": kind, "id": WIDER } } }))
}

/// An attribute of the principal, a text or a set of texts, in folded form; none for anything else.
fn fold(operand: &Value) -> Option<Value> {
    if let Some(tag) = operand.get("getTag") {
        return Some(json!({ "getTag": { "left": wider(&tag["left"])?, "right": tag["right"] } }));
    }
    match operand["Set"].as_array() {
        Some(items) => Some(json!({ "Set": items.iter().map(fold).collect::<Option<Vec<_>>>()? })),
        None => Some(json!({ "Value": folded(operand["Value"].as_str()?) })),
    }
}

fn of_context(attribute: &str) -> Value {
    json!({ ".": { "left": { "Var": "context" }, "attr": attribute } })
}

fn scan(value: &Value, facts: &mut BTreeSet<String>) {
    let mut add = |path: &[&str], with_parts: bool| {
        let is_read = |known: &&str| {
            let known: Vec<&str> = known.split('.').collect();
            path.starts_with(&known) || (with_parts && known.starts_with(path))
        };
        facts.extend(PATHS.into_iter().filter(is_read).map(str::to_owned));
    };
    if let Some(path) = context_path(value) {
        return add(&path, true);
    }
    if let Some(mut path) = value.get("has").and_then(|has| context_path(&has["left"])) {
        let attribute = &value["has"]["attr"];
        let several = attribute.as_array().into_iter().flatten().filter_map(Value::as_str);
        path.extend(attribute.as_str().into_iter().chain(several));
        return add(&path, false);
    }
    let tag = value.get("getTag").or_else(|| value.get("hasTag")).filter(|tag| context_path(&tag["left"]).is_none());
    facts.extend(tag.and_then(|tag| tag["right"]["Value"].as_str()).map(attribute_path));
    match value {
        Value::Object(fields) => fields.values().for_each(|field| scan(field, facts)),
        Value::Array(items) => items.iter().for_each(|item| scan(item, facts)),
        _ => {}
    }
}
