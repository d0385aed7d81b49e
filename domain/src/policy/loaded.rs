//! One stored policy, prepared for evaluation.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::OnceLock;

use cedar_policy::pst::{ActionConstraint, BinaryOp, EntityUID, Expr, Var};
use cedar_policy::{Effect, PolicySet};

use super::context::Reads;
use super::denied_hosts::DeniedHosts;
use super::entity::{ActionKind, EntityKind};
use super::expression::Expression as _;
use super::reads::{Tags, Times, asked_of, reads_name};
use super::template::{self, Head, Named, Operator, reference_number};
use super::tree::Tree;
use super::variation::Literals;
use super::{Effects, PolicyRef, cautious};
use crate::id::Id;
use crate::rows::{self, PolicyMode};

/// Why a stored policy cannot be evaluated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Broken {
    /// The stored form is not valid JSON, or not a policy.
    #[error("cannot load the stored form: {0}")]
    Form(String),
    /// An entity is not a valid reference.
    #[error("`{0}` is not a valid reference")]
    Reference(String),
}

impl Broken {
    pub(super) fn form(cause: impl Display) -> Self {
        Self::Form(cause.to_string())
    }
}

/// Entries of one policy in the index.
const ENTRIES_MAX: usize = 1_000;

/// What a policy's scope can match for the principal or the resource. A policy whose scope cannot be read can match
/// anything.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Any,
    Kind(EntityKind),
    Entity(Id, EntityKind),
}

/// A policy, loaded when it is first evaluated: an installation has thousands, and a request concerns a few.
#[derive(Debug)]
pub(super) struct Loaded {
    pub row: rows::Policy,
    /// For the principal and for the resource; any of them can match.
    scopes: [Vec<Scope>; 2],
    pub tags: Tags,
    /// False if its stored form says `permit`.
    may_forbid: bool,
    tree: OnceLock<Result<Tree, Broken>>,
    body: OnceLock<Result<Body, Broken>>,
    denied_hosts: OnceLock<DeniedHosts>,
    literals: OnceLock<Literals>,
}

#[derive(Debug)]
pub(super) struct Body {
    /// A set of this policy only: evaluating policies one by one shows which of them failed, and needs no set per
    /// request.
    pub alone: PolicySet,
    /// The same, rewritten so that doubts count against the caller; none if it has no doubtful condition.
    pub cautious: Option<PolicySet>,
    pub effect: Effect,
    /// Its scope names one or more actions.
    pub names_action: bool,
    /// See [`is_about_user_egress`].
    pub names_user_egress: bool,
    /// Its scope says `principal is Anonymous`.
    pub names_anonymous: bool,
    /// It reads attributes of the principal, and names neither a workload nor that type.
    pub is_about_users: bool,
    /// It permits `connect` to every user and endpoint for which the index finds it.
    pub is_unconditional: bool,
    pub times: Times,
    pub reads: Reads,
}

impl Loaded {
    pub fn new(row: rows::Policy) -> Self {
        let head = Head::of(&row.template);
        let may_forbid = head.as_ref().is_none_or(|head| head.effect == template::Effect::Forbid);
        let scopes = head.and_then(|head| Some([Scope::of(head.principal, &row)?, Scope::of(head.resource, &row)?]));
        let mut loaded = Self {
            scopes: scopes.unwrap_or([Scope::Any, Scope::Any]).map(|scope| vec![scope]),
            tags: Tags::default(),
            may_forbid,
            row,
            tree: OnceLock::new(),
            body: OnceLock::new(),
            denied_hosts: OnceLock::new(),
            literals: OnceLock::new(),
        };
        loaded.scopes = loaded.scopes_with_conditions();
        loaded.tags = loaded.read_tags();
        loaded
    }

    /// Its stored form, parsed.
    pub fn tree(&self) -> Result<&Tree, &Broken> {
        self.tree.get_or_init(|| Tree::parse(&self.row.template)).as_ref()
    }

    /// The same, with each reference replaced.
    pub fn bound(&self, with: impl Fn(&rows::Reference) -> String) -> Result<Tree, Broken> {
        self.tree().map_err(Broken::clone)?.with_ids(|uid| {
            let reference = EntityKind::of(&uid.ty).and_then(|kind| reference(&self.row, kind, &uid.eid));
            reference.map(&with).ok_or_else(|| Broken::Reference(uid.eid.to_string()))
        })
    }

    pub fn body(&self) -> Result<&Body, &Broken> {
        self.body.get_or_init(|| Body::load(self)).as_ref()
    }

    #[cfg(test)]
    pub fn is_loaded(&self) -> bool {
        self.body.get().is_some()
    }

