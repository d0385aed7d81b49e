//! Saves polls and wake-ups. A session waits for a dozen timers and signals, and `select!` would look at each of them for
//! every packet. And when one part of a task wakes another, Tokio queues the task again and wakes a second thread.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Consecutive polls before other tasks get their turn.
const POLLS_MAX: usize = 3;

const WOKEN: u8 = 1;
const POLLING: u8 = 2;

/// Polls a future only when something has woken that future, not whenever its task runs. If that happens during a poll, polls
/// it again without waking the task.
pub fn seldom<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = Box::pin(future);
    let signal = Arc::new(Signal { state: AtomicU8::new(WOKEN), task: AtomicWaker::new() });
    let waker = Waker::from(signal.clone());
    poll_fn(move |cx| {
        signal.task.register(cx.waker());
        let mut polls = 0;
        while signal.state.load(Ordering::Acquire) == WOKEN {
            if polls == POLLS_MAX {
                cx.waker().wake_by_ref();
                break;
            }
            polls += 1;
            // A swap, to see what every waker so far has written.
            signal.state.swap(POLLING, Ordering::AcqRel);
            if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(output);
            }
            signal.state.fetch_and(!POLLING, Ordering::AcqRel);
        }
        Poll::Pending
    })
}

struct Signal {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) == 0 {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use super::*;

    #[test]
    fn a_future_is_polled_only_when_woken_and_cannot_hold_its_thread() {
        let polls = Cell::new(0);
        let self_wakes = Cell::new(1);
        let inner = AtomicWaker::new();
        let mut future = pin!(seldom(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            inner.register(cx.waker());
            if polls.get() <= self_wakes.get() {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        })));
        let task = Arc::new(Signal { state: AtomicU8::new(0), task: AtomicWaker::new() });
        let waker = Waker::from(task.clone());
        let was_task_woken = || task.state.swap(0, Ordering::Relaxed) == WOKEN;
        let mut run_task = || {
            assert!(future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            (polls.take(), was_task_woken())
        };
        assert_eq!(run_task(), (2, false));
        assert_eq!(run_task(), (0, false));
        inner.wake();
        assert!(was_task_woken());
        self_wakes.set(usize::MAX);
        assert_eq!(run_task(), (POLLS_MAX, true));
        self_wakes.set(0);
        assert_eq!(run_task(), (1, false));
    }
}
