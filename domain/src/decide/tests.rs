//! Tables of (state, command) -> outcome and events.

use crate::command::*;
use crate::command::{
    AvailabilityChanges, CompactJournal, CreateToken, DeleteGroup, DeleteUser, DrainBroker, MoveCursors, PutDirectory,
    PutSettings, RegisterClient, RemoveBroker, ReplaceUser, RevokeToken, SetLimit,
};
use crate::id::Id;
use crate::limits::{DRAIN_MS_MAX, LEASE_MS_DEFAULT, Limit};
use crate::rows::{self, AdminRole, EnrolKind};
use crate::spec;
use crate::state::{Changes, IndexKey, State};
use crate::testing::*;

#[test]
fn a_cluster_is_initialised_once_and_before_anything_else() {
    let mut state = State::default();
    let early = Command::new(Actor::BROKER, 1, None, Body::Tick(()));
    let outcome = state.apply(1, &early, &mut Changes::default());
    assert!(matches!(outcome, Outcome::Refused(r) if r.code == RejectedCode::NotInitialised));
    let mut replica = Replica::new();
    let again = InitCluster { cluster_id: vec![2; 16], trust_domain: "x".into(), hold_ms: 1, ..init() };
    assert_eq!(replica.refused(Actor::BOOTSTRAP, Body::InitCluster(again)), RejectedCode::AlreadyInitialised);
}

fn receiver(name: &str, port: u16) -> Body {
    apply(vec![put(spec::Object::Receiver(Box::new(spec::Receiver {
        name: name.into(),
        address: format!("siem.test:{port}"),
        ..spec::Receiver::default()
    })))])
}

#[test]
fn limits_are_in_the_state_and_an_owner_can_change_them() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    let set = |limit, value| Body::SetLimit(SetLimit { limit, value });
    for limit in Limit::ALL {
        assert_eq!(replica.refused(owner.clone(), set(limit.into(), 0)), RejectedCode::Invalid);
        assert_eq!(replica.refused(owner.clone(), set(limit.into(), limit.value_max() + 1)), RejectedCode::Invalid);
        assert_eq!(replica.refused(replica.directory(), set(limit.into(), 1)), RejectedCode::Forbidden);
    }

    replica.done(owner.clone(), receiver("first", 1));
    replica.done(owner.clone(), receiver("second", 1));
    replica.done(owner.clone(), set(Limit::Receivers.into(), 1));
    assert_eq!(replica.refused(owner.clone(), receiver("third", 1)), RejectedCode::Limit);
    replica.done(owner.clone(), receiver("second", 2));
    replica.done(owner.clone(), set(Limit::Receivers.into(), 3));
    replica.done(owner.clone(), receiver("third", 1));

    replica.done(owner.clone(), apply(group_objects()));
    let mut ports = segment("app", "app.test", "443");
    let Some(spec::Object::Segment(fields)) = &mut ports.object else { unreachable!("`segment` makes a segment") };
    fields.tcp.push("80".into());
    replica.done(owner.clone(), set(Limit::SegmentPorts.into(), 1));
    assert_eq!(replica.refused(owner.clone(), apply(vec![ports.clone()])), RejectedCode::Invalid);
    replica.done(owner.clone(), set(Limit::SegmentPorts.into(), 2));
    replica.done(owner.clone(), apply(vec![ports]));

    replica.done(owner.clone(), set(Limit::KeyUses.into(), 5));
    assert_eq!(replica.refused(owner.clone(), key(EnrolKind::Connector, "g", 6)), RejectedCode::Invalid);
    replica.done(owner.clone(), set(Limit::KeyLifeMs.into(), 59_999));
    assert_eq!(replica.refused(owner.clone(), key(EnrolKind::Connector, "g", 5)), RejectedCode::Invalid);
    replica.done(owner.clone(), set(Limit::KeyLifeMs.into(), 60_000));
    replica.done(owner, key(EnrolKind::Connector, "g", 5));
}

