//! A policy as a typed tree, which is what every analysis reads.

use cedar_policy::Policy;
use cedar_policy::pst::{
    self, ActionConstraint, Effect, EntityOrSlot, EntityType, EntityUID, Expr, PrincipalConstraint, ResourceConstraint,
};

use super::Broken;
use super::entity::{ActionKind, EntityKind};
use super::expression::{Expression as _, entity, is_understood};

/// A `permit` or `forbid`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tree {
    pub effect: Effect,
    pub principal: Constraint,
    pub action: ActionConstraint,
    pub resource: Constraint,
    pub clauses: Vec<Clause>,
}

/// What the principal or the resource must be. The default matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Constraint {
    /// The type after `is`.
    pub kind: Option<EntityType>,
    /// The entity after `in` or `==`.
    pub entity: Option<EntityUID>,
    /// True for `==`.
    pub is_exact: bool,
}

/// A `when` or an `unless`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Clause {
    /// True for `unless`.
    pub is_exception: bool,
    pub body: Expr,
}

impl Tree {
    /// Reads the stored form of a policy, whose entities are numbered references.
    pub fn parse(template: &str) -> Result<Self, Broken> {
        let json = serde_json::from_str(template).map_err(Broken::form)?;
        Self::of(Policy::from_json(None, json).map_err(Broken::form)?)
    }

    /// The same, but only if the stored form has one of these words.
    pub fn parse_if(template: &str, words: &[&str]) -> Option<Result<Self, Broken>> {
        super::template::mentions(template, words).then(|| Self::parse(template))
    }

    pub fn of(policy: Policy) -> Result<Self, Broken> {
        let policy = policy.try_into_pst().map_err(Broken::form)?;
        let body = policy.body();
        let clause = |clause: &pst::Clause| match clause {
            pst::Clause::When(body) => Clause { is_exception: false, body: Expr::clone(body) },
            pst::Clause::Unless(body) => Clause { is_exception: true, body: Expr::clone(body) },
        };
        let tree = Self {
            effect: body.effect,
            principal: body.principal.clone().try_into()?,
            action: body.action.clone(),
            resource: body.resource.clone().try_into()?,
            clauses: body.clauses().iter().map(clause).collect(),
        };
        if let Some(node) = tree.nodes().find(|node| !is_understood(node)) {
            return Err(Broken::form(format!("unsupported expression `{node}`")));
        }
        Ok(tree)
    }

    /// A permit of everything.
    pub fn permit() -> Self {
        let any = Constraint::default;
        Self {
            effect: Effect::Permit,
            principal: any(),
            action: ActionConstraint::Any,
            resource: any(),
            clauses: Vec::new(),
        }
    }

    /// The policy that Cedar evaluates.
    pub fn to_policy(&self, id: &str) -> Result<Policy, Broken> {
        let clause = |clause: &Clause| match clause.is_exception {
            true => pst::Clause::Unless(clause.body.clone().into()),
            false => pst::Clause::When(clause.body.clone().into()),
        };
        let Self { effect, principal, action, resource, .. } = self.clone();
        let head = pst::Template::new(id, effect, principal.into(), action, resource.into());
        let template = head.try_with_clauses(self.clauses.iter().map(clause)).map_err(Broken::form)?;
        let policy = pst::StaticPolicy::try_from(template).map_err(Broken::form)?;
        Policy::from_pst(policy.into()).map_err(Broken::form)
    }

    /// The stored form.
    pub fn to_template(&self) -> Result<String, Broken> {
        Ok(self.to_policy("policy")?.to_json().map_err(Broken::form)?.to_string())
    }

    /// A copy in which each entity, except actions, has the ID that `new_id` returns.
    pub fn with_ids<E>(&self, new_id: impl Fn(&EntityUID) -> Result<String, E>) -> Result<Self, E> {
        let renamed = |uid: &EntityUID| match EntityKind::of(&uid.ty) {
            Some(EntityKind::Action) => Ok(uid.clone()),
            _ => Ok(EntityUID { ty: uid.ty.clone(), eid: new_id(uid)?.into() }),
        };
        let mut tree = self.clone();
        for uid in tree.principal.entity.iter_mut().chain(&mut tree.resource.entity) {
            *uid = renamed(uid)?;
        }
        let mut failure = None;
        for clause in &mut tree.clauses {
            clause.body = clause.body.replaced(&mut |node| {
                renamed(node.as_entity()?).map(entity).map_err(|error| failure = Some(error)).ok()
            });
        }
        failure.map_or(Ok(tree), Err)
    }

