//! Per-caller limits on how many of something may be in use at a time.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// Number of places that each caller is using.
#[derive(Debug)]
pub struct Places<K>(Arc<Mutex<HashMap<K, usize>>>);

/// One place, held until dropped.
#[derive(Debug)]
pub struct Place<K: Copy + Eq + Hash> {
    all: Arc<Mutex<HashMap<K, usize>>>,
    of: K,
}

impl<K> Default for Places<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Copy + Eq + Hash> Places<K> {
    /// Takes another place for `of`; `None` if `max` are already taken.
    pub fn take(&self, of: K, max: usize) -> Option<Place<K>> {
        let mut counts = self.0.lock();
        let count = counts.entry(of).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(Place { all: self.0.clone(), of })
    }

    /// Those who hold a place, in any order.
    pub fn holders(&self) -> Vec<K> {
        self.0.lock().keys().copied().collect()
    }
}

impl<K: Copy + Eq + Hash> Drop for Place<K> {
    fn drop(&mut self) {
        let mut counts = self.all.lock();
        if let Some(count) = counts.get_mut(&self.of) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.of);
            }
        }
    }
}

/// The network that an address belongs to, a /24 or /48. All its addresses share one limit.
pub fn prefix(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(v4) => IpAddr::V4((v4.to_bits() & 0xffff_ff00).into()),
        IpAddr::V6(v6) => IpAddr::V6(Ipv6Addr::from_bits(v6.to_bits() & (u128::MAX << 80))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_gets_up_to_its_limit_and_dropped_places_are_free_again() {
        let places = Places::default();
        let taken = [places.take("a", 2), places.take("a", 2)];
        assert!(taken.iter().all(Option::is_some));
        assert!(places.take("a", 2).is_none());
        assert!(places.take("b", 2).is_some(), "callers have separate limits");
        drop(taken);
        assert!(places.take("a", 1).is_some());
    }

    #[test]
    fn addresses_are_counted_by_prefix() {
        assert_eq!(prefix("10.1.2.3".parse().unwrap()), "10.1.2.0".parse::<IpAddr>().unwrap());
        assert_eq!(prefix("::ffff:10.1.2.3".parse().unwrap()), "10.1.2.0".parse::<IpAddr>().unwrap());
        assert_eq!(prefix("2001:db8:1:2::3".parse().unwrap()), "2001:db8:1::".parse::<IpAddr>().unwrap());
    }
}
