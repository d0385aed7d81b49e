//! Reads what agents have reported to this broker.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use selvedge_domain::agent::{Flow, Party, Protocol, Side, Verdict};
use selvedge_storage::audit::{Block, Journal};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Record;
use super::query::{each_block, kind_word};

/// Longest time to read records.
const TIME_MAX: Duration = Duration::from_secs(45);
/// Most distinct flows, the latest ones.
const FLOWS_MAX: usize = 100_000;

/// The flows that one broker has recorded, in a compact form.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct RecordedFlows {
    /// Everything since this time is included: cluster time in milliseconds.
    pub since_ms: u64,
    /// Ends of flows.
    parties: Vec<Party>,
    /// For each flow: what it is, the number of connections, and when it was last reported. The first is a list of site,
    /// side, the places of both ends in `parties`, port, transport, verdict, and whether it was established.
    #[schema(value_type = Vec<Vec<serde_json::Value>>)]
    flows: Vec<(Key, u64, u64)>,
}

/// Site, side, the places of both ends in `parties`, port, transport, verdict, and whether it was established.
type Key = (String, Side, usize, usize, u16, Protocol, Verdict, bool);

impl RecordedFlows {
    /// Adds up the records since a time. Blocks.
    ///
    /// **Errors:** if the journal cannot be read.
    pub fn read(journal: &Journal, mut since_ms: u64) -> Result<Self, selvedge_storage::Error> {
        let (begun, from_ms, kinds) = (Instant::now(), since_ms, ["flow.passed", "flow.denied"].map(kind_word));
        let (mut parties, mut places, mut sums) = (Vec::new(), BTreeMap::new(), BTreeMap::<Key, (u64, u64)>::new());
        let mut place = |party: Party| {
            *places.entry(Party { software: Vec::new(), ..party }).or_insert_with_key(|party| {
                parties.push(party.clone());
                parties.len() - 1
            })
        };
        let has_flows = |block: &Block| block.last_ms >= from_ms && kinds.iter().any(|kind| block.may_have(kind));
        each_block(journal, has_flows, |records| {
            for record in records.iter().filter(|record| record.time_ms >= from_ms) {
                let Ok(Record::FlowPassed(it) | Record::FlowDenied(it)) = serde_json::from_slice(record.body()) else {
                    continue;
                };
                let Flow { site, side, from, to, port, transport, verdict, established, count, .. } = it.flow;
                let key = (site, side, place(from), place(to), port, transport, verdict, established);
                let (sum, last_ms) = sums.entry(key).or_default();
                (*sum, *last_ms) = (sum.saturating_add(count), record.time_ms.max(*last_ms));
            }
            if sums.len() < FLOWS_MAX && begun.elapsed() < TIME_MAX {
                return ControlFlow::Continue(());
            }
            since_ms = records.first().map_or(since_ms, |record| record.time_ms);
            ControlFlow::Break(())
        })?;
        Ok(Self {
            since_ms,
            parties,
            flows: sums.into_iter().map(|(key, (sum, last_ms))| (key, sum, last_ms)).collect(),
        })
    }

    /// The flows, with the time of their last report as `since_ms`.
    pub fn flows(&self) -> impl Iterator<Item = Flow> {
        self.flows.iter().cloned().filter_map(|(key, count, since_ms)| {
            let (site, side, from, to, port, transport, verdict, established) = key;
            let (from, to) = (self.parties.get(from)?.clone(), self.parties.get(to)?.clone());
            let (simulated, policies) = (None, Vec::new());
            Some(Flow {
                site,
                side,
                from,
                to,
                port,
                transport,
                verdict,
                simulated,
                policies,
                established,
                count,
                since_ms,
            })
        })
    }
}
