//! Finds out how a policy uses the attribute `groups`.
//!
//! **Invariant:** a use that is not understood may concern any group, in either direction.

use cedar_policy::pst::{BinaryOp, Expr};

use super::cautious::folded;
use super::claims::{GROUPS, is_groups};
use super::expression::Expression as _;
use super::template::mentions;
use super::tree::Tree;

/// What being in a group does to a policy's verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Polarity {
    Grants,
    Denies,
    Either,
}

/// One comparison with the attribute `groups`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GroupTest {
    pub polarity: Polarity,
    /// The name or ID that it looks for, folded; none if any may matter.
    pub value: Option<String>,
}

/// The comparisons with `groups` in a stored policy.
pub(crate) fn group_tests(template: &str) -> Vec<GroupTest> {
    let mut tests = Vec::new();
    // The name of an attribute is always written out.
    let may_read_groups = mentions(template, &["getTag"]) && mentions(&template.to_ascii_lowercase(), &[GROUPS]);
    match may_read_groups.then(|| Tree::parse(template)) {
        None => {}
        Some(Err(_)) => tests.push(GroupTest { polarity: Polarity::Either, value: None }),
        Some(Ok(tree)) => {
            for clause in &tree.clauses {
                let denies = tree.forbids() != clause.is_exception;
                collect(&clause.body, if denies { Polarity::Denies } else { Polarity::Grants }, &mut tests);
            }
        }
    }
    tests
}

impl Polarity {
    fn negated(self) -> Self {
        match self {
            Self::Grants => Self::Denies,
            Self::Denies => Self::Grants,
            Self::Either => Self::Either,
        }
    }
}

/// `polarity` is what it does if this expression is true.
fn collect(expression: &Expr, polarity: Polarity, tests: &mut Vec<GroupTest>) {
    use BinaryOp::{And, Contains, ContainsAll, ContainsAny, Eq, NotEq, Or};
    if reads_groups(expression) {
        return tests.push(GroupTest { polarity: Polarity::Either, value: None });
    }
    if let Some(negated) = expression.as_negation() {
        return collect(negated, polarity.negated(), tests);
    }
    if let Expr::IfThenElse { cond, then_expr, else_expr } = expression {
        collect(cond, Polarity::Either, tests);
        return [then_expr, else_expr].into_iter().for_each(|branch| collect(branch, polarity, tests));
    }
    match expression.as_binary() {
        Some((And | Or, left, right)) => [left, right].into_iter().for_each(|side| collect(side, polarity, tests)),
        Some((Eq, left, right)) => collect_equality(left, right, polarity, tests),
        Some((NotEq, left, right)) => collect_equality(left, right, polarity.negated(), tests),
        Some((Contains | ContainsAll | ContainsAny, left, right)) if reads_groups(left) => {
            collect_values(right, polarity, tests);
        }
        Some((ContainsAny, left, right)) if reads_groups(right) => collect_values(left, polarity, tests),
        // True while the user is in no group but these.
        Some((Contains | ContainsAll, left, right)) if reads_groups(right) => {
            collect_values(left, Polarity::Either, tests);
            tests.push(GroupTest { polarity: polarity.negated(), value: None });
        }
        _ => expression.operands().into_iter().for_each(|operand| collect(operand, Polarity::Either, tests)),
    }
}

fn collect_equality(left: &Expr, right: &Expr, polarity: Polarity, tests: &mut Vec<GroupTest>) {
    let sides = [(left, right), (right, left)];
    if let Some((value, other)) = sides.into_iter().find_map(|(one, other)| Some((one.as_boolean()?, other))) {
        collect(other, if value { polarity } else { polarity.negated() }, tests);
    } else if let Some((_, other)) = sides.into_iter().find(|(one, _)| reads_groups(one)) {
        // Any other group makes the sets differ, whichever side is listed.
        collect_values(other, polarity, tests);
        tests.push(GroupTest { polarity: polarity.negated(), value: None });
    } else {
        [left, right].into_iter().for_each(|side| collect(side, Polarity::Either, tests));
    }
}

/// The values of an operand that `groups` is compared with.
fn collect_values(operand: &Expr, polarity: Polarity, tests: &mut Vec<GroupTest>) {
    if let Some(items) = operand.as_set() {
        return items.iter().for_each(|item| collect_values(item, polarity, tests));
    }
    tests.push(GroupTest { polarity, value: operand.as_text().map(folded) });
    collect(operand, Polarity::Either, tests);
}

/// Returns true for the attribute `groups`, or one whose name is computed.
fn reads_groups(expression: &Expr) -> bool {
    matches!(expression.as_binary(), Some((BinaryOp::GetTag, _, name)) if name.as_text().is_none_or(is_groups))
}
