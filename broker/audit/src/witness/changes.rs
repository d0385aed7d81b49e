//! Which changes in the cluster's log this broker knows to have a record.

use std::collections::BTreeMap;
use std::time::Duration;

use selvedge_domain::Id;
use selvedge_proto::relay::{RecordedReply, Unwritten};
use tokio::time::Instant;

use crate::journal::Checked;

/// Until then, only the holder of the copy vouches for a record: this broker might yet be lost with it.
const COPIED_WITHIN: Duration = Duration::from_secs(8);
/// Records that are kept for others to write.
const UNWRITTEN_MAX: usize = 10_000;
/// Bytes of such records in one reply.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// What is known about recent changes.
pub(crate) struct Changes {
    pub(crate) checked: Option<Checked>,
    /// Later changes that have a record here, with the time from which that counts.
    recorded: BTreeMap<Id, Instant>,
    /// Records that this broker could not write, and whether a broker has taken charge of each.
    unwritten: BTreeMap<Id, (Vec<u8>, bool)>,
}

impl Changes {
    pub(crate) fn new(checked: Option<Checked>) -> Self {
        Self { checked, recorded: BTreeMap::new(), unwritten: BTreeMap::new() }
    }

    /// This broker has just written the record of a change.
    pub(crate) fn written(&mut self, position: Id) {
        self.recorded.entry(position).or_insert(Instant::now() + COPIED_WITHIN);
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
        self.recorded.extend(positions.into_iter().map(|position| (position, Instant::now())));
    }

    /// Every change that brokers follow in this part of the log has a record. Returns the unwritten records of other
    /// changes, such as logouts.
    pub(super) fn check(&mut self, checked: Checked) -> Vec<Vec<u8>> {
        self.checked = Some(checked);
        self.recorded = self.recorded.split_off(&checked.upto);
        let passed = self.unwritten.extract_if(..=checked.upto, |_, _| true);
        passed.filter_map(|(_, (record, is_taken))| (!is_taken).then_some(record)).collect()
    }

    /// Answers a question about changes, given by their numbers in an epoch.
    pub(crate) fn reply(&mut self, epoch: u32, seqs: &[u64]) -> RecordedReply {
        let (mut reply, mut bytes) = (RecordedReply::default(), 0);
        for (seq, position) in seqs.iter().map(|seq| (*seq, Id::new(epoch, *seq))) {
            let is_safe = self.recorded.get(&position).is_some_and(|from| *from <= Instant::now());
            if is_safe || self.checked.is_some_and(|checked| checked.contains(position)) {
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