#[test]
fn permissions_are_checked_in_the_state_that_is_decided_on() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    let create = |name: &str, role: AdminRole, secret| {
        Body::CreateToken(CreateToken {
            name: name.into(),
            role: role as i32,
            secret_sha256: secret,
            life_ms: 0,
            ..Default::default()
        })
    };
    let admin = replica.done(owner.clone(), create("admin", AdminRole::Admin, [1; 32].to_vec()))[0];
    let admin = Actor::token(admin, 1);
    assert_eq!(
        replica.refused(admin.clone(), create("other", AdminRole::Owner, [2; 32].to_vec())),
        RejectedCode::Forbidden
    );
    replica.done(owner.clone(), Body::RevokeToken(RevokeToken { id: admin.id.expect("a token") }));
    assert_eq!(replica.refused(admin, key(EnrolKind::Broker, "", 1)), RejectedCode::Unauthenticated);
    assert_eq!(
        replica.refused(owner.clone(), Body::RevokeToken(RevokeToken { id: owner.id.expect("a token") })),
        RejectedCode::Conflict
    );
    assert_eq!(
        replica.refused(Actor::BROKER, create("b", AdminRole::Owner, [3; 32].to_vec())),
        RejectedCode::Forbidden
    );
    assert_eq!(replica.refused(replica.directory(), apply(vec![])), RejectedCode::Forbidden);
}

#[test]
fn a_transaction_is_all_or_nothing_with_its_objects_in_any_order() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    let revision = replica.state.cluster().expect("initialised").policy_revision;
    let mut puts = vec![segment("crm", "crm.internal", "80")];
    puts.extend(group_objects());
    replica.done(owner.clone(), apply(puts));
    assert_eq!(replica.state.cluster().expect("initialised").policy_revision, revision + 1);
    let overlapping = vec![segment("other", "crm.internal", "70-90"), segment("fine", "x.internal", "1")];
    assert_eq!(replica.refused(owner.clone(), apply(overlapping)), RejectedCode::Conflict);
    assert!(replica.state.find::<rows::Segment>(IndexKey::name("fine")).is_none());
    let delete = spec::Key { kind: spec::Kind::ConnectorGroup, name: "g".into() };
    let delete = Body::Apply(Apply { deletes: vec![delete.into()], ..Apply::default() });
    assert_eq!(replica.refused(owner.clone(), delete), RejectedCode::InUse);
    let stale = Body::Apply(Apply { expect_revision: Some(revision), ..Apply::default() });
    assert_eq!(replica.refused(owner, stale), RejectedCode::VersionMismatch);
}

#[test]
fn malformed_objects_are_rejected() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), apply(group_objects()));
    for (host, port) in
        [("*", "80"), ("*.", "80"), ("a b", "80"), ("x.internal", "0"), ("x.internal", "9-3"), ("x.internal", "65536")]
    {
        assert_eq!(
            replica.refused(owner.clone(), apply(vec![segment("s", host, port)])),
            RejectedCode::Invalid,
            "{host} {port}"
        );
    }
    for network in ["0.0.0.0/0", "::/0", "::ffff:0:0/96", "10.0.0.0/33", "x"] {
        let mut one = segment("s", "x.internal", "80");
        if let Some(spec::Object::Segment(segment)) = &mut one.object {
            segment.networks = vec![network.into()];
        }
        assert_eq!(replica.refused(owner.clone(), apply(vec![one])), RejectedCode::Invalid, "{network}");
    }
    let twice = vec![segment("s", "x.internal", "80"), segment("s", "y.internal", "80")];
    assert_eq!(replica.refused(owner, apply(twice)), RejectedCode::Invalid);
}

#[test]
fn user_names_are_unique_ignoring_case_and_disabling_a_user_raises_the_generation() {
    let mut replica = Replica::new();
    let ann = replica.user("ann@demo.test");
    assert_eq!(replica.refused(replica.directory(), Body::CreateUser(user("ANN@demo.test"))), RejectedCode::Conflict);
    let disabled = UserFields { active: false, ..user("ann@demo.test") };
    let replace =
        Body::ReplaceUser(ReplaceUser { id: ann, version: Some(1), keeps_active: false, fields: disabled.clone() });
    replica.done(replica.directory(), replace);
    let row = replica.state.by_id::<rows::User>(ann).expect("the user still exists");
    assert_eq!((row.active, row.generation, row.version), (false, 2, 2));
    let stale = Body::ReplaceUser(ReplaceUser {
        id: ann,
        version: Some(1),
        keeps_active: false,
        fields: user("ann@demo.test"),
    });
    assert_eq!(replica.refused(replica.directory(), stale), RejectedCode::VersionMismatch);
    let position = replica.state.position();
    replica.done(
        replica.directory(),
        Body::ReplaceUser(ReplaceUser { id: ann, version: None, keeps_active: false, fields: disabled }),
    );
    assert_eq!(replica.state.position(), position, "a request that changes nothing emits no event");
}

