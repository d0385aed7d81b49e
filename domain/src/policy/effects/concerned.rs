//! Finds the principals and endpoints that the differences between two states can concern. In doubt, it adds them.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::{Cause, Certainty, Direction, Effect, IndexedState, Target};
use crate::Id;
use crate::name::Host;
use crate::policy::entitlement::{port_edges, sample_hosts, segments_of};
use crate::policy::entity::EntityKind;
use crate::policy::loaded::{Loaded, Scope};
use crate::policy::reach::members;
use crate::policy::subject::Subject;
use crate::policy::{Principal, changed_profiles, is_about_talk, profiles};
use crate::rows::{
    Account, Delegation, Directory, Group, Holder, Policy, PolicyMode, Row, Segment, Software, User, WebApplication,
    Workload,
};
use crate::segment::Endpoint;
use crate::state::{IndexKey, State, Table};

type Sides<'a> = [&'a IndexedState<'a>; 2];

/// Whose access to examine.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Audience {
    /// Everybody whom a permit may be about.
    pub is_everybody: bool,
    pub groups: BTreeSet<Id>,
    pub principals: BTreeSet<Principal>,
}

#[derive(Default)]
pub(super) struct Concerned {
    /// Indices into `stored`, by application or application group; `None` stands for every application.
    audiences: BTreeMap<Option<Id>, BTreeSet<usize>>,
    /// Each audience once, because one may have every user, and concern every application.
    stored: Vec<Rc<Audience>>,
    /// Where each is in `stored`.
    positions: BTreeMap<Rc<Audience>, usize>,
    /// Principals that have changed, by state and by each scope that permits can have for them.
    changed_principals: BTreeMap<(usize, Scope), BTreeSet<Principal>>,
    /// The users whose roles may differ.
    pub users: BTreeSet<Id>,
    pub talk: BTreeSet<Effect>,
}

impl Concerned {
    pub fn between(sides: Sides<'_>) -> Self {
        let mut concerned = Self::default();
        let rules = |it: &IndexedState| it.state.cluster().map(|row| (row.version, row.held_before_epoch));
        if rules(sides[0]) != rules(sides[1]) {
            concerned.add(None::<[Id; 0]>, Audience::everybody());
            concerned.users.extend(sides[1].state.rows::<User>().map(|user| user.id()));
        }
        concerned.add_policies(sides);
        concerned.add_applications(sides);
        concerned.add_principals(sides);
        concerned.add_groups(sides);
        concerned.add_heirs(sides);
        concerned.add_directories(sides);
        for ((at, scope), principals) in std::mem::take(&mut concerned.changed_principals) {
            let applications = sides[at].policies.applications_permitted_to(&[scope]);
            concerned.add(applications, Audience { principals, ..Audience::default() });
        }
        concerned
    }

    /// The audiences that [`Self::endpoints`] names.
    pub fn audiences<'a>(&'a self, indices: &'a BTreeSet<usize>) -> impl Iterator<Item = &'a Audience> {
        indices.iter().map(|at| &*self.stored[*at])
    }

    /// One endpoint for each way in which applications overlap before and after, and those with open paths.
    pub fn endpoints<'a>(&'a self, sides: Sides<'a>) -> impl Iterator<Item = (Endpoint, BTreeSet<usize>)> + 'a {
        let having = move |host: &Host| BTreeSet::from_iter(sides.iter().flat_map(|it| it.segments.having(host)));
        let is_concerned = move |ids: &BTreeSet<Id>| {
            self.audiences.contains_key(&None) || ids.iter().any(|id| self.audiences.contains_key(&Some(*id)))
        };
        let samples = self.hosts(sides).into_iter().flat_map(move |host| {
            let ids = Some(having(&host)).filter(is_concerned).unwrap_or_default();
            let rows = Vec::from_iter(ids.into_iter().flat_map(|id| versions::<Segment>(sides, id)));
            port_edges(&host, &rows)
        });
        let mut seen = BTreeSet::new();
        let is_new = move |endpoint: &Endpoint| {
            let ids = |it: &IndexedState| {
                segments_of(&it.segments, endpoint).map(|all| Vec::from_iter(all.iter().map(|it| it.segment)))
            };
            let overlap = sides.map(ids);
            overlap.iter().any(|[matched, _]| !matched.is_empty()) && seen.insert(overlap)
        };
        let open =
            sides.iter().flat_map(|it| open_applications(it.state).filter_map(|row| row.endpoint(it.state).ok()));
        let open = BTreeSet::from_iter(open.filter(|endpoint| is_concerned(&having(&endpoint.host))));
        open.into_iter().chain(samples.filter(is_new)).map(move |endpoint| {
            let keys = having(&endpoint.host).into_iter().map(Some).chain([None]);
            let audiences = keys.filter_map(|key| self.audiences.get(&key)).flatten().copied().collect();
            (endpoint, audiences)
        })
    }

