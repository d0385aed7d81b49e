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

use cedar_policy::pst::{BinaryOp, EntityUID, Expr, NonEmpty, Var};

use super::entity::EntityKind;
use super::expression::{Expression as _, attribute, binary, boolean, choice, entity, not, set, text};
use super::fact::{PATHS, attribute_path};
use super::tree::{Clause, Constraint, Tree};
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

/// Rewrites a policy. `forbids` is true if it takes access away where it applies.
pub(super) fn rewrite(policy: &Tree, forbids: bool, namesakes: &Namesakes) -> Tree {
    let mut policy = policy.clone();
    if forbids {
        // A scope cannot be widened, but a condition can.
        let moved =
            [take_scope(&mut policy.principal, Var::Principal), take_scope(&mut policy.resource, Var::Resource)];
        policy.clauses.splice(..0, moved.into_iter().flatten().map(|body| Clause { is_exception: false, body }));
    }
    for clause in &mut policy.clauses {
        clause.body = condition(&clause.body, forbids != clause.is_exception, namesakes);
    }
    policy
}

/// The facts that an expression reads, of those that can be unknown.
pub(super) fn facts_in(expression: &Expr) -> BTreeSet<String> {
    let known = |path: &[&str], with_parts: bool| {
        let is_read = |known: &&str| {
            let known: Vec<&str> = known.split('.').collect();
            path.starts_with(&known) || (with_parts && known.starts_with(path))
        };
        PATHS.into_iter().filter(is_read).map(str::to_owned).collect()
    };
    if let Some(path) = expression.context_path() {
        return known(&path, true);
    }
    if let Some(path) = expression.tested_path() {
        return known(&path, false);
    }
    let tag = expression.as_tag().filter(|(owner, _)| owner.context_path().is_none());
    let own = tag.and_then(|(_, name)| name.as_text()).map(attribute_path);
    expression.operands().into_iter().flat_map(facts_in).chain(own).collect()
}

/// The simple conditions of a policy that can grant access if they are met.
pub(super) fn granting(policy: &Tree) -> Vec<&Expr> {
    let mut open =
        Vec::from_iter(policy.clauses.iter().map(|clause| (&clause.body, policy.forbids() != clause.is_exception)));
    let mut found = Vec::new();
    while let Some((expression, takes_away)) = open.pop() {
        open.extend(expression.as_negation().map(|negated| (negated, !takes_away)));
        match expression {
            Expr::BinaryOp { op: BinaryOp::And | BinaryOp::Or, left, right } => {
                open.extend([(&**left, takes_away), (&**right, takes_away)]);
            }
            Expr::BinaryOp { op: BinaryOp::Eq | BinaryOp::NotEq, .. } | Expr::IfThenElse { .. } => {
                found.push(expression)
            }
            _ if takes_away || expression.as_negation().is_some() => {}
            _ => found.push(expression),
        }
    }
    found
}

/// The form in which values are compared where they take access away.
pub(super) fn folded(value: &str) -> String {
    value.trim().to_lowercase()
}

/// Removes `in` from a scope, and returns it as a condition.
fn take_scope(constraint: &mut Constraint, variable: Var) -> Option<Expr> {
    let is_exact = constraint.is_exact;
    let parent = constraint.entity.take_if(|uid| !is_exact || is_holder(uid))?;
    constraint.is_exact = false;
    Some(binary(BinaryOp::In, Expr::Var(variable), entity(parent)))
}

fn condition(expression: &Expr, takes_away: bool, namesakes: &Namesakes) -> Expr {
    use BinaryOp::{And, Eq, NotEq, Or};
    let inner = |operand: &Expr| condition(operand, takes_away, namesakes);
    let negated = |operand: &Expr| not(condition(operand, !takes_away, namesakes));
    if let Some(operand) = expression.as_negation() {
        return negated(operand);
    }
    if let Expr::IfThenElse { cond, then_expr, else_expr } = expression {
        if !is_shallow(cond) {
            return guarded(cond, choice(Expr::clone(cond), inner(then_expr), inner(else_expr)), takes_away);
        }
        let then = binary(And, Expr::clone(cond), Expr::clone(then_expr));
        return inner(&binary(Or, then, binary(And, not(Expr::clone(cond)), Expr::clone(else_expr))));
    }
    match expression.as_binary() {
        Some((op @ (And | Or), left, right)) => binary(op, inner(left), inner(right)),
        Some((NotEq, left, right)) => negated(&binary(Eq, left.clone(), right.clone())),
        Some((Eq, operand, literal) | (Eq, literal, operand)) if literal.as_boolean().is_some() => {
            if literal.as_boolean() == Some(true) { inner(operand) } else { negated(operand) }
        }
        Some((Eq, left, right))
            if (is_condition(left) || is_condition(right)) && is_shallow(left) && is_shallow(right) =>
        {
            inner(&choice(left.clone(), right.clone(), not(right.clone())))
        }
        Some((op, passed, asked)) if expression.as_containment().is_some() && passed.is_context(&["posture"]) => {
            let profiles = if takes_away { of_context(POSSIBLE_POSTURE) } else { passed.clone() };
            guarded(asked, binary(op, profiles, asked.clone()), takes_away)
        }
        _ if takes_away => {
            let widened = widened(expression).unwrap_or_else(|| expression.clone());
            guarded(expression, or_phone(or_heirs(widened, namesakes)), takes_away)
        }
        _ => guarded(expression, expression.clone(), takes_away),
    }
}

