//! Which checkpoints prove a rollback, and what follows.

use std::sync::atomic::Ordering;

use prost::Message as _;
use selvedge_broker_core::testing::SingleBroker;
use selvedge_domain::command::{CompactJournal, RegisterClient, RemoveBroker, Revoke, Subject};
use selvedge_domain::testing::{self, Replica};
use selvedge_domain::{Actor, Body, Changes, Outcome, State};
use selvedge_proto::control::{Hello, SignedCheckpoint};

use super::fixture::*;
use crate::Ground;
use crate::server::checkpoint::{Key, find_lost};

fn new_key() -> Key {
    Key::load_or_create(tempfile::tempdir().unwrap().path()).unwrap()
}

/// A command with one event.
fn change(boot: u64) -> Body {
    Body::RegisterClient(RegisterClient { boot })
}

/// The checkpoint of a history that continues the current one with a command.
fn checkpoint_after(ground: &dyn Ground, key: &Key, node: u64, body: Body) -> Vec<u8> {
    let state = State::clone(&ground.state());
    let mut replica = Replica { state, changes: Changes::default(), now_ms: ground.now_ms() };
    for body in [key.publication(), body] {
        assert!(matches!(replica.apply(node, Actor::BROKER, body), Outcome::Done { .. }));
    }
    key.sign(&replica.state, node).unwrap().encode_to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_is_detected_after_the_position_has_caught_up_and_an_old_checkpoint_is_harmless() {
    let broker = SingleBroker::new().await;
    let ground: &dyn Ground = &broker.cluster;
    let key = new_key();
    ground.propose(key.publication()).await.unwrap();
    let old = key.sign(&ground.state(), ground.node()).unwrap().encode_to_vec();
    let lost = checkpoint_after(ground, &key, ground.node(), change(100));
    for number in 1..=3 {
        assert!(find_lost(ground, &lost).await.unwrap().is_some());
        assert_eq!(find_lost(ground, &old).await, Ok(None));
        let public_key = vec![number; 32];
        ground.propose(Body::PutSealingKey(selvedge_domain::command::PutSealingKey { public_key })).await.unwrap();
    }
    let upto_seq = ground.state().position().seq - 1;
    ground.propose(Body::CompactJournal(CompactJournal { upto_seq })).await.unwrap();
    assert_eq!(find_lost(ground, &old).await, Ok(None));
}

#[tokio::test]
async fn a_lagging_broker_has_not_been_rolled_back() {
    let broker = start_broker().await;
    let key = new_key();
    broker.ground.apply(Actor::BROKER, key.publication());
    let ahead = checkpoint_after(&*broker.ground, &key, NODE, change(100));
    broker.ground.lease.store(false, Ordering::SeqCst);
    assert_eq!(find_lost(&*broker.ground, &ahead).await, Err("behind"));
    broker.ground.lease.store(true, Ordering::SeqCst);
    broker.ground.after_state(|ground| {
        ground.apply(Actor::BROKER, change(100));
        true
    });
    assert_eq!(find_lost(&*broker.ground, &ahead).await, Ok(None));
}

#[tokio::test]
async fn a_diverged_broker_neither_signs_nor_reports() {
    let broker = start_broker().await;
    let ground = &*broker.ground;
    let key = new_key();
    ground.apply(Actor::BROKER, key.publication());
    assert!(key.sign_confirmed(ground, ground.state()).await.is_some());
    let of_majority = checkpoint_after(ground, &key, NODE, change(100));
    ground.diverged.store(true, Ordering::SeqCst);
    assert!(key.sign_confirmed(ground, ground.state()).await.is_none());
    assert_eq!(find_lost(ground, &of_majority).await, Err("behind"));
}

#[tokio::test]
async fn only_the_signature_of_a_current_member_counts() {
    let broker = start_broker().await;
    let ground = &*broker.ground;
    let key = new_key();
    ground.apply(Actor::BROKER, key.publication());
    let ahead = checkpoint_after(ground, &key, NODE, change(100));
    let unsigned = SignedCheckpoint { signature: Vec::new(), ..SignedCheckpoint::decode(&*ahead).unwrap() };
    for shown in [vec![0xff; 9], unsigned.encode_to_vec(), checkpoint_after(ground, &new_key(), NODE, change(100))] {
        assert_eq!(find_lost(ground, &shown).await, Ok(None));
    }

    ground.apply(broker.owner.clone(), testing::broker(NODE + 1));
    let ahead = checkpoint_after(ground, &key, NODE, change(100));
    assert!(find_lost(ground, &ahead).await.unwrap().is_some());
    ground.apply(broker.owner.clone(), Body::RemoveBroker(RemoveBroker { node: NODE }));
    assert_eq!(find_lost(ground, &ahead).await, Ok(None));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_machine_can_prove_a_rollback_and_then_nobody_is_admitted() {
    let broker = start_broker().await;
    let key = new_key();
    broker.ground.apply(Actor::BROKER, key.publication());
    let subject = Some(Subject::Connector(broker.connector.id));
    broker.ground.apply(broker.owner.clone(), Body::Revoke(Revoke { subject }));
    let checkpoint = checkpoint_after(&*broker.ground, &key, NODE, change(100));
    let shown = Hello { checkpoint, ..hello(&broker.connector, 1) };
    for (member, hello) in [(&broker.connector, shown), (&broker.client, hello(&broker.client, 1))] {
        let refused = broker.attach_with(member, hello).await.map(drop).unwrap_err();
        assert_eq!(refused.message(), "rolled_back");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_ends_open_sessions_and_control_streams() {
    let broker = start_broker().await;
    let _dials = with_connector(&broker, Manner::echoes()).await;
    let mut client = broker.attach(&broker.client, 1).await;
    let mut hop = open_echo(&broker, &mut client).await;
    let report = Body::ReportRollback(selvedge_domain::command::ReportRollback { signer: NODE });
    drop(broker.enforce(broker.ground.apply(Actor::BROKER, report).1).await);
    assert!(drain(&mut hop).await.is_empty());
    client.has_ended().await;
}
