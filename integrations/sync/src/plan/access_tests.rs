//! Runs the planner against the cluster's real rules, while the source and its configuration go wrong at random.
//!
//! Everybody may use `crm`, unless their name is restricted. No run without a confirmation may let such a user in.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};
use selvedge_domain::command::{ChangeGroup, Disable, Disabled, GroupFields, ReplaceUser, UserFields};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Body, Id, Outcome, State, rows};

use super::doubts::{Effect, Effects};
use super::guard::{Held, Hold};
use super::{Plan, Step, Withheld};
use crate::attributes::{self, Profile};
use crate::listing::{Group, Listing, User};
use crate::stored::{Revision, Stored, StoredGroup, StoredUser};

const POLICIES: &str = "{kind: Group, name: listed, users: [listed]}
---
{kind: Policy, name: all, allow: {directories: [demo]}}
---
{kind: Policy, name: groups, deny: {groups: [blocked, listed]}}
---
{kind: Policy, name: title, deny: {when: {attributes: {title: [temp]}}}}";
/// Each but the first is kept out in the way that its name says.
const NAMES: [&str; 5] = ["free", "blocked", "temp", "disabled", "listed"];

#[test]
fn no_mistake_in_the_source_lifts_a_restriction() {
    let seeds = std::env::var("SELVEDGE_SYNC_SEEDS").map_or(30, |text| text.parse().unwrap());
    for seed in 0..seeds {
        assert_eq!(admitted(seed, true), ["free"].into(), "seed {seed}");
    }
}

#[test]
fn without_the_holds_only_the_restrictions_on_a_name_remain() {
    let all = BTreeSet::from_iter((0..30).flat_map(|seed| admitted(seed, false)));
    assert_eq!(all, ["free", "blocked", "temp"].into());
}

/// The names that have had access after any write.
fn admitted(seed: u64, holds_vanished: bool) -> BTreeSet<&'static str> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut replica = Replica::new();
    let objects =
        [testing::group_objects(), vec![testing::segment("crm", "crm.test", "443")], testing::objects(POLICIES)];
    replica.done(replica.owner(), testing::apply(objects.concat()));
    let mut source = Source::default();
    run(&mut replica, &source.listing(), &Withheld::default(), &mut |_| {});
    let subject = Some(Disabled::User(replica.state.user_named("disabled").unwrap().id()));
    replica.done(replica.owner(), Body::Disable(Disable { subject, disabled: true }));
    let mut admitted = allowed(&replica.state);
    for _ in 0..8 {
        match random.random_range(0..4) {
            0 => source.is_filtered ^= true,
            1 => source.is_misspelt ^= true,
            // One account stays: with none left that has had the attribute, nothing shows that it has vanished.
            _ => source.generations[random.random_range(1..NAMES.len())] += 1,
        }
        let (stored, listing) = (read(&replica.state), source.listing());
        let plan = Plan::new(&stored, &listing, &Withheld::default());
        let effects = if random.random() { effects(&replica, &stored, &listing) } else { Effects::new() };
        let is_old = |hold: &Hold| !matches!(hold, Hold::VanishedGroup(_) | Hold::VanishedAttribute(_));
        let held = Held::of(&plan, &listing, "scope", "scope", &effects);
        let withheld = match held.filter(|held| holds_vanished || held.reasons.iter().any(is_old)) {
            Some(held) => held.proceeds_without().cloned(),
            None => Some(Withheld::default()),
        };
        if let Some(withheld) = withheld {
            run(&mut replica, &listing, &withheld, &mut |state| admitted.extend(allowed(state)));
        }
    }
    admitted
}

#[derive(Default)]
struct Source {
    /// How often each account was deleted and created again.
    generations: [u32; NAMES.len()],
    /// The group `blocked` does not match the filter.
    is_filtered: bool,
    /// The mapping of `title` is wrong.
    is_misspelt: bool,
}

impl Source {
    fn listing(&self) -> Listing {
        let user = |(name, generation): (&str, u32)| User {
            id: format!("{name}-{generation}"),
            user_name: name.to_owned(),
            active: true,
            attributes: Vec::from_iter((!self.is_misspelt).then(|| ("title".to_owned(), name.to_owned()))),
            ..User::default()
        };
        let group =
            |name: &str, users| Group { id: name.into(), name: name.into(), selected: true, users, ..Group::default() };
        let mut groups = vec![group("staff", vec![0, 1, 2, 3, 4])];
        groups.extend((!self.is_filtered).then(|| group("blocked", vec![1])));
        Listing { users: NAMES.into_iter().zip(self.generations).map(user).collect(), groups, ..Listing::default() }
    }
}

/// A broker's answer, from trying the whole plan.
fn effects(replica: &Replica, stored: &Stored, listing: &Listing) -> Effects {
    let mut trial = Replica { state: replica.state.clone(), changes: Default::default(), now_ms: replica.now_ms };
    run(&mut trial, listing, &Withheld::default(), &mut |_| {});
    let [before, after] = [&replica.state, &trial.state].map(allowed);
    let effect = |user: &StoredUser| match [&before, &after].map(|it| it.contains(user.name.as_str())) {
        [false, true] => Effect::Gain,
        [true, false] => Effect::Loss,
        _ => Effect::Nothing,
    };
    stored.users.iter().map(effect).enumerate().collect()
}

