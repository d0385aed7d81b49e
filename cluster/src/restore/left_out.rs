//! Replays an entry without the commands that panic. Only recovery may: it ends the epoch, so no replica can diverge.

use selvedge_domain::{Changes, Command, JournalRow, State};
use serde::Serialize;

use crate::writes::trial;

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
pub(super) fn apply(
    state: &mut State,
    index: u64,
    time_ms: u64,
    commands: &[Command],
    history: &mut Vec<JournalRow>,
) -> Vec<LeftOut> {
    let mut try_all = |commands: &[Command]| {
        let (mut next, mut changes) = (state.clone(), Changes::default());
        trial::apply(&mut next, time_ms, commands, &mut changes).map(|_| {
            *state = next;
            history.append(&mut changes.history);
        })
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
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    use prost::Message as _;
    use selvedge_domain::command::DrainBroker;
    use selvedge_domain::testing::{self, Replica};
    use selvedge_domain::{Actor, Body, Id};
    use selvedge_proto::peer as wire;
    use selvedge_storage::DataDir;
    use selvedge_storage::engine::{open_state, segments::Segments};
    use selvedge_storage::log::Log;
    use selvedge_storage::state::{ApplyBatch, StateStore};

    use super::*;
    use crate::raft::convert;
    use crate::raft::types::{Batch, Entry, LeaderId, LogId, Membership, Payload};
    use crate::restore::{Source, durably, in_directory};

    fn log_id(index: u64) -> LogId {
        LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index }
    }

    /// The data directory of one of three voters. Entry 1 of its log has a command that panics, between two others.
    fn voter(root: &Path, node: u64, applied: Option<u64>) -> PathBuf {
        let dir = DataDir::open_as(&root.join(node.to_string()), || node).unwrap();
        dir.join_cluster(u128::from_be_bytes(testing::CLUSTER_ID)).unwrap();
        let commands = [
            (Actor::BOOTSTRAP, Body::InitCluster(testing::init())),
            (Actor::token(Id::new(1, 5), 1), Body::DrainBroker(DrainBroker { node: 1, draining: true, within_ms: 1 })),
            (Actor::BOOTSTRAP, testing::broker(1)),
        ];
        let encode = |(actor, body)| Command::new(actor, 1, None, body).encode(testing::init().version).unwrap().into();
        let batch = wire::Batch { time_ms: 1_000, commands: commands.map(encode).into() };
        let payloads = [
            Payload::Membership(Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3])], [])),
            Payload::Normal(Batch(batch.encode_to_vec().into())),
        ];
        let record = |(index, payload)| convert::record(Entry { log_id: log_id(index), payload });
        let log = Log::open(Arc::new(Segments::open(&dir.log_path()).unwrap())).unwrap();
        durably(|done| log.append((0..).zip(payloads).map(record).collect(), done)).unwrap();
        let last_applied = applied.map(|index| convert::log_id(&log_id(index)));
        let meta = wire::StateMeta { last_applied, ..Default::default() }.encode_to_vec();
        let store = StateStore::open(open_state(&dir.state_path()).unwrap()).unwrap();
        store.write(ApplyBatch { meta, ..ApplyBatch::default() }, true).unwrap();
        dir.path().to_owned()
    }

    #[test]
    fn only_the_command_that_panics_is_left_out_and_every_voter_must_show_that_it_never_applied_it() {
        let root = tempfile::tempdir().unwrap();
        let paths = [1, 2, 3].map(|node| voter(root.path(), node, None));
        let (source, _) = Source::survivors(&paths).unwrap();
        let [left_out] = source.left_out() else { panic!("one is left out") };
        assert_eq!((left_out.index, &*left_out.command, &*left_out.actor), (1, "DrainBroker", "token/1-5"));
        assert!(source.state().broker(1).is_some() && source.state().adds_up());
        assert!(source.is_whole());
        assert!(!Source::survivors(&paths[..2]).unwrap().0.is_whole());
    }

    #[test]
    fn a_recovery_is_incomplete_if_a_voter_has_applied_what_it_leaves_out() {
        let root = tempfile::tempdir().unwrap();
        let paths = [(1, Some(1)), (2, None), (3, None)].map(|(node, applied)| voter(root.path(), node, applied));
        let (source, _) = Source::survivors(&paths).unwrap();
        assert!(source.left_out().len() == 1 && !source.is_whole());
    }

    #[test]
    fn a_restore_lists_the_command_as_lost() {
        let root = tempfile::tempdir().unwrap();
        let earlier = Replica::initialised(testing::init(), 1_000).state;
        let lost = in_directory(&voter(root.path(), 1, None), &earlier).unwrap().lost;
        assert!(lost.iter().any(|(_, text)| text.contains("`DrainBroker` by token/1-5 in log entry 1")), "{lost:?}");
    }
}
