//! Limits the memory of queued datagrams, for each queue and for the process.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

const QUEUE_BYTES_MAX: usize = 1 << 20;
/// What a queued datagram counts beyond its payload.
const OVERHEAD_BYTES: usize = 128;
/// What all queues of a process share.
static BUDGET: Semaphore = Semaphore::const_new(64 << 20);

/// The bytes that one queue may hold. An empty queue always takes a datagram, so stalled sessions cannot silence the others.
pub struct Quota {
    own: Arc<Semaphore>,
    shared: &'static Semaphore,
}

/// One datagram's bytes, until this is dropped.
pub struct Reservation {
    _own: OwnedSemaphorePermit,
    _shared: Option<SemaphorePermit<'static>>,
}

impl Default for Quota {
    fn default() -> Self {
        Self { own: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)), shared: &BUDGET }
    }
}

impl Quota {
    /// Datagrams that fit in one queue if they are empty.
    pub const DATAGRAMS_MAX: usize = QUEUE_BYTES_MAX / OVERHEAD_BYTES;

    /// Makes room for a datagram; none if it has to be dropped.
    pub fn reserve(&self, payload_bytes: usize) -> Option<Reservation> {
        let bytes = u32::try_from(payload_bytes + OVERHEAD_BYTES).ok()?;
        let is_empty = self.own.available_permits() == QUEUE_BYTES_MAX;
        let own = self.own.clone().try_acquire_many_owned(bytes).ok()?;
        let shared = if is_empty { None } else { Some(self.shared.try_acquire_many(bytes).ok()?) };
        Some(Reservation { _own: own, _shared: shared })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_share_a_budget_but_each_takes_one_datagram() {
        static SHARED: Semaphore = Semaphore::const_new(QUEUE_BYTES_MAX);
        let fill = || {
            let quota = Quota { shared: &SHARED, ..Quota::default() };
            Vec::from_iter(std::iter::from_fn(|| quota.reserve(QUEUE_BYTES_MAX / 16 - OVERHEAD_BYTES)))
        };
        let queues = [fill(), fill(), fill()];
        assert_eq!(queues.each_ref().map(Vec::len), [16, 2, 1]);
        drop(queues);
        assert_eq!(fill().len(), 16);
    }
}