    /// The entities of which it requires one, because of a condition such as `principal in [..]`.
    pub fn among(&self, variable: &Var) -> Option<Vec<Scope>> {
        let first = self.tree().ok()?.clauses.first().filter(|clause| !clause.is_exception)?;
        let other = if *variable == Var::Principal { Var::Resource } else { Var::Principal };
        for condition in first.body.conjuncts() {
            if let Some(scopes) = alternatives(&self.row, variable, condition) {
                return Some(scopes);
            }
            // What comes first might fail, and a failure denies the request.
            alternatives(&self.row, &other, condition)?;
        }
        None
    }

    /// Whether its references grant access or take it away.
    pub fn effects(&self) -> Effects<'_> {
        match self.mentions(&["__entity"]).then(|| self.tree()) {
            Some(Ok(tree)) => Effects::of_tree(tree),
            _ => Effects::of(&self.row.template),
        }
    }

    /// Returns true if it reads the age of an approval.
    pub fn reads_approvals(&self) -> bool {
        self.tags.approvals
    }

    /// Returns true if more than [`Self::principals`] and [`Self::resources`] decides whether it applies.
    pub fn has_conditions(&self) -> bool {
        let Ok(tree) = self.tree() else { return true };
        let is_scope = |condition| {
            [Var::Principal, Var::Resource]
                .iter()
                .any(|variable| alternatives(&self.row, variable, condition).is_some())
        };
        !tree.clauses.iter().all(|clause| !clause.is_exception && clause.body.conjuncts().into_iter().all(is_scope))
    }

    /// What the principal must be or belong to: one of these.
    pub fn principals(&self) -> &[Scope] {
        &self.scopes[0]
    }

    /// The same for the resource.
    pub fn resources(&self) -> &[Scope] {
        &self.scopes[1]
    }

    /// The hosts whose aliases it denies too; none for a lead's policy.
    pub fn denied_hosts(&self) -> &DeniedHosts {
        self.denied_hosts.get_or_init(|| {
            let is_administrators_deny = self.row.scope.is_none() && self.row.allow.is_none();
            let policy = (is_administrators_deny && self.may_forbid).then(|| self.tree().ok()).flatten();
            policy.map_or_else(DeniedHosts::default, DeniedHosts::of)
        })
    }

    /// What it compares the circumstances of a request with.
    pub fn literals(&self) -> &Literals {
        self.literals.get_or_init(|| self.tree().map_or_else(|_| Literals::default(), Literals::of))
    }

    /// Returns true if it is a forbid.
    pub fn forbids(&self) -> bool {
        // Without loading it, where possible: most policies are permits.
        self.may_forbid && self.body().is_ok_and(|body| body.effect == Effect::Forbid)
    }

    /// The attributes of the principal that it reads.
    pub fn attributes(&self) -> &BTreeSet<String> {
        &self.tags.attributes
    }

    /// Returns true if it may read the principal's name.
    pub fn reads_name(&self) -> bool {
        self.mentions(&["name"])
            && self.tree().is_ok_and(|tree| tree.clauses.iter().any(|clause| reads_name(&clause.body)))
    }

    pub fn policy_ref(&self) -> PolicyRef {
        PolicyRef { id: self.row.id(), name: self.row.name.clone() }
    }

    pub fn is_simulated(&self) -> bool {
        self.row.mode == PolicyMode::Simulate as i32
    }

    fn scopes_with_conditions(&self) -> [Vec<Scope>; 2] {
        let mut scopes = self.scopes.clone();
        for (variable, scopes) in [Var::Principal, Var::Resource].iter().zip(&mut scopes) {
            // Only one entity fits into the scope itself; others are in the conditions.
            if scopes[..] == [Scope::Any]
                && self.mentions(&["Set"])
                && let Some(among) = self.among(variable)
            {
                *scopes = among;
            }
        }
        for reference in self.row.references.iter().filter(|reference| !reference.namesakes.is_empty()) {
            let is_in_scope =
                |kind: &EntityKind| scopes[0].contains(&Scope::Entity(reference.id.unwrap_or_default(), *kind));
            if let Some(kind) = EntityKind::named(&reference.kind).filter(is_in_scope) {
                scopes[0].extend(reference.namesakes.iter().map(|id| Scope::Entity(*id, kind)));
            }
        }
        // A policy about many groups and many segments would have an entry for each pair.
        if scopes[0].len() * scopes[1].len() > ENTRIES_MAX && !super::is_about_talk(&self.row) {
            scopes[1] = vec![Scope::Any];
        }
        scopes
    }

    fn read_tags(&self) -> Tags {
        let mut tags =
            Tags { now: self.mentions(&["now"]), approvals: self.mentions(&["approval_age"]), ..Tags::default() };
        if self.mentions(&["getTag", "hasTag", "auth_methods", "auth_levels"])
            && let Ok(tree) = self.tree()
        {
            tree.clauses.iter().for_each(|clause| tags.scan(&clause.body));
            for condition in cautious::granting(tree) {
                asked_of("auth_methods", condition, &mut tags.methods);
                asked_of("auth_levels", condition, &mut tags.levels);
            }
        }
        tags
    }

    fn mentions(&self, words: &[&str]) -> bool {
        template::mentions(&self.row.template, words)
    }
}

