//! Proposals: applied once, through any broker and across changes of leader.

use std::time::Duration;

use selvedge_cluster::{Preset, ProposeError};
use selvedge_domain::command::PutSettings;
use selvedge_domain::{Actor, Asker, Body, Credential, Id, RejectedCode};

use crate::brokers::{PATIENCE, Setup, leader_of, simulate, token, until};

#[test]
fn a_write_through_any_broker_is_seen_by_all_and_immediately_by_its_writer() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        for (at, broker) in brokers.iter().enumerate() {
            let name = format!("token-{at}");
            broker.create_token(&name).await.unwrap();
            assert!(broker.has_token(&name), "the writer reads its own write");
            for other in &brokers {
                let state = other.cluster.linearizable(PATIENCE).await.unwrap();
                assert!(crate::brokers::has_token(&state, &name));
            }
        }
        let hashes: Vec<_> = brokers.iter().map(|broker| broker.cluster.status().state_hash).collect();
        assert_eq!(hashes[0], hashes[1]);
        assert_eq!(hashes[1], hashes[2]);
    });
}

#[test]
fn a_refusal_is_a_committed_answer_on_every_broker() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        brokers[0].create_token("twice").await.unwrap();
        for broker in &brokers {
            match broker.create_token("twice").await {
                Err(ProposeError::Refused(rejected)) => assert_eq!(rejected.code, RejectedCode::Conflict),
                other => panic!("{other:?}"),
            }
        }
    });
}

#[test]
fn a_lease_shorter_than_an_election_is_refused() {
    simulate(async {
        assert_eq!([Preset::Lan, Preset::Wan].map(Preset::lease_ms_min), [2_700, 5_100]);
        let broker = Setup { preset: Preset::Wan, ..Setup::new() }.first().await;
        let settings = |lease_ms| Body::PutSettings(PutSettings { lease_ms, hold_ms: 30_000 });
        let lease = |lease_ms| broker.cluster.propose(broker.owner(), settings(lease_ms), None);
        let Err(ProposeError::Refused(rejected)) = lease(5_099).await else { panic!("it was not refused") };
        assert_eq!(rejected.code, RejectedCode::Invalid);
        assert!(rejected.message.contains("5100 ms"), "{}", rejected.message);
        lease(5_100).await.unwrap();
        broker.cluster.stop().await;
    });
}

#[test]
fn a_request_with_an_idempotency_key_is_applied_once_whichever_broker_retries_it() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        let owner = brokers[0].owner();
        let first = brokers[0].cluster.propose(owner.clone(), token("once"), Some([9; 32])).await.unwrap();
        for broker in &brokers {
            let again = broker.cluster.propose(owner.clone(), token("once"), Some([9; 32])).await.unwrap();
            assert_eq!(again, first);
        }
    });
}

#[test]
fn when_the_leader_dies_another_broker_takes_over_and_nothing_acknowledged_is_lost() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(3).await;
        let leader = leader_of(&brokers).await;
        brokers[leader].create_token("before").await.unwrap();
        let dead = brokers.swap_remove(leader);
        dead.cluster.stop().await;
        // Retried internally until another broker leads.
        brokers[0].create_token("after").await.unwrap();
        brokers[1].create_token("after too").await.unwrap();
        for broker in &brokers {
            let state = broker.cluster.linearizable(PATIENCE).await.unwrap();
            for name in ["before", "after", "after too"] {
                assert!(crate::brokers::has_token(&state, name), "{name}");
            }
        }
        let back = dead.restart(&setup).await;
        until("the restarted broker has caught up", || back.has_token("after too")).await;
    });
}

#[test]
fn a_leader_that_shuts_down_cleanly_transfers_leadership_first() {
    simulate(async {
        let mut brokers = Setup::new().voters(3).await;
        let leader = leader_of(&brokers).await;
        let old = brokers.swap_remove(leader);
        let term = old.cluster.status().term;
        old.cluster.shutdown().await;
        // Sooner than its absence could be noticed: another broker's election is what ended its term.
        let elects = until("another broker stands for election", || {
            brokers.iter().any(|broker| broker.cluster.status().term > term)
        });
        let missed_ms = Preset::Test.election_ms().0;
        tokio::time::timeout(Duration::from_millis(missed_ms / 2), elects)
            .await
            .expect("another broker stands for election at once");
    });
}

