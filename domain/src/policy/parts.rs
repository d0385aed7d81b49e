//! Splits a policy into the parts that must all hold.

use std::fmt;

use cedar_policy::pst::{ActionConstraint, Expr};

use super::expression::Expression as _;
use super::tree::{Clause, Tree, entity_text};

/// A part of a policy: where it comes from, and a permit that consists only of it.
pub(super) struct Part {
    pub of: PartOf,
    pub alone: Tree,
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
pub(super) fn parts(policy: &Tree) -> Vec<Part> {
    let mut parts = vec![
        Part { of: PartOf::Principal, alone: Tree { principal: policy.principal.clone(), ..Tree::permit() } },
        Part { of: PartOf::Action, alone: Tree { action: policy.action.clone(), ..Tree::permit() } },
        Part { of: PartOf::Resource, alone: Tree { resource: policy.resource.clone(), ..Tree::permit() } },
    ];
    for &Clause { is_exception, ref body } in &policy.clauses {
        let (of, bodies) = if is_exception { (PartOf::Unless, vec![body]) } else { (PartOf::When, body.conjuncts()) };
        for body in bodies {
            let clauses = vec![Clause { is_exception, body: body.clone() }];
            parts.push(Part { of, alone: Tree { clauses, ..Tree::permit() } });
        }
    }
    parts
}

impl Part {
    /// None for a part of the scope.
    pub fn condition(&self) -> Option<&Expr> {
        self.alone.clauses.first().map(|clause| &clause.body)
    }

    /// As Cedar text: its scope constraint, or the text inside the braces of its clause.
    pub fn text(&self) -> String {
        match (self.condition(), self.of, &self.alone.action) {
            (Some(condition), ..) => condition.to_string(),
            (_, PartOf::Principal, _) => self.alone.principal.text("principal"),
            (_, PartOf::Resource, _) => self.alone.resource.text("resource"),
            (.., ActionConstraint::Any) => "action".to_owned(),
            (.., ActionConstraint::Eq(action)) => format!("action == {}", entity_text(action)),
            (.., ActionConstraint::In(actions)) => {
                format!("action in [{}]", Vec::from_iter(actions.iter().map(entity_text)).join(", "))
            }
        }
    }
}

impl fmt::Display for PartOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Principal => "principal",
            Self::Action => "action",
            Self::Resource => "resource",
            Self::When => "when",
            Self::Unless => "unless",
        })
    }
}
