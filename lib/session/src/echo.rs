//! Asks a connector to ping a host. Only the host's name travels, never a program's payload.

use std::sync::Arc;

use selvedge_link::stream::Answer;
use selvedge_proto::control::{Echo, Query, QueryOutcome, from_end};
use serde::{Deserialize, Serialize};

use crate::origin::Origin;
use crate::source::Own;
use crate::{Client, Error};

/// The result of one ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EchoOutcome {
    /// The host replied to the connector.
    Replied,
    /// The host is down, unknown or denied, or the caller is rate limited.
    Silent,
    /// The connector may not ping the host, or cannot.
    NotSent,
}

impl Client {
    /// Pings a host once, from a connector.
    pub async fn echo(&self, host: &str) -> Result<EchoOutcome, Error> {
        let by_own = |own: Arc<Own>| async move { own.echo(host, self.origin(), self.3.clone()).await };
        self.ask(by_own, |guest| guest.echo(host, self.3.clone())).await
    }
}

impl Own {
    pub(crate) async fn echo(
        &self,
        host: &str,
        origin: Origin,
        forwarded: Option<String>,
    ) -> Result<EchoOutcome, Error> {
        let echo = Some(Echo { forwarded: forwarded.unwrap_or_default() });
        let query =
            Query { name: host.to_owned(), source: origin.source, grant: origin.grant, echo, ..Query::default() };
        let question = |request| from_end::Message::Query(Query { request, ..query.clone() });
        Ok(match self.ask_any(host, 0, question).await? {
            Answer::Records(answer) if answer.outcome() == QueryOutcome::Found => EchoOutcome::Replied,
            Answer::Records(answer) if answer.outcome() == QueryOutcome::Failed => EchoOutcome::NotSent,
            _ => EchoOutcome::Silent,
        })
    }
}
