//! The freshness lease: without it a broker neither admits nor forwards.
//!
//! **Invariant:** the lease counts from before the leader was asked, on a clock that a pause does not stop, and only
//! for a state that is enforced up to what a quorum knew at the time of asking.

pub(crate) mod enforce;
pub(crate) mod holders;
pub(crate) mod read;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use selvedge_domain::rows::Cluster;
use tokio::sync::{Notify, watch};

use crate::time::clock::Clock;

/// Flows are held if the wall clock moves against the boot clock by more than this between renewals.
pub const CLOCK_STEP_MS_MAX: u64 = 1_000;

/// This broker's freshness lease. Starts expired.
pub struct Lease {
    clock: Arc<dyn Clock>,
    end_ms: AtomicU64,
    /// When the newest renewal was requested; 0 before the first.
    asked_ms: AtomicU64,
    /// Wall clock minus boot clock when the last renewal was requested.
    skew_ms: AtomicI64,
    beginnings: AtomicU64,
    /// How long it had been expired when it last began, milliseconds.
    was_over_ms: AtomicU64,
    renewed: watch::Sender<u64>,
    wanted: Notify,
}

/// Clock readings from before a renewal was requested.
#[derive(Clone, Copy, Debug)]
struct Asking {
    at_ms: u64,
    skew_ms: i64,
}

impl Lease {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let skew_ms = AtomicI64::new(skew_ms(&*clock));
        Self {
            clock,
            end_ms: AtomicU64::new(0),
            asked_ms: AtomicU64::new(0),
            skew_ms,
            beginnings: AtomicU64::new(0),
            was_over_ms: AtomicU64::new(0),
            renewed: watch::Sender::new(0),
            wanted: Notify::new(),
        }
    }

    /// Requests a renewal, and counts the lease from before the request.
    ///
    /// `ask` returns how long a lease is.
    pub(crate) async fn renew_by<E>(&self, ask: impl Future<Output = Result<u64, E>>) -> Result<(), E> {
        let asked = self.asking();
        let lease_ms = ask.await?;
        self.renew(asked, lease_ms);
        Ok(())
    }

    /// Reads the clocks before a renewal is requested.
    fn asking(&self) -> Asking {
        let at_ms = self.clock.boottime_ms();
        Asking { at_ms, skew_ms: skew_ms(&*self.clock) }
    }

    /// Extends the lease, counted from the moment of asking; never shortens it. If the machine was stopped since then,
    /// the lease stays closed, because the skew is from that moment too.
    fn renew(&self, asked: Asking, lease_ms: u64) {
        let end_ms = asked.at_ms + lease_ms;
        // One renewal at a time.
        self.renewed.send_modify(|end| {
            let now_ms = self.clock.boottime_ms();
            let in_doubt = asked.skew_ms.abs_diff(self.skew_ms.load(Ordering::Acquire)) > CLOCK_STEP_MS_MAX;
            // Anyone who sees the lease open must also see that it began.
            if now_ms >= *end || in_doubt {
                let over_ms = if *end == 0 { 0 } else { now_ms.saturating_sub(*end) };
                self.was_over_ms.store(over_ms, Ordering::Release);
                self.beginnings.fetch_add(1, Ordering::AcqRel);
            }
            *end = (*end).max(end_ms);
            self.skew_ms.store(asked.skew_ms, Ordering::Release);
            self.end_ms.store(*end, Ordering::Release);
            self.asked_ms.fetch_max(asked.at_ms, Ordering::AcqRel);
        });
    }

    /// How often the lease began: for the first time, after it had expired, or after the clocks had been in doubt. Call
    /// it after [`Lease::open`].
    pub fn beginnings(&self) -> u64 {
        self.beginnings.load(Ordering::Acquire)
    }

    /// How long the lease has been expired, milliseconds; while this broker holds it, how long it had been before it
    /// began.
    pub fn over_ms(&self) -> u64 {
        match self.end_ms() {
            0 => 0,
            _ if self.open() => self.was_over_ms.load(Ordering::Acquire),
            end_ms => self.clock.boottime_ms().saturating_sub(end_ms),
        }
    }

    /// Waits until an immediate renewal is needed.
    pub(crate) async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Returns true if this broker may forward now. Cheap; checked before each forward.
    ///
    /// Also false, until the next renewal, if the wall clock has stepped: the machine may have been stopped in a way
    /// that its clocks do not show.
    pub fn open(&self) -> bool {
        if crate::planted::is("lease-outlives-quorum") && self.end_ms() > 0 {
            return true;
        }
        if self.clock.boottime_ms() >= self.end_ms.load(Ordering::Acquire) {
            return false;
        }
        if skew_ms(&*self.clock).abs_diff(self.skew_ms.load(Ordering::Acquire)) > CLOCK_STEP_MS_MAX {
            self.wanted.notify_one();
            return false;
        }
        true
    }

    /// Time left, milliseconds; 0 once expired.
    pub fn left_ms(&self) -> u64 {
        if crate::planted::is("lease-outlives-quorum") && self.end_ms() > 0 {
            return 10_000;
        }
        self.end_ms.load(Ordering::Acquire).saturating_sub(self.clock.boottime_ms())
    }

    /// When the newest renewal was requested, boot clock in milliseconds: this broker has everything committed before.
    pub(crate) fn asked_ms(&self) -> Option<u64> {
        Some(self.asked_ms.load(Ordering::Acquire)).filter(|asked_ms| *asked_ms > 0)
    }

    /// When the lease ends or ended, boot clock in milliseconds; 0 before the first one.
    pub fn end_ms(&self) -> u64 {
        self.end_ms.load(Ordering::Acquire)
    }

    /// Changes with each renewal; the value is [`Lease::end_ms`]. Expiry is not announced: to wait for it, sleep for
    /// [`Lease::left_ms`].
    pub fn changed(&self) -> watch::Receiver<u64> {
        self.renewed.subscribe()
    }
}