#[test]
fn many_writers_across_a_leader_change_apply_each_command_once() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        let leader = leader_of(&brokers).await;
        let mut writers = Vec::new();
        for (at, broker) in brokers.iter().enumerate() {
            for n in 0..40 {
                let (cluster, owner) = (broker.cluster.clone(), broker.owner());
                writers.push(tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(n * 10)).await;
                    let name = format!("token-{at}-{n}");
                    cluster.propose(owner, token(&name), None).await.map(|done| (name, done.ids[0]))
                }));
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        brokers[leader].cluster.hand_over(None).await.unwrap();
        let mut made = Vec::new();
        for writer in writers {
            // A command applied twice would be answered with a conflict.
            made.push(writer.await.unwrap().unwrap());
        }
        let state = brokers[0].cluster.linearizable(PATIENCE).await.unwrap();
        for (name, id) in made {
            let token = state.by_id::<selvedge_domain::rows::Token>(id).unwrap();
            assert_eq!(token.name, name);
        }
    });
}

/// A broker accepts no more at once than a leader may send, so this gets through only if each call is bounded.
#[test]
fn a_long_log_of_large_entries_is_sent_in_calls_that_are_accepted() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = vec![setup.first().await];
        for bytes in [900_000, 900_000, 900_000, 3 << 20, 900_000, 900_000, 900_000] {
            let refused =
                brokers[0].cluster.propose(brokers[0].owner(), token(&"x".repeat(bytes)), None).await.unwrap_err();
            assert!(matches!(refused, ProposeError::Refused(_)), "it is in the log all the same: {refused}");
        }
        setup.add_voter(&mut brokers).await;
        brokers[1].create_token("after").await.unwrap();
        assert_eq!(brokers[1].cluster.status().position, brokers[0].cluster.status().position);
    });
}

#[test]
fn a_cluster_is_initialised_once() {
    simulate(async {
        let setup = Setup::new();
        let first = setup.first().await;
        let again = first.cluster.initialize(crate::brokers::init(setup.cluster_id)).await;
        assert!(again.unwrap_err().to_string().contains("already initialised"));
    });
}

#[test]
fn the_leader_verifies_the_credential_itself() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        let leader = leader_of(&brokers).await;
        let owner = brokers[0].owner();
        let other = brokers[0].create_token("other").await.unwrap();
        let askers = [
            ("no credential", Asker { actor: owner.actor.clone(), credential: None }),
            ("an unknown secret", Asker::holder(owner.actor.clone(), Credential::new("guessed"))),
            ("someone else's secret", Asker::holder(owner.actor.clone(), Credential::new("other"))),
            ("someone else's name", Asker::holder(Actor::token(other, 1), owner.credential.clone().unwrap())),
            (
                "a later generation",
                Asker::holder(Actor::token(owner.actor.id.unwrap(), 2), owner.credential.clone().unwrap()),
            ),
            (
                "a directory that does not exist",
                Asker::holder(Actor::directory(Id::new(1, 1), 1), Credential::new("other")),
            ),
        ];
        let before = brokers[leader].cluster.status().position;
        for (at, broker) in brokers.iter().enumerate() {
            for (what, asker) in &askers {
                match broker.cluster.propose(asker.clone(), token("forged"), None).await {
                    Err(ProposeError::Refused(refused)) => {
                        assert_eq!(refused.code, RejectedCode::Unauthenticated, "{what}, through broker {at}");
                    }
                    other => panic!("{what}, through broker {at}: {other:?}"),
                }
            }
        }
        assert_eq!(brokers[leader].cluster.status().position, before, "none of this is in the journal");
        brokers[0].cluster.propose(owner, token("true"), None).await.unwrap();
    });
}
