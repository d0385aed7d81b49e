//! Who could reach an application during a period, from when to when, and through whose change.
//!
//! Walks backwards through the history, and examines after each step those whom it may concern. An end date takes effect
//! without a step, so the walk also stops at each of those.

use std::collections::{BTreeMap, BTreeSet};

use super::effects::{IndexedState, compare};
use super::{Context, Entitlement, Entitlements, PolicyIndex, Principal};
use crate::history::{Cause, Chain, Step, Undo, Unknown, Visited};
use crate::rows::{Directory, Group, Login, Policy, Segment, User, WebApplication, Workload};
use crate::segment::SegmentIndex;
use crate::state::{IndexKey, Table, last_changes};
use crate::{Id, RowChange, State};

/// The result for one application.
#[derive(Debug, Default)]
pub struct Review {
    /// The application that last had the name in the period; `None` if none had it.
    pub application: Option<Id>,
    /// By name, then by time.
    pub periods: Vec<Period>,
    /// What the history does not know.
    pub gaps: Vec<Unknown>,
    /// Other applications that had the name earlier in the period.
    pub namesakes: BTreeSet<Id>,
}

/// An uninterrupted time in which somebody could reach the application.
#[derive(Debug)]
pub struct Period {
    /// Who.
    pub principal: Principal,
    /// Their name at its end.
    pub name: String,
    /// Name of a user's directory.
    pub directory: Option<String>,
    /// Every policy that applied in it.
    pub entitlement: Entitlement,
    /// Its start, in milliseconds.
    pub from_ms: u64,
    /// Its end.
    pub until_ms: u64,
    /// `None` if it began before the review does.
    pub granted: Option<Change>,
    /// `None` if it lasted to the end of the review.
    pub ended: Option<Change>,
}

/// What began or ended a period.
#[derive(Clone, Debug)]
pub struct Change {
    /// The kind of change.
    pub cause: Cause,
    /// `token/1-5`; empty for an end date.
    pub actor: String,
    /// The actor's name at the time.
    pub actor_name: String,
    /// Its position in the log.
    pub position: Option<Id>,
}

/// Reviews the time from `since_ms` to that of a state. `application` is a name or an ID, and `records` begins with the
/// state's newest. Returns `None` once `has_time` returns false.
pub fn review(
    until: &State,
    application: &str,
    since_ms: u64,
    records: impl Iterator<Item = Vec<u8>>,
    has_time: &dyn Fn() -> bool,
) -> Option<Review> {
    let mut walk = Walk {
        stops: Stops { chain: Chain::new(until, records), since_ms, steps: Vec::new(), dates: BTreeMap::new() },
        state: until.as_of(until.time_ms()),
        unmigrated: None,
        open: BTreeMap::new(),
        review: Review::default(),
    };
    for user in until.rows::<User>() {
        user.end_dates(until).for_each(|date| walk.stops.add_date(until, Table::User, user.id(), date));
    }
    for policy in until.rows::<Policy>().filter(|it| !it.expired) {
        walk.stops.add_date(until, Table::Policy, policy.id(), policy.expires_ms);
    }
    let (mut segments, mut policies) = (SegmentIndex::default(), PolicyIndex::default());
    let mut pending = Some(Examination { at_ms: until.time_ms(), change: None, principals: None });
    // One round for each revision of the configuration.
    while pending.is_some() {
        let configuration = walk.state.clone();
        (segments, policies) = (segments.rebuild(&configuration), policies.rebuild(&configuration));
        let was_known = walk.review.application.is_some();
        let segment = walk.find(application).unwrap_or_default();
        let entitlements = Entitlements::new(&configuration, &segments, &policies, segment);
        if let (Some(first), false) = (&mut pending, was_known) {
            first.principals = None;
        }
        while let Some(examination) = pending.take() {
            walk.examine(&entitlements, examination, has_time)?;
            pending = walk.go_back(&segments, &policies, has_time)?;
            if super::revision(&walk.state) != super::revision(&configuration) {
                break;
            }
        }
    }
    let Walk { open, mut review, stops, state, .. } = walk;
    // Before the first configuration, nobody could reach anything.
    review.gaps.retain(|it| !matches!(it, Unknown::NotBegun(_)) || super::revision(&state) > 0);
    review.periods.extend(open.into_values().map(|it| Period { from_ms: stops.since_ms, ..it }));
    // Access that one entry of the log gave and took again was never in force.
    review.periods.retain(|it| it.from_ms < it.until_ms || it.granted.is_none() || it.ended.is_none());
    review.periods.sort_by_cached_key(|it| (it.name.to_lowercase(), it.principal, it.from_ms));
    Some(review)
}

struct Walk<I> {
    stops: Stops<I>,
    state: State,
    /// Before an upgrade: the rows as they were stored, to which the history refers.
    unmigrated: Option<State>,
    /// Periods whose start has not been reached yet.
    open: BTreeMap<Principal, Period>,
    review: Review,
}

