use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use cedar_policy::{ActionConstraint, Effect, Policy, PolicyId, PolicySet, PrincipalConstraint};
use imbl::{OrdMap, OrdSet};
use serde::Deserialize;
use serde_json::Value;

use super::context::Reads;
use super::denied_hosts::DeniedHosts;
use super::entity::EntityKind;
use super::template::{Tags, Times, asked_of, conjuncts, each_entity, reads_login_strength};
use super::variation::Literals;
use super::{PolicyRef, cautious};
use crate::id::Id;
use crate::rows::{self, PolicyMode};
use crate::segment::Matched;
use crate::state::{State, Table, TableSnapshot};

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

/// The policies of a state, indexed by what their scopes can match. Built once per policy revision.
#[derive(Clone, Debug, Default)]
pub struct PolicyIndex {
    revision: u64,
    rows: TableSnapshot,
    by_id: OrdMap<Id, Arc<Loaded>>,
    /// By principal, then by resource.
    by_scope: BTreeMap<Scope, Arc<ByResource>>,
    tags: Tags,
    /// Policies about `talk`, which only agents evaluate.
    talk: OrdMap<Id, rows::Policy>,
    /// Policies that have tests.
    tested: OrdSet<Id>,
    denied: OnceLock<Denied>,
}

/// What policies take access away from.
#[derive(Clone, Debug, Default)]
pub(super) struct Denied {
    /// Segments and segment groups, each with whether an administrator's policy names it.
    resources: BTreeMap<Id, bool>,
    /// Only those in administrators' policies.
    pub hosts: DeniedHosts,
}

impl Denied {
    pub fn all_resources(&self) -> impl Iterator<Item = Id> {
        self.resources.keys().copied()
    }

    pub fn names(&self, resource: &Id) -> bool {
        self.resources.contains_key(resource)
    }

    /// Returns true if an administrator denies a segment or one of its groups, or with `or_lead` anybody.
    pub fn has(&self, segment: &Matched, or_lead: bool) -> bool {
        let mut found = segment.groups.iter().chain([&segment.segment]).filter_map(|id| self.resources.get(id));
        found.any(|by_administrator| or_lead || *by_administrator)
    }
}

type ByResource = BTreeMap<Scope, Vec<Arc<Loaded>>>;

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

/// The scope of a stored policy; reading it takes a fraction of the time that loading the policy takes.
#[derive(Deserialize)]
struct Head {
    principal: Constraint,
    resource: Constraint,
}

/// What the principal or resource must be, in Cedar's JSON form.
#[derive(Deserialize)]
struct Constraint {
    op: String,
    entity: Option<Named>,
    entity_type: Option<String>,
    #[serde(rename = "in")]
    within: Option<Within>,
}

#[derive(Deserialize)]
struct Within {
    entity: Named,
}

#[derive(Deserialize)]
struct Named {
    #[serde(rename = "type")]
    kind: String,
    id: String,
}

impl Constraint {
    fn scope(self, row: &rows::Policy) -> Option<Scope> {
        let within = self.within.map(|within| within.entity);
        match (self.op.as_str(), self.entity.or(within), self.entity_type) {
            ("All", None, None) => Some(Scope::Any),
            ("==" | "in" | "is", Some(Named { kind, id }), _) => {
                let reference = row.references.get(id.strip_prefix('$')?.parse::<usize>().ok()?)?;
                let known = EntityKind::named(&kind).filter(|_| reference.kind == kind);
                known.map(|kind| Scope::Entity(reference.id.unwrap_or_default(), kind))
            }
            ("is", None, Some(kind)) => EntityKind::named(&kind).map(Scope::Kind),
            _ => None,
        }
    }
}

/// A policy, loaded when it is first evaluated: an installation has thousands, and a request concerns a few.
#[derive(Debug)]
pub(super) struct Loaded {
    pub row: rows::Policy,
    /// For the principal and for the resource; any of them can match.
    scopes: [Vec<Scope>; 2],
    tags: Tags,
    mentions_forbid: bool,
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

impl PolicyIndex {
    /// Indexes the policies of a state.
    pub fn build(state: &State) -> Self {
        Self::default().rebuild(state)
    }

