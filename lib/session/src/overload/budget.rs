//! Limits a caller's retries to a share of its successful requests. Pure. **Source** linkerd's retry budget.

use tokio::time::Instant;

/// Retries that can be saved up, so that a burst of connections outlasts a brief overload.
const RESERVE: f64 = 256.0;
/// Retries earned by one success.
const PER_SUCCESS: f64 = 0.2;
/// Retries earned without any success, so that a quiet caller can always retry.
const PER_SECOND: f64 = 1.0;

pub(crate) struct RetryBudget {
    balance: f64,
    updated: Instant,
}

impl RetryBudget {
    pub(crate) fn new(now: Instant) -> Self {
        Self { balance: RESERVE, updated: now }
    }

    /// Counts a success.
    pub(crate) fn deposit(&mut self, now: Instant) {
        self.balance += PER_SUCCESS;
        self.advance(now);
    }

    /// Pays for one retry. Returns false if the budget is spent.
    pub(crate) fn withdraw(&mut self, now: Instant) -> bool {
        let is_covered = !self.is_spent(now);
        if is_covered {
            self.balance -= 1.0;
        }
        is_covered
    }

    pub(crate) fn is_spent(&mut self, now: Instant) -> bool {
        self.advance(now);
        self.balance < 1.0
    }

    fn advance(&mut self, now: Instant) {
        self.balance = (self.balance + (now - self.updated).as_secs_f64() * PER_SECOND).min(RESERVE);
        self.updated = now;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn after_the_reserve_retries_are_earned_by_successes_and_by_time() {
        let spend = |budget: &mut RetryBudget, now| (0..1_000).filter(|_| budget.withdraw(now)).count();
        let now = Instant::now();
        let mut budget = RetryBudget::new(now);
        assert_eq!(spend(&mut budget, now), 256);
        (0..51).for_each(|_| budget.deposit(now));
        assert_eq!(spend(&mut budget, now), 10);
        assert_eq!(spend(&mut budget, now + Duration::from_secs(3)), 3);
        assert_eq!(spend(&mut budget, now + Duration::from_secs(3_600)), 256);
    }
}
