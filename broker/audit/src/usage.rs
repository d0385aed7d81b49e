//! What people and workloads used, from this broker's audit records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use selvedge_broker_core::decision::Indexes;
use selvedge_domain::State;
use selvedge_domain::policy::Principal;
use selvedge_domain::segment::Endpoint;
use selvedge_domain::usage::{Standing, Use};
use selvedge_storage::Error;
use selvedge_storage::audit::{Journal, segment_starts, streams};

use crate::{Decision, each_decision};

/// Longest time to read records.
const TIME_MAX: Duration = Duration::from_secs(45);

/// What a broker has recorded.
#[derive(Debug, Default)]
pub struct Recorded {
    /// Who used or requested what, and what the current policies say about it.
    pub uses: Vec<Use>,
    /// How often each policy decided, and when it last did, by name.
    pub policies: BTreeMap<String, Deciding>,
    /// Everything since this time is included: cluster time in milliseconds.
    pub since_ms: u64,
}

/// The decisions of a policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Deciding {
    /// Sessions and denials.
    pub times: u64,
    /// The last of them: cluster time in milliseconds.
    pub last_ms: u64,
}

impl Deciding {
    /// Adds the decisions of another broker.
    pub fn add(&mut self, other: Self) {
        self.times += other.times;
        self.last_ms = self.last_ms.max(other.last_ms);
    }
}

#[derive(Clone, Copy, Default)]
struct Tally {
    sessions: u64,
    refused: u64,
    first_ms: u64,
    last_ms: u64,
}

impl Tally {
    fn add(&mut self, other: Self) {
        let is_first = self.sessions + self.refused == 0;
        self.first_ms = if is_first { other.first_ms } else { self.first_ms.min(other.first_ms) };
        self.last_ms = self.last_ms.max(other.last_ms);
        self.sessions += other.sessions;
        self.refused += other.refused;
    }
}

/// Reads what this broker has recorded since a time. `indexes` are those of the state, `live` the sessions that are open
/// now. Blocks.
///
/// **Errors:** if the journal cannot be read.
pub fn read(
    journal: &Journal,
    state: &State,
    indexes: &Indexes,
    live: BTreeSet<String>,
    since_ms: u64,
    now_ms: u64,
) -> Result<Recorded, Error> {
    let (mut tallies, mut oldest_ms) = (BTreeMap::<(String, Endpoint), Tally>::new(), now_ms);
    let mut recorded = Recorded::default();
    let read = each_decision(journal, since_ms, TIME_MAX, live, |decision| {
        let Decision { session, inputs, endpoint, at_ms, policies } = decision;
        // A session that began earlier was still used then.
        let (is_open, at_ms) = (session.is_some(), at_ms.max(since_ms));
        oldest_ms = oldest_ms.min(at_ms);
        for policy in policies {
            recorded.policies.entry(policy).or_default().add(Deciding { times: 1, last_ms: at_ms });
        }
        let (sessions, refused) = (u64::from(is_open), u64::from(!is_open));
        let tally = Tally { sessions, refused, first_ms: at_ms, last_ms: at_ms };
        tallies.entry((inputs, endpoint)).or_default().add(tally);
    })?;
    recorded.since_ms = if read.more { oldest_ms } else { since_ms.max(oldest_record_ms(journal)?) };

    // What each principal asked for, with the inputs of the last time.
    let mut asked: BTreeMap<(Principal, Endpoint), (Tally, String)> = BTreeMap::new();
    for ((hash, endpoint), tally) in tallies {
        // The sites that somebody visits through an exit are not applications.
        let inputs = read.inputs.get(&hash).filter(|inputs| !inputs.is_through_exit());
        let Some(principal) = inputs.and_then(|inputs| inputs.principal()) else { continue };
        let (known, last) = asked.entry((principal, endpoint)).or_default();
        if tally.last_ms >= known.last_ms {
            *last = hash;
        }
        known.add(tally);
    }
    recorded.uses = asked
        .into_iter()
        .map(|((principal, endpoint), (tally, hash))| {
            let inputs = read.inputs[&hash].within(state, &Default::default(), now_ms);
            let (verdict, permits) = inputs.permitted(&indexes.segments, &indexes.policies, &endpoint, tally.last_ms);
            let standing = match verdict.allowed {
                true => Standing::Allowed,
                false if verdict.simulated_differs == Some(true) => Standing::Suspended,
                false => Standing::Denied,
            };
            let Tally { sessions, refused, first_ms, last_ms } = tally;
            Use { principal, endpoint, sessions, refused, first_ms, last_ms, standing, permits }
        })
        .collect();
    Ok(recorded)
}

/// Time of the oldest record on this broker's disk.
fn oldest_record_ms(journal: &Journal) -> Result<u64, Error> {
    let Some(first) = streams(journal.root())?.into_iter().min_by_key(|stream| stream.boot) else { return Ok(0) };
    let start = segment_starts(journal.root(), first)?.into_iter().min().unwrap_or(1);
    let mut reader = journal.reader_of_kept(first, start)?;
    Ok(reader.next_batch(1, usize::MAX)?.first().map_or(0, |record| record.time_ms))
}