fn skew_ms(clock: &dyn Clock) -> i64 {
    let (wall, boottime) = (clock.wall_ms(), clock.boottime_ms());
    i64::try_from(wall).unwrap_or(i64::MAX).saturating_sub(i64::try_from(boottime).unwrap_or(i64::MAX))
}

/// The lease setting in force, and since when this broker knows it.
#[derive(Default)]
pub(crate) struct LongestLease {
    lease_ms: u64,
    since_ms: u64,
}

impl LongestLease {
    /// Takes the setting from a loaded or installed state; earlier settings are unknown.
    pub(crate) fn replace(&mut self, lease_ms: u64, now_ms: u64) {
        *self = Self { lease_ms, since_ms: now_ms };
    }

    /// Records the setting of an applied entry.
    pub(crate) fn change(&mut self, lease_ms: u64, now_ms: u64) {
        if self.lease_ms != lease_ms {
            self.replace(lease_ms, now_ms);
        }
    }

    /// The longest lease that any broker may still hold. After a change, and after this process started, that is the
    /// longest ever in force, for as long as it lasts: a broker that has not heard of the change may hold it.
    pub(crate) fn at(&self, cluster: &Cluster, now_ms: u64) -> u64 {
        let longest_ms = cluster.longest_lease_ms();
        if now_ms < self.since_ms + surely_over_ms(longest_ms) { longest_ms } else { cluster.lease_ms }
    }
}

