//! Keeps this process from adding to a broker's overload: [`throttle`] limits requests, and [`budget`] limits retries.
//!
//! **Invariants:** each user of a gateway or portal has limits of their own. Nothing is throttled until a broker has said that
//! it is overloaded. Moves of open sessions are never limited here.

mod brokers;
mod budget;
mod throttle;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::LazyLock;

use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use budget::RetryBudget;
pub(crate) use throttle::Throttle;

/// An entry of [`Recent`] is kept until at least this many others have been used.
const GENERATION: usize = 2_048;

/// Random for each process, so that nobody can choose a grant that shares another's limits.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Whose request it is: this client's, a workload's behind a gateway, or a browser's or phone's at a portal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Caller(pub(crate) u64);

impl Caller {
    pub(crate) fn new(source: &str, grant: &[u8]) -> Self {
        // A phone keeps its limits when it roams.
        let source = if crate::origin::is_phone(grant) { "" } else { source };
        Self(HASHER.hash_one((source, grant)))
    }
}

/// A bounded table that forgets the entries that have not been used for longest.
pub(crate) struct Recent<K, V> {
    /// The current generation, and the previous one.
    generations: Mutex<[HashMap<K, V>; 2]>,
    create: fn(Instant) -> V,
}

impl<K: Copy + Eq + Hash, V> Recent<K, V> {
    pub(crate) fn new(create: fn(Instant) -> V) -> Self {
        Self { generations: Mutex::new([HashMap::new(), HashMap::new()]), create }
    }

    /// Calls `update` with an entry, which is created if necessary, and the current time.
    pub(crate) fn with<T>(&self, key: K, update: impl FnOnce(&mut V, Instant) -> T) -> T {
        let mut generations = self.generations.lock();
        let [current, previous] = &mut *generations;
        if current.len() >= GENERATION {
            *previous = std::mem::take(current);
        }
        let now = Instant::now();
        update(current.entry(key).or_insert_with(|| previous.remove(&key).unwrap_or_else(|| (self.create)(now))), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_browser_spends_only_its_own_budget() {
        let budgets = Recent::new(RetryBudget::new);
        while budgets.with(Caller::new("192.0.2.1", b"ann"), RetryBudget::withdraw) {}
        assert!(budgets.with(Caller::new("192.0.2.1", b"bob"), RetryBudget::withdraw));
    }

    #[test]
    fn a_flood_of_callers_neither_grows_the_table_nor_evicts_an_active_caller() {
        let counts: Recent<usize, usize> = Recent::new(|_| 0);
        for stranger in 1..=5 * GENERATION {
            counts.with(stranger, |count, _| *count += 1);
            counts.with(0, |count, _| *count += 1);
        }
        assert_eq!(counts.with(0, |count, _| *count), 5 * GENERATION);
        assert!(counts.generations.lock().iter().all(|entries| entries.len() <= GENERATION));
    }
}
