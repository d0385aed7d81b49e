//! What greetings tell a broker that waits for a conversion: see [`crate::conversion`].

use std::collections::BTreeMap;
use std::io;

use selvedge_proto::peer as wire;
use tonic::Status;

use super::{Acquaintances, PRESENT_MS};
use crate::conversion::{CODE, OLDER_BROKER};
use crate::raft::log_store::durable;
use crate::raft::types::Membership;

impl Acquaintances {
    /// Keeps a broker of a release before 0.6.0 from leading this one. Once this one has converted data, the older one
    /// cannot win an election, and stops at the first snapshot.
    pub(super) fn refuse_older(&self, peer: u64, standing: &wire::Standing) -> Result<(), Status> {
        let has_converted = !self.inner.conversion.is_pending() && self.inner.log.bounds().last.is_some();
        if standing.version != 0 || has_converted {
            return Ok(());
        }
        if !self.knows_of_older_broker() {
            tracing::error!(code = CODE, peer, "{OLDER_BROKER}");
        }
        let mut peers = self.inner.peers.lock();
        peers.older_ms = Some(self.inner.clock.boottime_ms());
        peers.nodes.entry(peer).or_default().met = None;
        Err(Status::failed_precondition(format!("{CODE}: {OLDER_BROKER}")))
    }

    /// Returns true if a broker of a release before 0.6.0 was running just now.
    pub(crate) fn knows_of_older_broker(&self) -> bool {
        self.inner.peers.lock().older_ms.is_some_and(|at_ms| self.inner.clock.boottime_ms() <= at_ms + PRESENT_MS)
    }

    /// What this broker reports while it is unconverted.
    pub(super) fn own_unconverted(&self) -> Option<wire::Unconverted> {
        let journal = self.inner.conversion.journal()?;
        Some(wire::Unconverted {
            journal_end: journal.last,
            journal_events: journal.last - journal.compacted,
            is_voter: self.membership().voter_ids().any(|voter| voter == self.inner.own),
            converter: self.converter().unwrap_or(0),
        })
    }

    /// The membership, and the unconverted brokers that are present, including this one.
    pub(crate) fn unconverted(&self) -> (Membership, BTreeMap<u64, (wire::Standing, wire::Unconverted)>) {
        let (own, membership, now_ms) = (self.standing(), self.membership(), self.inner.clock.boottime_ms());
        let peers = self.inner.peers.lock();
        let met = peers.nodes.iter().filter_map(|(node, peer)| Some((*node, peer.met.as_ref()?)));
        let present = met.filter(|(_, met)| now_ms <= met.at_ms + PRESENT_MS).map(|(node, met)| (node, met.standing));
        let all = present.chain([(self.inner.own, own)]);
        (membership, all.filter_map(|(node, standing)| Some((node, (standing, standing.unconverted?)))).collect())
    }

    /// A choice counts as a vote, so it has the same conditions.
    pub(crate) fn may_choose(&self, candidate: &wire::Standing) -> bool {
        self.judge_candidate(candidate.last.as_ref()).is_ok()
    }

    /// The broker that this one has chosen.
    pub(crate) fn converter(&self) -> Option<u64> {
        let last = self.last();
        self.inner.peers.lock().choice.filter(|choice| choice.last == last).map(|choice| choice.converter)
    }

    /// **Durability**: before any greeting names the broker.
    pub(crate) async fn set_converter(&self, converter: u64) -> io::Result<()> {
        if self.converter() == Some(converter) {
            return Ok(());
        }
        let choice = Some(wire::Choice { converter, last: self.last() });
        let memories = wire::Memories { choice, ..self.inner.peers.lock().memories() };
        self.inner.log.save_note(prost::Message::encode_to_vec(&memories));
        durable(|done| self.inner.log.append(Vec::new(), done)).await?;
        self.inner.peers.lock().choice = choice;
        Ok(())
    }
}
