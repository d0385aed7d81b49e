//! Collects the health findings of the whole cluster, and notes which ones another failure hides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_core::background;
use selvedge_domain::rows::{Broker, OpenAlert};
use selvedge_proto::relay::FindingsRequest;
use selvedge_proto::relay::admin_client::AdminClient;
use tokio::task::JoinError;

use super::tracker::{Alert, Observation};
use crate::JobsContext;
use crate::health::{self, Outages};

/// Checks every broker; the others have `timeout` to answer.
pub(super) async fn cluster(context: &Arc<JobsContext>, timeout: Duration) -> Result<Observation, JoinError> {
    let mut asked = Vec::new();
    for node in other_nodes(context) {
        asked.push(async move { (node, ask(context, node, timeout).await) });
    }
    let (own, mut answers, ()) = tokio::join!(
        health::of_this_broker(context.clone()),
        join_all(asked),
        selvedge_broker_scim::sync::gather(&context.scim)
    );
    answers.push((context.cluster.node(), Some(own?)));
    let context = context.clone();
    background::scan(move || combine(&context, answers)).await
}

/// A lost quorum. Of the brokers that still hear each other, the one with the lowest node ID reports it.
pub(super) fn lost_quorum(context: &JobsContext) -> Observation {
    let own = context.cluster.node();
    let name = context.cluster.state().broker(own).map_or_else(|| own.to_string(), |row| row.name);
    let message = format!("broker `{name}` has no quorum, so it cannot accept changes or keep serving sessions");
    let next = "make sure that a majority of the voting brokers are running and can reach each other (SE0414)";
    let alert = Alert::new(Finding::new(FindingKind::QuorumLost, Subject::Broker(&name), message, next), Some(own));
    let precedes = |node: u64| node < own && context.routing.as_ref().is_some_and(|routing| routing.alive(node));
    match other_nodes(context).into_iter().any(precedes) {
        true => Observation { masked: [alert.key()].into(), ..Observation::default() },
        false => Observation { found: vec![alert], ..Observation::default() },
    }
}

fn other_nodes(context: &JobsContext) -> Vec<u64> {
    let state = context.cluster.state();
    let others = state.rows::<Broker>().filter(|row| !row.removed && row.node != context.cluster.node());
    others.map(|row| row.node).collect()
}

/// None if the broker does not answer, which `broker_silent` reports.
async fn ask(context: &JobsContext, node: u64, timeout: Duration) -> Option<Vec<Finding>> {
    let mut client = AdminClient::new(context.cluster.channel(node));
    let reply = tokio::time::timeout(timeout, client.findings(FindingsRequest {})).await.ok()?.ok()?;
    serde_json::from_slice(&reply.into_inner().body).ok()
}

fn combine(context: &JobsContext, answers: Vec<(u64, Option<Vec<Finding>>)>) -> Observation {
    let state = context.cluster.state();
    let reported = state.rows::<OpenAlert>().filter(|row| row.channel.is_some());
    let key = |row: OpenAlert| (row.kind, row.subject);
    if let Some(finding) = health::rolled_back(&state) {
        return Observation {
            found: vec![Alert::new(finding, None)],
            masked: reported.map(key).collect(),
            is_confirmed: false,
        };
    }
    let (findings, _notes) = health::of_cluster(context, &state, &context.cluster.status());
    let mut found = Vec::from_iter(findings.into_iter().map(|finding| Alert::new(finding, None)));
    let mut silent = BTreeSet::new();
    for (node, answer) in answers {
        match answer {
            Some(findings) => found.extend(findings.into_iter().map(|finding| Alert::new(finding, Some(node)))),
            None => _ = silent.insert(Some(node)),
        }
    }
    let mut masked = Outages::find(context, &state).masked_findings();
    masked.extend(reported.filter(|row| silent.contains(&row.observer)).map(key));
    Observation { found, masked, is_confirmed: false }
}