    /// Builds the index of another state; unchanged policies are not read again.
    pub fn rebuild(&self, state: &State) -> Self {
        let rows = state.snapshot_of(Table::Policy);
        let (gone, new) = (self.rows.rows_not_in::<rows::Policy>(&rows), rows.rows_not_in(&self.rows));
        let mut index = Self { revision: super::revision(state), rows, denied: OnceLock::new(), ..self.clone() };
        let gone: Vec<Arc<Loaded>> = gone.iter().filter_map(|row| index.remove(row.id())).collect();
        if gone.iter().any(|loaded| loaded.tags != Tags::default()) {
            index.tags = Tags::default();
            index.by_id.values().for_each(|loaded| index.tags.extend(&loaded.tags));
        }
        new.into_iter().for_each(|row| index.insert(row));
        index
    }

    /// An index of other policies, for the same revision.
    pub(super) fn with_only(&self, rows: impl Iterator<Item = rows::Policy>) -> Self {
        let mut index = Self { revision: self.revision, ..Self::default() };
        rows.for_each(|row| index.insert(row));
        index
    }

    /// The same for policies that are loaded already, and are not about `talk`.
    pub(super) fn with_loaded(&self, policies: impl Iterator<Item = Arc<Loaded>>) -> Self {
        let mut index = self.with_only(std::iter::empty());
        policies.for_each(|loaded| index.insert_loaded(loaded));
        index
    }

    pub(super) fn by_id(&self, policy: Id) -> Option<&Arc<Loaded>> {
        self.by_id.get(&policy)
    }

    fn insert(&mut self, row: rows::Policy) {
        if !row.tests.is_empty() {
            self.tested.insert(row.id());
        }
        if super::is_about_talk(&row) {
            self.talk.insert(row.id(), row);
            return;
        }
        self.insert_loaded(Arc::new(Loaded::new(row)));
    }

    fn insert_loaded(&mut self, loaded: Arc<Loaded>) {
        self.tags.extend(&loaded.tags);
        for principal in loaded.principals() {
            let by_resource = Arc::make_mut(self.by_scope.entry(principal.clone()).or_default());
            for resource in loaded.resources() {
                by_resource.entry(resource.clone()).or_default().push(loaded.clone());
            }
        }
        self.by_id.insert(loaded.row.id(), loaded);
    }

    fn remove(&mut self, id: Id) -> Option<Arc<Loaded>> {
        self.talk.remove(&id);
        self.tested.remove(&id);
        let loaded = self.by_id.remove(&id)?;
        for principal in loaded.principals() {
            let Some(by_resource) = self.by_scope.get_mut(principal).map(Arc::make_mut) else { continue };
            for resource in loaded.resources() {
                let mut others = by_resource.remove(resource).unwrap_or_default();
                others.retain(|other| !Arc::ptr_eq(other, &loaded));
                by_resource.extend((!others.is_empty()).then(|| (resource.clone(), others)));
            }
            if by_resource.is_empty() {
                self.by_scope.remove(principal);
            }
        }
        Some(loaded)
    }

    /// The policies about `talk`, ordered by ID.
    pub fn about_talk(&self) -> impl Iterator<Item = &rows::Policy> {
        self.talk.values()
    }

    /// What policies take access away from.
    pub(super) fn denied(&self) -> &Denied {
        let find = || {
            let mut denied = Denied::default();
            for loaded in self.all().filter(|loaded| loaded.row.allow.is_none() && !loaded.row.expired) {
                let row = &loaded.row;
                let effects = super::Effects::of(&row.template);
                let places = row.references.iter().enumerate().filter(|(_, it)| it.kind.starts_with("Segment"));
                for id in places.filter(|(at, _)| !effects.admits(*at)).filter_map(|(_, reference)| reference.id) {
                    *denied.resources.entry(id).or_default() |= row.scope.is_none();
                }
                denied.hosts.extend(loaded.denied_hosts());
            }
            denied
        };
        self.denied.get_or_init(find)
    }

    /// Returns true if any policy has tests.
    pub fn has_tests(&self) -> bool {
        !self.tested.is_empty()
    }

    /// The policies that have tests, ordered by ID.
    pub(super) fn tested(&self) -> impl Iterator<Item = Id> {
        self.tested.iter().copied()
    }

    /// The segments and segment groups outside which no policy permits these principals anything; `None` if one might anywhere.
    pub(super) fn applications_permitted_to(&self, principals: &[Scope]) -> Option<BTreeSet<Id>> {
        let id = |scope: &Scope| match scope {
            Scope::Entity(id, EntityKind::Segment | EntityKind::SegmentGroup) => Some(*id),
            _ => None,
        };
        self.permitted_to(principals).map(id).collect()
    }

    /// Returns true if any policy has this scope for its principal.
    pub(super) fn has_scope(&self, principal: &Scope) -> bool {
        self.by_scope.contains_key(principal)
    }

