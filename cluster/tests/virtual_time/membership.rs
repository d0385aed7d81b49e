//! Membership: joining, growing, shrinking, being removed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use selvedge_cluster::{LogLimits, MEMBERS_MAX};
use selvedge_domain::command::{PutBroker, RecoverFromTheft, RemoveBroker};
use selvedge_domain::{Asker, Body};
use tempfile::TempDir;

use crate::brokers::{Broker, PATIENCE, Setup, has_token, init, lead, leader_of, simulate, token, until};

#[test]
fn a_promotion_is_reported_as_complete_only_when_the_leader_can_be_lost() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(2).await;
        let third = setup.start(TempDir::new().unwrap()).await;
        let first = brokers.remove(0);
        first.enrol(&third).await;
        third.cluster.join(std::slice::from_ref(&first.address), &third.address).await.unwrap();
        third.register().await;
        let voters = || first.cluster.status().members.iter().filter(|it| it.voter && !it.promoting).count();

        let owner = first.owner();
        let (promoted, ()) = tokio::join!(first.cluster.promote(&owner, third.node), async {
            while !first.cluster.status().joint {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!(voters(), 2);
        });
        promoted.unwrap();
        until("there are three voters", || voters() == 3).await;
        first.cluster.stop().await;
        brokers.push(third);
        leader_of(&brokers).await;
    });
}

#[test]
fn a_learner_catches_up_from_a_snapshot_if_the_log_was_purged() {
    simulate(async {
        let mut setup = Setup::new();
        setup.log_limits = LogLimits { snapshot_bytes: 10_000, keep_entries: 2, ..LogLimits::default() };
        let first = setup.first().await;
        let mut made = 0;
        while first.cluster.status().applied < Some(60) {
            first.create_token(&format!("token-{made}")).await.unwrap();
            made += 1;
        }
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        let learner = setup.start(TempDir::new().unwrap()).await;
        first.enrol(&learner).await;
        learner.cluster.join(std::slice::from_ref(&first.address), &learner.address).await.unwrap();
        until("the learner has the last token", || learner.has_token(&format!("token-{}", made - 1))).await;
        learner.register().await;
        // The remembered outcome of a request does not move the position.
        until("both hold the same", || learner.cluster.state().state_hash() == first.cluster.state().state_hash())
            .await;
        first.cluster.promote(&first.owner(), learner.node).await.unwrap();
        until("both know of two voters", || voters(&first) == 2 && voters(&learner) == 2).await;
        // It keeps what it installed.
        let learner = learner.restart(&setup).await;
        until("it has the state again", || learner.has_token("token-0")).await;
    });
}

#[test]
fn leadership_can_be_transferred_and_a_removed_broker_is_no_longer_a_member() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        let leader = leader_of(&brokers).await;
        // Requested from a follower.
        lead(&brokers[(leader + 2) % 3], &brokers[(leader + 1) % 3]).await;
        brokers[(leader + 1) % 3].remove(brokers[leader].node).await;
        until("two members are left", || brokers[(leader + 1) % 3].cluster.status().members.len() == 2).await;
        brokers[(leader + 1) % 3].create_token("still here").await.unwrap();
    });
}

#[test]
fn brokers_that_all_come_back_at_new_addresses_find_each_other() {
    simulate(async {
        let mut setup = Setup::new();
        let mut dirs = Vec::new();
        for Broker { cluster, dir, .. } in setup.voters(3).await {
            cluster.stop().await;
            drop(cluster);
            dirs.push(dir);
        }
        setup.look_at = (1..=3).map(|host| format!("198.51.100.{host}:7000")).collect();
        let mut brokers = Vec::new();
        for (dir, address) in dirs.into_iter().zip(&setup.look_at) {
            brokers.push(setup.start_at(dir, address.clone()).await);
        }
        let leader = leader_of(&brokers).await;
        brokers[leader].create_token("found").await.unwrap();
        until("all have it", || brokers.iter().all(|broker| broker.has_token("found"))).await;
    });
}