fn read(state: &State) -> Stored {
    let directory = state.rows::<rows::Directory>().next().unwrap().id();
    let users = Vec::from_iter(state.rows_of::<rows::User>(directory, 0));
    let revision = |id| Revision { id, ..Revision::default() };
    let group = |row: rows::Group| StoredGroup {
        revision: revision(row.id()),
        members: (0..users.len()).filter(|at| users[*at].groups.contains(&row.number)).collect(),
        external_id: row.external_id,
        name: row.display_name,
    };
    let user = |row: &rows::User| StoredUser {
        revision: revision(row.id()),
        external_id: row.external_id.clone(),
        name: row.user_name.clone(),
        active: row.active,
        profile: Profile::of_resource(&serde_json::from_str(&row.attributes).unwrap()),
    };
    Stored {
        users: users.iter().map(user).collect(),
        groups: state.rows_of::<rows::Group>(directory, 0).map(group).collect(),
        denied: state.denied_groups(directory).into_iter().collect(),
    }
}

/// Makes the writes of a plan as the SCIM server would, and shows the state after each.
fn run(replica: &mut Replica, listing: &Listing, withheld: &Withheld, observe: &mut dyn FnMut(&State)) {
    let stored = read(&replica.state);
    let plan = Plan::new(&stored, listing, withheld);
    let mut users = Vec::from_iter(plan.users.iter().map(|it| it.stored.map_or(Id::default(), |it| it.revision.id)));
    let mut groups = Vec::from_iter(plan.groups.iter().map(|it| it.stored.map_or(Id::default(), |it| it.revision.id)));
    for (step, at) in Step::ORDER.into_iter().flat_map(|step| plan.targets(step).into_iter().map(move |at| (step, at)))
    {
        let body = if step.is_about_user() {
            write_user(&replica.state, &plan, step, at, users[at])
        } else {
            let (group, change) = (&plan.groups[at], ChangeGroup { id: groups[at], ..ChangeGroup::default() });
            let ids = |members: &[usize]| Vec::from_iter(members.iter().map(|user| users[*user]));
            match step {
                Step::CreateGroup => {
                    let external_id = group.listed.unwrap().id.clone();
                    Body::CreateGroup(GroupFields {
                        display_name: group.name().into(),
                        external_id,
                        members: Vec::new(),
                    })
                }
                Step::AddMembers | Step::AddDeniedMembers => {
                    Body::ChangeGroup(ChangeGroup { add: ids(&group.add), ..change })
                }
                Step::RemoveMembers | Step::RemoveDeniedMembers => {
                    Body::ChangeGroup(ChangeGroup { remove: ids(&group.remove), ..change })
                }
                _ => unreachable!("no group is renamed"),
            }
        };
        match (step, replica.apply(NODE, replica.directory(), body)) {
            (_, Outcome::Refused(why)) => panic!("{step:?}: {why}"),
            (Step::CreateUser, Outcome::Done { ids, .. }) => users[at] = ids[0],
            (Step::CreateGroup, Outcome::Done { ids, .. }) => groups[at] = ids[0],
            _ => {}
        }
        observe(&replica.state);
    }
}

fn write_user(state: &State, plan: &Plan<'_>, step: Step, at: usize, id: Id) -> Body {
    let user = &plan.users[at];
    let rows::User { user_name, external_id, display_name, active, attributes, .. } =
        state.by_id(id).unwrap_or_default();
    let mut fields = UserFields { user_name, external_id, display_name, active, attributes };
    match step {
        Step::Disable => fields.active = false,
        Step::FreeUserName => fields.user_name = user.naming.aside.clone().unwrap(),
        _ => {
            let listed = user.listed.unwrap();
            fields.attributes = attributes::resource(listed, user.name()).to_string();
            (fields.user_name, fields.external_id) = (user.name().to_owned(), listed.id.clone());
            fields.active |= step == Step::Enable || plan.starts_active(at);
        }
    }
    match step {
        Step::CreateUser => Body::CreateUser(fields),
        _ => Body::ReplaceUser(ReplaceUser { id, version: None, keeps_active: false, fields }),
    }
}

fn allowed(state: &State) -> BTreeSet<&'static str> {
    let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
    let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: rows::Transport::Tcp };
    let is_allowed = |user: &rows::User| {
        let request =
            Request { principal: Principal::User(user.id()), endpoint: endpoint.clone(), context: Context::default() };
        policy::decide(state, &segments, &policies, &request).allowed
    };
    let name = |user: rows::User| NAMES.into_iter().find(|name| user.user_name.starts_with(name));
    state.rows::<rows::User>().filter(is_allowed).filter_map(name).collect()
}