    /// Any other application may lie inside one that has a wildcard or a network.
    fn hosts(&self, sides: Sides<'_>) -> BTreeSet<Host> {
        let is_narrow =
            |it: &Segment| !it.exit && it.networks.is_empty() && !it.hosts.iter().any(|host| host.starts_with('*'));
        let narrow = |id: &Option<Id>| {
            Some(versions::<Segment>(sides, (*id)?)).filter(|rows| !rows.is_empty() && rows.iter().all(is_narrow))
        };
        match self.audiences.keys().map(narrow).collect::<Option<Vec<_>>>() {
            Some(rows) => rows.iter().flatten().flat_map(sample_hosts).collect(),
            None => {
                let rows = sides[0].state.rows::<Segment>().chain(changed(sides).into_iter().map(|(_, row)| row));
                rows.flat_map(|row| sample_hosts(&row)).collect()
            }
        }
    }

    fn add_policies(&mut self, sides: Sides<'_>) {
        let meaning = |it: &Policy| {
            let references = Vec::from_iter(it.references.iter().map(|it| (it.id, it.namesakes.clone())));
            (
                it.template.clone(),
                it.allow.as_ref().is_some_and(|rule| rule.forwarding),
                references,
                it.mode,
                it.expires_ms,
                it.expired,
                it.scope,
            )
        };
        let mut ids = differing(sides, meaning);
        let [before, after] = sides.map(|it| it.state);
        if !before.snapshot_of(Table::Posture).is_same(&after.snapshot_of(Table::Posture)) {
            let names = changed_profiles(before, after);
            ids.extend(
                sides[1].policies.all().filter(|it| !profiles(&it.row).is_disjoint(&names)).map(|it| it.row.id()),
            );
        }
        ids.extend(after.policies_naming(differing(sides, Software::clone)).map(|it| it.id()));
        for (id, at) in ids.into_iter().flat_map(|id| [(id, 0), (id, 1)]) {
            match sides[at].state.by_id::<Policy>(id).filter(|it| it.mode() != PolicyMode::Simulate) {
                Some(row) if is_about_talk(&row) => self.talk.extend(talk(row, at == 1)),
                Some(row) => {
                    let audience = self.store(Audience::of(&Loaded::new(row)));
                    self.add_policy(sides[at], id, audience);
                }
                None => {}
            }
        }
    }

    /// Adds an audience to the applications that a policy is about.
    fn add_policy(&mut self, side: &IndexedState<'_>, policy: Id, audience: usize) {
        let Some(loaded) = side.policies.by_id(policy) else { return };
        // Taking a network away also covers the names that resolve into it, and a name covers its addresses.
        let has_network = |ids: &Vec<Id>| {
            let networks = side.state.sharing::<Segment>(&Segment::with_networks());
            networks.iter().flat_map(|it| it.groups.iter().chain(&it.id)).any(|id| ids.contains(id))
        };
        let covers_more = |ids: &Vec<Id>| has_network(ids) || ids.iter().any(|id| side.segments.is_located(*id));
        self.add_stored(
            side.policies.limited_to(policy).filter(|ids| !(loaded.forbids() && covers_more(ids))),
            audience,
        );
    }

    fn add(&mut self, applications: Option<impl IntoIterator<Item = Id>>, audience: Audience) {
        let audience = self.store(audience);
        self.add_stored(applications, audience);
    }

    fn add_stored(&mut self, applications: Option<impl IntoIterator<Item = Id>>, audience: usize) {
        let keys = applications.map_or_else(|| vec![None], |ids| ids.into_iter().map(Some).collect());
        keys.into_iter().for_each(|key| _ = self.audiences.entry(key).or_default().insert(audience));
    }

    fn store(&mut self, audience: Audience) -> usize {
        *self.positions.entry(Rc::new(audience)).or_insert_with_key(|audience| {
            self.stored.push(audience.clone());
            self.stored.len() - 1
        })
    }

    fn add_applications(&mut self, sides: Sides<'_>) {
        let meaning = |it: &Segment| {
            let Segment { hosts, networks, ports, groups, connector_groups, confined_to, .. } = it.clone();
            (
                hosts,
                networks,
                ports,
                groups,
                connector_groups,
                confined_to,
                [it.inclusive, it.internet, it.exit, it.disabled, it.shares_address],
                it.credential,
            )
        };
        for id in differing(sides, meaning) {
            self.add(Some([id]), Audience::everybody());
            // A policy may take its servers away, and with them the names that resolve there.
            let covers_more =
                |row: &Segment| !row.networks.is_empty() || sides.iter().any(|side| side.segments.is_located(row.id()));
            for row in versions::<Segment>(sides, id).into_iter().filter(covers_more) {
                let naming =
                    sides.iter().flat_map(|it| it.state.policies_naming(row.groups.iter().copied().chain([id])));
                for loaded in naming.map(Loaded::new).filter(Loaded::forbids) {
                    self.add(None::<[Id; 0]>, Audience::of(&loaded));
                }
            }
        }
        for (_, row) in changed::<WebApplication>(sides) {
            self.add(Some([row.segment]), Audience::only(Principal::Anonymous(row.id())));
        }
    }