    pub fn forbids(&self) -> bool {
        self.effect == Effect::Forbid
    }

    /// Every expression in its clauses.
    pub fn nodes(&self) -> impl Iterator<Item = &Expr> {
        self.clauses.iter().flat_map(|clause| clause.body.nodes())
    }

    /// The conditions that its `when` clauses all require.
    pub fn requirements(&self) -> impl Iterator<Item = &Expr> {
        self.clauses.iter().filter(|clause| !clause.is_exception).flat_map(|clause| clause.body.conjuncts())
    }

    /// The actions in its scope; empty if it is about any.
    pub fn actions(&self) -> &[EntityUID] {
        match &self.action {
            ActionConstraint::Any => &[],
            ActionConstraint::Eq(action) => std::slice::from_ref(action),
            ActionConstraint::In(actions) => actions,
        }
    }

    /// Returns true if its scope has this action and no other.
    pub fn is_only_about(&self, action: ActionKind) -> bool {
        matches!(self.actions(), [only] if action.is(only))
    }

    /// Returns true if its scope or a condition names this action.
    pub fn names_action(&self, action: ActionKind) -> bool {
        self.actions().iter().chain(self.nodes().filter_map(Expr::as_entity)).any(|uid| action.is(uid))
    }

    /// Returns true if it names this type, or an entity of it.
    pub fn names_kind(&self, kind: EntityKind) -> bool {
        let in_scope = [&self.principal, &self.resource]
            .into_iter()
            .flat_map(|constraint| constraint.kind.iter().chain(constraint.entity.iter().map(|uid| &uid.ty)));
        let in_clauses = self.nodes().filter_map(|node| match node {
            Expr::Is { entity_type, .. } => Some(entity_type),
            _ => node.as_entity().map(|uid| &uid.ty),
        });
        in_scope.chain(in_clauses).any(|named| EntityKind::of(named) == Some(kind))
    }
}

impl Constraint {
    /// The type after `is`, or else that of the entity.
    pub fn kind(&self) -> Option<EntityKind> {
        EntityKind::of(self.kind.as_ref().or(self.entity.as_ref().map(|uid| &uid.ty))?)
    }

    /// As Cedar text, such as `principal in Group::"sales"`.
    pub fn text(&self, variable: &str) -> String {
        let mut text = variable.to_owned();
        text.extend(self.kind.iter().map(|kind| format!(" is {kind}")));
        let operator = if self.is_exact { "==" } else { "in" };
        text.extend(self.entity.iter().map(|uid| format!(" {operator} {}", entity_text(uid))));
        text
    }
}

/// Unlike Cedar's own text, this leaves letters outside ASCII unescaped.
pub(super) fn entity_text(uid: &EntityUID) -> String {
    format!("{}::{:?}", uid.ty, uid.eid.as_str())
}

/// Cedar has two types with the same variants.
macro_rules! convert {
    ($cedar:ident) => {
        impl TryFrom<$cedar> for Constraint {
            type Error = Broken;

            fn try_from(constraint: $cedar) -> Result<Self, Broken> {
                let (kind, entity, is_exact) = match constraint {
                    $cedar::Any => (None, None, false),
                    $cedar::Eq(EntityOrSlot::Entity(uid)) => (None, Some(uid), true),
                    $cedar::In(EntityOrSlot::Entity(uid)) => (None, Some(uid), false),
                    $cedar::Is(kind) => (Some(kind), None, false),
                    $cedar::IsIn(kind, EntityOrSlot::Entity(uid)) => (Some(kind), Some(uid), false),
                    _ => return Err(Broken::form("it has a slot")),
                };
                Ok(Self { kind, entity, is_exact })
            }
        }

        impl From<Constraint> for $cedar {
            fn from(Constraint { kind, entity, is_exact }: Constraint) -> Self {
                match (kind, entity.map(EntityOrSlot::Entity)) {
                    (None, None) => Self::Any,
                    (None, Some(entity)) if is_exact => Self::Eq(entity),
                    (None, Some(entity)) => Self::In(entity),
                    (Some(kind), None) => Self::Is(kind),
                    (Some(kind), Some(entity)) => Self::IsIn(kind, entity),
                }
            }
        }
    };
}
convert!(PrincipalConstraint);
convert!(ResourceConstraint);
