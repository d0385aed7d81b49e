//! Compares what is remembered about a broker with what it reports about itself.

use selvedge_proto::peer as wire;

/// Term and index of a log's last entry; the greater pair is the longer log.
pub(super) fn end(standing: &wire::Standing) -> (u64, u64) {
    standing.last.as_ref().map_or((0, 0), |last| (last.term, last.index))
}

pub(super) fn ballot(vote: &wire::Vote) -> (u64, u64) {
    (vote.term, vote.node)
}

/// Returns the remembered vote or entry that the broker no longer has, if any.
pub(super) fn behind(standing: &wire::Standing, memory: &wire::Memory) -> Option<String> {
    if let Some(granted) = &memory.vote
        && standing.vote.as_ref().is_none_or(|vote| ballot(vote) < ballot(granted))
    {
        return Some(format!("it voted in term {}", granted.term));
    }
    let acked = memory.acked.as_ref()?;
    let holds = standing.last.as_ref().is_some_and(|last| last.index >= acked.index && last.term >= acked.term);
    // A broker that knows what it lost does not take part until it has recovered it.
    (!holds && !standing.suspect).then(|| format!("it held entry {} of term {}", acked.index, acked.term))
}

/// Returns true if the broker reports that it may lack the end of what it acknowledged.
pub(super) fn may_lack(standing: &wire::Standing) -> bool {
    standing.suspect || standing.copied
}

/// Returns true if `more` includes everything in `less`.
pub(super) fn covers(more: &wire::Memory, less: &wire::Memory) -> bool {
    let index = |memory: &wire::Memory| memory.acked.map(|acked| (acked.term, acked.index));
    more.vote.as_ref().map(ballot) >= less.vote.as_ref().map(ballot) && index(more) >= index(less)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn acked(term: u64, index: u64) -> wire::Memory {
        wire::Memory { vote: None, acked: Some(wire::LogId { term, node: 1, index }) }
    }

    pub fn standing(term: u64, index: u64) -> wire::Standing {
        let vote = Some(wire::Vote { term, node: 1, committed: false });
        wire::Standing { vote, last: Some(wire::LogId { term, node: 1, index }), version: 6, ..Default::default() }
    }

    pub fn memory(voted: u64, term: u64, index: u64) -> wire::Memory {
        let vote = Some(wire::Vote { term: voted, node: 1, committed: false });
        wire::Memory { vote, acked: Some(wire::LogId { term, node: 1, index }) }
    }

    #[test]
    fn only_a_broker_that_lost_a_vote_or_a_committed_entry_is_behind() {
        assert_eq!(behind(&wire::Standing::default(), &wire::Memory::default()), None, "no history");
        assert_eq!(behind(&standing(3, 9), &memory(3, 3, 9)), None);
        assert_eq!(behind(&standing(4, 12), &memory(3, 3, 9)), None, "it has moved on since");
        assert!(behind(&standing(3, 9), &memory(4, 3, 9)).is_some(), "a vote is missing");
        assert!(behind(&standing(3, 8), &memory(3, 3, 9)).is_some(), "an entry is missing");
        assert!(behind(&standing(3, 20), &memory(3, 4, 9)).is_some(), "its log ends in an older term");
        assert!(behind(&wire::Standing::default(), &memory(1, 1, 1)).is_some(), "everything is missing");
        let suspect = wire::Standing { suspect: true, ..standing(3, 8) };
        assert_eq!(behind(&suspect, &memory(3, 3, 9)), None, "it knows about the loss and waits");
        assert!(behind(&suspect, &memory(4, 3, 9)).is_some(), "votes are not part of the log, whose end was lost");
    }
}
