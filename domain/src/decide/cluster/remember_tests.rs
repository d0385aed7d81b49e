//! What is kept for retries, and what is deleted.

use crate::command::*;
use crate::command::{Forget, RegisterClient};
use crate::id::Id;
use crate::limits::{CLIENT_IDLE_MS_MAX, CLIENTS_PER_BROKER_MAX};
use crate::rows::{self, EnrolKind};
use crate::state::{Changes, Table, last_changes};
use crate::testing::{NODE, Replica, apply, enrol, group_objects, key, user};

const DAY_MS: u64 = 24 * 3_600_000;

#[test]
fn a_client_that_was_idle_for_a_day_is_forgotten_with_its_outcomes() {
    let mut replica = Replica::new();
    let client = replica.done(Actor::BROKER, Body::RegisterClient(RegisterClient { boot: 1 }))[0];
    let directory = replica.directory();
    for seq in 1..=40 {
        let dedupe = Some(Dedupe { client, seq, acked_below: seq, idempotency: None });
        replica.propose_with(directory.clone(), Body::CreateUser(user(&format!("u{seq}"))), dedupe);
    }
    let kept =
        |replica: &Replica| replica.state.rows::<rows::ClientOutcomes>().map(|row| row.outcomes.len()).sum::<usize>();
    assert!(kept(&replica) <= 16, "acknowledged outcomes are soon deleted");
    let late = Some(Dedupe { client, seq: 39, acked_below: 1, idempotency: None });
    let late = replica.propose_with(directory, Body::CreateUser(user("late")), late);
    assert!(matches!(late, Outcome::Refused(r) if r.code == RejectedCode::DedupeWindow));
    replica.now_ms += CLIENT_IDLE_MS_MAX + 1;
    replica.done(Actor::BROKER, Body::RegisterClient(RegisterClient { boot: 2 }));
    assert_eq!((kept(&replica), replica.state.rows::<rows::Client>().count()), (0, 1));
}

#[test]
fn a_broker_that_keeps_restarting_has_a_limited_number_of_clients_and_displaces_no_others() {
    let mut replica = Replica::new();
    let mut register = |node, boot| {
        replica.now_ms += 1;
        let command = Command::new(Actor::BROKER, node, None, Body::RegisterClient(RegisterClient { boot }));
        let outcome = replica.state.apply(replica.now_ms, &command, &mut replica.changes);
        assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
    };
    let boots = 0..=CLIENTS_PER_BROKER_MAX as u64;
    boots.clone().for_each(|boot| register(NODE, boot));
    register(NODE + 1, 0);
    let mut of_node: Vec<_> = replica.state.rows::<rows::Client>().filter(|client| client.node == NODE).collect();
    of_node.sort_by_key(|client| client.boot);
    assert!(of_node.iter().map(|client| client.boot).eq(boots.skip(1)), "the one idle for longest is forgotten");
}

#[test]
fn a_retry_is_not_applied_again_and_gets_the_same_answer() {
    let mut replica = Replica::new();
    let client = replica.done(Actor::BROKER, Body::RegisterClient(RegisterClient { boot: 1 }))[0];
    assert_eq!(replica.done(Actor::BROKER, Body::RegisterClient(RegisterClient { boot: 1 })), [client]);
    let dedupe = |seq, idempotency| Some(Dedupe { client, seq, acked_below: 1, idempotency });
    let directory = replica.directory();
    let first =
        replica.propose_with(directory.clone(), Body::CreateUser(user("ann")), dedupe(1, Some([3; 32].to_vec())));
    let position = replica.state.position();
    assert_eq!(replica.propose_with(directory.clone(), Body::CreateUser(user("ann")), dedupe(1, None)), first);
    assert_eq!(
        replica.propose_with(directory.clone(), Body::CreateUser(user("ann")), dedupe(2, Some([3; 32].to_vec()))),
        first
    );
    assert_eq!(replica.state.position(), position);
    let far = replica.propose_with(directory.clone(), Body::CreateUser(user("bob")), dedupe(5_000, None));
    assert!(matches!(far, Outcome::Done { .. }));
    let late = replica.propose_with(directory.clone(), Body::CreateUser(user("cid")), dedupe(2, None));
    assert!(matches!(late, Outcome::Refused(r) if r.code == RejectedCode::DedupeWindow));
    let unknown = Some(Dedupe { client: Id::new(9, 9), seq: 1, acked_below: 1, idempotency: None });
    let unknown = replica.propose_with(directory, Body::CreateUser(user("dan")), unknown);
    assert!(matches!(unknown, Outcome::Refused(r) if r.code == RejectedCode::DedupeUnknown));
    // Another broker cannot store outcomes under this one's sequence numbers, where they would answer its requests.
    let foreign = Command::new(Actor::BROKER, 8, dedupe(5_001, None), Body::Tick(()));
    let foreign = replica.state.apply(replica.now_ms, &foreign, &mut Changes::default());
    assert!(matches!(foreign, Outcome::Refused(r) if r.code == RejectedCode::DedupeUnknown));
}