#[test]
fn three_grow_to_five_and_shrink_to_three_under_load() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(3).await;
        // Written continuously, through every broker that stays.
        let (stop, kept) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
        let write = |broker: &Broker| {
            let (cluster, owner, stop, kept) = (broker.cluster.clone(), broker.owner(), stop.clone(), kept.clone());
            let node = broker.node;
            tokio::spawn(async move {
                for number in 0.. {
                    if stop.load(Ordering::SeqCst) {
                        return;
                    }
                    let name = format!("{node}-{number}");
                    if cluster.propose(owner.clone(), token(&name), None).await.is_ok() {
                        kept.lock().unwrap().push(name);
                    }
                }
            })
        };
        let mut writers = vec![write(&brokers[0])];
        for _ in 0..2 {
            setup.add_voter(&mut brokers).await;
            writers.push(write(brokers.last().unwrap()));
        }
        until("all know of five voters", || brokers.iter().all(|broker| voters(broker) == 5)).await;
        // One of the two brokers to be removed leads, and transfers leadership first.
        let stay = |broker: &Broker| [0, 3, 4].iter().any(|at| brokers[*at].node == broker.node);
        let leader = leader_of(&brokers).await;
        if stay(&brokers[leader]) {
            lead(&brokers[0], &brokers[1]).await;
        }
        for at in [1, 2] {
            let node = brokers[at].node;
            if brokers[at].cluster.leads() {
                lead(&brokers[0], &brokers[3]).await;
            }
            brokers[0].remove(node).await;
        }
        let removed: Vec<Broker> = brokers.drain(1..3).collect();
        let at = kept.lock().unwrap().len();
        until("writes continue", || kept.lock().unwrap().len() > at + 20).await;
        stop.store(true, Ordering::SeqCst);
        for writer in writers {
            writer.await.unwrap();
        }
        for broker in &brokers {
            let state = broker.cluster.linearizable(PATIENCE).await.unwrap();
            assert_eq!((voters(broker), broker.cluster.status().members.len()), (3, 3));
            for name in kept.lock().unwrap().iter() {
                assert!(has_token(&state, name), "`{name}` was acknowledged, but is missing");
            }
        }
        // Removed brokers get no answers.
        for broker in removed {
            assert!(broker.cluster.linearizable(Duration::from_millis(300)).await.is_err());
        }
    });
}

#[test]
fn the_next_leader_finishes_a_change_that_a_dead_leader_left_half_done() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(3).await;
        let learner = setup.start(TempDir::new().unwrap()).await;
        brokers[0].enrol(&learner).await;
        learner.cluster.join(std::slice::from_ref(&brokers[0].address), &learner.address).await.unwrap();
        learner.register().await;
        brokers.push(learner);
        let leader = leader_of(&brokers[..3]).await;
        let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
        // Two of three know of the change, and of the four voters that it leads to, no three can agree on it.
        let (asleep, node) = (brokers[two].node, brokers[3].node);
        brokers[two].cluster.stop().await;
        brokers[3].cluster.stop().await;
        let (cluster, owner) = (brokers[leader].cluster.clone(), brokers[leader].owner());
        let promoting = tokio::spawn(async move { cluster.promote(&owner, node).await });
        let half_done = || [leader, one].iter().all(|at| brokers[*at].cluster.status().joint);
        until("two brokers have the first half of the change", half_done).await;
        brokers[leader].cluster.stop().await;
        promoting.abort();
        // The leader stays away; the others restart.
        let dead = brokers[leader].node;
        let mut awake = Vec::new();
        for broker in brokers {
            match broker.node {
                node if node == dead => drop(broker),
                other if other == asleep || other == node => awake.push(broker.restart(&setup).await),
                _ => awake.push(broker),
            }
        }
        until("all have the second half", || {
            awake.iter().all(|broker| voters(broker) == 4 && !broker.cluster.status().joint)
        })
        .await;
        awake[0].create_token("after").await.unwrap();
    });
}

#[test]
fn the_leader_drops_only_brokers_that_the_registry_lists_as_removed() {
    simulate(async {
        let brokers = Setup::new().voters(3).await;
        let leader = leader_of(&brokers).await;
        let (asker, gone) = (&brokers[(leader + 1) % 3], &brokers[(leader + 2) % 3]);
        let refused = asker.cluster.remove(&asker.owner(), gone.node).await.unwrap_err();
        assert!(refused.to_string().contains("has not been removed from the registry"), "{refused}");
        assert_eq!(voters(asker), 3);
        // The registry is enough: the leader does the rest, whether or not anyone asks.
        asker.cluster.propose(asker.owner(), Body::RemoveBroker(RemoveBroker { node: gone.node }), None).await.unwrap();
        let ended = tokio::time::timeout(PATIENCE, gone.cluster.fatal()).await.expect("it is told, and stops");
        assert_eq!(ended.code(), "SE0104");
        until("it is no longer a member", || asker.cluster.status().members.len() == 2).await;
        asker.create_token("still here").await.unwrap();
        let again = asker.cluster.add_learner(&asker.owner(), gone.node, &gone.address).await.unwrap_err();
        assert!(again.to_string().contains("was removed"), "{again}");
        let last = asker.cluster.promote(&asker.owner(), 12_345).await.unwrap_err();
        assert!(last.to_string().contains("is not a member"), "{last}");
    });
}

