//! Sends one record of each kind to a receiver, so that its operators can see what arrives.

use std::time::Duration;

use selvedge_domain::rows::Receiver;
use tokio::time::{Instant, sleep, timeout};

use super::{Error, Exporter, Transport as _};
use crate::encode::{Entry, Message};
use crate::journal::samples;

/// How long the receiver may take to acknowledge.
pub(super) const TRIAL_TIMEOUT: Duration = Duration::from_secs(20);
const ASK_INTERVAL: Duration = Duration::from_millis(500);

impl Exporter {
    /// Sends a sample of each kind that the receiver gets, over a connection of their own. Returns their kinds once they
    /// are acknowledged; an error if they are not, or if real records still fail.
    pub async fn test(&self, receiver: &Receiver) -> Result<Vec<String>, String> {
        let messages = self.samples(receiver).map_err(|error| error.text())?;
        let kinds = messages.iter().map(|message| message.kind.clone()).collect();
        let deadline = Instant::now() + TRIAL_TIMEOUT;
        match timeout(TRIAL_TIMEOUT, self.send_apart(receiver, &messages)).await {
            Ok(Ok(())) => self.check_delivery(receiver, deadline).await.map(|()| kinds),
            Ok(Err(error)) => Err(error.text()),
            Err(_) => Err(format!("no acknowledgement within {} s", TRIAL_TIMEOUT.as_secs())),
        }
    }

    /// Sends messages over a connection of their own, and waits until they are acknowledged.
    pub(super) async fn send_apart(&self, receiver: &Receiver, messages: &[Message]) -> Result<(), Error> {
        let mut connected = self.connect(receiver).await?;
        connected.send(messages).await?;
        while connected.acknowledged().await? == 0 {
            tokio::select! {
                () = sleep(ASK_INTERVAL) => {}
                error = connected.closed() => return Err(error),
            }
        }
        Ok(())
    }

    /// Sends current samples singly, of one kind or of all, and returns the kind of the first that the receiver accepts.
    pub(super) async fn probe(&self, receiver: &Receiver, kind: Option<&str>) -> Result<Option<String>, Error> {
        let mut samples = self.probes(receiver)?;
        samples.retain(|sample| kind.is_none_or(|kind| sample.kind == kind));
        let mut connected = self.connect(receiver).await?;
        for sample in samples {
            match connected.send(std::slice::from_ref(&sample)).await {
                Ok(()) => return Ok(Some(sample.kind)),
                Err(Error::Rejected(_) | Error::RejectedAfter(..)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The samples, in the order in which to try them.
    pub(super) fn probes(&self, receiver: &Receiver) -> Result<Vec<Message>, Error> {
        let mut samples = self.samples(receiver)?;
        // This one cannot be mistaken for somebody's activity.
        samples.sort_by_key(|sample| sample.kind != "export.gap");
        Ok(samples)
    }

    /// If delivery was failing, waits for its next attempt: the cause may have been fixed just before the test.
    async fn check_delivery(&self, receiver: &Receiver, deadline: Instant) -> Result<(), String> {
        let failed = |error: String| Err(format!("the test records arrived, but real ones fail: {error}"));
        let accepted_ms = self.cluster.now_ms();
        while let Some((error, at_ms)) = self.delivered(receiver.id()).error
            && self.waiting(&self.cluster.state(), receiver.id()) > 0
            && Instant::now() < deadline
        {
            if at_ms > accepted_ms {
                return failed(error);
            }
            sleep(ASK_INTERVAL).await;
        }
        self.delivered(receiver.id()).rejecting.map_or(Ok(()), |(error, _)| failed(error))
    }

    fn samples(&self, receiver: &Receiver) -> Result<Vec<Message>, Error> {
        let mut spec = receiver.spec();
        spec.start.clear();
        // The samples are about an application that no filter names.
        spec.filter.iter_mut().for_each(|filter| filter.segments.clear());
        let (encoder, now_ms) = (self.encoder(&spec)?, self.cluster.now_ms());
        let broker = self.log.journal().stream().broker;
        let entry = |(seq, record): (u64, crate::Record)| {
            let body = String::from_utf8(record.to_json().ok()?).ok()?;
            encoder.encode(Entry {
                id: format!("test/{broker:016x}-{now_ms}-{seq}"),
                stream: "test".to_owned(),
                seq,
                time_ms: now_ms,
                prev: String::new(),
                hash: String::new(),
                body: body.into(),
            })
        };
        Ok((1..).zip(samples(now_ms)).filter_map(entry).collect())
    }
}