#[test]
fn only_rows_that_are_no_longer_needed_are_deleted() {
    let mut replica = Replica::new();
    let owner = replica.owner();
    let client = replica.done(Actor::BROKER, Body::RegisterClient(RegisterClient { boot: 1 }))[0];
    let dedupe = Some(Dedupe { client, seq: 1, acked_below: 1, idempotency: Some([3; 32].to_vec()) });
    replica.propose_with(owner.clone(), apply(group_objects()), dedupe);
    replica.done(owner, key(EnrolKind::Connector, "g", 1));
    let connector = replica.done(replica.enrolment(), enrol(EnrolKind::Connector, 1))[0];
    replica.done(
        Actor::BROKER,
        Body::CertificateIssued(CertificateIssued {
            serial: "aa".into(),
            subject: "s".into(),
            key_sha256: vec![1; 32],
            not_after_ms: replica.now_ms + 7 * DAY_MS,
            of: Some(Subject::Connector(connector)),
            ..CertificateIssued::default()
        }),
    );
    let tables = [Table::Idempotency, Table::Certificate, Table::EnrolKey, Table::Enrolment, Table::Connector];
    let keys: Vec<_> = replica.state.all_rows().map(|row| RowKey { table: row.table.into(), key: row.key }).collect();
    let mut left_after = |days| {
        replica.now_ms += days * DAY_MS;
        // All rows are named, but only those that are no longer needed are deleted.
        replica.done(Actor::BROKER, Body::Forget(Forget { rows: keys.clone() }));
        assert!(replica.state.over(replica.now_ms).iter().all(|row| row.table == Table::Enrolment as u32));
        tables.map(|table| replica.state.count(table))
    };
    assert_eq!(left_after(0), [1, 1, 1, 1, 1]);
    assert_eq!(left_after(1), [0, 1, 1, 1, 1], "an outcome is kept for a day");
    assert_eq!(left_after(30), [0, 1, 1, 1, 1], "the certificate can still be renewed");
    assert_eq!(left_after(1), [0, 1, 0, 0, 1], "the secret expired a month ago");
    assert_eq!(left_after(6), [0, 0, 0, 0, 1]);
    let stranger = Command::new(Actor::BROKER, 9, None, Body::Forget(Forget { rows: Vec::new() }));
    assert!(matches!(replica.state.apply(1, &stranger, &mut Changes::default()), Outcome::Refused(_)));
}

#[test]
fn applying_an_entry_is_the_same_as_applying_its_commands_one_by_one() {
    let mut replica = Replica::new();
    let client = replica.done(Actor::BROKER, Body::RegisterClient(RegisterClient { boot: 1 }))[0];
    let directory = replica.directory();
    let create = |seq, acked_below, name: &str| {
        let dedupe = Some(Dedupe { client, seq, acked_below, idempotency: None });
        Command::new(directory.clone(), NODE, dedupe, Body::CreateUser(user(name)))
    };
    let mut commands: Vec<_> = (1..=60).map(|seq| create(seq, seq / 2, &format!("user-{seq}"))).collect();
    // A retry, one that comes too late, a command whose name is taken, and a registration that removes the client.
    commands.extend([create(60, 20, "user-60"), create(3, 1, "user-3"), create(61, 40, "user-1")]);
    let register = Command::new(Actor::BROKER, NODE, None, Body::RegisterClient(RegisterClient { boot: 2 }));
    commands.extend([register, create(62, 62, "user-62")]);

    let now_ms = replica.now_ms + CLIENT_IDLE_MS_MAX;
    let (mut one, mut each) = (replica.state.clone(), replica.state);
    let (mut changes, mut changes_each) = (Changes::default(), Changes::default());
    let outcomes = one.apply_all(now_ms, &commands, &mut changes);
    let alone = commands.iter().map(|command| each.apply(now_ms, command, &mut changes_each));
    assert_eq!(outcomes, alone.collect::<Vec<_>>());
    assert!(one.is_same(&each) && one.adds_up(), "the rows are the same");
    // The history has one record for each entry.
    let meta = |state: &crate::State| crate::state::Meta { history: None, ..state.meta() };
    assert_eq!((meta(&one), &changes.journal), (meta(&each), &changes_each.journal));
    let (written, written_each) = (last_changes(changes.rows), last_changes(changes_each.rows));
    assert!(written.iter().all(|row| written_each.contains(row)), "nothing else is written");
    assert!(written.len() < changes.journal.len() * 2, "a client's rows are written once");
}