/// A condition that is also met by the namesakes and heirs of the users, groups and workloads in it.
fn or_heirs(expression: Expr, namesakes: &Namesakes) -> Expr {
    let named = expression.nodes().filter_map(Expr::as_entity);
    let holders = Vec::from_iter(named.filter(|uid| is_holder(uid) && uid.eid != WIDER).cloned());
    if holders.is_empty() {
        return expression;
    }
    let mut others = Vec::new();
    for holder in &holders {
        let ids = namesakes.get(holder.eid.as_str()).into_iter().flatten();
        others.extend(ids.map(|id| entity(EntityUID { ty: holder.ty.clone(), eid: id.to_string().into() })));
    }
    let all = set(holders.into_iter().map(entity).chain(others.iter().cloned()));
    let mut inherits = binary(BinaryOp::In, entity(EntityKind::User.entity(WIDER)), all);
    if !others.is_empty() {
        inherits = binary(BinaryOp::Or, inherits, binary(BinaryOp::In, Expr::Var(Var::Principal), set(others)));
    }
    binary(BinaryOp::Or, expression, inherits)
}

fn is_holder(uid: &EntityUID) -> bool {
    EntityKind::of(&uid.ty).is_some_and(EntityKind::is_holder)
}

/// A condition that a phone also meets if a client or a browser would. Like a client it reaches any port, and like a browser it
/// proves nothing about its device.
fn or_phone(expression: Expr) -> Expr {
    const FIELD: &str = "client_type";
    let is_client_type = |node: &Expr| node.is_context(&["observed", FIELD]);
    if !expression.nodes().any(is_client_type) {
        return expression;
    }
    let [client, browser] = ["client", "browser"]
        .map(|client_type| expression.replaced(&mut |node| is_client_type(node).then(|| text(client_type))));
    let is_phone = binary(
        BinaryOp::And,
        Expr::HasAttr { expr: of_context("observed").into(), attrs: NonEmpty::new(FIELD.into()) },
        binary(BinaryOp::Eq, attribute(of_context("observed"), FIELD), text(phone::CLIENT_TYPE)),
    );
    let any = binary(BinaryOp::Contains, set([expression.clone(), client, browser]), boolean(true));
    choice(is_phone, any, expression)
}

fn is_condition(expression: &Expr) -> bool {
    use BinaryOp::{And, Eq, In, NotEq, Or};
    matches!(expression, Expr::BinaryOp { op: And | Or | Eq | NotEq | In, .. } | Expr::Is { .. })
        || expression.as_negation().is_some()
        || expression.as_containment().is_some()
}

/// Returns true if an expression can be written twice without making the policy too large.
fn is_shallow(expression: &Expr) -> bool {
    fn depth(expression: &Expr) -> usize {
        let inner = || expression.operands().into_iter().map(depth).max().unwrap_or(0);
        match expression {
            // Elements are not rewritten.
            Expr::Set(_) => 0,
            Expr::IfThenElse { .. } | Expr::BinaryOp { op: BinaryOp::Eq | BinaryOp::NotEq, .. } => 1 + inner(),
            _ => inner(),
        }
    }
    depth(expression) <= NESTED_MAX
}

/// `expression`, unless `reading` reads an unknown fact.
fn guarded(reading: &Expr, expression: Expr, takes_away: bool) -> Expr {
    let facts = facts_in(reading);
    if facts.is_empty() {
        return expression;
    }
    let is_unknown = binary(BinaryOp::ContainsAny, of_context(UNKNOWN), set(facts.iter().map(|fact| text(fact))));
    choice(is_unknown, boolean(takes_away), expression)
}

/// A condition that is met whenever this one is, and in doubtful cases too; none if there are no such cases.
fn widened(expression: &Expr) -> Option<Expr> {
    use BinaryOp::{And, Contains, ContainsAll, ContainsAny, Eq, GetTag, In, Or};
    // `or_heirs` widens the principal.
    let within = |member: &Expr, parents: &Expr| {
        let Expr::Var(Var::Resource) = member else { return None };
        Some(binary(Or, binary(In, member.clone(), parents.clone()), binary(In, wider(member)?, parents.clone())))
    };
    if let Expr::Is { expr, entity_type, in_expr: Some(parents) } = expression {
        let is = Expr::Is { expr: expr.clone(), entity_type: entity_type.clone(), in_expr: None };
        return Some(binary(And, is, within(expr, parents)?));
    }
    let is_attribute = |operand: &Expr| matches!(operand, Expr::BinaryOp { op: GetTag, .. });
    match expression.as_binary()? {
        (In, member, parents) => within(member, parents),
        (op @ (Contains | ContainsAll | ContainsAny | Eq), left, right)
            if is_attribute(left) || is_attribute(right) =>
        {
            Some(binary(op, fold(left)?, fold(right)?))
        }
        _ => None,
    }
}

/// The entity that stands for `principal` or `resource` where access is taken away.
fn wider(variable: &Expr) -> Option<Expr> {
    match variable {
        Expr::Var(Var::Principal) => Some(entity(EntityKind::User.entity(WIDER))),
        Expr::Var(Var::Resource) => Some(entity(EntityKind::Endpoint.entity(WIDER))),
        _ => None,
    }
}

/// An attribute of the principal, a text or a set of texts, in folded form; none for anything else.
fn fold(operand: &Expr) -> Option<Expr> {
    match operand {
        Expr::BinaryOp { op: BinaryOp::GetTag, left, right } => {
            Some(binary(BinaryOp::GetTag, wider(left)?, Expr::clone(right)))
        }
        Expr::Set(items) => Some(set(items.iter().map(|item| fold(item)).collect::<Option<Vec<_>>>()?)),
        _ => Some(text(&folded(operand.as_text()?))),
    }
}

fn of_context(name: &str) -> Expr {
    attribute(Expr::Var(Var::Context), name)
}
