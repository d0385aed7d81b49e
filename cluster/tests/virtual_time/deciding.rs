//! What the leader does with a command that cannot become an entry.

use std::sync::Arc;

use parking_lot::Mutex;
use selvedge_cluster::{ProposeError, Rules};
use selvedge_domain::{Body, Changes, Command, Outcome, RejectedCode, State, entry};

use crate::brokers::{Setup, simulate, until};
use crate::common::padded::Padded;

/// Rules under which two tokens pass their trial, which has no retry key. On the leader, `boom` panics, and `vast` changes too much.
#[derive(Default)]
struct OnlyTheLeaderFails {
    largest_batch: Mutex<usize>,
}

impl Rules for OnlyTheLeaderFails {
    fn decide(&self, state: &mut State, time_ms: u64, commands: &[Command], changes: &mut Changes) -> Vec<Outcome> {
        let mut largest = self.largest_batch.lock();
        *largest = commands.len().max(*largest);
        let mut commands = commands.to_vec();
        for command in commands.iter_mut().filter(|command| command.dedupe.is_some()) {
            if let Body::CreateToken(token) = &mut command.body {
                assert_ne!(token.name, "boom", "a planted bug");
                if token.name == "vast" {
                    token.name = "x".repeat(entry::BYTES_MAX);
                }
            }
        }
        Padded.decide(state, time_ms, &commands, changes)
    }
}

fn only_the_culprit_is_refused(culprit: &str, code: RejectedCode) {
    simulate(async {
        let rules = Arc::new(OnlyTheLeaderFails::default());
        let setup = Setup { rules: rules.clone(), ..Setup::new() };
        let brokers = setup.voters(3).await;
        brokers[1].create_token("first").await.unwrap();
        let names = ["a", "b", culprit, "c", "d"];
        let results = futures::future::join_all(names.map(|name| brokers[1].create_token(name))).await;
        assert!(*rules.largest_batch.lock() > 2, "the culprit was not alone");
        for (name, result) in names.into_iter().zip(results) {
            let is_refused =
                matches!(&result, Err(ProposeError::Refused(it)) if it.code == code && it.message.contains("SE0106"));
            assert!(if name == culprit { is_refused } else { result.is_ok() }, "{name}: {result:?}");
        }
        until("all have the others", || brokers.iter().all(|it| it.has_token("a") && it.has_token("d"))).await;
        assert!(brokers.iter().all(|it| !it.has_token(culprit)));
    });
}

#[test]
fn a_command_that_panics_on_the_leader_is_refused_and_the_rest_of_its_batch_is_not() {
    only_the_culprit_is_refused("boom", RejectedCode::Invalid);
}

#[test]
fn a_command_that_changes_too_much_is_refused_and_the_rest_of_its_batch_is_not() {
    only_the_culprit_is_refused("vast", RejectedCode::Limit);
}
