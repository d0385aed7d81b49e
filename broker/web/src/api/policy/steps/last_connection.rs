//! The latest connection to an endpoint: the only evidence about a server without health checks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use selvedge_api::audit::{AuditLine, FoundList};
use selvedge_api::explain::{AccessStep, StepKind};
use selvedge_api::record::{About, Record};
use selvedge_broker_audit::Query;
use selvedge_broker_context::auth::Caller;
use selvedge_broker_core::background;
use selvedge_broker_core::overload::Work;
use selvedge_domain::rows::{Broker, BrokerRole, Transport};
use selvedge_domain::segment::{Endpoint, transport_name};
use selvedge_domain::words::span;
use selvedge_proto::frame::SessionCode;
use tokio::time::timeout;

use super::path::{CHECK_SERVER, WIDEN_ALLOW};
use crate::Context;
use crate::ask::Ask;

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

    /// Completes the step of a server without health checks from the last hour's records, and says which were not searched.
    pub(crate) async fn check(
        context: &Arc<Context>,
        caller: &Caller,
        endpoint: &Endpoint,
        server: AccessStep,
    ) -> AccessStep {
        let (last, unsearched) =
            match selvedge_broker_context::limit::admit(context, Work::Scan, caller.source.ip().to_canonical()) {
                Ok(()) => Self::find(context, caller, endpoint).await,
                Err(problem) => (None, vec![problem.detail]),
            };
        Self::conclude(last, &unsearched, server, context.cluster.now_ms())
    }

    fn conclude(last: Option<Self>, unsearched: &[String], server: AccessStep, now_ms: u64) -> AccessStep {
        let step = last.map_or(server, |last| last.step(now_ms));
        if unsearched.is_empty() {
            return step;
        }
        let text = format!("{}; not all connections were searched ({})", step.text, unsearched.join(", "));
        // A later failure may be among them.
        if step.has_passed() { AccessStep::unknown(StepKind::Server, text) } else { AccessStep { text, ..step } }
    }

    /// Also returns each broker that could not be searched, with the reason.
    async fn find(context: &Arc<Context>, caller: &Caller, endpoint: &Endpoint) -> (Option<Self>, Vec<String>) {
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
        let _cancel = query.cancel.clone().drop_guard();
        let credential = caller.credential.reveal().to_owned();
        // Only other brokers are asked, which needs no router.
        let ask = Ask { context: context.clone(), api: axum::Router::new(), credential, source: caller.source };
        let path = Self::search_path(endpoint, since_ms);
        let (ask, path, query) = (&ask, &path, &query);
        let brokers: Vec<Broker> =
            context.cluster.state().rows::<Broker>().filter(|row| !row.removed && row.has(BrokerRole::Web)).collect();
        let searches = brokers.into_iter().map(|broker| async move {
            let found = if broker.node == context.cluster.node() {
                search_own(context, query.clone()).await
            } else if caller.is_root() {
                Err("not asked in a stale read".to_owned())
            } else {
                let found = ask.broker::<FoundList>(&broker, path, SEARCH_TIMEOUT).await;
                found.map(|list| list.records).map_err(|refused| refused.why)
            };
            found.map_err(|why| format!("broker `{}`: {why}", broker.name))
        });
        let found = join_all(searches).await;
        let last = Self::among(found.iter().flatten().flatten(), endpoint, now_ms);
        (last, found.into_iter().filter_map(Result::err).collect())
    }

    fn step(&self, now_ms: u64) -> AccessStep {
        let age_ms = now_ms.saturating_sub(self.at_ms);
        let Some(why) = &self.failure else {
            return AccessStep::ok(StepKind::Server, format!("the last connection succeeded {} ago", span(age_ms)));
        };
        let text = format!("the last connection failed {} ago: {}", span(age_ms), why.replace('_', " "));
        if age_ms > FAILURE_COUNTS_MS {
            return AccessStep::unknown(StepKind::Server, text);
        }
        let widen = format!("{WIDEN_ALLOW}, and to the `networks` of its delegation if it has one");
        let next = if why == SessionCode::NotAllowed.as_str() { widen.as_str() } else { CHECK_SERVER };
        AccessStep::failed(StepKind::Server, text).with_next(next)
    }
}

async fn search_own(context: &Context, query: Query) -> Result<Vec<AuditLine>, String> {
    let journal = context.audit.journal().clone();
    match timeout(SEARCH_TIMEOUT, background::scan(move || query.run(&journal))).await {
        Ok(Ok(Ok(found))) => Ok(found.records.iter().map(|record| crate::api::audit::line(record, false)).collect()),
        Ok(Ok(Err(error))) => Err(error.to_string()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("timed out".to_owned()),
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

    #[test]
    fn an_incomplete_search_is_reported_and_does_not_pass_the_server() {
        for last in [None, Some(LastConnection { at_ms: 0, failure: None })] {
            let server = AccessStep::unknown(StepKind::Server, "no health checks");
            let step = LastConnection::conclude(last, &["timed out".to_owned()], server, 1_000);
            assert!(!step.has_passed() && step.text.ends_with("searched (timed out)"), "{}", step.text);
        }
    }
}