    /// The resources of the permits that can match these principals.
    pub(super) fn permitted_to<'a>(&'a self, principals: &'a [Scope]) -> impl Iterator<Item = &'a Scope> {
        let entries = principals.iter().filter_map(|principal| self.by_scope.get(principal)).flat_map(|it| it.iter());
        entries.filter(|(_, policies)| !policies.iter().all(|loaded| loaded.forbids())).map(|(resource, _)| resource)
    }

    /// Segments and segment groups to which a policy is limited; none if it can apply to every application.
    pub fn limited_to(&self, policy: Id) -> Option<Vec<Id>> {
        let only = |scope: &Scope| match scope {
            Scope::Entity(id, EntityKind::Segment | EntityKind::SegmentGroup) => Some(*id),
            _ => None,
        };
        let loaded = self.by_id.get(&policy)?;
        match &loaded.scopes[1][..] {
            // Or it has too many entries for the index.
            [Scope::Any] => among(&loaded.row, "resource")?.iter().map(only).collect(),
            scopes => scopes.iter().map(only).collect(),
        }
    }

    /// Every policy, ordered by ID.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Loaded>> {
        self.by_id.values()
    }

    /// Tags that any of the policies reads.
    pub(super) fn tags(&self) -> &Tags {
        &self.tags
    }

    /// Returns true if a policy reads the names of the principal's groups as an attribute.
    pub fn reads_group_names(&self) -> bool {
        self.tags.attributes.iter().any(|name| name.eq_ignore_ascii_case(super::claims::GROUPS))
    }

    /// Returns true if a policy may permit access that somebody has approved.
    pub fn asks_for_approvals(&self) -> bool {
        self.tags.approvals
    }

    /// The policy revision that the index was built from.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Number of policies.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns true if there are no policies.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Policies that cannot be loaded, and so deny everything they could match. Loads all.
    pub fn broken(&self) -> impl Iterator<Item = (PolicyRef, &Broken)> {
        self.by_id.values().filter_map(|loaded| Some((loaded.policy_ref(), loaded.body().err()?)))
    }

    #[cfg(test)]
    pub(super) fn loaded(&self) -> usize {
        self.by_id.values().filter(|policy| policy.body.get().is_some()).count()
    }

    /// Policies whose scopes can both match, ordered by ID.
    pub(super) fn candidates(&self, principals: &[Scope], resources: &[Scope]) -> Vec<&Arc<Loaded>> {
        let by_resource = principals.iter().filter_map(|principal| self.by_scope.get(principal));
        Self::of_resources(by_resource, resources)
    }

    /// Policies whose resource scope can match, ordered by ID.
    pub(super) fn about(&self, resources: &[Scope]) -> Vec<&Arc<Loaded>> {
        Self::of_resources(self.by_scope.values(), resources)
    }

    fn of_resources<'a>(
        by_resource: impl Iterator<Item = &'a Arc<ByResource>>,
        resources: &[Scope],
    ) -> Vec<&'a Arc<Loaded>> {
        let mut found: Vec<&Arc<Loaded>> = by_resource
            .flat_map(|by_resource| resources.iter().filter_map(|resource| by_resource.get(resource)).flatten())
            .collect();
        found.sort_by_key(|loaded| loaded.row.id());
        found.dedup_by_key(|loaded| loaded.row.id());
        found
    }
}

impl Loaded {
    pub fn new(row: rows::Policy) -> Self {
        let head = serde_json::from_str::<Head>(&row.template).ok();
        let scopes = head.and_then(|head| Some([head.principal.scope(&row)?, head.resource.scope(&row)?]));
        let mut scopes = scopes.unwrap_or([Scope::Any, Scope::Any]).map(|scope| vec![scope]);
        for (variable, scopes) in ["principal", "resource"].into_iter().zip(&mut scopes) {
            // Only one entity fits into the scope itself; others are in the conditions.
            if scopes[..] == [Scope::Any] && row.template.contains("\"Set\"") {
                *scopes = among(&row, variable).unwrap_or_else(|| vec![Scope::Any]);
            }
        }
        for reference in row.references.iter().filter(|reference| !reference.namesakes.is_empty()) {
            let is_in_scope =
                |kind: &EntityKind| scopes[0].contains(&Scope::Entity(reference.id.unwrap_or_default(), *kind));
            if let Some(kind) = EntityKind::named(&reference.kind).filter(is_in_scope) {
                scopes[0].extend(reference.namesakes.iter().map(|id| Scope::Entity(*id, kind)));
            }
        }
        let mut tags = Tags {
            now: row.template.contains("\"now\""),
            approvals: row.template.contains("\"approval_age\""),
            ..Tags::default()
        };
        // Most policies read none, and are not parsed for this.
        if row.template.contains("Tag\"") {
            tags.scan(&serde_json::from_str(&row.template).unwrap_or_default());
        }
        if reads_login_strength(&row.template) {
            let template: serde_json::Value = serde_json::from_str(&row.template).unwrap_or_default();
            for condition in super::cautious::granting(&template["conditions"], template["effect"] == "forbid") {
                asked_of("auth_methods", condition, &mut tags.methods);
                asked_of("auth_levels", condition, &mut tags.levels);
            }
        }
        // A policy about many groups and many segments would have an entry for each pair.
        if scopes[0].len() * scopes[1].len() > ENTRIES_MAX && !super::is_about_talk(&row) {
            scopes[1] = vec![Scope::Any];
        }
        Self {
            mentions_forbid: row.template.contains("\"forbid\""),
            scopes,
            tags,
            row,
            body: OnceLock::new(),
            denied_hosts: OnceLock::new(),
            literals: OnceLock::new(),
        }
    }

