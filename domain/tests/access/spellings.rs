//! A file names a user, who is renamed or deleted while the file is respelt. Tries every short sequence of that.

use selvedge_domain::command::{Body, DeleteGroup, DeleteUser, GroupFields, PutDirectory, ReplaceUser};
use selvedge_domain::command::{ChangeUser, GroupChanges, UserChange};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{Policy, Reference, Segment, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{self, Replica};
use selvedge_domain::{Actor, Id};

use crate::world::compiled;

const NAMES: [&str; 3] = ["ann", "bea", "cat"];

/// Where the file has the name.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Place {
    Allow,
    Deny,
    Group,
    Leads,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Rename,
    Delete,
    /// Each name that the user has given up goes to a new user.
    Successors,
    /// The file gets the user's current name.
    Update,
    /// The same, but it is not applied yet.
    Export,
    ToggleCase,
    ToggleDirectory,
    Reapply,
}

struct Story {
    replica: Replica,
    place: Place,
    user: Id,
    is_deleted: bool,
    /// Indices of `NAMES`.
    current: usize,
    written: usize,
    is_upper_case: bool,
    is_qualified: bool,
    successors: Vec<Id>,
    steps: Vec<Step>,
}

impl Story {
    fn new(place: Place, is_qualified: bool) -> Self {
        let mut replica = cluster();
        let user = replica.user(NAMES[0]);
        let mut story = Self {
            replica,
            place,
            user,
            is_deleted: false,
            current: 0,
            written: 0,
            is_upper_case: false,
            is_qualified,
            successors: Vec::new(),
            steps: Vec::new(),
        };
        story.apply();
        story
    }

    /// None if the step would change nothing, or is meant to change access.
    fn after(&self, step: Step) -> Option<Self> {
        let replica = Replica { state: self.replica.state.clone(), changes: Default::default(), ..self.replica };
        let mut next = Self { replica, successors: self.successors.clone(), steps: self.steps.clone(), ..*self };
        next.steps.push(step);
        let given_up = self.current + usize::from(self.is_deleted);
        let has_no_namesakes = |it: &Reference| it.namesakes.is_empty();
        match step {
            Step::Rename if !self.is_deleted => {
                next.current += 1;
                rename(&mut next.replica, self.user, NAMES.get(next.current)?);
            }
            Step::Delete if !self.is_deleted => {
                next.is_deleted = true;
                delete(&mut next.replica, self.user);
            }
            Step::Successors if self.successors.len() < given_up => {
                let names = &NAMES[self.successors.len()..given_up];
                next.successors.extend(names.iter().map(|name| next.replica.user(name)));
            }
            // While a deny covers namesakes, `get` prints the name as written.
            Step::Export
                if self.replica.state.rows::<Policy>().any(|it| !it.references.iter().all(has_no_namesakes)) =>
            {
                return None;
            }
            Step::Update | Step::Export if self.written != self.current && !self.is_deleted => {
                next.written = self.current
            }
            Step::ToggleCase => next.is_upper_case ^= true,
            // Adding the directory is how a policy is pointed at a successor.
            Step::ToggleDirectory if self.is_qualified || self.place != Place::Allow => next.is_qualified ^= true,
            Step::Reapply => {}
            _ => return None,
        }
        if !matches!(step, Step::Rename | Step::Delete | Step::Successors | Step::Export) {
            next.apply();
        }
        next.check();
        Some(next)
    }

    fn apply(&mut self) {
        let name = format!("{}{}", if self.is_qualified { "demo/" } else { "" }, NAMES[self.written]);
        let name = if self.is_upper_case { name.to_uppercase() } else { name };
        apply(&mut self.replica, self.place, &name);
    }

