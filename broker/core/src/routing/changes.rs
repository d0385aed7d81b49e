//! Brokers tell each other only what has changed, in messages of a bounded size.
//!
//! **Invariant:** messages may be lost, repeated and reordered. Once they get through, the receiver knows exactly what the
//! sender has; until then, it forgets nothing that the sender still has.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use prost::Message as _;
use selvedge_domain::Id;
use selvedge_proto::relay::{Attached, EndRtt, Machine, Mark, SoftState};

use super::{Soft, micros};

/// A message takes no further entry once it has this size.
const MESSAGE_BYTES: usize = 512 << 10;
/// Entries that are gone, and remembered for brokers that may not know yet. With more, a new series begins.
const GONE_MAX: usize = 20_000;

/// One entry of the lists that brokers exchange.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Connector(Id),
    Machine(Id),
    End(String),
}

/// The number of the last change of each of this broker's entries.
pub(super) struct Changes {
    last: Mark,
    by_number: BTreeMap<u64, Key>,
    numbers: BTreeMap<Key, u64>,
}

impl Default for Changes {
    fn default() -> Self {
        let last = Mark { series: rand::random_range(1..=u64::MAX), number: 0 };
        Self { last, by_number: BTreeMap::new(), numbers: BTreeMap::new() }
    }
}

impl Changes {
    /// Notes that an entry is new, different or gone.
    pub(super) fn note(&mut self, key: Key) {
        self.last.number += 1;
        if let Some(before) = self.numbers.insert(key.clone(), self.last.number) {
            self.by_number.remove(&before);
        }
        self.by_number.insert(self.last.number, key);
    }
}

impl Soft {
    /// Begins a new series if too many entries are gone.
    pub(super) fn forget_gone(&mut self) {
        if self.changes.numbers.len() > self.connectors.len() + self.machines.len() + self.ends.len() + GONE_MAX {
            self.changes = Changes::default();
            keys(&self.connectors, &self.machines, &self.ends).for_each(|key| self.changes.note(key));
        }
    }

    /// The changes that another broker lacks.
    pub(super) fn changes_for(&self, node: u64) -> SoftState {
        let (peer, last) = (self.brokers.get(&node), self.changes.last);
        let has = peer.and_then(|peer| peer.state.has).filter(|has| has.series == last.series);
        let mut upto = has.unwrap_or(Mark { number: 0, ..last });
        let mut told = SoftState { since: upto.number, has: peer.map(|peer| peer.lists.upto), ..SoftState::default() };
        let mut room = MESSAGE_BYTES;
        for (number, key) in self.changes.by_number.range(told.since.saturating_add(1)..) {
            if room == 0 {
                told.more = true;
                break;
            }
            (room, upto.number) = (room.saturating_sub(self.write(key, &mut told)), *number);
        }
        SoftState { upto: Some(upto), ..told }
    }

    /// Adds an entry to a message, and returns its size.
    fn write(&self, key: &Key, told: &mut SoftState) -> usize {
        match key {
            Key::Connector(id) => match self.connectors.get(id) {
                Some(here) => told.connectors.push_mut(here.report(*id)).encoded_len(),
                None => told.connectors_gone.push_mut(id.to_string()).len(),
            },
            Key::Machine(id) => match self.machines.get(id) {
                Some(machine) => told.machines.push_mut(machine.clone()).encoded_len(),
                None => told.machines_gone.push_mut(id.to_string()).len(),
            },
            Key::End(end) => match self.ends.get(end) {
                Some(rtt) => told.ends.push_mut(EndRtt { end: end.clone(), rtt_us: micros(*rtt) }).encoded_len(),
                None => told.ends_gone.push_mut(end.clone()).len(),
            },
        }
    }
}

/// What is attached to another broker.
#[derive(Default)]
pub(super) struct Lists {
    pub(super) connectors: BTreeMap<Id, Attached>,
    pub(super) machines: BTreeMap<Id, Machine>,
    /// Round-trip times in microseconds, by SPIFFE ID.
    pub(super) ends: BTreeMap<String, u64>,
    /// False until everything has arrived once.
    pub(super) is_complete: bool,
    upto: Mark,
    /// Entries from an earlier series that the current one has not mentioned so far.
    unconfirmed: BTreeSet<Key>,
}