    pub fn body(&self) -> Result<&Body, &Broken> {
        self.body.get_or_init(|| Body::load(&self.row)).as_ref()
    }

    /// Returns true if it reads the age of an approval.
    pub fn reads_approvals(&self) -> bool {
        self.tags.approvals
    }

    /// Returns true if more than [`Self::principals`] and [`Self::resources`] decides whether it applies.
    pub fn has_conditions(&self) -> bool {
        let Ok(template) = serde_json::from_str::<Value>(&self.row.template) else { return true };
        let is_scope =
            |it| ["principal", "resource"].iter().any(|variable| alternatives(&self.row, variable, it).is_some());
        let mut clauses = template["conditions"].as_array().into_iter().flatten();
        !clauses.all(|clause| clause["kind"] == "when" && conjuncts(&clause["body"]).into_iter().all(is_scope))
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
            let policy = is_administrators_deny.then(|| serde_json::from_str(&self.row.template).ok()).flatten();
            policy.map_or_else(DeniedHosts::default, |policy| DeniedHosts::of(&policy))
        })
    }

    /// What it compares the circumstances of a request with.
    pub fn literals(&self) -> &Literals {
        self.literals.get_or_init(|| Literals::of(&self.row.template))
    }

    /// Returns true if it is a forbid.
    pub fn forbids(&self) -> bool {
        // Without loading it, where possible: most policies are permits.
        self.mentions_forbid && self.body().is_ok_and(|body| body.effect == Effect::Forbid)
    }

    /// The attributes of the principal that it reads.
    pub fn attributes(&self) -> &BTreeSet<String> {
        &self.tags.attributes
    }

    /// Returns true if it may read the principal's name.
    pub fn reads_name(&self) -> bool {
        serde_json::from_str(&self.row.template).is_ok_and(|template| reads_name(&template))
    }

    pub fn policy_ref(&self) -> PolicyRef {
        PolicyRef { id: self.row.id(), name: self.row.name.clone() }
    }

    pub fn is_simulated(&self) -> bool {
        self.row.mode == PolicyMode::Simulate as i32
    }
}

