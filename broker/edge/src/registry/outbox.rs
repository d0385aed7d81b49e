//! The queue of messages for one control stream.

use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use selvedge_proto::control::from_broker::Message;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;

/// The sending side.
#[derive(Clone)]
pub(crate) struct Outbox {
    /// Boxed, because even an empty queue keeps room for up to 64 messages.
    queue: mpsc::Sender<Box<Message>>,
    taken: Arc<Notify>,
}

impl Outbox {
    pub(crate) fn new(queue: mpsc::Sender<Box<Message>>) -> Self {
        Self { queue, taken: Arc::default() }
    }

    /// Creates a queue, and the stream that empties it and wakes [`Self::wait_for_room`].
    pub(crate) fn channel(capacity: usize) -> (Self, impl Stream<Item = Box<Message>>) {
        let (queue, sent) = mpsc::channel(capacity);
        let outbox = Self::new(queue);
        let taken = outbox.taken.clone();
        (outbox, ReceiverStream::new(sent).inspect(move |_| taken.notify_one()))
    }

    pub(crate) fn try_send(&self, message: Box<Message>) -> Result<(), mpsc::error::TrySendError<Box<Message>>> {
        self.queue.try_send(message)
    }

    pub(crate) fn has_room(&self) -> bool {
        self.queue.capacity() > self.queue.max_capacity() / 2
    }

    pub(crate) fn has_queued(&self) -> bool {
        self.queue.capacity() < self.queue.max_capacity()
    }

    /// Reserves nothing: that would make the queue look full to other senders, who would close the stream.
    pub(crate) async fn wait_for_room(&self) {
        while !self.has_room() {
            tokio::select! {
                () = self.taken.notified() => {}
                () = self.queue.closed() => return,
            }
        }
        // This caller may send nothing, so it wakes the next one itself.
        self.taken.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use selvedge_proto::control::Ping;

    use super::*;

    #[test]
    fn taking_one_message_wakes_every_waiter_while_there_is_room() {
        let (outbox, sent) = Outbox::channel(4);
        let mut sent = sent.boxed();
        while outbox.has_room() {
            assert!(outbox.try_send(Box::new(Message::Ping(Ping::default()))).is_ok());
        }
        let mut waiters = [(); 3].map(|()| outbox.wait_for_room().boxed());
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
        assert!(sent.next().now_or_never().is_some());
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_some()));
    }
}
