//! Narrow segments and policies in place of broad ones.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::Id;
use crate::policy::{ActionKind, Tree};
use crate::policy::{Permit, Principal};
use crate::rows::{self, User, Workload};
use crate::spec::{self, Action, Rule};
use crate::state::IndexKey;

use super::groups::Groups;
use super::names::{self, Names, joined};
use super::plan::{Place, Plan, When, Who, narrow};
use super::{Standing, Survey, Use, cover};

/// The last part of the period, on which a draft from the rest is tested: one fifth.
const TESTED_PART: u64 = 5;

/// Proposed changes of the configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Draft {
    /// New segments, and the broad ones that they are in: those become inclusive, so that they still apply.
    pub segments: Vec<spec::Segment>,
    /// Groups for users whom no existing group describes.
    pub groups: Vec<spec::Group>,
    /// New policies.
    pub suggestions: Vec<Suggestion>,
    /// Broad permits that are no longer needed. Simulating them shows what is still missing.
    pub replaced: Vec<Id>,
    /// Broad permits that stay as they are.
    pub kept: Vec<Kept>,
    /// How a draft from the first part of the period would have done in the rest; none if nothing new was used then.
    pub later: Option<Later>,
}

/// A proposed policy, and how well it fits.
#[derive(Clone, Debug, PartialEq)]
pub struct Suggestion {
    /// The policy.
    pub policy: spec::Policy,
    /// Pairs of user and segment that were used.
    pub used: usize,
    /// Pairs of user and segment that were only refused until now.
    pub refused: usize,
    /// Pairs of user and segment that it permits.
    pub permitted: usize,
    /// Users who used or requested one of its applications for the first time in the last part of the period, and whom a
    /// draft from the rest would have denied.
    pub missed: Vec<String>,
}

/// A broad permit that a draft does not replace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Its name.
    pub policy: String,
    /// Why.
    pub why: &'static str,
}

/// How a draft from the first part of a period would have done in the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Later {
    /// Where the rest begins: cluster time in milliseconds.
    pub from_ms: u64,
    /// Pairs of user and application that were new in it.
    pub new: usize,
    /// Those that would have been denied.
    pub missed: usize,
}

