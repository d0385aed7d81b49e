//! Whether the references of a stored policy grant access or take it away.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use cedar_policy::pst::{BinaryOp, Expr};

use super::expression::{Expression as _, entity};
use super::template::{self, Head, mentions, reference_number};
use super::tree::Tree;
use crate::register::Usage;

/// The effects of one policy's references. Parses the policy once, on first use.
pub(crate) struct Effects<'a> {
    template: &'a str,
    /// None if the template is not valid.
    references: OnceCell<Option<ByEffect>>,
}

/// Numbers of references.
struct ByEffect {
    may_grant: BTreeSet<usize>,
    may_restrict: BTreeSet<usize>,
}

impl<'a> Effects<'a> {
    pub fn of(template: &'a str) -> Self {
        Self { template, references: OnceCell::new() }
    }

    /// For a caller that has parsed the template already.
    pub fn of_tree(policy: &Tree) -> Self {
        Self { template: "", references: OnceCell::from(Some(ByEffect::of(policy))) }
    }

    /// Returns true if reference `$number` can only take access away from what it names, never grant it.
    pub fn excludes(&self, number: usize) -> bool {
        self.references().is_some_and(|references| !references.may_grant.contains(&number))
    }

    /// Returns true if reference `$number` can only grant access to what it names, never take it away.
    pub fn admits(&self, number: usize) -> bool {
        self.references().is_some_and(|references| !references.may_restrict.contains(&number))
    }

    /// What the user, group or workload in reference `$number` gains or loses.
    pub fn usage(&self, number: usize) -> Usage {
        match (self.admits(number), self.excludes(number)) {
            (true, _) => Usage::Grants,
            (false, true) => Usage::Restricts,
            (false, false) => Usage::Both,
        }
    }

    fn references(&self) -> Option<&ByEffect> {
        // Most policies have references only in their scope, which is far quicker to read.
        let read = || match mentions(self.template, &["__entity"]) {
            true => Tree::parse(self.template).ok().as_ref().map(ByEffect::of),
            false => Head::of(self.template).map(ByEffect::of_scope),
        };
        self.references.get_or_init(read).as_ref()
    }
}

impl ByEffect {
    fn of(policy: &Tree) -> Self {
        let [may_grant, may_restrict] = [policy.forbids(), !policy.forbids()].map(|forbids| {
            let mut numbers = BTreeSet::new();
            each_admitted(policy, forbids, &mut |part| {
                numbers.extend(part.as_entity().and_then(|uid| reference_number(&uid.eid)));
            });
            numbers
        });
        Self { may_grant, may_restrict }
    }

    fn of_scope(Head { effect, principal, resource, .. }: Head) -> Self {
        let numbers =
            [principal, resource].into_iter().filter_map(|scope| reference_number(&scope.named()?.id)).collect();
        match effect {
            template::Effect::Permit => Self { may_grant: numbers, may_restrict: BTreeSet::new() },
            template::Effect::Forbid => Self { may_grant: BTreeSet::new(), may_restrict: numbers },
        }
    }
}

/// Visits each part of a policy that may take access away from what matches it.
pub(crate) fn each_restricting(policy: &Tree, visit: &mut impl FnMut(&Expr)) {
    each_admitted(policy, !policy.forbids(), visit);
}

/// Visits each part that may give access to what matches it, supposing that the policy `forbids`.
fn each_admitted(policy: &Tree, forbids: bool, visit: &mut impl FnMut(&Expr)) {
    for uid in policy.principal.entity.iter().chain(&policy.resource.entity) {
        scan(&entity(uid.clone()), Some(forbids), visit);
    }
    for clause in &policy.clauses {
        scan(&clause.body, Some(forbids != clause.is_exception), visit);
    }
}

/// `excludes` is true if an entity at this position loses access, false if it gains access, and none if it may do
/// either.
fn scan(expression: &Expr, excludes: Option<bool>, visit: &mut impl FnMut(&Expr)) {
    if excludes != Some(true) {
        visit(expression);
    }
    let is_choice = matches!(expression, Expr::IfThenElse { .. });
    let within = match expression.as_binary() {
        // Between two entities, `!=` negates `==`; a comparison of conditions may go either way.
        Some((BinaryOp::Eq | BinaryOp::NotEq, left, right)) if !is_plain(left) || !is_plain(right) => None,
        Some((BinaryOp::NotEq, ..)) => excludes.map(|excludes| !excludes),
        _ if expression.as_negation().is_some() => excludes.map(|excludes| !excludes),
        _ => excludes,
    };
    for (at, operand) in expression.operands().into_iter().enumerate() {
        scan(operand, if is_choice && at == 0 { None } else { within }, visit);
    }
}

/// Returns true for a value, a variable or an attribute, and false for a condition.
fn is_plain(operand: &Expr) -> bool {
    matches!(operand, Expr::Literal(_) | Expr::Var(_) | Expr::GetAttr { .. })
}
