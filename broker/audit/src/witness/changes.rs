//! Which changes in the cluster's log this broker knows to have a record.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_domain::Id;
use selvedge_proto::relay::{RecordedReply, Unwritten};
use tokio::time::Instant;

use crate::journal::Checked;

/// Records that are kept for others to write.
const UNWRITTEN_MAX: usize = 10_000;
/// Changes that wait for a copy of their record. Beyond that, the oldest do without: if no other broker can store one,
/// this broker must still go on checking.
const UNCOPIED_MAX: usize = 10_000;
/// Bytes of unwritten records in one reply.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// What is known about recent changes.
pub(crate) struct Changes {
    pub(crate) checked: Option<Checked>,
    /// Later changes that need no further record.
    safe: BTreeSet<Id>,
    /// Changes whose only record is this broker's own, and when that became durable. This broker might yet be lost with it.
    uncopied: BTreeMap<Id, Instant>,
    /// Records that this broker could not write, and whether a broker has taken charge of each.
    unwritten: BTreeMap<Id, (Vec<u8>, bool)>,
}

impl Changes {
    pub(crate) fn new(checked: Option<Checked>) -> Self {
        Self { checked, safe: BTreeSet::new(), uncopied: BTreeMap::new(), unwritten: BTreeMap::new() }
    }

    /// This broker has the record of a change on its own disk.
    pub(crate) fn written(&mut self, position: Id) {
        self.uncopied.entry(position).or_insert_with(Instant::now);
        if self.uncopied.len() > UNCOPIED_MAX {
            self.safe.extend(self.uncopied.pop_first().map(|(oldest, _)| oldest));
        }
    }

    /// What was durable at this time has a copy on another broker, or no broker can keep one.
    pub(crate) fn copied(&mut self, before: Instant) {
        self.safe.extend(self.uncopied.extract_if(.., |_, written| *written <= before).map(|(position, _)| position));
    }

    /// Returns true if this broker has the record of a change, but another one must have it too.
    pub(super) fn awaits_copy(&self, position: Id) -> bool {
        self.uncopied.contains_key(&position)
    }

    /// This broker could not write it. Returns the record if there is no room for it.
    pub(crate) fn unwritten(&mut self, position: Id, record: Vec<u8>) -> Option<Vec<u8>> {
        if self.unwritten.len() >= UNWRITTEN_MAX {
            return Some(record);
        }
        self.unwritten.insert(position, (record, false));
        None
    }

    /// These changes need no further record.
    pub(crate) fn safe(&mut self, positions: impl IntoIterator<Item = Id>) {
        self.safe.extend(positions);
    }

    /// Every change that brokers follow in this part of the log has a record. Returns the unwritten records of other
    /// changes, such as logouts.
    pub(super) fn check(&mut self, checked: Checked) -> Vec<Vec<u8>> {
        self.checked = Some(checked);
        self.safe = self.safe.split_off(&checked.upto);
        self.uncopied = self.uncopied.split_off(&checked.upto);
        let passed = self.unwritten.extract_if(..=checked.upto, |_, _| true);
        passed.filter_map(|(_, (record, is_taken))| (!is_taken).then_some(record)).collect()
    }

    /// Answers a question about changes, given by their numbers in an epoch.
    pub(crate) fn reply(&mut self, epoch: u32, seqs: &[u64]) -> RecordedReply {
        let (mut reply, mut bytes) = (RecordedReply::default(), 0);
        for (seq, position) in seqs.iter().map(|seq| (*seq, Id::new(epoch, *seq))) {
            if self.safe.contains(&position) || self.checked.is_some_and(|checked| checked.contains(position)) {
                reply.recorded.push(seq);
            } else if let Some((record, is_taken)) =
                self.unwritten.get_mut(&position).filter(|_| bytes < REPLY_BYTES_MAX)
            {
                *is_taken = true;
                bytes += record.len();
                reply.unwritten.push(Unwritten { seq, record: record.clone() });
            }
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_broker_vouches_for_its_own_record_only_once_that_has_a_copy() {
        let mut changes = Changes::new(None);
        changes.written(Id::new(1, 1));
        let copy_began = Instant::now();
        tokio::time::advance(std::time::Duration::from_secs(3_600)).await;
        changes.written(Id::new(1, 2));
        assert!(changes.reply(1, &[1, 2]).recorded.is_empty());
        changes.copied(copy_began);
        assert_eq!(changes.reply(1, &[1, 2]).recorded, [1]);
    }

    #[test]
    fn only_so_many_changes_wait_for_a_copy() {
        let mut changes = Changes::new(None);
        (0..=UNCOPIED_MAX as u64).for_each(|seq| changes.written(Id::new(1, seq)));
        assert_eq!(changes.reply(1, &[0, 1]).recorded, [0]);
    }

    #[test]
    fn an_unwritten_record_that_no_broker_has_asked_for_is_handed_back() {
        let mut changes = Changes::new(None);
        for seq in [1, 2, 3] {
            assert_eq!(changes.unwritten(Id::new(1, seq), vec![seq as u8]), None);
        }
        assert_eq!(changes.reply(1, &[1]).unwritten, [Unwritten { seq: 1, record: vec![1] }]);
        assert_eq!(changes.check(Checked { after: Id::new(1, 0), upto: Id::new(1, 2), time_ms: 0 }), [[2]]);
        assert_eq!(changes.reply(1, &[1, 2, 3]).recorded, [1, 2]);
    }
}
