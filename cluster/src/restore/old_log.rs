//! Recovers from the log of a release before 0.6.0, also if a conversion would fail. Only recovery may: it ends the
//! epoch, so IDs and events need not stay the same, and it quarantines everybody if a command was left out.

use selvedge_domain::migrate::Tail;
use selvedge_domain::{Changes, Command, JournalRow, State};
use serde::Serialize;

use crate::conversion::tail;

/// A change in the log that cannot be replayed.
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

impl LeftOut {
    /// For a change whose command is not known.
    pub(super) fn unknown(index: u64, time_ms: u64, reason: String) -> Self {
        Self { index, time_ms, command: "change".to_owned(), actor: "unknown".to_owned(), reason }
    }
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
    // After a failure, the stored events no longer fit. Without them, every refusal counts.
    'attempt: loop {
        let mut tail = Tail::begin(state.clone(), std::mem::take(&mut journal));
        let mut refused = Vec::new();
        for (at, stored) in log.iter().enumerate() {
            match tail::replay(&mut tail, stored.time_ms, &stored.command) {
                Ok(refusal) => refused.extend(refusal.map(|why| stored.left_out(format!("it is refused: {why}")))),
                Err(panic @ tail::Error::Panicked(_)) => {
                    left_out.push(log.remove(at).left_out(panic.to_string()));
                    continue 'attempt;
                }
                Err(mismatch) => {
                    left_out.push(LeftOut::unknown(stored.index, stored.time_ms, mismatch.to_string()));
                    continue 'attempt;
                }
            }
        }
        match tail.end_quietly() {
            Ok((state, changes)) => return (state, changes, [left_out, refused].concat()),
            Err(mismatch) => {
                let last = log.last().map_or((0, 0), |last| (last.index, last.time_ms));
                left_out.push(LeftOut::unknown(last.0, last.1, mismatch.to_string()));
            }
        }
    }
}

impl Stored {
    fn left_out(&self, reason: String) -> LeftOut {
        let Self { index, time_ms, command } = self;
        let kind = format!("{:?}", command.actor.kind).to_lowercase();
        let actor = command.actor.id.map_or_else(|| kind.clone(), |id| format!("{kind}/{id}"));
        LeftOut { index: *index, time_ms: *time_ms, command: command.body.kind(), actor, reason }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::{Path, PathBuf};
    use std::sync::Arc;

    use prost::Message as _;
    use selvedge_domain::command::DrainBroker;
    use selvedge_domain::state::Table;
    use selvedge_domain::testing::{self, Replica};
    use selvedge_domain::{Actor, Body, Id, RowChange, entry};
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
        let commands = [
            (Actor::BOOTSTRAP, Body::InitCluster(testing::init())),
            (Actor::token(Id::new(1, 5), 1), Body::DrainBroker(DrainBroker { node: 1, draining: true, within_ms: 1 })),
            (Actor::BOOTSTRAP, testing::broker(1)),
        ];
        let encode = |(actor, body)| Command::new(actor, 1, None, body).encode().into();
        let batch = wire::Batch { time_ms: 1_000, parts: commands.map(encode).into() };
        directory(root, node, vec![Batch(batch.encode_to_vec().into())])
    }

    fn directory(root: &Path, node: u64, batches: Vec<Batch>) -> PathBuf {
        let dir = DataDir::open_as(&root.join(node.to_string()), || node).unwrap();
        dir.join_cluster(u128::from_be_bytes(testing::CLUSTER_ID)).unwrap();
        let voters = Payload::Membership(Membership::new_with_defaults(vec![BTreeSet::from([1, 2, 3])], []));
        let payloads = std::iter::once(voters).chain(batches.into_iter().map(Payload::Normal));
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
    fn a_command_that_is_now_refused_is_listed_and_the_next_one_is_kept() {
        let mut replica = Replica::new();
        let stored = replica.state.clone();
        let create =
            |name| Command::new(replica.directory(), testing::NODE, None, Body::CreateUser(testing::user(name)));
        let (ann, bob) = (create("ann"), create("bob"));
        let now_refused = Command::new(replica.owner(), testing::NODE, None, ann.body.clone());
        replica.changes = Changes::default();
        replica.replicate(&ann);
        replica.now_ms += 1;
        replica.replicate(&bob);
        let log = [(1, replica.now_ms - 1, now_refused), (2, replica.now_ms, bob)];
        let log = log.map(|(index, time_ms, command)| Stored { index, time_ms, command });
        let (state, _, left_out) = replay(&stored, replica.changes.journal, &log);
        assert!(state.user_named("bob").is_ok());
        assert!(left_out.iter().any(|it| (it.index, &*it.command) == (1, "CreateUser")), "{left_out:?}");
    }

    #[test]
    fn a_recovery_ends_before_the_first_entry_of_a_leader_with_damaged_rows() {
        let mut leader = State::default();
        let mut batches = Vec::new();
        for (serial, body) in (1..).zip([Body::InitCluster(testing::init()), testing::broker(1), Body::Tick(())]) {
            if serial == 2 {
                let flipped = RowChange { table: Table::Idempotency as u8, key: vec![1], value: Some([].into()) };
                leader.overwrite(&[flipped], leader.position());
            }
            let (before, mut changes) = (leader.clone(), Changes::default());
            leader.apply(1_000, &Command::new(Actor::BOOTSTRAP, 1, None, body), &mut changes);
            let name = entry::Name { term: 1, node: 1, serial };
            batches.push(Batch::of(1_000, entry::encode(&before, &mut leader, &mut changes, name)));
        }
        let root = tempfile::tempdir().unwrap();
        let (source, _) = Source::survivors(&[2, 3].map(|node| directory(root.path(), node, batches.clone()))).unwrap();
        assert!(matches!(source.left_out(), [LeftOut { index: 2, .. }]) && !source.is_whole());
        assert!(source.state().broker(1).is_none() && source.state().adds_up());
    }

    #[test]
    fn a_restore_lists_the_command_as_lost() {
        let root = tempfile::tempdir().unwrap();
        let earlier = Replica::initialised(testing::init(), 1_000).state;
        let lost = in_directory(&voter(root.path(), 1), &earlier).unwrap().lost;
        assert!(lost.iter().any(|(_, text)| text.contains("`DrainBroker` by token/1-5 in log entry 1")), "{lost:?}");
    }
}
