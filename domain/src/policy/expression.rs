//! Reads and builds expressions in Cedar's typed tree.

use std::sync::Arc;

use cedar_policy::pst::{BinaryOp, EntityUID, Expr, Literal, PatternElem, UnaryOp, Var};

/// Questions about an expression.
pub(crate) trait Expression {
    /// The expressions directly inside it.
    fn operands(&self) -> Vec<&Expr>;
    /// The expression, and all that are inside it.
    fn nodes(&self) -> impl Iterator<Item = &Expr>;
    /// A copy in which the outermost expressions that have a `replacement` are replaced.
    fn replaced(&self, replacement: &mut dyn FnMut(&Expr) -> Option<Expr>) -> Expr;
    /// The conditions that it joins with `&&`.
    fn conjuncts(&self) -> Vec<&Expr>;
    /// The operator and both operands.
    fn as_binary(&self) -> Option<(BinaryOp, &Expr, &Expr)>;
    /// The operand of `!`.
    fn as_negation(&self) -> Option<&Expr>;
    /// Both operands of `contains`, `containsAll` or `containsAny`.
    fn as_containment(&self) -> Option<(&Expr, &Expr)>;
    /// The owner and the name in `getTag` or `hasTag`.
    fn as_tag(&self) -> Option<(&Expr, &Expr)>;
    /// What `variable in ..` requires the variable to be in.
    fn as_membership(&self, variable: &Var) -> Option<&Expr>;
    fn as_boolean(&self) -> Option<bool>;
    fn as_integer(&self) -> Option<i64>;
    fn as_text(&self) -> Option<&str>;
    fn as_entity(&self) -> Option<&EntityUID>;
    fn as_set(&self) -> Option<&[Arc<Expr>]>;
    /// The attributes that it reads or tests for with `has`, of whatever owner.
    fn attribute_names(&self) -> Vec<&str>;
    /// `context.a.b` as `[a, b]`.
    fn context_path(&self) -> Option<Vec<&str>>;
    /// `context.a has b` as `[a, b]`.
    fn tested_path(&self) -> Option<Vec<&str>>;
    /// Returns true if it is this attribute of the context.
    fn is_context(&self, path: &[&str]) -> bool;
}

impl Expression for Expr {
    fn operands(&self) -> Vec<&Expr> {
        match self {
            Self::UnaryOp { expr, .. }
            | Self::GetAttr { expr, .. }
            | Self::HasAttr { expr, .. }
            | Self::Like { expr, .. } => vec![expr],
            Self::BinaryOp { left, right, .. } => vec![left, right],
            Self::Is { expr, in_expr, .. } => [expr].into_iter().chain(in_expr).map(Arc::as_ref).collect(),
            Self::IfThenElse { cond, then_expr, else_expr } => vec![cond, then_expr, else_expr],
            Self::Set(items) => items.iter().map(Arc::as_ref).collect(),
            Self::Record(fields) => fields.values().map(Arc::as_ref).collect(),
            Self::VariadicOp { left, rights, .. } => [left].into_iter().chain(rights).map(Arc::as_ref).collect(),
            // `is_understood` leaves only literals and variables.
            _ => Vec::new(),
        }
    }

