//! One phone's datagrams that wait for decryption. A phone that sends too fast loses only its own.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::socket::Route;

const BYTES_MAX: usize = 2 << 20;
/// Once all inboxes hold this much, each is limited to [`BYTES_GUARANTEED`].
const TOTAL_BYTES_MAX: usize = 64 << 20;
const BYTES_GUARANTEED: usize = 16 << 10;

pub(super) struct Datagram {
    pub(super) route: Route,
    pub(super) bytes: BytesMut,
}

pub(super) struct Inbox {
    queue: Mutex<Queue>,
    filled: Notify,
    total_bytes: Arc<AtomicUsize>,
}

#[derive(Default)]
struct Queue {
    datagrams: VecDeque<Datagram>,
    bytes: usize,
}

impl Inbox {
    /// All inboxes share `total_bytes`.
    pub(super) fn new(total_bytes: Arc<AtomicUsize>) -> Self {
        Self { queue: Mutex::default(), filled: Notify::new(), total_bytes }
    }

    /// Returns false if the inbox is full.
    pub(super) fn push(&self, route: Route, bytes: &[u8]) -> bool {
        let has_room = self.total_bytes.load(Ordering::Relaxed) < TOTAL_BYTES_MAX;
        let limit = if has_room { BYTES_MAX } else { BYTES_GUARANTEED };
        let mut queue = self.queue.lock();
        if queue.bytes + cost(bytes) > limit {
            return false;
        }
        queue.bytes += cost(bytes);
        self.total_bytes.fetch_add(cost(bytes), Ordering::Relaxed);
        queue.datagrams.push_back(Datagram { route, bytes: bytes.into() });
        if queue.datagrams.len() == 1 {
            self.filled.notify_one();
        }
        true
    }

    /// Waits for datagrams, and takes the oldest.
    pub(super) async fn take(&self, count_max: usize) -> Vec<Datagram> {
        while self.queue.lock().datagrams.is_empty() {
            self.filled.notified().await;
        }
        let mut queue = self.queue.lock();
        let count = queue.datagrams.len().min(count_max);
        let taken: Vec<_> = queue.datagrams.drain(..count).collect();
        let bytes: usize = taken.iter().map(|datagram| cost(&datagram.bytes)).sum();
        queue.bytes -= bytes;
        self.total_bytes.fetch_sub(bytes, Ordering::Relaxed);
        taken
    }

    /// Frees the memory of an earlier burst.
    pub(super) fn shrink(&self) {
        self.queue.lock().datagrams.shrink_to_fit();
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.total_bytes.fetch_sub(self.queue.get_mut().bytes, Ordering::Relaxed);
    }
}

fn cost(bytes: &[u8]) -> usize {
    size_of::<Datagram>() + bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn floods_take_bounded_memory_and_leave_room_for_other_phones() {
        let route = Route { remote: ([127, 0, 0, 1], 1).into(), local: None };
        let total = Arc::new(AtomicUsize::new(0));
        let flooded: Vec<_> = (0..64).map(|_| Inbox::new(total.clone())).collect();
        for inbox in &flooded {
            while inbox.push(route, &[0; 8_000]) {}
        }
        assert!(total.load(Ordering::Relaxed) < TOTAL_BYTES_MAX + flooded.len() * BYTES_GUARANTEED);
        let quiet = Inbox::new(total.clone());
        assert!(quiet.push(route, &[0; 1_312]));
        assert_eq!(quiet.take(8).await.len(), 1);
        drop(flooded);
        assert_eq!(total.load(Ordering::Relaxed), 0);
    }
}
