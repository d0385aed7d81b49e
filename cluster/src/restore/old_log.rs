//! Recovers from the log of a release before 0.6.0, also if a conversion would fail. Only recovery may: it ends the
//! epoch, so IDs and events need not stay the same, and it quarantines everybody if a command was left out.

use selvedge_domain::migrate::Tail;
use selvedge_domain::{Changes, Command, JournalRow, State};
use serde::Serialize;

use crate::conversion::tail;

/// A command in the log that this release cannot replay as the earlier one decided it.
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
    /// Why it was left out.
    pub reason: String,
}

/// A command, with the index and time of its entry.
pub(super) struct Stored {
    pub index: u64,
    pub time_ms: u64,
    pub command: Command,
}

/// Replays commands on a stored state. `journal` has the events that were stored for them.
pub(super) fn replay(state: &State, mut journal: Vec<JournalRow>, log: &[Stored]) -> (State, Changes, Vec<LeftOut>) {
    let mut log = Vec::from_iter(log);
    let mut left_out = Vec::new();
    loop {
        // After a command is left out, the stored events no longer fit.
        let mut tail = Tail::begin(state.clone(), std::mem::take(&mut journal));
        let failure = log.iter().enumerate().find_map(|(at, stored)| {
            tail::replay(&mut tail, stored.time_ms, &stored.command).err().map(|error| (at, error))
        });
        left_out.push(match failure {
            Some((at, error)) => log.remove(at).left_out(&error),
            None => match (tail.end_quietly(), log.last()) {
                (Ok((state, changes)), _) => return (state, changes, left_out),
                // Some command had events, and has none now.
                (Err(mismatch), Some(last)) => LeftOut {
                    command: "unknown".to_owned(),
                    actor: "unknown".to_owned(),
                    ..last.left_out(&mismatch.into())
                },
                (Err(_), None) => continue,
            },
        });
    }
}

impl Stored {
    fn left_out(&self, error: &tail::Error) -> LeftOut {
        let Self { index, time_ms, command } = self;
        let kind = format!("{:?}", command.actor.kind).to_lowercase();
        let actor = command.actor.id.map_or_else(|| kind.clone(), |id| format!("{kind}/{id}"));
        LeftOut { index: *index, time_ms: *time_ms, command: command.body.kind(), actor, reason: error.to_string() }
    }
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
    fn voter(root: &Path, node: u64) -> PathBuf {
        let dir = DataDir::open_as(&root.join(node.to_string()), || node).unwrap();
        dir.join_cluster(u128::from_be_bytes(testing::CLUSTER_ID)).unwrap();
        let commands = [
            (Actor::BOOTSTRAP, Body::InitCluster(testing::init())),
            (Actor::token(Id::new(1, 5), 1), Body::DrainBroker(DrainBroker { node: 1, draining: true, within_ms: 1 })),
            (Actor::BOOTSTRAP, testing::broker(1)),
        ];
        let encode = |(actor, body)| Command::new(actor, 1, None, body).encode().into();
        let batch = wire::Batch { time_ms: 1_000, parts: commands.map(encode).into() };
        let payloads = [
            Payload::Membership(Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3])], [])),
            Payload::Normal(Batch(batch.encode_to_vec().into())),
        ];
        let record = |(index, payload)| convert::record(Entry { log_id: log_id(index), payload });
        let log = Log::open(Arc::new(Segments::open(&dir.log_path()).unwrap())).unwrap();
        durably(|done| log.append((0..).zip(payloads).map(record).collect(), done)).unwrap();
        let meta = wire::StateMeta::default().encode_to_vec();
        let store = StateStore::open(open_state(&dir.state_path()).unwrap()).unwrap();
        store.write(ApplyBatch { meta, ..ApplyBatch::default() }, true).unwrap();
        dir.path().to_owned()
    }

    #[test]
    fn only_the_command_that_panics_is_left_out_and_the_recovery_is_incomplete() {
        let root = tempfile::tempdir().unwrap();
        let paths = [1, 2, 3].map(|node| voter(root.path(), node));
        let (source, _) = Source::survivors(&paths).unwrap();
        let [left_out] = source.left_out() else { panic!("one is left out") };
        assert_eq!((left_out.index, &*left_out.command, &*left_out.actor), (1, "DrainBroker", "token/1-5"));
        assert!(source.state().broker(1).is_some() && source.state().adds_up());
        assert!(!source.is_whole());
    }

    #[test]
    fn a_restore_lists_the_command_as_lost() {
        let root = tempfile::tempdir().unwrap();
        let earlier = Replica::initialised(testing::init(), 1_000).state;
        let lost = in_directory(&voter(root.path(), 1), &earlier).unwrap().lost;
        assert!(lost.iter().any(|(_, text)| text.contains("`DrainBroker` by token/1-5 in log entry 1")), "{lost:?}");
    }
}