    fn check(&self) {
        let state = &self.replica.state;
        let is_named = |id: Id| match self.place {
            Place::Allow | Place::Deny => {
                let policy: Policy = state.find(IndexKey::name("p")).unwrap();
                policy.references.iter().any(|it| it.id == Some(id) || it.namesakes.contains(&id))
            }
            Place::Group => !state.by_id::<selvedge_domain::rows::User>(id).unwrap().groups.is_empty(),
            Place::Leads => state.scope_of_user(&state.by_id(id).unwrap()).is_some(),
        };
        let story = format!("{:?}, qualified at the end: {}, {:?}", self.place, self.is_qualified, self.steps);
        assert!(self.is_deleted || is_named(self.user), "the user is left out: {story}");
        if self.place == Place::Deny {
            assert!(self.successors.get(self.written).is_none_or(|id| is_named(*id)), "a successor is free: {story}");
        } else {
            assert!(!self.successors.iter().any(|id| is_named(*id)), "a successor is admitted: {story}");
        }
        if self.place == Place::Group && self.steps.last() == Some(&Step::Reapply) {
            assert!(allowed(&self.replica, &self.successors).is_empty(), "a successor is free: {story}");
        }
    }

    fn explore(&self, depth: usize) -> usize {
        let closing = self.after(Step::Successors);
        closing.as_ref().unwrap_or(self).after(Step::Reapply);
        let steps = [
            Step::Rename,
            Step::Delete,
            Step::Successors,
            Step::Update,
            Step::Export,
            Step::ToggleCase,
            Step::ToggleDirectory,
        ];
        let next =
            steps.into_iter().filter(|step| depth > 0 && (*step == Step::Rename || self.steps.last() != Some(step)));
        1 + next.filter_map(|step| self.after(step)).map(|story| story.explore(depth - 1)).sum::<usize>()
    }
}

fn explore(place: Place) {
    let depth = if std::env::var_os("SELVEDGE_LONG").is_some() { 7 } else { 4 };
    for is_qualified in [false, true] {
        assert!(Story::new(place, is_qualified).explore(depth) > 50);
    }
}

#[test]
fn an_allow_rule_stays_with_its_user() {
    explore(Place::Allow);
}

#[test]
fn a_deny_rule_keeps_its_user_and_covers_the_successor() {
    explore(Place::Deny);
}

#[test]
fn a_group_keeps_its_member_and_its_denies_cover_every_successor() {
    explore(Place::Group);
}

#[test]
fn a_delegation_stays_with_its_lead() {
    explore(Place::Leads);
}

#[test]
fn narrowing_a_deny_to_a_directory_keeps_the_renamed_users_of_that_directory() {
    let mut replica = cluster();
    let partner = partner(&mut replica);
    let other = replica.done(partner, Body::CreateUser(testing::user("ann")))[0];
    apply(&mut replica, Place::Deny, "ann");
    let ann = replica.user("ann");
    rename(&mut replica, ann, "bea");
    apply(&mut replica, Place::Deny, "demo/ann");
    assert_eq!(allowed(&replica, &[ann, other]), [other]);
}

#[test]
fn a_deny_with_the_new_name_releases_whoever_has_the_old_one() {
    let mut replica = cluster();
    let ann = replica.user("ann");
    apply(&mut replica, Place::Deny, "ann");
    rename(&mut replica, ann, "bea");
    let successor = replica.user("ann");
    apply(&mut replica, Place::Deny, "bea");
    assert_eq!(allowed(&replica, &[ann, successor]), [successor]);
}

#[test]
fn a_deny_keeps_a_group_that_its_directory_renames_twice() {
    let mut replica = cluster();
    let (ann, bob) = (replica.user("ann"), replica.user("bob"));
    let demo = replica.directory();
    let id = push_group(&mut replica, &demo, "temps", &[ann]);
    for (written, next) in [("temps", "agency"), ("agency", "guests")] {
        put(&mut replica, format!("{{kind: Policy, name: p, deny: {{groups: [{written}]}}}}"));
        let display_name = Some(next.into());
        let change = selvedge_domain::command::ChangeGroup { id, display_name, ..Default::default() };
        replica.done(demo.clone(), Body::ChangeGroup(change));
    }
    push_group(&mut replica, &demo, "agency", &[bob]);
    assert_eq!(allowed(&replica, &[bob]), []);
    put(&mut replica, "{kind: Policy, name: p, deny: {groups: [agency]}}".to_owned());
    assert_eq!(allowed(&replica, &[ann, bob]), []);
}

