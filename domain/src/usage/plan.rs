//! Who needs which application: the content of a draft, before it becomes segments, groups and policies.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::Id;
use crate::name::Host;
use crate::policy::Principal;
use crate::rows::{Transport, User};
use crate::segment::Endpoint;
use crate::spec::{self, Conditions};
use crate::state::{IndexKey, State};

use super::groups::{Groups, user_of};
use super::names::{Names, joined};
use super::{Part, Survey, Use, cover};

/// Conditions under which a permit applies: `when`, `unless` and `action`.
pub(super) type When = (Option<Conditions>, Option<Conditions>, spec::Action);

/// Whom a policy concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Who {
    Group(u32),
    /// A proposed group.
    New(usize),
    User(Id),
    Workload(Id),
}

/// The segment of an application.
pub(super) enum Place {
    /// The name of one that exists.
    Known(String),
    New(Box<spec::Segment>),
}

impl Place {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Known(name) => name,
            Self::New(segment) => &segment.name,
        }
    }
}

/// Who may use what.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) places: Vec<Place>,
    /// Broad segments that have to become inclusive.
    pub(super) broad: BTreeMap<Id, spec::Segment>,
    /// Name and members of each proposed group.
    pub(super) groups: Vec<(String, BTreeSet<Id>)>,
    /// Whom to permit which place, by condition.
    pub(super) permits: Vec<(When, BTreeSet<(Who, usize)>)>,
    new: BTreeMap<(Host, Transport, u16), usize>,
    known: BTreeMap<Id, usize>,
}

impl Plan {
    /// Plans for these uses, each with the condition under which it was permitted.
    pub(super) fn of(survey: &Survey<'_>, uses: &[(&Use, &When)], groups: &Groups<'_>) -> Self {
        let mut plan = Self::default();
        let applications = survey.applications_in(uses.iter().map(|(one, _)| *one));
        applications
            .into_iter()
            .flat_map(|application| application.parts)
            .for_each(|part| plan.add(survey.state, part));
        let mut used: Vec<(&When, BTreeMap<usize, BTreeSet<Principal>>)> = Vec::new();
        for (one, when) in uses {
            let Some(place) = plan.place_or_add(survey, &one.endpoint) else { continue };
            let at = used.iter().position(|(known, _)| known == when).unwrap_or_else(|| {
                used.push((when, BTreeMap::new()));
                used.len() - 1
            });
            used[at].1.entry(place).or_default().insert(one.principal);
        }
        let mut taken = Names::of_groups(survey.state);
        for (when, by_place) in used {
            let permits = plan.permit(survey.state, by_place, groups, &mut taken);
            plan.permits.push((when.clone(), permits));
        }
        plan
    }

    /// The place of an endpoint.
    pub(super) fn place(&self, survey: &Survey<'_>, endpoint: &Endpoint) -> Option<usize> {
        let new = self.new.get(&(endpoint.host.clone(), endpoint.transport, endpoint.port));
        new.or_else(|| self.known.get(&survey.segment_of(endpoint)?.0.segment)).copied()
    }

    fn place_or_add(&mut self, survey: &Survey<'_>, endpoint: &Endpoint) -> Option<usize> {
        if let Some(at) = self.place(survey, endpoint) {
            return Some(at);
        }
        let (matched, _) = survey.segment_of(endpoint)?;
        self.known.insert(matched.segment, self.places.len());
        self.places.push(Place::Known(matched.name));
        Some(self.places.len() - 1)
    }

    fn add(&mut self, state: &State, part: Part<'_>) {
        for host in &part.hosts {
            for (transport, port) in &part.ports {
                self.new.insert((host.clone(), *transport, *port), self.places.len());
            }
        }
        let [narrow, broad] = part.segments(state);
        if !part.through.inclusive {
            self.broad.insert(part.through.id(), broad);
        }
        self.places.push(Place::New(Box::new(narrow)));
    }

    /// Describes the users of each place by groups. Users whom no group describes form new ones, or stay alone.
    fn permit(
        &mut self,
        state: &State,
        by_place: BTreeMap<usize, BTreeSet<Principal>>,
        groups: &Groups<'_>,
        taken: &mut Names,
    ) -> BTreeSet<(Who, usize)> {
        let (mut permits, mut left) = (BTreeSet::new(), BTreeSet::new());
        for (place, principals) in by_place {
            for principal in &principals {
                if let Principal::Workload(id) = principal {
                    permits.insert((Who::Workload(*id), place));
                }
            }
            let users = principals.iter().filter_map(|principal| user_of(*principal)).collect();
            let (chosen, others) = groups.describing(&users);
            permits.extend(chosen.into_iter().map(|number| (Who::Group(number), place)));
            let numbers = others.iter().filter_map(|id| state.by_id::<User>(*id)).map(|user| user.number);
            left.extend(numbers.map(|number| (number, narrow(place))));
        }
        for block in cover(left) {
            let user = |number: &u32| state.find::<User>(IndexKey::Number(*number)).map(|user| user.id());
            let users: BTreeSet<Id> = block.rows.iter().filter_map(user).collect();
            let places: Vec<usize> = block.columns.iter().map(|place| *place as usize).collect();
            let who = match users.first() {
                Some(only) if users.len() == 1 => Who::User(*only),
                _ => {
                    let names: Vec<String> = places.iter().map(|at| self.places[*at].name().to_owned()).collect();
                    self.groups.push((taken.take(&format!("{}-users", joined(&names))), users));
                    Who::New(self.groups.len() - 1)
                }
            };
            permits.extend(places.into_iter().map(|place| (who, place)));
        }
        permits
    }

    /// Returns true if a principal may use a place.
    pub(super) fn allows(&self, state: &State, principal: Principal, place: usize) -> bool {
        let user = user_of(principal).and_then(|id| state.by_id::<User>(id));
        let is_meant = |who: &Who| match who {
            Who::Group(number) => user.as_ref().is_some_and(|user| user.groups.contains(number)),
            Who::New(at) => user_of(principal).is_some_and(|id| self.groups[*at].1.contains(&id)),
            Who::User(id) => principal == Principal::User(*id),
            Who::Workload(id) => principal == Principal::Workload(*id),
        };
        self.permits.iter().flat_map(|(_, permits)| permits).any(|(who, at)| *at == place && is_meant(who))
    }

    /// Everybody whom a policy concerns.
    pub(super) fn people(&self, who: Who, groups: &Groups<'_>) -> BTreeSet<Principal> {
        match who {
            Who::Group(number) => groups.members(number).into_iter().map(Principal::User).collect(),
            Who::New(at) => self.groups[at].1.iter().copied().map(Principal::User).collect(),
            Who::User(id) => BTreeSet::from([Principal::User(id)]),
            Who::Workload(id) => BTreeSet::from([Principal::Workload(id)]),
        }
    }
}

/// An index as a row or column of [`cover`].
pub(super) fn narrow(at: usize) -> u32 {
    u32::try_from(at).unwrap_or(u32::MAX)
}