impl Body {
    fn load(loaded: &Loaded) -> Result<Self, Broken> {
        let tree = loaded.bound(id_text)?;
        let id = loaded.row.id().to_string();
        let set = |tree: &Tree| PolicySet::from_policies([tree.to_policy(&id)?]).map_err(Broken::form);
        let rewritten = cautious::rewrite(&tree, tree.forbids(), &namesakes(&loaded.row));
        Ok(Self {
            alone: set(&tree)?,
            cautious: (rewritten != tree).then(|| set(&rewritten)).transpose()?,
            effect: if tree.forbids() { Effect::Forbid } else { Effect::Permit },
            names_action: tree.action != ActionConstraint::Any,
            names_user_egress: is_about_user_egress(&tree),
            names_anonymous: tree.principal.entity.is_none() && tree.principal.kind() == Some(EntityKind::Anonymous),
            is_about_users: !loaded.tags.attributes.is_empty() && !tree.names_kind(EntityKind::Workload),
            is_unconditional: is_unconditional(&tree),
            times: Times::read_by(&tree),
            reads: Reads::of(&tree).max(Reads::of(&rewritten)),
        })
    }
}

impl Scope {
    fn of(constraint: template::Constraint, row: &rows::Policy) -> Option<Self> {
        let entity_type = constraint.entity_type;
        match (constraint.op, constraint.named(), entity_type) {
            (Operator::All, None, None) => Some(Self::Any),
            (Operator::Equals | Operator::In | Operator::Is, Some(Named { kind, id }), _) => {
                Self::entity(row, kind, &id)
            }
            (Operator::Is, None, Some(kind)) => Some(Self::Kind(kind)),
            _ => None,
        }
    }

    fn entity(row: &rows::Policy, kind: EntityKind, id: &str) -> Option<Self> {
        Some(Self::Entity(reference(row, kind, id)?.id.unwrap_or_default(), kind))
    }
}

/// Returns true if a policy's scope has only the action `egress`, and only users. The schema before version 5 refused every such
/// policy, so no earlier permit opens the internet to users.
fn is_about_user_egress(policy: &Tree) -> bool {
    matches!(&policy.action, ActionConstraint::Eq(action) if ActionKind::Egress.is(action))
        && matches!(policy.principal.kind(), Some(EntityKind::User | EntityKind::Group))
}

fn is_unconditional(policy: &Tree) -> bool {
    use EntityKind::{Group, Segment, SegmentGroup, User};
    let Tree { principal, resource, .. } = policy;
    !policy.forbids()
        && policy.clauses.is_empty()
        && principal.kind.is_none()
        && matches!((principal.kind(), principal.is_exact), (Some(User), _) | (Some(Group), false))
        && (policy.action == ActionConstraint::Any || policy.is_only_about(ActionKind::Connect))
        && resource.kind.is_none()
        && matches!((resource.kind(), resource.is_exact), (Some(Segment | SegmentGroup), false))
}

/// The entities of which a condition such as `principal in [..]` requires one.
fn alternatives(row: &rows::Policy, variable: &Var, condition: &Expr) -> Option<Vec<Scope>> {
    if let Some((BinaryOp::Or, left, right)) = condition.as_binary() {
        return Some([alternatives(row, variable, left)?, alternatives(row, variable, right)?].concat());
    }
    let scope = |uid: &EntityUID| Scope::entity(row, EntityKind::of(&uid.ty)?, &uid.eid);
    condition.as_membership(variable)?.as_set()?.iter().map(|item| scope(item.as_entity()?)).collect()
}

/// The reference that an entity of the stored form stands for.
fn reference<'a>(row: &'a rows::Policy, kind: EntityKind, id: &str) -> Option<&'a rows::Reference> {
    row.references.get(reference_number(id)?).filter(|reference| EntityKind::named(&reference.kind) == Some(kind))
}

/// The ID that a reference is bound to. One that waits for its object gets an ID that no object has.
pub(super) fn id_text(reference: &rows::Reference) -> String {
    let unbound = || Id::new(0, reference.namesakes.first().map_or(0, |id| id.seq));
    reference.id.unwrap_or_else(unbound).to_string()
}

pub(super) fn namesakes(row: &rows::Policy) -> cautious::Namesakes {
    let mut all = cautious::Namesakes::new();
    for reference in row.references.iter().filter(|reference| !reference.namesakes.is_empty()) {
        all.entry(id_text(reference)).or_default().extend(&reference.namesakes);
    }
    all
}