#[test]
fn a_deny_covers_the_middle_name_of_a_group_that_an_administrator_renames_twice() {
    use crate::steps::Step::{AddUser, Apply, PushGroup, PushUser, Rename};
    use crate::steps::{Object::Deny, Target::Group};

    let rename = |old, new| Rename(selvedge_domain::spec::Kind::Group, old, new);
    let deny = |name| Apply(Deny("one", Group(name)));
    let start = [AddUser("ann", "temps", false), deny("temps"), rename("temps", "sales"), deny("sales")];
    let later = [rename("sales", "staff"), PushUser("demo/bob"), PushGroup("demo/sales", true)];
    let world = crate::world::World::after(&[&start[..], &later].concat());
    assert!(world.refused.is_empty() && world.violations.is_empty(), "{:?} {:?}", world.refused, world.violations);
}

#[test]
fn a_deny_that_a_rollback_restores_covers_the_name_that_it_had_then() {
    let mut replica = cluster();
    let ann = replica.user("ann");
    apply(&mut replica, Place::Deny, "ann");
    let restores = Some(policy::revision(&replica.state));
    rename(&mut replica, ann, "bea");
    apply(&mut replica, Place::Deny, "nobody");
    let puts = compiled("{kind: Policy, name: p, deny: {users: [bea]}}".to_owned());
    let rollback = selvedge_domain::command::Apply { puts, restores, ..Default::default() };
    replica.done(replica.owner(), Body::Apply(rollback));
    let successor = replica.user("ann");
    assert_eq!(allowed(&replica, &[ann, successor]), []);
}

#[test]
fn two_spellings_in_one_file_mean_the_same_deleted_user() {
    for place in [Place::Group, Place::Leads] {
        let mut story = Story::new(place, false);
        for step in [Step::Rename, Step::Successors, Step::Delete, Step::Successors] {
            story = story.after(step).unwrap();
            apply(&mut story.replica, place, "ann, Ann, demo/ann");
            story.check();
        }
    }
}

#[test]
fn a_successor_can_be_added_or_released_however_the_list_spells_the_name() {
    for joins in [true, false] {
        let mut story = Story::new(Place::Group, true).after(Step::Delete).unwrap().after(Step::Successors).unwrap();
        let (user, names) = (story.successors[0], vec!["list".to_owned()]);
        let changes = if joins { (names, Vec::new()) } else { (Vec::new(), names) };
        let change = Some(UserChange::Groups(GroupChanges { add: changes.0, remove: changes.1 }));
        story.replica.done(story.replica.owner(), Body::ChangeUser(ChangeUser { user, change }));
        let listed = story.replica.state.group_named("list").unwrap().users;
        assert_eq!(Vec::from_iter(listed.iter().filter_map(|it| it.id)), Vec::from_iter(joins.then_some(user)));
    }
}

#[test]
fn removing_a_successor_from_a_group_lifts_its_denies_whatever_became_of_the_member() {
    for later in [&[][..], &[Step::Rename], &[Step::Delete]] {
        let steps = [Step::Rename, Step::Successors].iter().chain(later);
        let mut story = steps.fold(Story::new(Place::Group, false), |story, step| story.after(*step).unwrap());
        let user = story.successors[0];
        assert_eq!(allowed(&story.replica, &[user]), []);
        let change = Some(UserChange::Groups(GroupChanges { add: Vec::new(), remove: vec!["list".into()] }));
        story.replica.done(story.replica.owner(), Body::ChangeUser(ChangeUser { user, change }));
        assert_eq!(allowed(&story.replica, &[user, story.user]), [user], "{later:?}");
        if !story.is_deleted {
            story.after(Step::Reapply).unwrap();
        }
    }
}