impl Survey<'_> {
    /// Proposes narrow segments and policies for everything that only broad permits allow. Permits in `keep` stay.
    pub fn draft(&self, keep: &[String]) -> Draft {
        let mut kept = Vec::new();
        let conditions = self.replaceable(keep, &mut kept);
        let uses: Vec<(&Use, &When)> =
            self.uses.iter().filter_map(|one| Some((one, self.condition(one, &conditions)?))).collect();
        let groups = Groups::new(self.state, self.uses);
        let plan = Plan::of(self, &uses, &groups);
        // For each place, who asked for it, and whether they had a session.
        let mut asked: BTreeMap<usize, BTreeMap<Principal, bool>> = BTreeMap::new();
        for (one, _) in &uses {
            if let Some(place) = plan.place(self, &one.endpoint) {
                *asked.entry(place).or_default().entry(one.principal).or_default() |= one.sessions > 0;
            }
        }
        let (later, missed) = self.tested(&uses, &groups);
        let missed: Vec<(Principal, usize)> =
            missed.into_iter().filter_map(|one| Some((one.principal, plan.place(self, &one.endpoint)?))).collect();

        let (mut suggestions, mut taken) = (Vec::new(), Names::of_policies(self.state));
        for (when, permits) in &plan.permits {
            let who: Vec<Who> = permits.iter().map(|(who, _)| *who).collect::<BTreeSet<_>>().into_iter().collect();
            let row = |wanted: &Who| who.binary_search(wanted).map(narrow).unwrap_or_default();
            for block in cover(permits.iter().map(|(who, place)| (row(who), narrow(*place)))) {
                let whom: Vec<Who> = block.rows.iter().map(|at| who[*at as usize]).collect();
                let places: Vec<usize> = block.columns.iter().map(|at| *at as usize).collect();
                let people: BTreeSet<Principal> = whom.iter().flat_map(|who| plan.people(*who, &groups)).collect();
                let asked = places.iter().filter_map(|place| asked.get(place)).flatten();
                let (used, refused): (Vec<_>, Vec<_>) =
                    asked.filter(|(who, _)| people.contains(who)).partition(|(_, had_session)| **had_session);
                let missed = missed.iter().filter(|(_, place)| places.contains(place));
                let missed: BTreeSet<String> = missed.filter_map(|(who, _)| self.name_of(*who)).collect();
                suggestions.push(Suggestion {
                    policy: self.policy(&plan, &whom, &places, when, &mut taken),
                    used: used.len(),
                    refused: refused.len(),
                    permitted: people.len() * places.len(),
                    missed: missed.into_iter().collect(),
                });
            }
        }
        let enforced = uses.iter().flat_map(|(one, _)| &one.permits).filter(|permit| !permit.is_simulated);
        let replaced: BTreeSet<Id> = enforced.map(|permit| permit.policy).collect();
        let group = |(name, users): &(String, BTreeSet<Id>)| {
            let names = users.iter().filter_map(|id| self.name_of(Principal::User(*id)));
            spec::Group { name: name.clone(), users: names.collect(), ..Default::default() }
        };
        let groups = plan.groups.iter().map(group).collect();
        let segment = |place| if let Place::New(segment) = place { Some(*segment) } else { None };
        let segments = plan.places.into_iter().filter_map(segment).chain(plan.broad.into_values()).collect();
        Draft { segments, groups, suggestions, replaced: replaced.into_iter().collect(), kept, later }
    }

    /// The conditions of each broad permit that can be replaced.
    fn replaceable(&self, keep: &[String], kept: &mut Vec<Kept>) -> BTreeMap<Id, When> {
        let all: BTreeSet<Id> = self.uses.iter().flat_map(|one| &one.permits).map(|permit| permit.policy).collect();
        let rows = all.into_iter().filter_map(|id| self.state.by_id::<rows::Policy>(id));
        let mut conditions = BTreeMap::new();
        for row in rows.filter(|row| self.is_broad_permit(row.id())) {
            let is_wanted = keep.iter().any(|name| name.eq_ignore_ascii_case(&row.name));
            let mut groups = row.references.iter().filter_map(|it| self.state.by_id::<rows::Group>(it.id?));
            let why = match &row.allow {
                _ if is_wanted => "you chose to keep it",
                Some(rule) if rule.has_accounts() => "it allows accounts",
                _ if self.opens_exit(&row) => "it opens an exit",
                _ if row.expires_ms != 0 => "it has an end date",
                _ if groups.any(|it| !self.state.member_end_dates(&it).is_empty()) => "its members have end dates",
                None if has_conditions(&row) => "its conditions are written in Cedar",
                None if names_egress(&row) => "its actions are written in Cedar",
                _ if self.is_entangled(row.id()) => "its application is nested in another that has `inclusive: true`",
                rule => {
                    let when = rule.as_ref().map(|rule| (rule.when.clone(), rule.unless.clone()));
                    let (when, unless) = when.unwrap_or_default();
                    let action = rule.as_ref().map_or(Action::Unspecified, |rule| rule.action());
                    conditions.insert(row.id(), (when, unless, action));
                    continue;
                }
            };
            kept.push(Kept { policy: row.name, why });
        }
        conditions
    }

    /// Returns true if a permit applies to every application, or to a broad segment.
    fn is_broad_permit(&self, policy: Id) -> bool {
        let Some(limits) = self.policies.limited_to(policy) else { return true };
        self.state.rows::<rows::Segment>().any(|segment| {
            let is_named = limits.contains(&segment.id()) || segment.groups.iter().any(|group| limits.contains(group));
            let mut patterns = segment.hosts.iter().chain(&segment.networks);
            is_named && (super::has_many_ports(&segment) || patterns.any(|pattern| super::is_broad(pattern)))
        })
    }

    /// Returns true if a permit may be about an exit, whose destinations no list of applications could replace.
    fn opens_exit(&self, row: &rows::Policy) -> bool {
        let limits = self.policies.limited_to(row.id());
        let is_named = |exit: rows::Segment| {
            limits.as_ref().is_none_or(|all| all.contains(&exit.id()) || exit.groups.iter().any(|it| all.contains(it)))
        };
        names_egress(row) && self.segments.exits().filter_map(|(_, id)| self.state.by_id(id)).any(is_named)
    }

    /// Returns true if a permit applies to a segment that must stay as it is.
    fn is_entangled(&self, policy: Id) -> bool {
        let of_policy = |one: &&Use| one.permits.iter().any(|permit| permit.policy == policy);
        let through = self.uses.iter().filter(of_policy).filter_map(|one| self.broad_segment_of(&one.endpoint));
        let through: BTreeMap<Id, rows::Segment> = through.map(|segment| (segment.id(), segment)).collect();
        through.values().any(|segment| !self.can_narrow(segment))
    }

    /// The condition under which only replaceable permits allow something; none if another one does, or its user is gone.
    fn condition<'w>(&self, one: &Use, conditions: &'w BTreeMap<Id, When>) -> Option<&'w When> {
        let exists = match one.principal {
            Principal::User(id) => self.state.by_id::<User>(id).is_some_and(|user| user.is_enabled()),
            Principal::Workload(id) => self.state.by_id::<Workload>(id).is_some_and(|workload| !workload.revoked),
            Principal::Device(_) | Principal::Anonymous(_) => false,
        };
        let counts = |permit: &&Permit| match one.standing {
            Standing::Allowed => !permit.is_simulated,
            Standing::Suspended => permit.is_simulated,
            Standing::Denied => false,
        };
        let applying = one.permits.iter().filter(counts).filter(|_| exists);
        let applying: Vec<&When> = applying.map(|permit| conditions.get(&permit.policy)).collect::<Option<_>>()?;
        // None, if one of them has none.
        applying.into_iter().min_by_key(|(when, unless, _)| when.is_some() || unless.is_some())
    }

    /// Tests a draft from the first part of the period on the rest. Returns what it would have denied, too.
    fn tested<'u>(&self, uses: &[(&'u Use, &When)], groups: &Groups<'_>) -> (Option<Later>, Vec<&'u Use>) {
        let begin_ms = uses.iter().map(|(one, _)| one.first_ms).min().unwrap_or_default();
        let end_ms = uses.iter().map(|(one, _)| one.last_ms).max().unwrap_or_default();
        let from_ms = end_ms - end_ms.saturating_sub(begin_ms) / TESTED_PART;
        let (before, new): (Vec<_>, Vec<_>) = uses.iter().partition(|(one, _)| one.first_ms < from_ms);
        if before.is_empty() || new.is_empty() {
            return (None, Vec::new());
        }
        let plan = Plan::of(self, &before, groups);
        let is_missed = |one: &&Use| {
            let place = plan.place(self, &one.endpoint);
            !place.is_some_and(|place| plan.allows(self.state, one.principal, place))
        };
        let count = new.len();
        let missed: Vec<&Use> = new.into_iter().map(|(one, _)| one).filter(is_missed).collect();
        (Some(Later { from_ms, new: count, missed: missed.len() }), missed)
    }

    fn policy(&self, plan: &Plan, whom: &[Who], places: &[usize], when: &When, taken: &mut Names) -> spec::Policy {
        let mut rule = Rule { when: when.0.clone(), unless: when.1.clone(), action: when.2.into(), ..Rule::default() };
        for who in whom {
            match who {
                Who::Group(number) => {
                    let group = self.state.find::<rows::Group>(IndexKey::Number(*number));
                    rule.groups.extend(group.map(|group| names::of_group(self.state, &group)));
                }
                Who::New(at) => rule.groups.push(plan.groups[*at].0.clone()),
                Who::User(id) => rule.users.extend(self.name_of(Principal::User(*id))),
                Who::Workload(id) => rule.workloads.extend(self.name_of(Principal::Workload(*id))),
            }
        }
        rule.segments = places.iter().map(|at| plan.places[*at].name().to_owned()).collect();
        let whom: Vec<String> = rule.groups.iter().chain(&rule.users).chain(&rule.workloads).cloned().collect();
        let name = taken.take(&format!("{}-for-{}", joined(&rule.segments), joined(&whom)));
        spec::Policy { name, allow: Some(Box::new(rule)), ..spec::Policy::default() }
    }

    /// How policies refer to a principal.
    fn name_of(&self, principal: Principal) -> Option<String> {
        match principal {
            Principal::User(id) => self.state.by_id::<User>(id).map(|user| names::of_user(self.state, &user)),
            Principal::Workload(id) => self.state.by_id::<Workload>(id).map(|workload| workload.name),
            Principal::Device(_) | Principal::Anonymous(_) => None,
        }
    }
}

fn has_conditions(policy: &rows::Policy) -> bool {
    !Tree::parse(&policy.template).is_ok_and(|tree| tree.clauses.is_empty())
}

fn names_egress(policy: &rows::Policy) -> bool {
    Tree::parse(&policy.template).is_ok_and(|tree| tree.names_action(ActionKind::Egress))
}
