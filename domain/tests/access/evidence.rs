//! Restores random histories with each source of evidence. Whoever was denied at the loss is denied, or named.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};
use selvedge_domain::command::*;
use selvedge_domain::decide::{BeginEpoch, Beyond};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{self, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{State, audit};
use serde_json::{Value, json};

use selvedge_domain::evidence::Evidence;

const NAMES: [&str; 3] = ["ann", "bob", "cat"];
const POLICIES: &str = "{kind: Group, name: blocked}
---
{kind: Policy, name: all, allow: {directories: [demo]}}
---
{kind: Policy, name: no, deny: {groups: [blocked]}}";
/// Later than every end date.
const JUDGED_MS: u64 = 10_000_000;

#[test]
fn whoever_was_shut_out_stays_out_or_is_named() {
    let mut kept_out = 0;
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut replica = Replica::new();
        let objects =
            [testing::group_objects(), vec![testing::segment("crm", "crm.test", "443")], testing::objects(POLICIES)];
        replica.done(replica.owner(), testing::apply(objects.concat()));
        let mut history = History::default();
        (0..random.random_range(0..8)).for_each(|_| history.step(&mut replica, &mut random));
        let saved = replica.state.clone();
        let mut history = History::default();
        (0..12).for_each(|_| history.step(&mut replica, &mut random));
        let later = replica.state.clone();
        let denied = denied_after_a_push(&mut replica);
        for (source, beyond) in [
            ("directory", of_state(&saved, &later)),
            ("events", of_lines(&saved, &history.events)),
            ("records", of_lines(&saved, &history.records)),
        ] {
            let still_denied = denied_after_a_push(&mut restored(&saved, &beyond));
            kept_out += denied.intersection(&still_denied).count();
            for name in denied.difference(&still_denied) {
                let is_named = beyond.lost.iter().any(|(_, text)| text.contains(&format!("`{name}` joined")));
                assert!(is_named, "seed {seed}, {source}: {name} is back: {beyond:?}\n{:#?}", history.steps);
            }
        }
    }
    assert!(kept_out > 60, "only {kept_out} were kept out");
}

#[test]
fn leaving_a_denied_group_is_listed_instead_of_replayed() {
    let mut replica = Replica::new();
    replica.done(replica.owner(), testing::apply(testing::objects(POLICIES)));
    let ann = replica.user("ann");
    let mut history = History::default();
    history.send(&mut replica, false, regroup(ann, true));
    let saved = replica.state.clone();
    history.send(&mut replica, false, regroup(ann, false));
    for beyond in
        [of_state(&saved, &replica.state), of_lines(&saved, &history.events), of_lines(&saved, &history.records)]
    {
        assert!(beyond.left.is_empty() && beyond.lost.iter().any(|(_, it)| it.contains("`ann` left")), "{beyond:?}");
    }
}

#[test]
fn a_machine_is_revoked_whichever_action_has_revoked_it() {
    let record = json!({
        "kind": "admin.change", "action": "key.revoke_made", "target": "user/1-2", "outcome": "done", "position": "1-900",
        "changes": [{ "kind": "device", "id": "1-50", "old": { "revoked": false }, "new": { "revoked": true } }],
    });
    let revoked = of_lines(&Replica::new().state, &[record]).revoked;
    assert_eq!(revoked, [Subject::Device(selvedge_domain::Id::new(1, 50))]);
}

#[derive(Default)]
struct History {
    steps: Vec<String>,
    events: Vec<Value>,
    records: Vec<Value>,
}

impl History {
    fn step(&mut self, replica: &mut Replica, random: &mut StdRng) {
        let name = NAMES[random.random_range(..NAMES.len())];
        let Ok(id) = replica.state.user_named(name).map(|user| user.id()) else {
            return self.send(replica, true, Body::CreateUser(testing::user(name)));
        };
        let disable = |disabled| Body::Disable(Disable { subject: Some(Disabled::User(id)), disabled });
        let expires_ms = replica.now_ms + 60_000;
        let (by_directory, body) = match random.random_range(0..8) {
            0 => (true, Body::DeleteUser(DeleteUser { id, version: None })),
            1 => (true, replace(id, name, random.random())),
            2 | 3 => (false, disable(random.random_bool(0.7))),
            4 => (false, Body::SetEndDate(SetEndDate { user: id, expires_ms, ..Default::default() })),
            _ => (false, regroup(id, random.random_bool(0.6))),
        };
        self.send(replica, by_directory, body);
    }