#[test]
fn a_broker_removed_while_it_was_stopped_is_told_and_stops() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(3).await;
        let asleep = brokers.remove((leader_of(&brokers).await + 1) % 3);
        asleep.cluster.stop().await;
        brokers[0].remove(asleep.node).await;
        let awake = asleep.restart(&setup).await;
        let ended = tokio::time::timeout(PATIENCE, awake.cluster.fatal()).await.expect("it is told");
        assert_eq!(ended.code(), "SE0104");
        brokers[1].create_token("without it").await.unwrap();
    });
}

#[test]
fn a_broker_removed_while_it_was_cut_off_is_told_and_stops() {
    simulate(async {
        let setup = Setup::new();
        let brokers = setup.voters(3).await;
        let at = (leader_of(&brokers).await + 1) % 3;
        let (away, other) = (&brokers[at], &brokers[(at + 1) % 3]);
        setup.network.isolate(away.node, true);
        other.remove(away.node).await;
        assert!(
            tokio::time::timeout(Duration::from_secs(3), away.cluster.fatal()).await.is_err(),
            "nobody can have told it"
        );
        setup.network.isolate(away.node, false);
        let ended = tokio::time::timeout(PATIENCE, away.cluster.fatal()).await.expect("it is told");
        assert_eq!(ended.code(), "SE0104");
        other.create_token("without it").await.unwrap();
    });
}

#[test]
fn a_voter_without_which_there_is_no_majority_is_not_removed() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(3).await;
        let dead = brokers.remove((leader_of(&brokers).await + 1) % 3);
        dead.cluster.stop().await;
        let (asker, node) = (&brokers[0], brokers[1].node);
        let silent_ms = || {
            let leader = &brokers.iter().find(|broker| broker.cluster.leads())?.cluster;
            leader.status().members.iter().find(|member| member.node == dead.node)?.last_contact_ms
        };
        until("the dead one has been silent for a while", || silent_ms().is_some_and(|ms| ms > 2_000)).await;
        let refused =
            asker.cluster.propose(asker.owner(), Body::RemoveBroker(RemoveBroker { node }), None).await.unwrap_err();
        assert!(refused.to_string().contains("is needed for a majority"), "{refused}");
        let stolen = Body::RecoverFromTheft(RecoverFromTheft { stolen: vec![node], rotation: None });
        let refused = asker.cluster.propose(Asker::BROKER, stolen, None).await.unwrap_err();
        assert!(refused.to_string().contains("is needed for a majority"), "{refused}");
        assert_eq!(voters(asker), 3);
        // The dead one can be removed, and then the other, unless it leads.
        asker.remove(dead.node).await;
        if !asker.cluster.leads() {
            let refused = asker
                .cluster
                .propose(asker.owner(), Body::RemoveBroker(RemoveBroker { node }), None)
                .await
                .unwrap_err();
            assert!(refused.to_string().contains("transfer leadership first"), "{refused}");
            lead(&brokers[1], asker).await;
        }
        asker.remove(node).await;
        assert_eq!(voters(asker), 1);
        asker.create_token("still here").await.unwrap();
    });
}

#[test]
fn a_learner_that_does_not_answer_is_not_promoted() {
    simulate(async {
        let setup = Setup::new();
        let first = setup.first().await;
        let learner = setup.start(TempDir::new().unwrap()).await;
        first.enrol(&learner).await;
        learner.cluster.join(std::slice::from_ref(&first.address), &learner.address).await.unwrap();
        learner.register().await;
        learner.cluster.stop().await;
        let silent_ms = || first.cluster.status().members.iter().find(|member| !member.voter)?.last_contact_ms;
        until("it has been silent for a while", || silent_ms().is_some_and(|ms| ms > 2_000)).await;
        // With it there would be two voters, and no majority to take that back.
        let (owner, node) = (first.owner(), learner.node);
        let promoted = first.cluster.promote(&owner, node);
        assert!(tokio::time::timeout(Duration::from_secs(2), promoted).await.is_err(), "the promotion waits for it");
        assert_eq!(voters(&first), 1);
        first.create_token("without it").await.unwrap();
        let learner = learner.restart(&setup).await;
        first.cluster.promote(&owner, node).await.unwrap();
        until("both know of two voters", || voters(&first) == 2 && voters(&learner) == 2).await;
    });
}

