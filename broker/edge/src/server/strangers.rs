//! Attempts without a valid identity, counted per address prefix and reason, with one record a minute for each.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_broker_audit::{Record, Strangers};
use selvedge_proto::jobs;
use selvedge_proto::places::prefix;

use crate::{Edge, metrics};

/// Maximum number of prefixes and reasons counted separately; further ones are counted as `other`.
pub const STRANGERS_MAX: usize = 256;
/// Interval between records of the same prefix and reason.
pub const STRANGERS_INTERVAL: Duration = Duration::from_secs(60);

/// Formats a prefix as a network, such as `10.1.2.0/24`.
fn network(prefix: IpAddr) -> String {
    format!("{prefix}/{}", if prefix.is_ipv4() { 24 } else { 48 })
}

#[derive(Default)]
pub(crate) struct Counted {
    counts: Mutex<BTreeMap<(String, &'static str), u64>>,
}

impl Counted {
    /// Counts a connection from this address that was closed for this reason.
    pub(crate) fn count(&self, from: IpAddr, reason: &'static str) {
        metrics::refused(reason);
        let mut counts = self.counts.lock();
        let mut key = (network(prefix(from)), reason);
        if counts.len() >= STRANGERS_MAX && !counts.contains_key(&key) {
            key.0 = "other".into();
        }
        *counts.entry(key).or_default() += 1;
    }

    fn take(&self) -> BTreeMap<(String, &'static str), u64> {
        std::mem::take(&mut self.counts.lock())
    }
}

/// Writes the records.
pub(crate) async fn report(edge: Arc<Edge>) {
    loop {
        jobs::pause(STRANGERS_INTERVAL).await;
        for ((prefix, reason), count) in edge.strangers.take() {
            let record = Record::Strangers(Strangers { prefix, reason: reason.into(), count });
            edge.audit.note(&record);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_are_written_as_networks() {
        assert_eq!(network(prefix("10.1.2.3".parse().unwrap())), "10.1.2.0/24");
        assert_eq!(network(prefix("2001:db8:1:2::3".parse().unwrap())), "2001:db8:1::/48");
    }

    #[test]
    fn the_number_of_counters_is_bounded() {
        let counted = Counted::default();
        for n in 0..600_u32 {
            counted.count(IpAddr::from((0x0a00_0000 + n * 256).to_be_bytes()), "no_knock");
        }
        let counts = counted.take();
        assert_eq!(counts.len(), STRANGERS_MAX + 1);
        assert_eq!(counts.values().sum::<u64>(), 600);
    }
}