/// How long a lease may last by another machine's clock: both clocks are within 5 % of true time.
pub(crate) fn surely_over_ms(lease_ms: u64) -> u64 {
    lease_ms + lease_ms * 11 / 100 + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::clock::testing::Manual;

    fn lease() -> (Arc<Manual>, Lease) {
        let clock = Arc::new(Manual::default());
        clock.wall.store(1_000_000, Ordering::SeqCst);
        clock.boottime.store(1_000, Ordering::SeqCst);
        (clock.clone(), Lease::new(clock))
    }

    fn pass(clock: &Manual, ms: u64) {
        clock.wall.fetch_add(ms, Ordering::SeqCst);
        clock.boottime.fetch_add(ms, Ordering::SeqCst);
    }

    #[test]
    fn a_lease_counts_from_the_moment_of_asking_and_expires_by_itself() {
        let (clock, lease) = lease();
        assert!(!lease.open(), "it starts expired");
        let asked = lease.asking();
        pass(&clock, 400);
        lease.renew(asked, 1_000);
        assert_eq!(lease.left_ms(), 600);
        assert!(lease.open());
        pass(&clock, 599);
        assert!(lease.open());
        pass(&clock, 1);
        assert!(!lease.open());
    }

    #[tokio::test]
    async fn a_slow_answer_does_not_extend_the_lease() {
        let (clock, lease) = lease();
        let ask = async {
            pass(&clock, 400);
            Ok::<_, ()>(1_000)
        };
        lease.renew_by(ask).await.unwrap();
        assert_eq!(lease.left_ms(), 600);
        assert!(lease.renew_by(async { Err(()) }).await.is_err());
        assert_eq!(lease.left_ms(), 600);
    }

    #[test]
    fn a_late_renewal_never_shortens_the_lease() {
        let (clock, lease) = lease();
        let early = lease.asking();
        pass(&clock, 500);
        lease.renew(lease.asking(), 1_000);
        lease.renew(early, 1_000);
        assert_eq!(lease.left_ms(), 1_000);
    }

    #[test]
    fn a_reduced_lease_counts_at_its_old_length_until_that_has_expired_everywhere() {
        let lasts = |lease_ms, longest_lease_ms| Cluster { lease_ms, longest_lease_ms, ..Cluster::default() };
        let (lowered, over_ms) = (lasts(3_000, 10_000), surely_over_ms(10_000));
        let mut before = LongestLease::default();
        before.replace(10_000, 0);
        assert_eq!(before.at(&lasts(10_000, 10_000), 0), 10_000);
        before.change(3_000, 50_000);
        let mut started = LongestLease::default();
        started.replace(3_000, 50_000);
        let mut raised_for_a_moment = LongestLease::default();
        raised_for_a_moment.replace(3_000, 0);
        assert_eq!(raised_for_a_moment.at(&lowered, 49_999), 3_000);
        [10_000, 3_000].into_iter().for_each(|lease_ms| raised_for_a_moment.change(lease_ms, 50_000));
        for longest in [before, started, raised_for_a_moment] {
            assert_eq!(longest.at(&lowered, 50_000), 10_000);
            assert_eq!(longest.at(&lowered, 50_000 + over_ms - 1), 10_000);
            assert_eq!(longest.at(&lowered, 50_000 + over_ms), 3_000);
        }
    }

    #[test]
    fn a_stepped_wall_clock_holds_flows_until_the_next_renewal() {
        let (clock, lease) = lease();
        lease.renew(lease.asking(), 10_000);
        clock.wall.fetch_add(CLOCK_STEP_MS_MAX + 1, Ordering::SeqCst);
        assert!(!lease.open());
        lease.renew(lease.asking(), 10_000);
        assert!(lease.open());
    }

    #[test]
    fn a_lease_begins_anew_after_expiry_or_doubt_even_if_nobody_looked() {
        let (clock, lease) = lease();
        let renew = || lease.renew(lease.asking(), 1_000);
        renew();
        pass(&clock, 500);
        renew();
        assert_eq!((lease.beginnings(), lease.over_ms()), (1, 0));
        pass(&clock, 1_300);
        assert_eq!((lease.beginnings(), lease.over_ms()), (1, 300));
        pass(&clock, 100);
        renew();
        assert_eq!((lease.beginnings(), lease.over_ms()), (2, 400));
        clock.wall.fetch_add(60_000, Ordering::SeqCst);
        renew();
        assert_eq!((lease.beginnings(), lease.over_ms()), (3, 0));
    }

    #[test]
    fn an_answer_from_before_the_machine_was_stopped_does_not_open_the_lease() {
        let (clock, lease) = lease();
        let asked = lease.asking();
        clock.wall.fetch_add(60_000, Ordering::SeqCst);
        lease.renew(asked, 10_000);
        assert!(!lease.open());
        lease.renew(lease.asking(), 10_000);
        assert!(lease.open());
    }
}