#[test]
fn the_removed_one_of_two_voters_stays_until_the_other_can_drop_it() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(2).await;
        let leads = leader_of(&brokers).await;
        let leader = brokers.remove(leads);
        let gone = brokers.remove(0);
        leader
            .cluster
            .propose(leader.owner(), Body::RemoveBroker(RemoveBroker { node: gone.node }), None)
            .await
            .unwrap();
        until("it knows that it was removed", || gone.cluster.state().broker(gone.node).is_none()).await;
        leader.cluster.stop().await;
        assert!(voters(&gone) == 2 && !gone.cluster.status().joint, "the leader has not begun to drop it");
        // It stays longer than a broker that is not needed, and a restart does not change that.
        assert!(tokio::time::timeout(Duration::from_secs(7), gone.cluster.fatal()).await.is_err(), "it is needed");
        let gone = gone.restart(&setup).await;
        let leader = leader.restart(&setup).await;
        let ended = tokio::time::timeout(PATIENCE, gone.cluster.fatal()).await.expect("then it stops");
        assert_eq!(ended.code(), "SE0104");
        until("one voter is left", || voters(&leader) == 1).await;
        leader.create_token("alone").await.unwrap();
    });
}

#[test]
fn a_cluster_has_at_most_30_members() {
    simulate(async {
        let setup = Setup::new();
        let first = setup.first().await;
        // Nothing listens there: learners count all the same.
        for node in 1..=MEMBERS_MAX as u64 {
            let put = PutBroker { node, name: format!("b{node}"), peer: "nowhere:9".to_owned(), ..first.description() };
            first.cluster.propose(first.owner(), Body::PutBroker(put), None).await.unwrap();
        }
        for node in 1..MEMBERS_MAX as u64 {
            first.cluster.add_learner(&first.owner(), node, "nowhere:9").await.unwrap();
        }
        assert_eq!(first.cluster.status().members.len(), MEMBERS_MAX);
        let refused = first.cluster.add_learner(&first.owner(), MEMBERS_MAX as u64, "nowhere:9").await.unwrap_err();
        assert!(refused.to_string().contains("at most 30 members"), "{refused}");
        first.create_token("still here").await.unwrap();
    });
}

#[test]
fn a_broker_without_the_role_stays_a_learner() {
    simulate(async {
        let setup = Setup::new();
        let first = setup.first().await;
        let learner = setup.start(TempDir::new().unwrap()).await;
        let description = first.description();
        let put = |roles| PutBroker {
            node: learner.node,
            name: "learner".to_owned(),
            peer: learner.address.clone(),
            roles,
            ..description.clone()
        };
        first.cluster.propose(first.owner(), Body::PutBroker(put(vec![2, 3, 4])), None).await.unwrap();
        learner.cluster.join(std::slice::from_ref(&first.address), &learner.address).await.unwrap();
        until("it follows", || learner.cluster.state().cluster().is_some()).await;
        let refused = first.cluster.promote(&first.owner(), learner.node).await.unwrap_err();
        assert!(refused.to_string().contains("the role `voter`"), "{refused}");
        first.cluster.propose(first.owner(), Body::PutBroker(put(vec![1, 2, 3, 4])), None).await.unwrap();
        first.cluster.promote(&first.owner(), learner.node).await.unwrap();
        until("it votes", || voters(&first) == 2).await;
    });
}

#[test]
fn a_voter_that_was_stopped_while_another_broker_got_the_role_follows_it() {
    simulate(async {
        let setup = Setup::new();
        let mut brokers = setup.voters(3).await;
        let next = setup.start(TempDir::new().unwrap()).await;
        let put = |roles| Body::PutBroker(PutBroker { roles, ..next.description() });
        let first = &brokers[0];
        first.cluster.propose(first.owner(), put(vec![3, 4]), None).await.unwrap();
        next.cluster.join(std::slice::from_ref(&first.address), &next.address).await.unwrap();
        until("all know it", || brokers.iter().all(|broker| broker.cluster.state().broker(next.node).is_some())).await;
        let asleep = brokers.remove((leader_of(&brokers).await + 1) % 3);
        asleep.cluster.stop().await;
        let first = &brokers[0];
        first.cluster.propose(first.owner(), put(vec![1, 3, 4]), None).await.unwrap();
        first.cluster.promote(&first.owner(), next.node).await.unwrap();
        let awake = asleep.restart(&setup).await;
        lead(first, &next).await;
        next.create_token("by the new leader").await.unwrap();
        until("it follows", || awake.has_token("by the new leader")).await;
    });
}

#[test]
fn a_cluster_is_initialised_once() {
    simulate(async {
        let setup = Setup::new();
        let first = setup.first().await;
        let before = first.cluster.state().position();
        let again = first.cluster.initialize(init(setup.cluster_id)).await.unwrap_err();
        assert!(again.to_string().contains("already initialised"), "{again}");
        let other = first.cluster.initialize(init([9; 16])).await.unwrap_err();
        assert!(other.to_string().contains("cluster ID"), "{other}");
        assert_eq!(first.cluster.state().position(), before);
        first.create_token("still here").await.unwrap();
    });
}

fn voters(broker: &Broker) -> usize {
    broker.cluster.status().members.iter().filter(|member| member.voter).count()
}
