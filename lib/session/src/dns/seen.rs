//! Which names other DNS servers have recently given each address for.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use hickory_proto::op::Message;
use parking_lot::Mutex;
use selvedge_link::dial;

/// How long an address counts as a name's after a name server has said so. Programs keep addresses longer than they may.
const SEEN_FOR: Duration = Duration::from_secs(600);
/// Addresses that are kept; beyond that, all are forgotten.
const KEPT_MAX: usize = 50_000;
/// Answers that are kept for one address, the latest ones.
const ANSWERS_MAX: usize = 32;
/// Names that a broker is offered for a connection without a server name.
const NAMES_MAX: usize = 8;

/// Recent DNS responses.
#[derive(Default)]
pub struct Seen {
    /// The latest last.
    answers: Mutex<HashMap<IpAddr, Vec<Answer>>>,
    /// The addresses in the latest answers about each name, one answer for each family.
    addresses: Mutex<HashMap<String, Vec<IpAddr>>>,
}

struct Answer {
    name: String,
    /// The workload that got it; none if this process has asked.
    asker: Option<IpAddr>,
    at: Instant,
}

impl Seen {
    /// Notes the addresses in an answer about a name.
    pub fn note(&self, name: &str, asker: Option<IpAddr>, answer: &Message) {
        let found: Vec<IpAddr> = answer.answers.iter().filter_map(|record| record.data.ip_addr()).collect();
        self.note_addresses(name, asker, &found);
    }

    /// The same for addresses that were found otherwise.
    pub fn note_addresses(&self, name: &str, asker: Option<IpAddr>, found: &[IpAddr]) {
        let Some(first) = found.first() else { return };
        let mut addresses = self.addresses.lock();
        if addresses.len() >= KEPT_MAX {
            addresses.clear();
        }
        let latest = addresses.entry(name.to_owned()).or_default();
        latest.retain(|address| address.is_ipv4() != first.is_ipv4());
        latest.extend(found.iter().filter(|address| address.is_ipv4() == first.is_ipv4()).take(dial::ADDRESSES_MAX));
        drop(addresses);

        let mut answers = self.answers.lock();
        if answers.len() >= KEPT_MAX {
            answers.clear();
        }
        for &address in found {
            let known = answers.entry(address).or_default();
            known.retain(|known| (&*known.name, known.asker) != (name, asker));
            known.drain(..known.len().saturating_sub(ANSWERS_MAX - 1));
            known.push(Answer { name: name.to_owned(), asker, at: Instant::now() });
        }
    }

    /// Returns true if a name server has lately given this address for this name.
    pub fn has(&self, name: &str, address: IpAddr) -> bool {
        let is_it = |answer: &Answer| answer.name == name && answer.at.elapsed() < SEEN_FOR;
        self.answers.lock().get(&address).is_some_and(|answers| answers.iter().any(is_it))
    }

    /// The other addresses that all of these names have; none unless they all have `dialled` too.
    pub fn alternatives(&self, names: &[String], dialled: IpAddr) -> Vec<IpAddr> {
        let is_shared = |address: IpAddr| names.iter().all(|name| self.has(name, address));
        let name = names.first().filter(|_| is_shared(dialled));
        let latest = name.and_then(|name| self.addresses.lock().get(name).cloned());
        latest.into_iter().flatten().filter(|address| *address != dialled && is_shared(*address)).collect()
    }

    /// The names for which an address was given lately. Those that this workload has asked for itself come first; it may also have
    /// asked through a resolver.
    pub fn names(&self, address: IpAddr, workload: IpAddr) -> Vec<String> {
        let answers = self.answers.lock();
        let mut fresh: Vec<&Answer> =
            answers.get(&address).into_iter().flatten().rev().filter(|it| it.at.elapsed() < SEEN_FOR).collect();
        fresh.sort_by_key(|answer| answer.asker != Some(workload));
        let mut names: Vec<String> = Vec::new();
        for answer in fresh {
            if names.len() < NAMES_MAX && !names.contains(&answer.name) {
                names.push(answer.name.clone());
            }
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alternative_belongs_to_every_name_that_the_workload_may_mean() {
        let [a, b, c, six]: [IpAddr; 4] =
            ["192.0.2.1", "192.0.2.2", "192.0.2.3", "2001:db8::1"].map(|text| text.parse().unwrap());
        let names = ["one.example", "two.example"].map(String::from);
        let seen = Seen::default();
        seen.note_addresses(&names[0], None, &[a, b]);
        seen.note_addresses(&names[0], None, &[six]);
        seen.note_addresses(&names[1], None, &[a, b, c]);
        assert_eq!(seen.alternatives(&names[..1], a), [b, six]);
        assert_eq!(seen.alternatives(&names, a), [b]);
        assert!(seen.alternatives(&names[..1], c).is_empty());
        seen.note_addresses(&names[0], None, &[c]);
        assert_eq!(seen.alternatives(&names[..1], a), [six, c]);
    }
}