#[test]
fn the_denies_of_a_group_cover_whoever_gets_the_name_of_a_local_member() {
    use crate::steps::Step::{AddUser, Apply, RenameUser};
    use crate::steps::{Object::Deny, Target::Group};

    let steps = [AddUser("ann", "temps", false), Apply(Deny("one", Group("temps"))), RenameUser("local/ann", "bea")];
    let replica = crate::world::World::after(&[&steps[..], &[AddUser("ann", "", false)]].concat()).replica;
    assert_eq!(allowed(&replica, &[replica.state.user_named("ann").unwrap().id.unwrap()]), []);
}

#[test]
fn an_allow_rule_that_goes_back_to_a_name_which_has_changed_hands_is_reported() {
    let mut story = Story::new(Place::Allow, false).after(Step::Rename).unwrap().after(Step::Successors).unwrap();
    apply(&mut story.replica, Place::Allow, "bea, bob");
    apply(&mut story.replica, Place::Allow, "ann, bob");
    story.check();
    let policy: Policy = story.replica.state.find(IndexKey::name("p")).unwrap();
    assert_eq!(policy::mistaken(&story.replica.state, &policy).count(), 1);
}

#[test]
fn a_member_who_returns_by_a_rollback_after_their_deletion_has_no_successor() {
    let mut story = Story::new(Place::Group, false);
    let restores = Some(policy::revision(&story.replica.state));
    apply(&mut story.replica, Place::Group, "");
    story = story.after(Step::Delete).unwrap();
    let puts = compiled("{kind: Group, name: list, users: [ann]}".to_owned());
    let rollback = selvedge_domain::command::Apply { puts, restores, ..Default::default() };
    story.replica.done(story.replica.owner(), Body::Apply(rollback));
    story.after(Step::Successors).unwrap().after(Step::ToggleDirectory).unwrap().after(Step::Reapply).unwrap();
}

#[test]
fn the_successor_of_a_user_who_was_removed_from_a_group_of_leads_does_not_join() {
    let mut story = Story::new(Place::Group, false);
    story.replica.done(story.replica.owner(), crate::leads::delegation("groups: [list]"));
    let change = Some(UserChange::Groups(GroupChanges { add: Vec::new(), remove: vec!["list".into()] }));
    story.replica.done(story.replica.owner(), Body::ChangeUser(ChangeUser { user: story.user, change }));
    story.after(Step::Delete).unwrap().after(Step::Successors).unwrap().after(Step::ToggleDirectory).unwrap();
}

