use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use selvedge_cluster::{Cluster, Preset, ProposeError};
use selvedge_domain::command::{CreateToken, PutSettings};
use selvedge_domain::{Actor, Asker, Body, Credential, Id, RejectedCode};
use selvedge_storage::engine::mem::Disk;
use tempfile::TempDir;

use crate::brokers::{Broker, PATIENCE, Setup, init, leader_of, token, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_write_through_any_broker_is_seen_by_all_and_immediately_by_its_writer() {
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
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_is_a_committed_answer_on_every_broker() {
    let brokers = Setup::new().voters(3).await;
    brokers[0].create_token("twice").await.unwrap();
    for broker in &brokers {
        match broker.create_token("twice").await {
            Err(ProposeError::Refused(rejected)) => assert_eq!(rejected.code, RejectedCode::Conflict),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_shorter_than_an_election_is_refused() {
    assert_eq!([Preset::Lan, Preset::Wan].map(Preset::lease_ms_min), [2_700, 5_100]);
    let (setup, dir) = (Setup::new(), TempDir::new().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut options = setup.options(dir.path(), listener, None).await;
    options.preset = Preset::Wan;
    let node = options.dir.node_id();
    let [log, state] = [Disk::new(), Disk::new()].map(|disk| Arc::new(disk.open().unwrap()));
    let cluster = Cluster::start_on(options, log, state).await.unwrap();
    let broker = Broker { cluster, address, node, dir };
    broker.cluster.initialize(init(setup.cluster_id)).await.unwrap();
    broker.register().await;
    let settings = |lease_ms| Body::PutSettings(PutSettings { lease_ms, hold_ms: 30_000 });
    let lease = |lease_ms| broker.cluster.propose(broker.owner(), settings(lease_ms), None);
    let Err(ProposeError::Refused(rejected)) = lease(5_099).await else { panic!("it was not refused") };
    assert_eq!(rejected.code, RejectedCode::Invalid);
    assert!(rejected.message.contains("5100 ms"), "{}", rejected.message);
    lease(5_100).await.unwrap();
    broker.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_with_an_idempotency_key_is_applied_once_whichever_broker_retries_it() {
    let brokers = Setup::new().voters(3).await;
    let owner = brokers[0].owner();
    let first = brokers[0].cluster.propose(owner.clone(), token("once"), Some([9; 32])).await.unwrap();
    for broker in &brokers {
        let again = broker.cluster.propose(owner.clone(), token("once"), Some([9; 32])).await.unwrap();
        assert_eq!(again, first);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn when_the_leader_dies_another_broker_takes_over_and_nothing_acknowledged_is_lost() {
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
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_shuts_down_cleanly_transfers_leadership_first() {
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
}

#[tokio::test(flavor = "multi_thread")]
async fn many_writers_across_a_leader_change_apply_each_command_once() {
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
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_from_disk_keeps_everything() {
    let setup = Setup::new();
    let broker = setup.first().await;
    broker.create_token("kept").await.unwrap();
    let before = broker.cluster.status();
    let broker = broker.restart(&setup).await;
    until("it has applied everything that it had", || broker.has_token("kept")).await;
    until("it leads again", || broker.cluster.leads()).await;
    assert_eq!(broker.cluster.status().position, before.position);
    broker.create_token("more").await.unwrap();
}

/// A broker accepts no more at once than a leader may send, so this gets through only if each call is bounded.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_log_of_large_entries_is_sent_in_calls_that_are_accepted() {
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
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_initialised_once() {
    let setup = Setup::new();
    let first = setup.first().await;
    let again = first.cluster.initialize(crate::brokers::init(setup.cluster_id)).await;
    assert!(again.unwrap_err().to_string().contains("already initialised"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_verifies_the_credential_itself() {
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
}

#[tokio::test(flavor = "multi_thread")]
async fn no_secret_reaches_the_log() {
    let setup = Setup::new();
    let broker = setup.first().await;
    let secret = "svt_a-secret-that-is-easy-to-find";
    let body = Body::CreateToken(CreateToken {
        name: "auditor".into(),
        role: 1,
        secret_sha256: Credential::new(secret).sha256().to_vec(),
        life_ms: 0,
        ..Default::default()
    });
    broker.cluster.propose(broker.owner(), body, None).await.unwrap();
    let credential = Credential::new(secret);
    let asker = Asker::holder(credential.actor(&broker.cluster.state()).unwrap(), credential);
    // Its role does not allow it, and refusals are in the log too.
    let refused = broker.cluster.propose(asker, token("a-name-that-is-easy-to-find"), None).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Refused(refused) if refused.code == RejectedCode::Forbidden));
    broker.cluster.stop().await;
    let holds = |text: &str| {
        files(broker.dir.path()).any(|path| {
            let bytes = std::fs::read(path).unwrap_or_default();
            bytes.windows(text.len()).any(|window| window == text.as_bytes())
        })
    };
    assert!(holds("a-name-that-is-easy-to-find"), "the command itself is in the log");
    assert!(!holds(secret), "its credential is not");
}

fn files(under: &Path) -> Box<dyn Iterator<Item = PathBuf>> {
    let entries = std::fs::read_dir(under).unwrap().map(|entry| entry.unwrap().path());
    Box::new(entries.flat_map(|path| if path.is_dir() { files(&path) } else { Box::new(std::iter::once(path)) }))
}