/// Whose access may have been different before a change.
struct Examination {
    at_ms: u64,
    change: Option<Change>,
    /// `None` for everybody.
    principals: Option<BTreeSet<Principal>>,
}

struct Stops<I> {
    chain: Chain<I>,
    /// Raised to the start of the history, if that is later.
    since_ms: u64,
    /// What is left of the current record, with its time.
    steps: Vec<(u64, Step)>,
    /// The users whom each end date concerns; `None` for a policy.
    dates: BTreeMap<u64, BTreeSet<Option<Id>>>,
}

impl<I: Iterator<Item = Vec<u8>>> Walk<I> {
    fn find(&mut self, application: &str) -> Option<Id> {
        let named = self.state.find_id(Table::Segment, &IndexKey::name(application));
        let by_id = || application.parse().ok().filter(|id| self.state.by_id::<Segment>(*id).is_some());
        self.review.application = self.review.application.or(named).or_else(by_id);
        self.review.namesakes.extend(named.filter(|_| named != self.review.application));
        self.review.application
    }

    fn examine(
        &mut self,
        entitlements: &Entitlements<'_>,
        what: Examination,
        has_time: &dyn Fn() -> bool,
    ) -> Option<()> {
        let Examination { at_ms, change, principals } = what;
        let everybody =
            || entitlements.candidates_in(&self.state).into_iter().chain(self.open.keys().copied()).collect();
        for principal in principals.unwrap_or_else(everybody) {
            has_time().then_some(())?;
            let logins = logins(&self.state, entitlements, principal);
            match (entitlements.of_in(&self.state, principal, &logins), self.open.remove(&principal)) {
                (Some(earlier), Some(mut period)) => {
                    period.entitlement.permits.extend(earlier.permits);
                    period.entitlement.denies.extend(earlier.denies);
                    period.entitlement.is_conditional &= earlier.is_conditional;
                    self.open.insert(principal, period);
                }
                (Some(entitlement), None) => {
                    let (name, directory) = name_of(&self.state, principal);
                    let (granted, ended) = (None, change.clone());
                    let period =
                        Period { principal, name, directory, entitlement, from_ms: 0, until_ms: at_ms, granted, ended };
                    self.open.insert(principal, period);
                }
                (None, Some(period)) => {
                    self.review.periods.push(Period { from_ms: at_ms, granted: change.clone(), ..period });
                }
                (None, None) => {}
            }
        }
        Some(())
    }

    /// Moves to just before the previous step or end date. The inner `None` is the start of the period.
    fn go_back(
        &mut self,
        segments: &SegmentIndex,
        policies: &PolicyIndex,
        has_time: &dyn Fn() -> bool,
    ) -> Option<Option<Examination>> {
        has_time().then_some(())?;
        self.stops.fill(&mut self.review.gaps);
        let step_ms = self.stops.steps.last().map_or(self.stops.since_ms, |(at_ms, _)| *at_ms);
        if let Some(date) = self.stops.dates.last_entry().filter(|it| *it.key() > step_ms) {
            let (at_ms, users) = date.remove_entry();
            self.state.go_back_to(at_ms - 1);
            let change =
                Change { cause: Cause::EndDate, actor: String::new(), actor_name: String::new(), position: None };
            let principals = users.into_iter().map(|user| user.map(Principal::User)).collect();
            return Some(Some(Examination { at_ms, change: Some(change), principals }));
        }
        let Some((at_ms, step)) = self.stops.steps.pop() else { return Some(None) };
        let mut undo = Undo::default();
        if undo.add(self.unmigrated.as_ref().unwrap_or(&self.state), &step).is_none() {
            self.review.gaps.push(Unknown::Missing(at_ms));
            self.stops.since_ms = at_ms;
            return Some(None);
        }
        self.state.go_back_to(at_ms);
        let after = self.state.clone();
        self.take_back(undo, &step);
        for (table, id, date) in step.end_dates(&self.state) {
            self.stops.add_date(&self.state, table, id, date);
        }
        let (mut principals, is_wider) = named_in(&step, [&self.state, &after]);
        if is_wider {
            let later = IndexedState::new(&after, segments, policies);
            let comparison = compare(&later.similar(&self.state), &later, at_ms, has_time);
            comparison.is_complete.then_some(())?;
            principals.extend(comparison.principals(|_| true));
        }
        let actor_name = step.actor_name(&self.state);
        let change =
            Change { cause: step.cause(), actor: step.actor_text(), actor_name, position: Some(step.position) };
        Some(Some(Examination { at_ms, change: Some(change), principals: Some(principals) }))
    }

