//! The addresses that connectors have found for a host name.

use std::net::IpAddr;

use super::{Row, by_id};
use crate::id::Id;
use crate::state::{IndexKey, Table};

/// How long an address is kept after an answer lacked it. DNS servers rotate their answers, and connectors may get different ones.
const MISSING_MS_MAX: u64 = 600_000;

/// The last known addresses of a private host name. Restrictions on the name cover them.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Location {
    /// ID.
    #[prost(message, optional, tag = "1")]
    pub id: Option<Id>,
    /// Canonical host name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Its addresses, oldest first.
    #[prost(string, repeated, tag = "3")]
    pub addresses: Vec<String>,
    /// Those of them that an answer lacked, and since when.
    #[prost(btree_map = "string, uint64", tag = "4")]
    pub missing_since_ms: std::collections::BTreeMap<String, u64>,
}

by_id!(Location, Table::Location, |r| vec![IndexKey::name(&r.name)]);

impl Location {
    /// Most addresses of one name. The oldest give way.
    pub const ADDRESSES_MAX: usize = 64;

    /// The row after a connector's answer. An empty answer changes nothing, so a DNS outage opens nothing.
    #[must_use]
    pub fn after(mut self, answer: &[IpAddr], now_ms: u64) -> Self {
        let answer = Vec::from_iter(answer.iter().take(Self::ADDRESSES_MAX).map(|ip| ip.to_canonical().to_string()));
        if answer.is_empty() {
            return self;
        }
        let missing = &mut self.missing_since_ms;
        self.addresses.retain(|address| {
            let missing_ms = missing.get(address).map(|since_ms| now_ms.saturating_sub(*since_ms));
            match (answer.contains(address), missing_ms) {
                (false, None) => drop(missing.insert(address.clone(), now_ms)),
                (false, Some(MISSING_MS_MAX..)) => return false,
                // Not at once: connectors that disagree would write the row in turn.
                (true, Some(missing_ms)) if missing_ms >= MISSING_MS_MAX / 2 => drop(missing.remove(address)),
                _ => {}
            }
            true
        });
        for address in answer {
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
        self.addresses.drain(..self.addresses.len().saturating_sub(Self::ADDRESSES_MAX));
        self.missing_since_ms.retain(|address, _| self.addresses.contains(address));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(row: &Location, addresses: &[&str], minute: u64) -> Location {
        row.clone().after(&Vec::from_iter(addresses.iter().map(|text| text.parse().unwrap())), minute * 60_000)
    }

    #[test]
    fn an_address_is_dropped_after_ten_minutes_of_other_answers() {
        let first = answer(&Location::default(), &["10.0.0.1"], 0);
        assert_eq!(answer(&first, &[], 1_000), first);
        let moved = answer(&first, &["::ffff:10.0.0.2"], 1);
        assert_eq!(answer(&moved, &["10.0.0.2"], 10).addresses, ["10.0.0.1", "10.0.0.2"]);
        assert_eq!(answer(&moved, &["10.0.0.2"], 11).addresses, ["10.0.0.2"]);
    }

    #[test]
    fn connectors_that_disagree_keep_both_addresses_with_few_writes() {
        let mut row = Location::default();
        let mut writes = 0;
        for turn in 0..360 {
            let next = answer(&row, &[["10.0.0.1", "10.0.0.2"][turn % 2]], turn as u64 / 6);
            writes += usize::from(next != row);
            row = next;
            assert_eq!(row.addresses.len(), 2.min(turn + 1));
        }
        assert!(writes <= 50, "{writes} writes in an hour");
    }
}
