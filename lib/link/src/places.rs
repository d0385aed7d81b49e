//! Limits on what callers may have at a time, so that one cannot crowd out the others.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::metrics::Limits;

/// A number of places, in all and for each caller, which is usually a source address.
#[derive(Clone)]
pub struct Places<K = IpAddr> {
    metrics: Limits,
    what: &'static str,
    taken: Arc<Mutex<Taken<K>>>,
}

struct Taken<K> {
    all_max: usize,
    each_max: usize,
    all: usize,
    by_caller: HashMap<K, usize>,
}

/// One place, until it is dropped.
pub struct Place<K: Copy + Eq + Hash = IpAddr>(Places<K>, K);

impl<K: Copy + Eq + Hash> Places<K> {
    /// `what` is the label in `metrics`.
    pub fn new(metrics: Limits, what: &'static str, all_max: usize, each_max: usize) -> Self {
        Self {
            metrics,
            what,
            taken: Arc::new(Mutex::new(Taken { all_max, each_max, all: 0, by_caller: HashMap::new() })),
        }
    }

    /// Changes the limits. Places that are taken stay taken.
    pub fn set_limits(&self, all_max: usize, each_max: usize) {
        let mut taken = self.taken.lock();
        (taken.all_max, taken.each_max) = (all_max, each_max);
    }

    /// Takes a place; none if a limit is reached.
    pub fn take(&self, caller: K) -> Option<Place<K>> {
        let mut taken = self.taken.lock();
        if taken.all >= taken.all_max || taken.by_caller.get(&caller).is_some_and(|own| *own >= taken.each_max) {
            metrics::counter!(self.metrics.limited, "what" => self.what).increment(1);
            return None;
        }
        taken.all += 1;
        *taken.by_caller.entry(caller).or_default() += 1;
        metrics::gauge!(self.metrics.open, "what" => self.what).set(taken.all as f64);
        Some(Place(self.clone(), caller))
    }

    /// Number of places in use.
    pub fn taken(&self) -> usize {
        self.taken.lock().all
    }
}

impl<K: Copy + Eq + Hash> Drop for Place<K> {
    fn drop(&mut self) {
        let Self(places, caller) = self;
        let mut taken = places.taken.lock();
        taken.all -= 1;
        if let Some(own) = taken.by_caller.remove(caller).filter(|own| *own > 1) {
            taken.by_caller.insert(*caller, own - 1);
        }
        metrics::gauge!(places.metrics.open, "what" => places.what).set(taken.all as f64);
    }
}

/// Whom an address on the internet counts against: with IPv6, one subscriber has a whole /64.
pub fn subscriber(source: IpAddr) -> IpAddr {
    match source {
        IpAddr::V4(_) => source,
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 64)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_take_every_place() {
        let (places, [one, other]) = (
            Places::new(Limits { open: "open", limited: "limited" }, "test", 3, 2),
            [1, 2].map(|last| IpAddr::from([10, 0, 0, last])),
        );
        let mut taken: Vec<_> = [one, one, one, other, other].map(|address| places.take(address)).into();
        assert!(taken.iter().map(Option::is_some).eq([true, true, false, true, false]));
        taken.remove(0);
        assert!(places.take(one).is_some());
        drop(taken);
        assert!(places.taken() == 0 && places.taken.lock().by_caller.is_empty());
    }
}
