//! Replays an entry without the commands that panic. Only recovery may: it ends the epoch, so no replica can diverge.

use selvedge_domain::{Changes, Command, State};
use serde::Serialize;

use crate::trial;

/// A command in the log that was not applied, because applying it panics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeftOut {
    /// Index of its entry.
    pub index: u64,
    /// Cluster time of its entry, milliseconds.
    pub time_ms: u64,
    /// The kind of command.
    pub command: String,
    /// Who requested it: the kind of credential, and its ID if it has one.
    pub actor: String,
    /// The message of the panic.
    pub panic: String,
}

/// Applies the commands of an entry, and returns those that it had to leave out.
pub(super) fn apply(state: &mut State, index: u64, time_ms: u64, commands: &[Command]) -> Vec<LeftOut> {
    let mut try_all = |commands: &[Command]| {
        let mut next = state.clone();
        trial::apply(&mut next, time_ms, commands, &mut Changes::default()).map(|_| *state = next)
    };
    if try_all(commands).is_ok() {
        return Vec::new();
    }
    let try_one = |command: &Command| {
        let panic = try_all(std::slice::from_ref(command)).err()?;
        let kind = format!("{:?}", command.actor.kind).to_lowercase();
        let actor = command.actor.id.map_or_else(|| kind.clone(), |id| format!("{kind}/{id}"));
        Some(LeftOut { index, time_ms, command: trial::kind_of(&command.body), actor, panic })
    };
    commands.iter().filter_map(try_one).collect()
}

#[cfg(test)]
mod tests {
    use selvedge_domain::command::{DrainBroker, InitCluster};
    use selvedge_domain::{Actor, Body, Id};

    use super::*;

    #[test]
    fn only_the_command_that_panics_is_left_out_of_its_entry() {
        let drain = Body::DrainBroker(DrainBroker { node: 1, draining: true, within_ms: 1 });
        let init = InitCluster {
            cluster_id: vec![1; 16],
            trust_domain: "example.com".to_owned(),
            anchors: vec![1],
            owner_sha256: vec![2; 32],
            knock_secret: vec![3; 32],
            lease_ms: 3_000,
            hold_ms: 1_000,
            version: selvedge_domain::decide::VERSION,
        };
        let commands = [
            Command::new(Actor::token(Id::new(1, 5), 1), 1, None, drain),
            Command::new(Actor::BOOTSTRAP, 1, None, Body::InitCluster(init)),
        ];
        let mut state = State::default();
        let [left_out] = &apply(&mut state, 7, 1_000, &commands)[..] else { panic!("one is left out") };
        assert_eq!((left_out.index, &*left_out.command, &*left_out.actor), (7, "DrainBroker", "token/1-5"));
        assert!(state.is_initialised() && state.adds_up());
    }
}
