//! Accounts on servers: examples, and random changes of their rules.

use std::collections::{BTreeMap, BTreeSet};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use selvedge_domain::command::{AddServerKey, Apply, ApplyDelete, Body, GroupFields};
use selvedge_domain::name::Host;
use selvedge_domain::policy::effects::{Direction, IndexedState, Target, compare};
use selvedge_domain::policy::{self, Account, Accounts, Context, Entitlements, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{Sealed, SecretScope, ServerKey, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::spec::{self, Kind, ServerKind};
use selvedge_domain::testing::{self, Replica};
use selvedge_domain::{Actor, Id, State};

const DB: &str = "{kind: Segment, name: db, hosts: [db.internal], tcp: ['22'], connector_groups: [g], credential: ssh}";
const DEPLOY: &str = "{kind: Policy, name: a, allow: {groups: [ops], segments: [db], accounts: [deploy]}}";

/// `ann` is in `ops`, and `bob` is in no group.
fn office(lines: &[&str]) -> (Replica, [Id; 2]) {
    let mut replica = Replica::new();
    let users = ["ann", "bob"].map(|name| replica.user(name));
    let ops = GroupFields { display_name: "ops".into(), members: vec![users[0]], ..GroupFields::default() };
    replica.done(replica.directory(), Body::CreateGroup(ops));
    replica.done(replica.owner(), testing::apply(testing::group_objects()));
    for line in [DB].iter().chain(lines) {
        replica.done(replica.owner(), testing::apply(testing::objects(line)));
    }
    (replica, users)
}

fn granted(state: &State, user: Id) -> BTreeSet<Account> {
    let endpoint = Endpoint { host: Host::parse("db.internal").unwrap(), port: 22, transport: Transport::Tcp };
    let request = Request { principal: Principal::User(user), endpoint, context: Context::default() };
    let found = Accounts::of(state, &SegmentIndex::build(state), &PolicyIndex::build(state), &request);
    found.map(|it| it.granted).unwrap_or_default()
}

#[test]
fn only_a_rule_that_lists_an_account_grants_it_and_every_deny_counts() {
    for (line, expected) in [
        ("{kind: Policy, name: b, cedar: 'permit(principal, action, resource);'}", "deploy"),
        ("{kind: Policy, name: b, allow: {users: [bob], accounts: [root], forwarding: true}}", "deploy"),
        (
            "{kind: Policy, name: b, allow: {users: [ann], accounts: [root], forwarding: true}}",
            "deploy,root with forwarding",
        ),
        ("{kind: Policy, name: b, simulate: true, allow: {users: [ann], accounts: [root]}}", "deploy"),
        ("{kind: Policy, name: b, allow: {users: [ann], accounts: [root], when: {approved_within: 1h}}}", "deploy"),
        ("{kind: Policy, name: b, deny: {users: [ann], accounts: [root]}}", "deploy"),
        ("{kind: Policy, name: b, deny: {users: [ann], accounts: [deploy]}}", ""),
        ("{kind: Policy, name: b, deny: {users: [ann], action: connect}}", ""),
        (&DB.replace(", credential: ssh", ""), ""),
    ] {
        let (replica, [ann, _]) = office(&[DEPLOY, line]);
        assert_eq!(Accounts::describe(&granted(&replica.state, ann)).join(","), expected, "{line}");
    }
}

#[test]
fn mistakes_about_accounts_are_refused() {
    for (json, why) in [
        (r#""allow": {"users": ["ann"], "accounts": ["root,deploy"]}"#, "not a valid account"),
        (r#""allow": {"users": ["ann"], "accounts": ["*"]}"#, "not a valid account"),
        (r#""allow": {"users": ["ann"], "forwarding": true}"#, "requires `allow` with `accounts`"),
        (r#""allow": {"users": ["ann"], "accounts": ["a"], "action": "egress"}"#, "cannot be combined"),
        (r#""cedar": "permit(principal, action == Action::\"assume\", resource);""#, "only be allowed by `allow`"),
    ] {
        let mut written: spec::Policy = serde_json::from_str(&format!(r#"{{"name": "p", {json}}}"#)).unwrap();
        let error = policy::expand(&mut written).and_then(|()| policy::compile(&written)).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn a_name_cannot_be_mistaken_for_a_list_or_for_another() {
    let (mut replica, _) = office(&[]);
    let user = replica.user("root,O=\"x\" y");
    assert_eq!(policy::name_for_servers(&replica.state, Principal::User(user)), "user:root%2CO%3D%22x%22%20y");
}

#[test]
fn one_key_of_a_kind_signs_until_it_is_dropped() {
    let (mut replica, _) = office(&[]);
    let [sealing_key, Body::AddSecretKey(mut key)] = testing::first_cluster_key() else { unreachable!() };
    key.scope = SecretScope::Web as i32;
    replica.done(Actor::BROKER, sealing_key);
    replica.done(Actor::BROKER, Body::AddSecretKey(key));
    let add = |name: &str| {
        let key = ServerKey {
            name: name.into(),
            kind: ServerKind::Ssh as i32,
            public_key: vec![4; 65],
            ..ServerKey::default()
        };
        Body::AddServerKey(AddServerKey {
            key,
            private_key: Sealed { scope: SecretScope::Web as i32, key: 1, bytes: vec![1] },
        })
    };
    let signing =
        |state: &State| Vec::from_iter(state.server_keys(ServerKind::Ssh).filter(|it| it.signs).map(|it| it.name));
    let [old, new] = ["old", "new"].map(|name| replica.done(replica.owner(), add(name))[0]);
    assert_eq!(signing(&replica.state), ["old"]);
    replica.refused(replica.owner(), add("third"));
    replica.refused(replica.owner(), Body::DropServerKey(old));
    replica.refused(replica.directory(), Body::SwitchServerKey(new));
    replica.done(replica.owner(), Body::SwitchServerKey(new));
    replica.done(replica.owner(), Body::DropServerKey(old));
    assert_eq!(signing(&replica.state), ["new"]);
    assert_eq!(replica.state.rows::<selvedge_domain::rows::Secret>().count(), 1);
}

#[test]
fn the_comparison_and_reviews_have_every_account() {
    let policy =
        |name: &'static str, rule: &str| (Kind::Policy, name, format!("{{kind: Policy, name: {name}, {rule}}}"));
    let objects = [
        (Kind::Segment, "db", DB.to_owned()),
        (Kind::Segment, "db", DB.replace("ssh", "none")),
        policy("a", "allow: {groups: [ops], segments: [db], accounts: [deploy]}"),
        policy("a", "allow: {groups: [ops], segments: [db], accounts: [deploy], forwarding: true}"),
        policy("a", "allow: {groups: [ops], segments: [db], accounts: [deploy, root]}"),
        policy("b", "allow: {users: [ann, bob]}"),
        policy("b", "allow: {users: [ann, bob], accounts: [root]}"),
        policy("c", "deny: {groups: [ops], accounts: [root]}"),
        policy("c", "deny: {users: [bob], action: connect}"),
    ];
    let mut changes = 0;
    for seed in 0..crate::seeds() {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut replica, users) = office(&[]);
        let mut stored = BTreeMap::new();
        for _ in 0..25 {
            let (kind, name, line) = objects.choose(&mut random).unwrap();
            let before = replica.state.clone();
            let deletes = vec![ApplyDelete { kind: *kind as i32, name: (*name).to_owned() }];
            let body = match stored.insert(name, line) {
                Some(same) if same == line && *kind == Kind::Policy => {
                    Body::Apply(Apply { deletes, ..Apply::default() })
                }
                _ => testing::apply(testing::objects(line)),
            };
            replica.propose(replica.owner(), body);
            changes += users
                .map(|user| check(&before, &replica.state, user, &format!("seed {seed}, {line}")))
                .iter()
                .sum::<usize>();
        }
    }
    assert!(changes > 50, "only {changes} accounts changed");
}

/// Returns the number of accounts that were gained or lost.
fn check(before: &State, after: &State, user: Id, step: &str) -> usize {
    let [old, new] = [before, after].map(|it| IndexedState::new(it, &SegmentIndex::default(), &PolicyIndex::default()));
    let effects = compare(&old, &new, after.time_ms(), &|| true).effects;
    let own = effects.iter().filter(|(_, who)| who.contains(&Principal::User(user)));
    let reported = BTreeSet::from_iter(own.filter_map(|(effect, _)| match &effect.target {
        Target::Account(_, account) => Some((effect.direction, account)),
        _ => None,
    }));
    let [old, new] = [before, after].map(|state| granted(state, user));
    let gains = new.difference(&old).map(|it| (Direction::Gain, it));
    let actual = BTreeSet::from_iter(gains.chain(old.difference(&new).map(|it| (Direction::Loss, it))));
    assert_eq!(reported, actual, "{step}");
    let segment = after.rows::<selvedge_domain::rows::Segment>().next().unwrap().id();
    let review = Entitlements::new(after, &SegmentIndex::build(after), &PolicyIndex::build(after), segment);
    assert_eq!(review.accounts(Principal::User(user), &[Context::default()]), new, "{step}");
    actual.len()
}