    fn nodes(&self) -> impl Iterator<Item = &Expr> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            let node = pending.pop()?;
            pending.extend(node.operands().into_iter().rev());
            Some(node)
        })
    }

    fn replaced(&self, replacement: &mut dyn FnMut(&Expr) -> Option<Expr>) -> Expr {
        if let Some(new) = replacement(self) {
            return new;
        }
        let mut copy = self.clone();
        let operands = match &mut copy {
            Self::UnaryOp { expr, .. }
            | Self::GetAttr { expr, .. }
            | Self::HasAttr { expr, .. }
            | Self::Like { expr, .. } => vec![expr],
            Self::BinaryOp { left, right, .. } => vec![left, right],
            Self::Is { expr, in_expr, .. } => [expr].into_iter().chain(in_expr).collect(),
            Self::IfThenElse { cond, then_expr, else_expr } => vec![cond, then_expr, else_expr],
            Self::Set(items) => items.iter_mut().collect(),
            Self::Record(fields) => fields.values_mut().collect(),
            Self::VariadicOp { left, rights, .. } => [left].into_iter().chain(rights.iter_mut()).collect(),
            _ => Vec::new(),
        };
        for operand in operands {
            *operand = operand.replaced(replacement).into();
        }
        copy
    }

    fn conjuncts(&self) -> Vec<&Expr> {
        match self.as_binary() {
            Some((BinaryOp::And, left, right)) => [left.conjuncts(), right.conjuncts()].concat(),
            _ => vec![self],
        }
    }

    fn as_binary(&self) -> Option<(BinaryOp, &Expr, &Expr)> {
        let Self::BinaryOp { op, left, right } = self else { return None };
        Some((*op, left, right))
    }

    fn as_negation(&self) -> Option<&Expr> {
        let Self::UnaryOp { op: UnaryOp::Not, expr } = self else { return None };
        Some(expr)
    }

    fn as_containment(&self) -> Option<(&Expr, &Expr)> {
        match self.as_binary()? {
            (BinaryOp::Contains | BinaryOp::ContainsAll | BinaryOp::ContainsAny, left, right) => Some((left, right)),
            _ => None,
        }
    }

    fn as_tag(&self) -> Option<(&Expr, &Expr)> {
        let (BinaryOp::GetTag | BinaryOp::HasTag, owner, name) = self.as_binary()? else { return None };
        Some((owner, name))
    }

    fn as_membership(&self, variable: &Var) -> Option<&Expr> {
        match self.as_binary()? {
            (BinaryOp::In, Self::Var(member), parents) if member == variable => Some(parents),
            _ => None,
        }
    }

    fn as_boolean(&self) -> Option<bool> {
        let Self::Literal(Literal::Bool(value)) = self else { return None };
        Some(*value)
    }

    fn as_integer(&self) -> Option<i64> {
        let Self::Literal(Literal::Long(value)) = self else { return None };
        Some(*value)
    }

    fn as_text(&self) -> Option<&str> {
        let Self::Literal(Literal::String(text)) = self else { return None };
        Some(text)
    }

    fn as_entity(&self) -> Option<&EntityUID> {
        let Self::Literal(Literal::EntityUID(entity)) = self else { return None };
        Some(entity)
    }

    fn as_set(&self) -> Option<&[Arc<Expr>]> {
        let Self::Set(items) = self else { return None };
        Some(items)
    }

    fn attribute_names(&self) -> Vec<&str> {
        match self {
            Self::GetAttr { attr, .. } => vec![attr],
            Self::HasAttr { attrs, .. } => attrs.iter().map(|name| name.as_str()).collect(),
            _ => Vec::new(),
        }
    }

    fn context_path(&self) -> Option<Vec<&str>> {
        match self {
            Self::Var(Var::Context) => Some(Vec::new()),
            Self::GetAttr { expr, .. } => Some([expr.context_path()?, self.attribute_names()].concat()),
            _ => None,
        }
    }

    fn tested_path(&self) -> Option<Vec<&str>> {
        let Self::HasAttr { expr, .. } = self else { return None };
        Some([expr.context_path()?, self.attribute_names()].concat())
    }

    fn is_context(&self, path: &[&str]) -> bool {
        self.context_path().is_some_and(|own| own == path)
    }
}

/// Returns false for a kind of expression that the analysis would not look into, such as one from a later Cedar.
pub(super) fn is_understood(node: &Expr) -> bool {
    matches!(node, Expr::Literal(_) | Expr::Var(_) | Expr::Set(_) | Expr::Record(_)) || !node.operands().is_empty()
}

/// The texts between the wildcards of a pattern.
pub(crate) fn pattern_texts(pattern: &[PatternElem]) -> Vec<String> {
    let character = |element: &PatternElem| match element {
        PatternElem::Char(character) => Some(*character),
        PatternElem::Wildcard => None,
    };
    let runs = pattern.split(|element| *element == PatternElem::Wildcard);
    runs.map(|run| run.iter().filter_map(character).collect()).collect()
}

pub(super) fn binary(op: BinaryOp, left: Expr, right: Expr) -> Expr {
    Expr::BinaryOp { op, left: left.into(), right: right.into() }
}

pub(super) fn not(condition: Expr) -> Expr {
    Expr::UnaryOp { op: UnaryOp::Not, expr: condition.into() }
}

pub(super) fn choice(condition: Expr, then: Expr, otherwise: Expr) -> Expr {
    Expr::IfThenElse { cond: condition.into(), then_expr: then.into(), else_expr: otherwise.into() }
}

pub(super) fn attribute(owner: Expr, name: &str) -> Expr {
    Expr::GetAttr { expr: owner.into(), attr: name.into() }
}

pub(super) fn set(items: impl IntoIterator<Item = Expr>) -> Expr {
    Expr::Set(items.into_iter().map(Arc::new).collect())
}

pub(super) fn boolean(value: bool) -> Expr {
    Expr::Literal(Literal::Bool(value))
}

pub(super) fn text(value: &str) -> Expr {
    Expr::Literal(Literal::String(value.into()))
}

pub(super) fn entity(uid: EntityUID) -> Expr {
    Expr::Literal(Literal::EntityUID(uid))
}