    fn send(&mut self, replica: &mut Replica, by_directory: bool, body: Body) {
        let before = replica.state.clone();
        replica.changes = Default::default();
        self.steps.push(format!("{body:?}"));
        replica.apply(NODE, if by_directory { replica.directory() } else { replica.owner() }, body);
        let events = &replica.changes.events;
        for (id, event) in events.iter().filter_map(|it| Some((it.id, it.event.as_ref()?))) {
            self.events.push(json!({ "id": id, "event": event.name(), "row": audit::json::row(event) }));
        }
        self.records.push(json!({
            "kind": "admin.change", "action": "any", "target": "", "outcome": "done", "position": replica.state.position(),
            "changes": audit::changes(Some(&before), &replica.state, events),
        }));
    }
}

fn replace(id: selvedge_domain::Id, name: &str, active: bool) -> Body {
    Body::ReplaceUser(ReplaceUser {
        id,
        version: None,
        keeps_active: false,
        fields: UserFields { active, ..testing::user(name) },
    })
}

fn regroup(user: selvedge_domain::Id, joins: bool) -> Body {
    let group = vec!["blocked".to_owned()];
    let (add, remove) = if joins { (group, Vec::new()) } else { (Vec::new(), group) };
    Body::ChangeUser(ChangeUser { user, change: Some(UserChange::Groups(GroupChanges { add, remove })) })
}

fn of_state(saved: &State, later: &State) -> Beyond {
    let mut evidence = Evidence::default();
    evidence.read_state(saved, later);
    evidence.compare(saved)
}

fn of_lines(saved: &State, lines: &[Value]) -> Beyond {
    let mut evidence = Evidence::default();
    lines.iter().for_each(|line| assert!(evidence.read_line(saved, line).unwrap()));
    evidence.compare(saved)
}

fn restored(saved: &State, beyond: &Beyond) -> Replica {
    let mut replica = Replica { state: saved.clone(), changes: Default::default(), now_ms: saved.time_ms() };
    let begin = BeginEpoch {
        cluster_id: testing::CLUSTER_ID,
        epoch: 2,
        broker: testing::broker_fields(NODE + 1),
        owner_sha256: [10; 32],
        holds: true,
        beyond: beyond.clone(),
        sealing_key: Vec::new(),
    };
    replica.state.begin_epoch(replica.now_ms, &begin, &mut replica.changes).unwrap();
    let owner = replica.state.rows::<rows::Token>().find(|token| !token.revoked).unwrap();
    let token = Body::PutDirectory(PutDirectory { name: "demo".into(), token_sha256: vec![6; 32] });
    replica.apply(NODE + 1, Actor::token(owner.id(), 1), token);
    replica
}

/// The directory pushes everybody as active, which also ends their quarantine.
fn denied_after_a_push(replica: &mut Replica) -> BTreeSet<&'static str> {
    let node = NODE + u64::from(replica.state.position().epoch - 1);
    for name in NAMES {
        let known = replica.state.user_named(name).map(|user| replace(user.id(), name, true));
        let outcome = replica.apply(node, replica.directory(), known.unwrap_or(Body::CreateUser(testing::user(name))));
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    }
    let state = &replica.state;
    let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
    let is_denied = |name: &&str| {
        let endpoint = Endpoint { host: Host::parse("crm.test").unwrap(), port: 443, transport: Transport::Tcp };
        let principal = Principal::User(state.user_named(name).unwrap().id());
        let request = Request { principal, endpoint, context: Context { now_ms: JUDGED_MS, ..Context::default() } };
        !policy::decide(state, &segments, &policies, &request).allowed
    };
    NAMES.into_iter().filter(is_denied).collect()
}