#[test]
fn no_other_directory_takes_the_place_of_a_deleted_group() {
    let owned = |name: &str| {
        format!("{{kind: Segment, name: hr, hosts: [hr.test], tcp: ['443'], connector_groups: [g], owners: [{name}]}}")
    };
    let allow = |name: &str| format!("{{kind: Policy, name: p, allow: {{groups: [{name}], segments: [hr]}}}}");
    for reapplies_early in [false, true] {
        let mut replica = cluster();
        let (demo, partner) = (replica.directory(), partner(&mut replica));
        let id = push_group(&mut replica, &demo, "heads", &[]);
        put(&mut replica, owned("heads"));
        put(&mut replica, allow("heads"));
        replica.done(replica.owner(), crate::leads::delegation("groups: [heads]"));
        replica.done(demo.clone(), Body::DeleteGroup(DeleteGroup { id, version: None }));
        if reapplies_early {
            put(&mut replica, owned("heads"));
        }
        let stranger = push_group(&mut replica, &partner, "heads", &[]);
        put(&mut replica, owned("heads"));
        put(&mut replica, allow("Heads"));
        replica.done(replica.owner(), crate::leads::delegation("groups: [Heads]"));
        let named = |replica: &Replica| {
            let state = &replica.state;
            let owner = state.owner(&state.find::<Segment>(IndexKey::name("hr")).unwrap().owners[0]);
            let policy = state.find::<Policy>(IndexKey::name("p")).unwrap();
            let lead = state.rows::<selvedge_domain::rows::Delegation>().next().unwrap().leads[0].id;
            [owner.and_then(|it| it.id), policy.references.iter().find(|it| it.kind == "Group").unwrap().id, lead]
        };
        assert_eq!(named(&replica).map(|it| it == Some(stranger)), [false; 3]);
        let successor = push_group(&mut replica, &demo, "heads", &[]);
        assert_eq!(named(&replica), [Some(successor), Some(successor), Some(id)]);
        put(&mut replica, owned("partner/heads"));
        assert_eq!(named(&replica)[0], Some(stranger));
        replica.done(partner.clone(), Body::DeleteGroup(DeleteGroup { id: stranger, version: None }));
        replica.done(demo.clone(), Body::DeleteGroup(DeleteGroup { id: successor, version: None }));
        put(&mut replica, owned("heads"));
        let pushed_again = push_group(&mut replica, &partner, "heads", &[]);
        assert_eq!(named(&replica)[0], Some(pushed_again));
    }
}

/// Everybody may use `crm`, except the group `list`.
fn cluster() -> Replica {
    let mut replica = Replica::new();
    let puts = [testing::group_objects(), vec![testing::segment("crm", "crm.test", "443")]];
    replica.done(replica.owner(), testing::apply(puts.concat()));
    put(&mut replica, "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}".to_owned());
    put(&mut replica, "{kind: Policy, name: list, deny: {groups: [list]}}".to_owned());
    replica
}

fn apply(replica: &mut Replica, place: Place, names: &str) {
    match place {
        Place::Allow => {
            put(replica, format!("{{kind: Policy, name: p, allow: {{users: [{names}], segments: [crm]}}}}"))
        }
        Place::Deny => put(replica, format!("{{kind: Policy, name: p, deny: {{users: [{names}]}}}}")),
        Place::Group => put(replica, format!("{{kind: Group, name: list, users: [{names}]}}")),
        Place::Leads => _ = replica.done(replica.owner(), crate::leads::delegation(&format!("users: [{names}]"))),
    }
}

fn put(replica: &mut Replica, yaml: String) {
    replica.done(replica.owner(), testing::apply(compiled(yaml)));
}

fn rename(replica: &mut Replica, id: Id, name: &str) {
    replica
        .done(replica.directory(), Body::ReplaceUser(ReplaceUser { id, version: None, fields: testing::user(name) }));
}

fn delete(replica: &mut Replica, id: Id) {
    replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id, version: None }));
}

fn partner(replica: &mut Replica) -> Actor {
    let put = PutDirectory { name: "partner".into(), token_sha256: vec![7; 32] };
    Actor::directory(replica.done(replica.owner(), Body::PutDirectory(put))[0], 1)
}

fn push_group(replica: &mut Replica, directory: &Actor, name: &str, members: &[Id]) -> Id {
    let fields = GroupFields { display_name: name.into(), members: members.to_vec(), ..Default::default() };
    replica.done(directory.clone(), Body::CreateGroup(fields))[0]
}

/// Those of some users who may use `crm`.
fn allowed(replica: &Replica, users: &[Id]) -> Vec<Id> {
    if users.is_empty() {
        return Vec::new();
    }
    let state = &replica.state;
    let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
    let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
    let is_allowed = |id: &Id| {
        let context = Context { now_ms: state.time_ms(), ..Context::default() };
        let request = Request { principal: Principal::User(*id), endpoint: endpoint.clone(), context };
        policy::decide(state, &segments, &policies, &request).allowed
    };
    users.iter().copied().filter(is_allowed).collect()
}