impl Body {
    fn load(row: &rows::Policy) -> Result<Self, Broken> {
        let form = |error: &dyn std::fmt::Display| Broken::Form(error.to_string());
        let json = bound(row, id_text)?;
        let times = Times::read_by(&json);
        let mut tags = Tags::default();
        tags.scan(&json);
        let names_workloads =
            [r#""type":"Workload""#, r#""entity_type":"Workload""#].map(|it| row.template.contains(it));
        let is_about_users = !tags.attributes.is_empty() && !names_workloads.contains(&true);
        let parse = |json| Policy::from_json(Some(PolicyId::new(row.id().to_string())), json).map_err(|e| form(&e));
        let set = |policy| PolicySet::from_policies([policy]).map_err(|e| form(&e));
        let rewritten = Some(cautious::rewrite(&json, json["effect"] == "forbid", &namesakes(row)))
            .filter(|rewritten| *rewritten != json);
        let reads = rewritten.iter().map(Reads::of).fold(Reads::of(&json), Reads::max);
        let cautious = rewritten.map(|rewritten| set(parse(rewritten)?)).transpose()?;
        let is_unconditional = is_unconditional(&json);
        let names_user_egress = is_about_user_egress(&json);
        let policy = parse(json)?;
        let effect = policy.effect();
        let names_action = policy.action_constraint() != ActionConstraint::Any;
        let names_anonymous =
            matches!(policy.principal_constraint(), PrincipalConstraint::Is(kind) if kind.basename() == "Anonymous");
        Ok(Self {
            alone: set(policy)?,
            cautious,
            effect,
            names_action,
            names_user_egress,
            names_anonymous,
            is_about_users,
            is_unconditional,
            times,
            reads,
        })
    }
}

/// Returns true if a policy's scope has only the action `egress`, and only users. The schema before version 5 refused every such
/// policy, so no earlier permit opens the internet to users.
fn is_about_user_egress(policy: &Value) -> bool {
    let (action, principal) = (&policy["action"], &policy["principal"]);
    let kind = if principal["op"] == "is" { &principal["entity_type"] } else { &principal["entity"]["type"] };
    action["op"] == "==" && action["entity"]["id"] == "egress" && (kind == "User" || kind == "Group")
}

/// Returns true if a policy names the action `assume`, or reads the account.
pub(crate) fn is_about_accounts(policy: &Value) -> bool {
    match policy {
        Value::Object(fields) => {
            (policy["type"] == "Action" && policy["id"] == "assume")
                || reads_account(policy)
                || fields.values().any(is_about_accounts)
        }
        Value::Array(items) => items.iter().any(is_about_accounts),
        _ => false,
    }
}

/// Returns true for the operands of `context.account` or `context has account`.
pub(super) fn reads_account(operands: &Value) -> bool {
    operands["attr"] == "account" && operands["left"]["Var"] == "context"
}

/// Returns true if an expression reads an attribute `name`.
pub(super) fn reads_name(expression: &Value) -> bool {
    match expression {
        Value::Object(fields) => expression["attr"] == "name" || fields.values().any(reads_name),
        Value::Array(items) => items.iter().any(reads_name),
        _ => false,
    }
}

fn is_unconditional(policy: &Value) -> bool {
    let is = |variable: &str, op: &str, kind: &str| {
        policy[variable]["op"] == op && policy[variable]["entity"]["type"] == kind
    };
    policy["effect"] == "permit"
        && policy["conditions"].as_array().is_some_and(Vec::is_empty)
        && (is("principal", "in", "Group") || is("principal", "in", "User") || is("principal", "==", "User"))
        && (policy["action"]["op"] == "All" || policy["action"]["entity"]["id"] == "connect")
        && (is("resource", "in", "Segment") || is("resource", "in", "SegmentGroup"))
}

/// The entities of which a policy requires one, because of a condition such as `principal in [..]`.
fn among(row: &rows::Policy, variable: &str) -> Option<Vec<Scope>> {
    let template: Value = serde_json::from_str(&row.template).ok()?;
    let first = template["conditions"].as_array()?.first().filter(|clause| clause["kind"] == "when")?;
    let other = if variable == "principal" { "resource" } else { "principal" };
    for condition in conjuncts(&first["body"]) {
        if let Some(scopes) = alternatives(row, variable, condition) {
            return Some(scopes);
        }
        // What comes first might fail, and a failure denies the request.
        alternatives(row, other, condition)?;
    }
    None
}

fn alternatives(row: &rows::Policy, variable: &str, condition: &Value) -> Option<Vec<Scope>> {
    if let Some(or) = condition.get("||") {
        let (left, right) = (alternatives(row, variable, &or["left"])?, alternatives(row, variable, &or["right"])?);
        return Some([left, right].concat());
    }
    let within = condition.get("in").filter(|within| within["left"]["Var"] == variable)?;
    let one = |entity: &Value| {
        let entity = Named::deserialize(&entity["Value"]["__entity"]).ok()?;
        Constraint { op: "in".into(), entity: Some(entity), entity_type: None, within: None }.scope(row)
    };
    within["right"]["Set"].as_array()?.iter().map(one).collect()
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

/// The stored form of a policy, with each `$n` replaced.
pub(super) fn bound(row: &rows::Policy, with: impl Fn(&rows::Reference) -> String) -> Result<Value, Broken> {
    let mut json: Value = serde_json::from_str(&row.template).map_err(|error| Broken::Form(error.to_string()))?;
    let too_deep = || Broken::Form("nested too deeply".into());
    each_entity(&mut json, too_deep, |kind, id| {
        if kind == "Action" {
            return Ok(());
        }
        let reference = id.strip_prefix('$').and_then(|number| row.references.get(number.parse::<usize>().ok()?));
        let bound = reference.filter(|reference| reference.kind == kind).map(&with);
        *id = bound.ok_or_else(|| Broken::Reference(id.clone()))?;
        Ok(())
    })?;
    Ok(json)
}
