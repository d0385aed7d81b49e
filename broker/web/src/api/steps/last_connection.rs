//! The latest connection to an endpoint: the only evidence about a server without health checks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_api::explain::{AccessStep, StepKind};
use selvedge_api::record::{About, Record};
use selvedge_broker_audit::Query;
use selvedge_broker_core::background;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::{Endpoint, transport_name};
use selvedge_domain::words::duration;
use selvedge_proto::frame::SessionCode;
use tokio::time::timeout;

use super::path::{CHECK_SERVER, WIDEN_ALLOW};
use crate::ask::Ask;
use crate::auth::Caller;
use crate::{Context, Problem};

/// How long a failed connection counts as a current problem, unless a later one succeeds.
pub const FAILURE_COUNTS_MS: u64 = 5 * 60_000;
const SEARCHED_MS: u64 = 3_600_000;
/// A session that is still open after this long has reached its server: two dials time out sooner.
const CONNECTED_AFTER_MS: u64 = 5_000;
/// Records read from each broker.
const RECORDS_MAX: usize = 200;
/// Shorter than a console waits for another broker's explanation: the verdict must not depend on this search.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
const KINDS: &str = "session.*";

/// Returns true if a session that closed for this reason failed between the connector and the server.
pub fn is_server_failure(why: &str) -> bool {
    use SessionCode::{AppRefused, AppTimeout, AppUnreachable, NotAllowed};
    [AppRefused, AppTimeout, AppUnreachable, NotAllowed].iter().any(|code| code.as_str() == why)
}

/// A session that shows whether a server responds.
pub struct LastConnection {
    /// When it was requested, in cluster time.
    pub at_ms: u64,
    /// Why it failed, if it did.
    pub failure: Option<String>,
}

impl LastConnection {
    /// The API request for the records that [`Self::among`] needs.
    pub fn search_path(endpoint: &Endpoint, since_ms: u64) -> String {
        let host: String = form_urlencoded::byte_serialize(endpoint.host.to_string().as_bytes()).collect();
        format!("/api/v1/audit/search?application={host}&kind={KINDS}&since_ms={since_ms}&limit={RECORDS_MAX}")
    }

    /// Finds the latest one in audit records, which may be in any order.
    pub fn among<'a>(lines: impl Iterator<Item = &'a AuditLine>, endpoint: &Endpoint, now_ms: u64) -> Option<Self> {
        let (host, transport) = (endpoint.host.to_string(), transport_name(endpoint.transport));
        let is_there =
            |about: &About| about.host == host && about.port == endpoint.port && about.transport == transport;
        // A UDP session opens whether or not anything listens.
        let is_tcp = endpoint.transport == Transport::Tcp;
        let mut opened = Vec::new();
        let mut closed = BTreeSet::new();
        let mut found = Vec::new();
        for record in lines.filter_map(AuditLine::typed) {
            match record {
                Record::SessionOpen(open) if is_tcp && is_there(&open.about) => {
                    opened.push((open.session.clone(), open.about.started_ms));
                }
                Record::SessionClose(close) => {
                    closed.insert(close.session.clone());
                    let Some(about) = close.about.as_ref().filter(|about| is_there(about)) else { continue };
                    let failure = is_server_failure(&close.why).then(|| close.why.clone());
                    if failure.is_some() || close.down_bytes > 0 || (is_tcp && close.setup.answer_us.is_some()) {
                        found.push(Self { at_ms: about.started_ms, failure });
                    }
                }
                _ => {}
            }
        }
        opened.retain(|(session, at_ms)| !closed.contains(session) && at_ms + CONNECTED_AFTER_MS <= now_ms);
        found.extend(opened.into_iter().map(|(_, at_ms)| Self { at_ms, failure: None }));
        found.into_iter().max_by_key(|connection| connection.at_ms)
    }

    /// Searches the last hour on every `web` broker that responds.
    pub(crate) async fn find(
        context: &Arc<Context>,
        caller: &Caller,
        endpoint: &Endpoint,
    ) -> Result<Option<Self>, Problem> {
        let now_ms = context.cluster.now_ms();
        let since_ms = now_ms.saturating_sub(SEARCHED_MS);
        let query = Query {
            application: Some(endpoint.host.to_string()),
            kind: Some(KINDS.to_owned()),
            since_ms,
            until_ms: u64::MAX,
            limit: RECORDS_MAX,
            ..Query::default()
        };
        let journal = context.audit.journal().clone();
        let credential = caller.credential.reveal().to_owned();
        // Only other brokers are asked, which needs no router.
        let ask = Ask { context: context.clone(), api: axum::Router::new(), credential, source: caller.source };
        let path = Self::search_path(endpoint, since_ms);
        let (own, others) = tokio::join!(
            timeout(SEARCH_TIMEOUT, background::scan(move || query.run(&journal))),
            timeout(SEARCH_TIMEOUT, ask.others::<FoundList>(&path))
        );
        let own = match own.ok().transpose().map_err(|error| Problem::internal(&error))? {
            Some(Ok(found)) => found.records,
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot search the audit log for an application's last connection");
                Vec::new()
            }
            None => Vec::new(),
        };
        let own = Vec::from_iter(own.iter().map(|record| crate::api::audit::line(record, false)));
        let others = others.unwrap_or_default();
        Ok(Self::among(own.iter().chain(others.iter().flat_map(|list| &list.records)), endpoint, now_ms))
    }

    pub(crate) fn step(&self, now_ms: u64) -> AccessStep {
        let age_ms = now_ms.saturating_sub(self.at_ms);
        let Some(why) = &self.failure else {
            return AccessStep::ok(StepKind::Server, format!("the last connection succeeded {} ago", duration(age_ms)));
        };
        let text = format!("the last connection failed {} ago: {}", duration(age_ms), why.replace('_', " "));
        if age_ms > FAILURE_COUNTS_MS {
            return AccessStep::unknown(StepKind::Server, text);
        }
        let next = if why == SessionCode::NotAllowed.as_str() { WIDEN_ALLOW } else { CHECK_SERVER };
        AccessStep::failed(StepKind::Server, text).with_next(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_failure_neither_fails_nor_passes_the_server() {
        let refused = LastConnection { at_ms: 0, failure: Some("app_refused".to_owned()) };
        let statuses = [1_000, FAILURE_COUNTS_MS + 1].map(|now_ms| refused.step(now_ms).status.to_string());
        assert_eq!(statuses, ["failed", "unknown"]);
    }
}