impl Lists {
    /// Takes the changes out of a message, unless they do not continue those that are known.
    pub(super) fn take(&mut self, told: &mut SoftState, ends_elsewhere: &mut BTreeSet<(u64, u64)>) {
        let upto = told.upto.unwrap_or_default();
        let is_new_series = upto.series != self.upto.series;
        let known = if is_new_series { 0 } else { self.upto.number };
        if !(told.since..=upto.number).contains(&known) {
            return;
        }
        if is_new_series {
            self.unconfirmed = keys(&self.connectors, &self.machines, &self.ends).collect();
        }
        self.upto = upto;
        self.is_complete |= !told.more;
        for (id, there) in told.connectors.drain(..).filter_map(|it| Some((it.connector.parse().ok()?, it))) {
            self.unconfirmed.remove(&Key::Connector(id));
            self.connectors.insert(id, there);
        }
        for (id, machine) in told.machines.drain(..).filter_map(|it| Some((it.id.parse().ok()?, it))) {
            self.unconfirmed.remove(&Key::Machine(id));
            self.machines.insert(id, machine);
        }
        for EndRtt { end, rtt_us } in told.ends.drain(..) {
            self.unconfirmed.remove(&Key::End(end.clone()));
            ends_elsewhere.insert((hash(&end), told.node));
            self.ends.insert(end, rtt_us);
        }
        let mut gone = if told.more { BTreeSet::new() } else { std::mem::take(&mut self.unconfirmed) };
        gone.extend(told.connectors_gone.drain(..).filter_map(|id| id.parse().ok()).map(Key::Connector));
        gone.extend(told.machines_gone.drain(..).filter_map(|id| id.parse().ok()).map(Key::Machine));
        for key in gone.into_iter().chain(told.ends_gone.drain(..).map(Key::End)) {
            match key {
                Key::Connector(id) => _ = self.connectors.remove(&id),
                Key::Machine(id) => _ = self.machines.remove(&id),
                Key::End(end) => {
                    ends_elsewhere.remove(&(hash(&end), told.node));
                    self.ends.remove(&end);
                }
            }
        }
    }
}

pub(super) fn hash(end: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(end)
}

fn keys<C, E>(
    connectors: &BTreeMap<Id, C>,
    machines: &BTreeMap<Id, Machine>,
    ends: &BTreeMap<String, E>,
) -> impl Iterator<Item = Key> {
    let machines = connectors.keys().copied().map(Key::Connector).chain(machines.keys().copied().map(Key::Machine));
    machines.chain(ends.keys().cloned().map(Key::End))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};
    use selvedge_proto::control::{Health, TargetRtt};

    use super::super::Routing;
    use super::*;

    /// Returns what the first has told the second.
    fn exchange(one: &Routing, other: &Routing) -> SoftState {
        let told = one.tell(other.node);
        other.hear(told.clone(), None);
        one.hear(other.tell(one.node), None);
        told
    }

    fn reached(routing: &Routing, count: u64) -> Vec<u64> {
        (0..count).filter(|n| routing.via(Id::new(1, *n)).is_some()).collect()
    }

    #[test]
    fn a_thousand_connectors_are_told_in_parts_and_then_only_their_changes() {
        let (one, other) = (Routing::new(1), Routing::new(2));
        let target = |n| TargetRtt { host: format!("application-{n}.example.internal"), port: 443, rtt_us: 900 };
        let health = Health { rtts: (0..150).map(target).collect(), ..Health::default() };
        for id in (0..1_000).map(|n| Id::new(1, n)) {
            one.attach(id, 1);
            one.health(id, &health);
        }
        exchange(&one, &other);
        assert!(other.is_catching_up() && other.is_attached("spiffe://a.test/gateway/1-1"), "not known yet");
        let sizes: Vec<usize> = (0..20).map(|_| exchange(&one, &other).encoded_len()).collect();
        assert!(sizes.iter().sum::<usize>() > 4 << 20 && sizes.iter().all(|size| *size < 1 << 20), "{sizes:?}");
        assert!(!other.is_catching_up() && !other.is_attached("spiffe://a.test/gateway/1-1"));
        one.health(Id::new(1, 5), &health);
        one.detach(Id::new(1, 7), 1);
        assert!(exchange(&one, &other).encoded_len() < 100);
        assert_eq!(reached(&other, 1_000).len(), 999);

        (0..=GONE_MAX).for_each(|n| one.end_gone(&n.to_string()));
        one.detach(Id::new(1, 8), 1);
        one.update_machines(Vec::new());
        assert_eq!(exchange(&one, &other).since, 0, "a new series");
        assert_eq!(reached(&other, 1_000).len(), 999, "what is still to come is not forgotten");
        while exchange(&one, &other).more {}
        assert_eq!(reached(&other, 1_000), reached(&one, 1_000));
    }

    #[test]
    fn lost_repeated_and_late_messages_and_restarts_leave_no_trace() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut one, mut other, mut sent) = (Routing::new(1), Routing::new(2), Vec::new());
            for _ in 0..100 {
                let n = random.random_range(0..8);
                match random.random_range(0..22) {
                    0..4 => one.attach(Id::new(1, n), 1),
                    4..8 => one.detach(Id::new(1, n), 1),
                    8..12 => sent.extend([one.tell(2), other.tell(1)]),
                    12 => one = Routing::new(1),
                    13 => other = Routing::new(2),
                    _ => {
                        if let Some(late) = sent.iter().rev().nth(n as usize) {
                            if late.node == 1 { &other } else { &one }.hear(late.clone(), None);
                        }
                    }
                }
            }
            (0..2).for_each(|_| drop(exchange(&one, &other)));
            assert_eq!(reached(&other, 8), reached(&one, 8), "seed {seed}");
        }
    }
}
