//! A cluster with two objects that name users or groups, and the means to see whom they admit and restrict.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use selvedge_domain::command::{
    Apply, ChangeGroup, DeleteGroup, DeleteUser, GroupFields, PutDirectory, ReplaceUser, UserFields,
};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{Delegation, Directory, Policy, Segment, Token, Transport, User};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::spec::{Edit, Key, Kind};
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Actor, Body, Changes, Id, Outcome, Rejected, State};

use super::reference::{Holder, Sets};
use crate::world::compiled;

/// Where the names are.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Place {
    Allow,
    Deny,
    /// `unless` in a permit that is written in Cedar.
    Exception,
    /// A `Group` that one policy allows and another denies.
    List,
    Leads,
    Owners,
}

pub struct Cluster {
    pub replica: Replica,
    pub place: Place,
    /// The objects name groups, not users.
    pub of_groups: bool,
    pub node: u64,
    /// The only member of each group.
    members: BTreeMap<Id, Id>,
    policies: PolicyIndex,
}

/// Everybody may use `open0` and `open1`, unless a list denies it; only a list's members may use `closed0` and `closed1`.
static BASE: LazyLock<State> = LazyLock::new(|| {
    let mut replica = Replica::new();
    let partner = PutDirectory { name: "partner".into(), token_sha256: vec![7; 32] };
    replica.done(replica.owner(), Body::PutDirectory(partner));
    let mut puts = testing::group_objects();
    for at in 0..2 {
        puts.extend(
            ["open", "closed"].map(|it| testing::segment(&format!("{it}{at}"), &format!("{it}{at}.test"), "443")),
        );
        puts.extend(compiled(format!(
            "{{kind: SegmentGroup, name: o{at}}}\n---\n{{kind: Group, name: o{at}}}\n---\n\
             {{kind: Policy, name: all{at}, cedar: 'permit(principal, action, resource in Segment::\"open{at}\");'}}\n---\n\
             {{kind: Policy, name: listed{at}, allow: {{groups: [o{at}], segments: [closed{at}]}}}}\n---\n\
             {{kind: Policy, name: barred{at}, deny: {{groups: [o{at}], segments: [open{at}]}}}}"
        )));
    }
    replica.done(replica.owner(), testing::apply(puts));
    replica.state
});

impl Cluster {
    pub fn new(place: Place, of_groups: bool) -> Self {
        static POLICIES: LazyLock<PolicyIndex> = LazyLock::new(|| PolicyIndex::build(&BASE));
        let replica = Replica { state: BASE.clone(), changes: Changes::default(), now_ms: BASE.time_ms() };
        Self { replica, place, of_groups, node: NODE, members: BTreeMap::new(), policies: POLICIES.clone() }
    }

    /// The same cluster after a restore, with new SCIM tokens.
    pub fn restored(&self, state: State, node: u64) -> Self {
        let replica = Replica { state, changes: Changes::default(), ..self.replica };
        let mut restored =
            Self { replica, node, members: self.members.clone(), policies: self.policies.clone(), ..*self };
        for (name, byte) in [("demo", 21), ("partner", 22)] {
            restored
                .admin(Body::PutDirectory(PutDirectory { name: name.into(), token_sha256: vec![byte; 32] }))
                .unwrap();
        }
        restored
    }

    pub fn create(&mut self, holder: Holder) -> Result<Id, Rejected> {
        if !self.of_groups {
            return Ok(self.push(holder.directory, Body::CreateUser(fields(holder)))?[0]);
        }
        let name = format!("member{}", self.replica.state.position().seq);
        let is_here = holder.directory == "local";
        let member =
            self.push(if is_here { "demo" } else { holder.directory }, Body::CreateUser(testing::user(&name)))?[0];
        let id = if is_here {
            self.admin(testing::apply(testing::objects(&format!(
                "{{kind: Group, name: {}, users: [{name}]}}",
                holder.name
            ))))?[0]
        } else {
            let (display_name, external_id) = (holder.name.into(), holder.external_id.into());
            self.push(
                holder.directory,
                Body::CreateGroup(GroupFields { display_name, external_id, members: vec![member] }),
            )?[0]
        };
        self.members.insert(id, member);
        Ok(id)
    }