#[test]
fn another_directory_does_not_see_a_user() {
    let mut replica = Replica::new();
    let ann = replica.user("ann@demo.test");
    let owner = replica.owner();
    let other =
        replica.done(owner, Body::PutDirectory(PutDirectory { name: "other".into(), token_sha256: vec![6; 32] }))[0];
    let other = Actor::directory(other, 1);
    assert_eq!(
        replica.refused(other.clone(), Body::DeleteUser(DeleteUser { id: ann, version: None })),
        RejectedCode::NotFound
    );
    let group = GroupFields { display_name: "g".into(), external_id: String::new(), members: vec![ann] };
    let made = replica.done(other, Body::CreateGroup(group.clone()))[0];
    let made = replica.state.by_id::<rows::Group>(made).expect("created above");
    assert_eq!(replica.state.rows_under::<rows::Members>(&made.number.to_be_bytes()).count(), 0);
    let long = GroupFields { external_id: "x".repeat(crate::limits::SCIM_BYTES_MAX + 1), ..group };
    assert_eq!(replica.refused(replica.directory(), Body::CreateGroup(long)), RejectedCode::Limit);
}

#[test]
fn members_and_users_agree_and_a_deleted_groups_number_is_not_reused() {
    let mut replica = Replica::new();
    let (ann, bob) = (replica.user("ann"), replica.user("bob"));
    let directory = replica.directory();
    let fields = |name: &str, members| GroupFields { display_name: name.into(), external_id: String::new(), members };
    let sales = replica.done(directory.clone(), Body::CreateGroup(fields("sales", vec![ann, bob])))[0];
    let names = |replica: &Replica, user| {
        let row = replica.state.by_id::<rows::User>(user).expect("the user exists");
        replica.state.groups_of(&row).map(|group| group.display_name).collect::<Vec<_>>()
    };
    assert_eq!(names(&replica, ann), ["sales"]);
    let change = ChangeGroup { id: sales, remove: vec![ann], ..ChangeGroup::default() };
    replica.done(directory.clone(), Body::ChangeGroup(change));
    assert!(names(&replica, ann).is_empty());
    replica.done(directory.clone(), Body::DeleteGroup(DeleteGroup { id: sales, version: None }));
    assert!(names(&replica, bob).is_empty());
    let number = replica.state.by_id::<rows::User>(bob).expect("the user exists").groups[0];
    let next = replica.done(directory.clone(), Body::CreateGroup(fields("sales", vec![])))[0];
    assert!(replica.state.by_id::<rows::Group>(next).expect("created above").number > number);
    replica.done(directory, Body::DeleteUser(DeleteUser { id: bob, version: None }));
    assert_eq!(replica.state.rows::<rows::Members>().count(), 0);
}

#[test]
fn a_command_rejected_halfway_leaves_nothing_behind() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), apply(group_objects()));
    let before = replica.state.clone();
    // A group is deleted, a region changed and another created before the segment is rejected, because it refers to
    // that group.
    let Body::Apply(mut change) = apply(vec![
        put(spec::Object::Region(spec::Region {
            name: "eu".into(),
            latitude: 1.0,
            longitude: 2.0,
            ..Default::default()
        })),
        put(spec::Object::Region(spec::Region {
            name: "us".into(),
            latitude: 1.0,
            longitude: 2.0,
            ..Default::default()
        })),
        segment("lonely", "lonely.internal", "443"),
    ]) else {
        unreachable!("`apply` makes an `Apply`")
    };
    change.deletes.push(spec::Key { kind: spec::Kind::ConnectorGroup, name: "g".into() }.into());
    assert_eq!(replica.refused(owner, Body::Apply(change)), RejectedCode::NotFound);
    assert!(replica.state.is_same(&before));
}

