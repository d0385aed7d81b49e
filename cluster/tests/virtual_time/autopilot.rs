//! Demotion, and the autopilot.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use selvedge_domain::command::{PutBroker, SetAutopilot};
use selvedge_domain::{Asker, Body};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::brokers::{Broker, Setup, leader_of, simulate, until};

/// Longer than the autopilot takes for any one change.
const QUIET: Duration = Duration::from_secs(20);

/// One broker for each letter, which is its region. The first three vote, and those in capitals are not allowed to.
async fn cluster(setup: &Setup, regions: &str) -> Vec<Broker> {
    let mut brokers = setup.voters(3).await;
    while brokers.len() < regions.len() {
        let learner = setup.start(TempDir::new().unwrap()).await;
        brokers[0].enrol(&learner).await;
        learner.cluster.join(std::slice::from_ref(&brokers[0].address), &learner.address).await.unwrap();
        brokers.push(learner);
    }
    for (broker, region) in brokers.iter().zip(regions.chars()) {
        let roles = if region.is_uppercase() { vec![2, 3, 4] } else { vec![1, 2, 3, 4] };
        let put = PutBroker { region: region.to_string(), roles, ..broker.description() };
        brokers[0].cluster.propose(brokers[0].owner(), Body::PutBroker(put), None).await.unwrap();
    }
    brokers
}

async fn set_autopilot(broker: &Broker, voters: u32, leader_region: &str) {
    let set = SetAutopilot { voters, leader_region: leader_region.to_owned() };
    broker.cluster.propose(broker.owner(), Body::SetAutopilot(set), None).await.unwrap();
}

/// The indices of the voters, as one broker knows them.
fn voters(brokers: &[Broker], at: usize) -> Vec<usize> {
    let members = brokers[at].cluster.status().members;
    (0..brokers.len())
        .filter(|it| members.iter().any(|member| member.voter && member.node == brokers[*it].node))
        .collect()
}

#[test]
fn a_demoted_leader_stays_a_member_and_the_last_voter_keeps_its_vote() {
    simulate(async {
        let brokers = Setup::new().voters(2).await;
        let leader = leader_of(&brokers).await;
        let (old, new) = (&brokers[leader], &brokers[1 - leader]);
        old.cluster.demote(&Asker::BROKER, old.node).await.unwrap_err();
        old.cluster.demote(&old.owner(), old.node).await.unwrap();
        until("only the other votes", || voters(&brokers, leader) == [1 - leader]).await;
        old.create_token("as a learner").await.unwrap();
        let refused = old.cluster.demote(&old.owner(), new.node).await.unwrap_err();
        assert!(refused.to_string().contains("last voter"), "{refused}");
    });
}

#[test]
fn writes_go_on_when_two_of_three_voters_die_some_time_apart() {
    simulate(async {
        let setup = Setup::new();
        let brokers = cluster(&setup, "abcde").await;
        set_autopilot(&brokers[0], 3, "").await;
        for dead in [0, 1] {
            sleep(QUIET).await;
            brokers[dead].cluster.stop().await;
            until("its vote has moved", || !voters(&brokers, 2).contains(&dead)).await;
            brokers[2].create_token(&format!("without {dead}")).await.unwrap();
        }
        assert_eq!(voters(&brokers, 2), [2, 3, 4]);
        assert_eq!(brokers[2].cluster.status().members.len(), 5, "the dead may come back as learners");
    });
}

#[test]
fn votes_spread_to_brokers_that_may_vote_and_the_preferred_region_leads_until_nothing_changes() {
    simulate(async {
        let setup = Setup::new();
        let brokers = cluster(&setup, "aabCd").await;
        sleep(QUIET).await;
        assert_eq!(voters(&brokers, 2), [0, 1, 2], "it is off by default");
        set_autopilot(&brokers[0], 3, "d").await;
        until("the preferred region leads", || brokers[4].cluster.leads()).await;
        let settled = (voters(&brokers, 4), brokers[4].cluster.status().term);
        assert_eq!(settled.0[1..], [2, 4]);
        sleep(3 * QUIET).await;
        assert_eq!((voters(&brokers, 4), brokers[4].cluster.status().term), settled);

        let standby = &brokers[1 - settled.0[0]];
        for (wanted, claimed) in [(3, 0), (0, 0), (5, 1)] {
            set_autopilot(&brokers[0], wanted, "").await;
            standby.cluster.promote(&Asker::BROKER, standby.node).await.unwrap();
            assert_eq!(voters(&brokers, 4).len(), 3 + claimed, "a restart claims only a vote that is missing");
        }
    });
}

/// The deaths are timed to fall before, into and after the autopilot's changes.
#[test]
fn deaths_that_spare_a_majority_of_the_first_voters_never_end_the_quorum() {
    let seeds = if std::env::var_os("SELVEDGE_LONG").is_some() { 100 } else { 2 };
    for seed in 0..seeds {
        simulate(async {
            let mut random = StdRng::seed_from_u64(seed);
            let setup = Setup::new();
            let brokers = cluster(&setup, "abcde").await;
            set_autopilot(&brokers[0], 3, "").await;
            sleep(Duration::from_secs(8)).await;
            let mut learners = [3, 4];
            learners.shuffle(&mut random);
            let doomed = [random.random_range(0..3), learners[0], learners[1]];
            let survivor = (doomed[0] + 1) % 3;
            for dead in doomed {
                brokers[dead].cluster.stop().await;
                let changing = async {
                    while !brokers[survivor].cluster.status().joint {
                        sleep(Duration::from_millis(5)).await;
                    }
                };
                // A change begins within the limit in about half of the rounds.
                _ = tokio::time::timeout(Duration::from_millis(random.random_range(5_000..20_000)), changing).await;
                sleep(Duration::from_millis(random.random_range(0..80))).await;
            }
            let written = brokers[survivor].create_token("still there").await;
            assert!(written.is_ok(), "seed {seed}: {written:?}");
        });
    }
}