    /// Changes or deletes a user or group.
    pub fn change(&mut self, id: Id, old: Holder, new: Option<Holder>) -> Result<Vec<Id>, Rejected> {
        if old.directory == "local" {
            let edits = Vec::from_iter(new.map(|new| Edit::rename(Kind::Group, old.name, new.name)));
            let deletes =
                Vec::from_iter(new.is_none().then(|| Key { kind: Kind::Group, name: old.name.into() }.into()));
            return self.admin(Body::Apply(Apply { edits, deletes, ..Apply::default() }));
        }
        let body = match (new, self.of_groups) {
            (Some(new), false) => {
                Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields: fields(new) })
            }
            (None, false) => Body::DeleteUser(DeleteUser { id, version: None }),
            (Some(new), true) => {
                let (display_name, external_id) = (Some(new.name.into()), Some(new.external_id.into()));
                Body::ChangeGroup(ChangeGroup { id, display_name, external_id, ..ChangeGroup::default() })
            }
            (None, true) => Body::DeleteGroup(DeleteGroup { id, version: None }),
        };
        self.push(old.directory, body)
    }

    /// Gives objects these names, in one transaction. A policy without names is deleted.
    pub fn apply(&mut self, objects: &[(usize, &[String])], restores: Option<u64>) -> Result<Vec<Id>, Rejected> {
        let mut change = Apply { restores, loosens: true, ..Apply::default() };
        for &(at, names) in objects {
            if !names.is_empty() || !matches!(self.place, Place::Allow | Place::Deny | Place::Exception) {
                change.puts.extend(compiled(self.text(at, names)));
            } else if self.replica.state.find::<Policy>(IndexKey::name(&format!("o{at}"))).is_some() {
                change.deletes.push(Key { kind: Kind::Policy, name: format!("o{at}") }.into());
            }
        }
        self.admin(Body::Apply(change))
    }

    /// The names that `get` prints for an object.
    pub fn export(&self, state: &State, at: usize) -> Vec<String> {
        let name = format!("o{at}");
        let key = IndexKey::name(&name);
        match self.place {
            Place::Allow | Place::Deny | Place::Exception => {
                let row = state.find::<Policy>(key).unwrap_or_default();
                let names = policy::names_now(state, &row.references).into_iter().zip(&row.references);
                names.filter(|(_, reference)| reference.kind != "Segment").map(|(name, _)| name).collect()
            }
            Place::List => state.group_spec(&state.listed_group(&name).unwrap()).users,
            Place::Leads => {
                let spec = state.find::<Delegation>(key).map(|row| row.spec(state)).unwrap_or_default();
                [spec.users, spec.groups].concat()
            }
            Place::Owners => state.find::<Segment>(key).map(|row| row.spec(state).owners).unwrap_or_default(),
        }
    }

    pub fn observe(&mut self, holders: &[Id]) -> [Sets; 2] {
        let state = &self.replica.state;
        self.policies = self.policies.rebuild(state);
        let segments = SegmentIndex::build(state);
        [0, 1].map(|at| {
            let key = || IndexKey::name(&format!("o{at}"));
            let mut sets = Sets::default();
            for &id in holders {
                let user = self.user_of(id);
                let reaches = |segment: &str| {
                    let host = Host::parse(&format!("{segment}{at}.test")).unwrap();
                    let endpoint = Endpoint { host, port: 443, transport: Transport::Tcp };
                    let context = Context { now_ms: state.time_ms(), ..Context::default() };
                    let request = Request { principal: Principal::User(user), endpoint, context };
                    policy::decide(state, &segments, &self.policies, &request).allowed
                };
                let (is_granted, is_restricted) = match self.place {
                    Place::Allow => (reaches("closed"), false),
                    Place::Deny => (false, !reaches("open")),
                    Place::Exception => (false, state.find::<Policy>(key()).is_some() && !reaches("closed")),
                    Place::List => (reaches("closed"), !reaches("open")),
                    Place::Leads => {
                        let scope = state.scope_of_user(&state.by_id::<User>(user).unwrap());
                        (
                            scope.is_some_and(|it| it.delegations.iter().any(|it| IndexKey::name(&it.name) == key())),
                            false,
                        )
                    }
                    Place::Owners => {
                        let mut owners = state.find::<Segment>(key()).into_iter().flat_map(|row| row.owners);
                        (owners.any(|owner| state.owner(&owner).is_some_and(|group| group.id() == id)), false)
                    }
                };
                sets.granted.extend(is_granted.then_some(id));
                sets.restricted.extend(is_restricted.then_some(id));
            }
            sets
        })
    }

    /// The user whose access shows that of a holder.
    pub fn user_of(&self, holder: Id) -> Id {
        self.members.get(&holder).copied().unwrap_or(holder)
    }

    pub fn admin(&mut self, body: Body) -> Result<Vec<Id>, Rejected> {
        let token = self.replica.state.rows::<Token>().find(|token| !token.revoked).unwrap();
        self.send(Actor::token(token.id(), token.generation), body)
    }

    fn push(&mut self, directory: &str, body: Body) -> Result<Vec<Id>, Rejected> {
        let directory = self.replica.state.find::<Directory>(IndexKey::name(directory)).unwrap();
        self.send(Actor::directory(directory.id(), directory.generation), body)
    }

    fn send(&mut self, actor: Actor, body: Body) -> Result<Vec<Id>, Rejected> {
        match self.replica.apply(self.node, actor, body) {
            Outcome::Done { ids, .. } => Ok(ids),
            Outcome::Refused(rejected) => Err(rejected),
        }
    }

    fn text(&self, at: usize, names: &[String]) -> String {
        let (field, kind) = if self.of_groups { ("groups", "Group") } else { ("users", "User") };
        match self.place {
            Place::Allow => {
                format!("{{kind: Policy, name: o{at}, allow: {{{field}: {names:?}, segments: [closed{at}]}}}}")
            }
            Place::Deny => format!("{{kind: Policy, name: o{at}, deny: {{{field}: {names:?}, segments: [open{at}]}}}}"),
            Place::Exception => {
                let operator = if self.of_groups { "in" } else { "==" };
                let any = Vec::from_iter(names.iter().map(|name| format!("principal {operator} {kind}::{name:?}")))
                    .join(" || ");
                let cedar =
                    format!("permit(principal, action, resource in Segment::\"closed{at}\") unless {{ {any} }};");
                format!("{{kind: Policy, name: o{at}, cedar: '{cedar}'}}")
            }
            Place::List => format!("{{kind: Group, name: o{at}, users: {names:?}}}"),
            Place::Leads => format!(
                "{{kind: Delegation, name: o{at}, segment_group: o{at}, {field}: {names:?}, networks: [10.{at}.0.0/24], \
                 connector_groups: [g]}}"
            ),
            Place::Owners => format!(
                "{{kind: Segment, name: o{at}, hosts: [o{at}.test], tcp: ['443'], connector_groups: [g], owners: {names:?}}}"
            ),
        }
    }
}

fn fields(holder: Holder) -> UserFields {
    UserFields { external_id: holder.external_id.into(), ..testing::user(holder.name) }
}