    fn add_principals(&mut self, sides: Sides<'_>) {
        for id in differing(sides, |it: &Workload| (it.name.clone(), it.revoked, it.vouched_epoch)) {
            self.add_principal(sides, Principal::Workload(id));
        }
        let apart_from_groups = |it: &User| User { groups: Vec::new(), version: 0, modified_ms: 0, ..it.clone() };
        let mut by_group = BTreeMap::<u32, Audience>::new();
        for id in BTreeSet::from_iter(changed::<User>(sides).into_iter().map(|(_, row)| row.id())) {
            self.users.insert(id);
            match &versions::<User>(sides, id)[..] {
                [old, new] if apart_from_groups(old) == apart_from_groups(new) => {
                    let [old, new] = [old, new].map(|it| BTreeSet::from_iter(&it.groups));
                    for number in old.symmetric_difference(&new) {
                        by_group.entry(**number).or_default().principals.insert(Principal::User(id));
                    }
                }
                _ => self.add_principal(sides, Principal::User(id)),
            }
        }
        for (number, audience) in by_group {
            let id = sides.iter().find_map(|it| it.state.find_id(Table::Group, &IndexKey::Number(number)));
            if let Some(id) = id {
                self.add_members(sides, id, audience);
            }
        }
        self.users.extend(differing(sides, |it: &Account| it.is_owner));
        for (at, delegation) in changed::<Delegation>(sides) {
            for lead in delegation.leads.iter().filter_map(|it| it.id) {
                self.users.extend(members(sides[at].state, lead).chain([lead]));
            }
        }
    }

    fn add_principal(&mut self, sides: Sides<'_>, principal: Principal) {
        for (at, side) in sides.into_iter().enumerate() {
            let scopes = Subject::find(side.state, principal).into_iter().flat_map(|(subject, _)| subject.scopes());
            for scope in scopes.filter(|scope| side.policies.has_scope(scope)) {
                self.changed_principals.entry((at, scope)).or_default().insert(principal);
            }
        }
    }

    /// Adds an audience to the applications whose policies can tell the members of a group from others.
    fn add_members(&mut self, sides: Sides<'_>, group: Id, audience: Audience) {
        let audience = self.store(audience);
        for side in sides {
            let by_name =
                side.policies.reads_group_names().then(|| side.policies.all().filter(|it| !it.attributes().is_empty()));
            let by_name = by_name.into_iter().flatten().map(|it| it.row.id());
            for policy in side
                .state
                .policies_naming(side.state.predecessors([group]).into_iter().chain([group]))
                .map(|it| it.id())
                .chain(by_name)
            {
                self.add_policy(side, policy, audience);
            }
        }
    }

    fn add_groups(&mut self, sides: Sides<'_>) {
        let apart_from_members = |it: &Group| Group { users: Vec::new(), version: 0, modified_ms: 0, ..it.clone() };
        for id in differing(sides, apart_from_members) {
            self.add_members(sides, id, Audience { groups: [id].into(), ..Audience::default() });
            self.users.extend(sides.iter().flat_map(|it| members(it.state, id)));
        }
        // A list also takes access away from namesakes, and from the heirs of deleted members.
        for id in differing(sides, |it: &Group| it.users.clone()) {
            let entries = |state: &State| {
                let users = state.by_id::<Group>(id).unwrap_or_default().users;
                BTreeSet::from_iter(users.iter().flat_map(|it| it.holders().map(|user| (user, it.id == Some(user)))))
            };
            let changed = &entries(sides[0].state) ^ &entries(sides[1].state);
            let principals = changed.into_iter().map(|(user, _)| Principal::User(user)).collect();
            self.add_members(sides, id, Audience { principals, ..Audience::default() });
        }
    }

