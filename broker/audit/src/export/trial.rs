//! Sends one record of each kind to a receiver, so that its operators can see what arrives.

use std::time::Duration;

use selvedge_domain::rows::Receiver;
use tokio::time::{sleep, timeout};

use super::{Error, Exporter, Transport as _};
use crate::encode::{Entry, Message};
use crate::journal::samples;

/// How long the receiver may take to acknowledge.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(20);
const ASK_INTERVAL: Duration = Duration::from_millis(500);

impl Exporter {
    /// Sends a sample of each kind that the receiver gets, over a connection of their own. Returns their kinds once they
    /// are acknowledged, or the reason why they are not.
    pub async fn test(&self, receiver: &Receiver) -> Result<Vec<String>, String> {
        let messages = self.samples(receiver).map_err(|error| error.text())?;
        let kinds = messages.iter().map(|message| message.kind.clone()).collect();
        let work = async {
            let mut connected = self.connect(receiver).await?;
            connected.send(&messages).await?;
            while connected.acknowledged().await? == 0 {
                tokio::select! {
                    () = sleep(ASK_INTERVAL) => {}
                    error = connected.closed() => return Err(error),
                }
            }
            Ok(())
        };
        match timeout(TRIAL_TIMEOUT, work).await {
            Ok(Ok(())) => Ok(kinds),
            Ok(Err(error)) => Err(error.text()),
            Err(_) => Err(format!("no acknowledgement within {} s", TRIAL_TIMEOUT.as_secs())),
        }
    }

    fn samples(&self, receiver: &Receiver) -> Result<Vec<Message>, Error> {
        let mut spec = receiver.spec();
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