#[test]
fn members_of_a_large_group_are_stored_in_rows_of_limited_size() {
    let mut replica = Replica::new();
    let directory = replica.directory();
    let users: Vec<Id> =
        (0..2_500).map(|n| quickly(&mut replica, Body::CreateUser(user(&format!("u{n}"))))[0]).collect();
    let fields = |members| GroupFields { display_name: "all".into(), external_id: String::new(), members };
    let odd: Vec<Id> = users.iter().copied().skip(1).step_by(2).collect();
    let group = replica.done(directory.clone(), Body::CreateGroup(fields(odd)))[0];
    let change = |add: &[Id], remove: &[Id]| {
        let (add, remove) = (add.to_vec(), remove.to_vec());
        let (version, display_name, external_id, members) = (None, None, None, None);
        Body::ChangeGroup(ChangeGroup {
            id: group,
            version,
            display_name,
            external_id,
            members,
            add,
            remove,
            has_nested_group: false,
        })
    };
    let rows = |replica: &Replica| replica.state.rows::<rows::Members>().collect::<Vec<_>>();
    let numbers = |replica: &Replica| rows(replica).into_iter().flat_map(|row| row.users).collect::<Vec<_>>();
    replica.done(directory.clone(), change(&users, &[]));
    assert_eq!(numbers(&replica), (0..2_500).collect::<Vec<_>>());
    assert!(rows(&replica).iter().all(|row| row.users.len() <= crate::limits::MEMBERS_ROW_MAX));
    assert!(rows(&replica).iter().all(|row| row.users[0] >= row.from));
    replica.done(directory.clone(), change(&users[..1], &users[..2_400]));
    assert_eq!(numbers(&replica), (2_400..2_500).collect::<Vec<_>>());
    replica.done(directory.clone(), change(&users[7..8], &users[2_450..]));
    assert_eq!(numbers(&replica), [7].into_iter().chain(2_400..2_450).collect::<Vec<_>>());
    replica.done(directory, change(&[], &users));
    assert!(rows(&replica).is_empty());
}

/// Skips the comparison with a loaded state, which is slow.
fn quickly(replica: &mut Replica, body: Body) -> Vec<Id> {
    match replica.apply(NODE, replica.directory(), body) {
        Outcome::Done { ids, .. } => ids,
        Outcome::Refused(rejected) => panic!("rejected: {rejected}"),
    }
}

#[test]
fn an_older_stream_does_not_change_availability() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), apply(group_objects()));
    replica.done(owner, key(EnrolKind::Connector, "g", 1));
    let connector = replica.done(replica.enrolment(), enrol(EnrolKind::Connector, 1))[0];
    let change = |stream, up| {
        Body::Availability(AvailabilityChanges {
            changes: vec![AvailabilityChange { connector, stream, up, down: vec![] }],
        })
    };
    replica.done(Actor::BROKER, change(5, true));
    replica.done(Actor::BROKER, change(4, false));
    assert!(replica.state.rows::<rows::Availability>().all(|row| row.up && row.stream == 5));
}

#[test]
fn a_cursor_is_deleted_with_its_stream_its_receiver_or_its_broker() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    let receiver = |name: &str| {
        put(spec::Object::Receiver(Box::new(spec::Receiver {
            name: name.into(),
            address: "127.0.0.1:514".into(),
            ..spec::Receiver::default()
        })))
    };
    let receivers = replica.done(owner.clone(), apply(vec![receiver("one"), receiver("two")]));
    replica.done(owner.clone(), broker(8));
    let mut moved = |node: u64, receiver: usize, boot, next_seq| {
        let cursor = CursorMove { receiver: receivers[receiver], broker: NODE, boot, next_seq };
        let command = Command::new(Actor::BROKER, node, None, Body::MoveCursors(MoveCursors { moves: vec![cursor] }));
        let outcome = replica.state.apply(replica.now_ms, &command, &mut replica.changes);
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
        let rows = replica.state.rows::<rows::Cursor>();
        rows.map(|row| (row.receiver, row.boot, row.next_seq)).collect::<Vec<_>>()
    };
    let (one, two) = (Some(receivers[0]), Some(receivers[1]));
    moved(NODE, 0, 1, 5);
    moved(NODE, 1, 1, 9);
    let three = [(one, 1, 5), (one, 2, 3), (two, 1, 9)];
    assert_eq!(moved(NODE, 0, 2, 3), three);
    assert_eq!(moved(8, 0, 1, 0), three, "another broker cannot delete this one's cursor");
    assert_eq!(moved(8, 0, 1, 7), three);
    assert_eq!(moved(NODE, 0, 1, 0), three[1..], "the stream is gone");
    assert_eq!(moved(NODE, 0, 1, 0), three[1..]);

    let deletes = vec![spec::Key { kind: spec::Kind::Receiver, name: "one".into() }.into()];
    replica.done(owner.clone(), Body::Apply(Apply { deletes, ..Apply::default() }));
    assert_eq!(replica.state.rows::<rows::Cursor>().map(|row| row.receiver).collect::<Vec<_>>(), [two]);
    let command = Command::new(owner, 8, None, Body::RemoveBroker(RemoveBroker { node: NODE }));
    replica.state.apply(replica.now_ms, &command, &mut replica.changes);
    assert_eq!(replica.state.count(crate::state::Table::Cursor), 0);
}