    /// Those who inherit from somebody else than before.
    fn add_heirs(&mut self, sides: Sides<'_>) {
        let predecessors = |state: &State, id| state.by_id::<Holder>(id).unwrap_or_default().predecessors;
        let mut ids = BTreeSet::from_iter(changed::<Holder>(sides).into_iter().map(|(_, row)| row.id()));
        for group in &ids {
            let [old, new] = sides.map(|side| BTreeSet::from_iter(side.state.former_members(*group)));
            old.symmetric_difference(&new).for_each(|user| self.add_principal(sides, Principal::User(*user)));
        }
        ids.retain(|id| predecessors(sides[0].state, *id) != predecessors(sides[1].state, *id));
        for state in sides.map(|it| it.state) {
            for id in state.heirs(ids.iter().copied()).iter().chain(&ids) {
                match principal_of(state, *id) {
                    Some(principal) => self.add_principal(sides, principal),
                    None if state.group_head(*id).is_some() => {
                        self.add_members(sides, *id, Audience { groups: [*id].into(), ..Audience::default() });
                    }
                    None => {}
                }
            }
        }
    }

    /// A directory decides which attributes come from sign-ins.
    fn add_directories(&mut self, sides: Sides<'_>) {
        let sources = |it: &IndexedState| {
            let source =
                |row: Directory| (it.state.first_pushed_group(row.id()).is_some(), row.login.map(|it| it.claims));
            Vec::from_iter(it.state.rows().map(source))
        };
        if sources(sides[0]) != sources(sides[1]) {
            for loaded in sides[1].policies.all().filter(|it| !it.attributes().is_empty()) {
                let audience = self.store(Audience::of(loaded));
                self.add_policy(sides[1], loaded.row.id(), audience);
            }
        }
    }
}

impl Audience {
    /// Those whom a policy can apply to.
    pub fn of(policy: &Loaded) -> Self {
        let mut audience = Self::default();
        for scope in policy.principals() {
            match scope {
                // It also applies to the heirs of the group and of a list's members.
                Scope::Entity(_, EntityKind::Group) if policy.forbids() => audience.is_everybody = true,
                Scope::Entity(id, EntityKind::Group) => _ = audience.groups.insert(*id),
                Scope::Entity(id, EntityKind::User) => _ = audience.principals.insert(Principal::User(*id)),
                Scope::Entity(id, EntityKind::Workload) => _ = audience.principals.insert(Principal::Workload(*id)),
                _ => audience.is_everybody = true,
            }
        }
        audience
    }

    pub fn union(all: impl Iterator<Item = impl Borrow<Self>>) -> Self {
        let mut union = Self::default();
        for one in all {
            let Self { is_everybody, groups, principals } = one.borrow();
            union.is_everybody |= is_everybody;
            union.groups.extend(groups);
            union.principals.extend(principals);
        }
        union
    }

    fn everybody() -> Self {
        Self { is_everybody: true, ..Self::default() }
    }

    fn only(principal: Principal) -> Self {
        Self { principals: [principal].into(), ..Self::default() }
    }
}

/// The user or workload with this ID.
pub(super) fn principal_of(state: &State, id: Id) -> Option<Principal> {
    let kinds = [(Table::User, Principal::User(id)), (Table::Workload, Principal::Workload(id))];
    kinds.into_iter().find(|(table, _)| state.stored(*table, &id.key()).is_some()).map(|(_, principal)| principal)
}

pub(super) fn open_applications(state: &State) -> impl Iterator<Item = WebApplication> {
    state.rows::<WebApplication>().filter(|row| !row.spec.open_paths.is_empty())
}

/// Agents know which programs match, and the state does not.
fn talk(policy: Policy, is_later: bool) -> Option<Effect> {
    let direction = if policy.is_deny() == is_later { Direction::Loss } else { Direction::Gain };
    let certainty = Certainty::Possible;
    (!policy.expired).then(|| Effect {
        direction,
        target: Target::Talk(policy.name),
        certainty,
        from_ms: None,
        cause: Cause::default(),
    })
}

/// The rows that only one of the states has, each with the index of that state.
pub(super) fn changed<R: Row>(sides: Sides<'_>) -> Vec<(usize, R)> {
    let tables = sides.map(|it| it.state.snapshot_of(R::TABLE));
    (0..2).flat_map(|at| tables[at].rows_not_in(&tables[1 - at]).into_iter().map(move |row| (at, row))).collect()
}

/// The IDs of the rows that were created or deleted, or whose meaning has changed.
fn differing<R: Row, M: PartialEq>(sides: Sides<'_>, meaning: impl Fn(&R) -> M) -> BTreeSet<Id> {
    let mut ids = BTreeSet::from_iter(changed::<R>(sides).iter().filter_map(|(_, row)| Id::from_key(&row.key())));
    ids.retain(|id| !matches!(&versions::<R>(sides, *id)[..], [old, new] if meaning(old) == meaning(new)));
    ids
}

fn versions<R: Row>(sides: Sides<'_>, id: Id) -> Vec<R> {
    sides.iter().filter_map(|it| it.state.by_id(id)).collect()
}
