//! Retries after an HTTP error, and tells an outage from a record that always fails, as one that a firewall blocks does.

use std::time::Duration;

use reqwest::StatusCode;
use selvedge_types::Backoff;

use super::{Delivery, Job};
use crate::Exporter;
use crate::encode::Message;
use crate::export::{Error, RETRY_MAX, RETRY_MIN, Transport as _};
use crate::metrics;

/// Most errors pass by themselves, so a batch is retried this often before any test record is sent.
const PLAIN_RETRIES: u32 = 2;
/// A record counts as rejected after this many failures in a row, each followed by accepted test records.
const PROOFS: u32 = 3;

impl Delivery<'_> {
    /// Repeats a batch for as long as the receiver answers that it cannot take it now. A new connection would also repeat
    /// those that it has taken. `is_suspect` is true for a part of a rejected batch.
    pub(super) async fn send_patiently(&mut self, batch: &[Message], is_suspect: bool) -> Result<(), Error> {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let is_journal = matches!(self.job, Job::Journal);
        let mut plain_retries = if is_journal && !is_suspect { PLAIN_RETRIES } else { 0 };
        let mut proofs = 0;
        loop {
            let (status, error) = match self.transport.send(batch).await {
                Err(error @ Error::Status(status, _)) => (status, error),
                result => return result,
            };
            let may_be_content = plain_retries == 0
                && (status == StatusCode::FORBIDDEN || status.is_server_error())
                && !self.encoder.is_for_people();
            plain_retries = plain_retries.saturating_sub(1);
            // Halving a batch sets nothing aside, so it needs less proof.
            if may_be_content && batch.len() > 1 && is_suspect {
                return Err(Error::Rejected(error.text()));
            }
            // The count varies so that a load balancer's rotation cannot send only the record to a broken server.
            proofs = if may_be_content && self.accepts_samples(proofs + 1).await? { proofs + 1 } else { 0 };
            if proofs == PROOFS || (proofs > 0 && batch.len() > 1) {
                return Err(Error::Rejected(error.text()));
            }
            let delay = backoff.fail_with_jitter(rand::random());
            if proofs > 0 && !is_journal {
                tokio::time::sleep(delay).await;
                self.check_current()?;
            } else if matches!(self.job, Job::Resend(_)) && status != StatusCode::TOO_MANY_REQUESTS {
                // A resend waits only for rate limits: its caller needs to know about other errors.
                return Err(error);
            } else {
                self.pause(error, delay).await?;
            }
        }
    }

    /// Reports an error, and waits before the next attempt on this connection.
    pub(super) async fn pause(&mut self, error: Error, time: Duration) -> Result<(), Error> {
        self.commit().await;
        if matches!(self.job, Job::Copies) {
            // Nothing else would end this delivery when the receiver's settings change.
            return Err(error);
        }
        let (Exporter { cluster, deliveries, .. }, error) = (self.exporter, error.text());
        ::metrics::counter!(metrics::CONNECTION_FAILURES).increment(1);
        tracing::info!(receiver = self.receiver.name, error, "cannot deliver to the log receiver; retrying");
        deliveries.update(self.receiver.id(), |delivered| delivered.error = Some((error, cluster.now_ms())));
        tokio::time::sleep(time).await;
        self.check_current()
    }

    /// Returns true if the receiver accepts `count` test records. They use this connection, because another might reach a
    /// healthier server.
    async fn accepts_samples(&mut self, count: u32) -> Result<bool, Error> {
        let Some(sample) = self.exporter.probes(self.receiver)?.into_iter().next() else { return Ok(false) };
        for _ in 0..count {
            match self.transport.send(std::slice::from_ref(&sample)).await {
                Ok(()) => self.sample_batches += 1,
                Err(Error::Status(..) | Error::Rejected(_) | Error::RejectedAfter(..)) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}