#[test]
fn a_removed_broker_cannot_come_back_or_propose_anything() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), broker(8));
    let stranger = Command::new(Actor::BROKER, 9, None, broker(9));
    let outcome = replica.state.apply(1, &stranger, &mut Changes::default());
    assert!(matches!(outcome, Outcome::Refused(_)), "a broker that never enrolled cannot register itself");
    replica.done(owner.clone(), Body::RemoveBroker(RemoveBroker { node: 8 }));
    assert_eq!(replica.refused(owner, broker(8)), RejectedCode::Forbidden);
    let command = Command::new(Actor::BROKER, 8, None, Body::Availability(AvailabilityChanges { changes: vec![] }));
    let outcome = replica.state.apply(1, &command, &mut Changes::default());
    assert!(matches!(outcome, Outcome::Refused(r) if r.code == RejectedCode::Forbidden));
}

#[test]
fn a_broker_that_joins_under_the_name_of_another_does_not_prevent_that_one_from_restarting() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.done(owner.clone(), broker(8));
    replica.done(owner, key(EnrolKind::Broker, "", 1));
    let (secret_sha256, kind, key_sha256) = ([7; 32], EnrolKind::Broker as i32, [1; 32]);
    let joins = Enrol {
        secret_sha256: secret_sha256.to_vec(),
        kind,
        key_sha256: key_sha256.to_vec(),
        name: "b8".into(),
        node: 9,
    };
    replica.done(replica.enrolment(), Body::Enrol(joins));
    let mut registers = |node| {
        let Body::PutBroker(put) = broker(8) else { unreachable!("`broker` makes a `PutBroker`") };
        let put = Body::PutBroker(PutBroker { node, host: "new.test".into(), ..put });
        replica.state.apply(1, &Command::new(Actor::BROKER, node, None, put), &mut Changes::default())
    };
    assert!(matches!(registers(9), Outcome::Refused(r) if r.code == RejectedCode::Conflict));
    assert!(matches!(registers(8), Outcome::Done { .. }));
}

#[test]
fn a_rejection_of_a_removed_broker_is_not_the_answer_to_a_retry_elsewhere() {
    let mut replica = Replica::new();
    let (owner, directory) = (replica.owner(), replica.directory());
    replica.done(owner.clone(), broker(8));
    let client = replica.done(Actor::BROKER, Body::RegisterClient(RegisterClient { boot: 1 }))[0];
    let register = Command::new(Actor::BROKER, 8, None, Body::RegisterClient(RegisterClient { boot: 1 }));
    let registered = replica.state.apply(1, &register, &mut Changes::default());
    let Outcome::Done { ids: its_client, .. } = registered else { panic!("{registered:?}") };
    replica.done(owner, Body::RemoveBroker(RemoveBroker { node: 8 }));
    let dedupe = |client| Some(Dedupe { client, seq: 1, acked_below: 1, idempotency: Some([3; 32].to_vec()) });
    let through_it = Command::new(directory.clone(), 8, dedupe(its_client[0]), Body::CreateUser(user("ann")));
    let refused = replica.state.apply(1, &through_it, &mut Changes::default());
    assert!(matches!(refused, Outcome::Refused(_)));
    let again = replica.propose_with(directory, Body::CreateUser(user("ann")), dedupe(client));
    assert!(matches!(again, Outcome::Done { .. }), "{again:?}");
}

#[test]
fn a_broker_proposes_only_what_its_roles_allow() {
    use rows::BrokerRole::{Edge, Issuer, Voter, Web};
    let issued = CertificateIssued {
        serial: "1".into(),
        subject: "s".into(),
        key_sha256: vec![1; 32],
        not_after_ms: 1,
        of: Some(Subject::Broker(NODE)),
        ..CertificateIssued::default()
    };
    for (needed, body) in [
        (Web, apply(group_objects())),
        (Web, Body::CreateUser(user("ann"))),
        (Web, key(EnrolKind::Broker, "", 1)),
        (Web, Body::RevokeToken(RevokeToken { id: Id::new(1, 2) })),
        (Web, Body::PutSettings(PutSettings { lease_ms: LEASE_MS_DEFAULT, hold_ms: 1 })),
        (Web, Body::RemoveBroker(RemoveBroker { node: 8 })),
        (Issuer, enrol(EnrolKind::Connector, 1)),
        (Issuer, Body::CertificateIssued(issued)),
        (Edge, Body::Availability(AvailabilityChanges { changes: vec![] })),
        (Voter, Body::CompactJournal(CompactJournal { upto_seq: 1 })),
    ] {
        let mut replica = Replica::new();
        let mut broker = replica.state.broker(NODE).unwrap();
        broker.roles.retain(|role| *role != needed as i32);
        replica.state.put(&broker);
        for actor in [replica.owner(), Actor::BROKER, replica.enrolment(), replica.directory()] {
            assert_eq!(replica.refused(actor, body.clone()), RejectedCode::Forbidden, "{body:?}");
        }
    }
}