    /// Takes a step back, and keeps the state at today's version.
    fn take_back(&mut self, undo: Undo, step: &Step) {
        let mut stored = self.unmigrated.take().unwrap_or_else(|| self.state.clone());
        stored.go_back_to(self.state.time_ms());
        undo.apply(&mut stored);
        if stored.version() == self.state.version() || !stored.is_initialised() {
            self.state = stored;
            return;
        }
        // Most steps change a user or a sign-in, and migrating takes as long as the configuration is large.
        let is_plain = |(table, key): (Table, &[u8])| match (table, Id::from_key(key)) {
            (Table::User, Some(id)) => self.state.predecessors([id]).is_empty(),
            (Table::Group, Some(id)) => {
                self.state.predecessors([id]).is_empty()
                    && stored.group_without_users(id).is_some_and(|it| it.is_pushed())
            }
            _ => [
                Table::Members,
                Table::Location,
                Table::Login,
                Table::Account,
                Table::Device,
                Table::DeviceFacts,
                Table::Address,
            ]
            .contains(&table),
        };
        if step.keys().all(is_plain) {
            let row = |(table, key): (Table, &[u8])| RowChange {
                table: table as u8,
                key: key.to_vec(),
                value: stored.stored(table, key).cloned(),
            };
            self.state.overwrite(&last_changes(step.keys().map(row).collect()), stored.position());
        } else {
            self.state = stored.migrated();
        }
        self.unmigrated = Some(stored);
    }
}

impl<I: Iterator<Item = Vec<u8>>> Stops<I> {
    fn add_date(&mut self, state: &State, table: Table, id: Id, date_ms: u64) {
        if date_ms > self.since_ms && date_ms <= state.time_ms() {
            self.dates.entry(date_ms).or_default().insert((table == Table::User).then_some(id));
        }
    }

    /// Reads the previous record once the current one is used up.
    fn fill(&mut self, gaps: &mut Vec<Unknown>) {
        if !self.steps.is_empty() {
            return;
        }
        match self.chain.next_after(self.since_ms) {
            Ok(Some(Visited { record, doubt })) => {
                gaps.extend(doubt.filter(|it| !matches!(it, Unknown::Misdated(from, to) if from == to)));
                self.steps.extend(record.steps.into_iter().map(|step| (record.time_ms, step)));
            }
            Ok(None) => {}
            Err(gap) => {
                if let Unknown::NotBegun(at_ms) | Unknown::Missing(at_ms) = gap {
                    self.since_ms = at_ms;
                }
                gaps.extend((gaps.last() != Some(&gap)).then_some(gap));
            }
        }
    }
}

/// The principals whose own rows a step changed, and whether it may concern others too.
fn named_in(step: &Step, sides: [&State; 2]) -> (BTreeSet<Principal>, bool) {
    let mut principals = BTreeSet::new();
    let mut is_wider = false;
    for (table, key) in step.keys() {
        match (table, Id::from_key(key)) {
            (Table::User, Some(id)) => _ = principals.insert(Principal::User(id)),
            (Table::Workload, Some(id)) => _ = principals.insert(Principal::Workload(id)),
            (Table::Login, Some(id)) => {
                principals.extend(sides.iter().filter_map(|it| it.by_id::<Login>(id)?.user).map(Principal::User));
            }
            // Each member who joins or leaves has a row of their own.
            (Table::Group, Some(id)) => {
                let meaning = |it: &State| it.by_id::<Group>(id).map(|it| Group { version: 0, modified_ms: 0, ..it });
                is_wider |= meaning(sides[0]) != meaning(sides[1]);
            }
            (Table::Members | Table::Account, _) => {}
            (Table::Holder, Some(id)) => is_wider |= sides[0].predecessors([id]) != sides[1].predecessors([id]),
            _ => is_wider |= table.class() == crate::history::Class::Entitlement,
        }
    }
    let heirs = sides.iter().flat_map(|it| it.heirs(principals.iter().map(|principal| principal.id())));
    is_wider |= heirs.count() > 0;
    (principals, is_wider)
}

fn logins(state: &State, entitlements: &Entitlements<'_>, principal: Principal) -> Vec<Context> {
    let mut logins = Vec::new();
    if let (Principal::User(user), false) = (principal, entitlements.attributes().is_empty()) {
        logins.extend(state.logins_of(user).into_iter().map(|it| Context::default().with_login(state, user, Some(it))));
    }
    if logins.is_empty() {
        logins.push(Context::default());
    }
    logins
}

/// The name of a principal, and of a user's directory.
pub fn name_of(state: &State, principal: Principal) -> (String, Option<String>) {
    let id = principal.id();
    if let Some(user) = state.by_id::<User>(id) {
        return (user.user_name, user.directory.and_then(|it| state.by_id::<Directory>(it)).map(|it| it.name));
    }
    let anonymous = || state.by_id::<WebApplication>(id).map(|it| format!("anonymous ({})", it.spec.name));
    (state.by_id::<Workload>(id).map(|it| it.name).or_else(anonymous).unwrap_or_default(), None)
}
