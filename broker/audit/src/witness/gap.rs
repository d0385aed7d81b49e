//! Decides when to stop waiting for events that this broker has missed by installing a snapshot.

use std::time::Duration;

use selvedge_cluster::Error;
use tokio::time::Instant;

/// Long enough for a broker that has the events to restart. Later changes are not followed meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Gap {
    unavailable_since: Option<Instant>,
}

impl Gap {
    /// Takes the outcome of each read. Returns the last missing event once no broker has offered the events for too long.
    pub(super) fn lost_upto(&mut self, error: Option<&Error>) -> Option<u64> {
        match error {
            Some(Error::Elsewhere { upto, brokers }) if brokers.is_empty() => {
                (self.unavailable_since.get_or_insert_with(Instant::now).elapsed() >= WAIT_MAX).then_some(*upto)
            }
            _ => {
                self.unavailable_since = None;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn events_are_lost_only_after_no_broker_has_had_them_for_a_while() {
        let mut gap = Gap::default();
        for (brokers, lost) in [(vec![], None), (vec![2], None), (vec![], None), (vec![], Some(7))] {
            assert_eq!(gap.lost_upto(Some(&Error::Elsewhere { upto: 7, brokers })), lost);
            tokio::time::advance(WAIT_MAX).await;
        }
    }
}