#[test]
fn the_longest_lease_ever_in_force_is_remembered() {
    let mut replica = Replica::new();
    let longest = |replica: &Replica| replica.state.cluster().unwrap().longest_lease_ms();
    assert_eq!(longest(&replica), LEASE_MS_DEFAULT);
    for (lease_ms, longest_ms) in [(3_000, LEASE_MS_DEFAULT), (20_000, 20_000), (4_000, 20_000), (3_000, 20_000)] {
        replica.done(replica.owner(), Body::PutSettings(PutSettings { lease_ms, hold_ms: 1 }));
        assert_eq!(longest(&replica), longest_ms);
    }
}

#[test]
fn the_last_event_of_a_command_is_marked_and_the_journal_is_chained() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    replica.changes = Changes::default();
    replica.done(owner, apply(group_objects()));
    let lasts: Vec<bool> = replica.changes.events.iter().map(|event| event.last).collect();
    assert_eq!(lasts, [false, false, true]);
    let seqs: Vec<u64> = replica.changes.journal.iter().map(|row| row.seq).collect();
    assert!(seqs.windows(2).all(|pair| pair[1] == pair[0] + 1));
    assert_eq!(replica.state.meta().journal_hash.len(), 32);
}

#[test]
fn the_deadline_of_a_drain_survives_a_new_registration() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    let drain = |draining, within_ms| Body::DrainBroker(DrainBroker { node: NODE, draining, within_ms });
    let row = |replica: &Replica| {
        let row = replica.state.broker(NODE).expect("registered");
        (row.draining, row.drain_until_ms)
    };
    replica.done(owner.clone(), drain(true, 5_000));
    let until_ms = replica.now_ms + 5_000;
    assert_eq!(row(&replica), (true, until_ms));
    replica.now_ms += 1_000;
    replica.done(Actor::BROKER, broker(NODE));
    assert_eq!(row(&replica), (true, until_ms), "the broker restarted");
    assert_eq!(replica.refused(owner.clone(), drain(true, DRAIN_MS_MAX + 1)), RejectedCode::Invalid);
    replica.done(owner, drain(false, 0));
    assert_eq!(row(&replica), (false, 0));
}

#[test]
fn a_cluster_starts_at_a_version_that_this_build_runs() {
    use super::{VERSION, VERSION_MIN};
    use crate::command::InitCluster;

    let init = |version| InitCluster { version, ..crate::testing::init() };
    for (named, started) in [(0, VERSION_MIN), (5, VERSION_MIN), (VERSION_MIN, VERSION_MIN), (VERSION, VERSION)] {
        assert_eq!(Replica::initialised(init(named), 1).state.version(), started);
    }
    let too_new = crate::Command::new(Actor::BOOTSTRAP, 1, None, Body::InitCluster(init(VERSION + 1)));
    assert_eq!(crate::State::default().check(1, &too_new).unwrap_err().code, RejectedCode::Invalid);
}

#[cfg(feature = "next")]
#[test]
fn a_new_kind_of_command_waits_until_the_upgrade_is_finalised() {
    use crate::command::{InitCluster, RaiseMinVersion, RenameToken};
    use crate::testing::{NODE, broker, init};

    let mut replica = Replica::initialised(InitCluster { version: super::VERSION_MIN, ..init() }, 1);
    replica.done(Actor::BOOTSTRAP, broker(NODE));
    let owner = replica.owner();
    let rename = Body::RenameToken(RenameToken { id: owner.id.unwrap(), name: "root".into() });
    assert_eq!(replica.refused(owner.clone(), rename.clone()), RejectedCode::Conflict);
    replica.done(owner.clone(), Body::RaiseMinVersion(RaiseMinVersion { version: super::VERSION }));
    replica.done(owner, rename);
}
