//! Mail that waits for the mail server. Pure: time is an argument.

use std::collections::BTreeMap;
use std::time::Duration;

use selvedge_types::Backoff;
use tokio::time::Instant;

use super::{Address, Message, QueueError};

/// Mails that can wait; further ones are refused.
pub(super) const MAILS_MAX: usize = 20_000;
/// How long a mail is retried.
pub(super) const LIFE: Duration = Duration::from_secs(24 * 3_600);
/// Larger batches are bulk mail, which all other mail overtakes.
const URGENT_BATCH_MAX: usize = 100;
/// Pauses after the server has deferred a mail.
const DEFERRAL: Backoff = Backoff::new(Duration::from_secs(30), Duration::from_secs(30 * 60));

#[derive(Default)]
pub(super) struct Queue {
    /// Urgent mail, then bulk mail; each by the time that it is due, then by arrival.
    lanes: [BTreeMap<(Instant, u64), Mail>; 2],
    arrivals: u64,
}

pub(super) struct Mail {
    pub to: Address,
    pub message: Message,
    is_bulk: bool,
    expires: Instant,
    backoff: Backoff,
}

impl Queue {
    /// Adds all of a batch, or none.
    pub fn push(&mut self, batch: Vec<(Address, Message)>, now: Instant) -> Result<(), QueueError> {
        if self.waiting() + batch.len() > MAILS_MAX {
            return Err(QueueError::Full);
        }
        let is_bulk = batch.len() > URGENT_BATCH_MAX;
        for (to, message) in batch {
            self.insert(Mail { to, message, is_bulk, expires: now + LIFE, backoff: DEFERRAL }, now);
        }
        Ok(())
    }

    /// Takes the next mail that is due.
    pub fn pop(&mut self, now: Instant) -> Option<Mail> {
        self.lanes.iter_mut().find_map(|lane| Some(lane.first_entry().filter(|first| first.key().0 <= now)?.remove()))
    }

    /// Puts back a mail that was not accepted. It pauses, so that it cannot hold up the others.
    pub fn defer(&mut self, mut mail: Mail, now: Instant) {
        let due = now + mail.backoff.fail();
        self.insert(mail, due);
    }

    /// Drops mail that has waited too long, and returns how much.
    pub fn expire(&mut self, now: Instant) -> usize {
        let before = self.waiting();
        self.lanes.iter_mut().for_each(|lane| lane.retain(|_, mail| mail.expires > now));
        before - self.waiting()
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.lanes.iter().filter_map(|lane| Some(lane.keys().next()?.0)).min()
    }

    pub fn waiting(&self) -> usize {
        self.lanes.iter().map(BTreeMap::len).sum()
    }

    fn insert(&mut self, mail: Mail, due: Instant) {
        self.arrivals += 1;
        self.lanes[usize::from(mail.is_bulk)].insert((due, self.arrivals), mail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(user: &str, count: usize) -> Vec<(Address, Message)> {
        vec![(Address::new(user, "a.test").unwrap(), Message::default()); count]
    }

    #[test]
    fn a_single_mail_overtakes_an_import_and_holds_up_nothing_while_it_is_deferred() {
        let mut queue = Queue::default();
        let now = Instant::now();
        queue.push(batch("bulk", 10_000), now).unwrap();
        queue.push(batch("ann", 1), now).unwrap();
        let first = queue.pop(now).unwrap();
        assert_eq!(first.to.user(), "ann");
        queue.defer(first, now);
        assert_eq!(std::iter::from_fn(|| queue.pop(now)).count(), 10_000);
        let due = queue.next_due().unwrap();
        assert_eq!(queue.pop(due).unwrap().to.user(), "ann");
    }

    #[test]
    fn a_batch_that_does_not_fit_is_refused_whole_and_old_mail_expires() {
        let mut queue = Queue::default();
        let now = Instant::now();
        queue.push(batch("old", MAILS_MAX - 1), now).unwrap();
        assert_eq!(queue.push(batch("new", 2), now), Err(QueueError::Full));
        queue.push(batch("new", 1), now + LIFE / 2).unwrap();
        assert_eq!((queue.expire(now + LIFE), queue.waiting()), (MAILS_MAX - 1, 1));
    }
}
