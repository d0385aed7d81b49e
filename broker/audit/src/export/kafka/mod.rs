//! Kafka: one topic, with all records of a stream in one partition, in order.

mod connection;
pub mod producer;
mod scram;

use std::io;

use selvedge_domain::spec::{Protocol, Receiver, Sasl};
use zeroize::Zeroizing;

use super::dial::{Dialer, Stream};
use super::{Error, Transport};
use crate::encode::Message;
pub(super) use producer::Error as KafkaError;
use producer::{Dial, Login, Mechanism, Options, Producer};

/// A connection to a Kafka cluster.
pub(super) struct Kafka {
    producer: Producer<Dialer>,
    acknowledged: usize,
}

impl Kafka {
    pub(super) async fn connect(
        receiver: &Receiver,
        dialer: &Dialer,
        password: Option<Zeroizing<String>>,
    ) -> Result<Self, Error> {
        let mechanism = match receiver.sasl() {
            Sasl::Plain => Mechanism::Plain,
            Sasl::ScramSha256 => Mechanism::ScramSha256,
            Sasl::ScramSha512 => Mechanism::ScramSha512,
        };
        let login = password.map(|password| Login { mechanism, user: receiver.user.clone(), password });
        let options = Options { topic: receiver.topic.clone(), login };
        let producer = Producer::connect(&receiver.address, dialer.clone(), options).await?;
        Ok(Self { producer, acknowledged: 0 })
    }
}

impl Transport for Kafka {
    async fn send(&mut self, batch: &[Message]) -> Result<(), Error> {
        let Some(first) = batch.first() else { return Ok(()) };
        let stream = first.id.split('/').next().unwrap_or_default().to_owned();
        let message = |message: &Message| producer::Message {
            time_ms: i64::try_from(message.time_ms).unwrap_or_default(),
            value: message.text.clone().into(),
        };
        let messages: Vec<_> = batch.iter().map(message).collect();
        match self.producer.send(stream.as_bytes(), &messages).await {
            Ok(()) => {
                self.acknowledged += 1;
                Ok(())
            }
            Err(KafkaError::Rejected { reason }) => Err(Error::Rejected(reason)),
            Err(error) => Err(error.into()),
        }
    }

    async fn acknowledged(&mut self) -> Result<usize, Error> {
        Ok(std::mem::take(&mut self.acknowledged))
    }
}

impl Dial for Dialer {
    type Stream = Stream;

    async fn dial(&self, address: &str) -> io::Result<Stream> {
        Self::dial(self, address).await.map_err(|error| io::Error::other(error.text()))
    }
}

/// Checks settings that only this protocol has.
pub(super) fn check(receiver: &Receiver) -> Result<(), String> {
    let has_user = !receiver.user.is_empty();
    match (receiver.protocol(), receiver.topic.is_empty()) {
        (Protocol::Kafka, true) => Err("`topic` is required for `protocol: kafka`".to_owned()),
        (Protocol::Syslog | Protocol::Hec | Protocol::Https, false) => {
            Err("`topic` is only for `protocol: kafka`".to_owned())
        }
        (Protocol::Syslog | Protocol::Hec, _) if has_user => {
            Err("`user` is only for `protocol: kafka` and `https`".to_owned())
        }
        _ => Ok(()),
    }
}
