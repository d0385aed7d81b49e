//! Cluster versions: which one each broker supports, and what else only the leader knows before it queues a command.
//!
//! Brokers of neighbouring releases form one cluster. A version adds commands, fields, tables or events, which the leader
//! refuses until the upgrade is finalised.
//!
//! **Invariant:** the version is raised only if every member has reported that it supports the new one.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Instant as _, RaftMetrics};
use selvedge_domain::command::{PutSettings, RaiseMinVersion, RemoveBroker, Revoke, Subject};
use selvedge_domain::decide::VERSION;
use selvedge_domain::rows::Broker;
use selvedge_domain::state::LoadError;
use selvedge_domain::{Body, Command, Rejected, RejectedCode, State};
use tokio::time::Instant;

use crate::core::Core;
use crate::error::Fatal;
use crate::raft::types::TypeConfig;

/// A member that has answered no heartbeat for this long is silent. With any preset, heartbeats are at least eight
/// times as frequent.
const SILENT_MS: u128 = 2_000;
/// How long a new leader waits for the others' first answers.
const ANSWERS_WAIT: Duration = Duration::from_secs(2);

/// A build, as reported by its broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Build {
    /// The newest cluster version that it supports.
    pub(crate) version: u32,
    /// Its name, for display.
    pub(crate) name: String,
}

impl Build {
    /// The build of this broker.
    pub(crate) fn own() -> Self {
        Self { version: VERSION, name: selvedge_types::version().to_owned() }
    }
}

/// This broker cannot judge a command because it no longer leads, so the command does not enter the log here; the next
/// leader is asked.
pub(crate) struct NoLongerLeader;

impl Core {
    /// The build that a member runs, if it reported recently.
    pub(crate) fn build_of(&self, node: u64) -> Option<Build> {
        if node == self.node {
            return Some(Build::own());
        }
        self.reported_by(node, |reported| reported.build.clone())
    }

    /// Returns why a command may not enter the log, as the leader sees it.
    pub(crate) async fn held_back(self: &Arc<Self>, command: &Command) -> Result<Option<Rejected>, NoLongerLeader> {
        Ok(match command.body {
            Body::RaiseMinVersion(RaiseMinVersion { version }) => {
                // An earlier attempt may have succeeded, which a new leader has yet to apply.
                match Box::pin(self.linearizable(ANSWERS_WAIT)).await {
                    Ok(state) if state.version() >= version => None,
                    Err(_) if !self.leads() => return Err(NoLongerLeader),
                    _ => self.not_known_to_all(version),
                }
            }
            Body::RemoveBroker(RemoveBroker { node })
            | Body::Revoke(Revoke { subject: Some(Subject::Broker(node)) }) => Box::pin(self.needed(node)).await?,
            Body::RecoverFromTheft(ref recovery) => match recovery.stolen[..] {
                [] => None,
                [node] => Box::pin(self.needed(node)).await?,
                _ => Some(Rejected::new(RejectedCode::Invalid, "brokers must be removed one at a time")),
            },
            Body::PutSettings(PutSettings { lease_ms, .. }) if lease_ms < self.lease_ms_min => {
                let message = format!(
                    "the lease must be at least {} ms: with this `preset`, a shorter one expires during elections",
                    self.lease_ms_min
                );
                Some(Rejected::new(RejectedCode::Invalid, message))
            }
            _ => None,
        })
    }

    /// Returns why a voter cannot be removed: those left could decide nothing, not even to take it back.
    async fn needed(&self, node: u64) -> Result<Option<Rejected>, NoLongerLeader> {
        let deadline = Instant::now() + ANSWERS_WAIT;
        loop {
            let Some(rejected) = self.needed_now(node) else { return Ok(None) };
            if Instant::now() >= deadline || self.pause(ANSWERS_WAIT / 20).await.is_err() {
                // A broker that no longer leads gets no answers.
                return if self.leads() { Ok(Some(rejected)) } else { Err(NoLongerLeader) };
            }
        }
    }

    /// Returns true if a member has answered this leader recently.
    pub(crate) fn answers(&self, metrics: &RaftMetrics<TypeConfig>, member: u64) -> bool {
        let at = metrics.heartbeat.as_ref().and_then(|nodes| nodes.get(&member).copied().flatten());
        member == self.node || at.is_some_and(|at| at.elapsed().as_millis() < SILENT_MS)
    }

    fn needed_now(&self, node: u64) -> Option<Rejected> {
        let (state, metrics) = (self.published.state(), self.metrics());
        let row = |node: u64| state.row::<Broker>(&node.to_be_bytes()).unwrap_or_default();
        let voters: Vec<u64> = metrics.membership_config.membership().voter_ids().collect();
        let left: Vec<u64> = voters.iter().copied().filter(|voter| *voter != node && !row(*voter).removed).collect();
        let silent: Vec<String> =
            left.iter().filter(|voter| !self.answers(&metrics, **voter)).map(|voter| row(*voter).name).collect();
        // Until the voter is gone, a majority of those that still vote must agree. It counts as one of them only if it
        // is this leader, because the others must then elect one of themselves first.
        let must = voters.len().saturating_sub(usize::from(node != self.node));
        let name = row(node).name;
        let message = match (left.len(), silent.len()) {
            // An earlier attempt may have succeeded.
            _ if !voters.contains(&node) || row(node).removed => return None,
            (0, _) => "the last voter cannot be removed".to_owned(),
            (left, silent) if left - silent > must / 2 => return None,
            (_, 0) if node == self.node => format!("broker `{name}` is the leader: transfer leadership first"),
            (_, 0) => format!("broker `{name}` is needed until another broker's removal is complete: try again"),
            _ => format!(
                "broker `{name}` is needed for a majority, because `{}` is not responding: bring that broker back \
                 or remove it first",
                silent.join("`, `")
            ),
        };
        Some(Rejected::new(RejectedCode::Conflict, message))
    }

    fn not_known_to_all(&self, version: u32) -> Option<Rejected> {
        let state = self.published.state();
        let who = self.members().into_iter().filter_map(|node| {
            let name = state.row::<Broker>(&node.to_be_bytes()).map_or_else(|| node.to_string(), |row| row.name);
            match self.build_of(node) {
                Some(build) if build.version >= version => None,
                Some(build) => {
                    Some(format!("broker `{name}` runs {}, which supports version {}", build.name, build.version))
                }
                None => Some(format!("broker `{name}` has not reported recently")),
            }
        });
        let who: Vec<String> = who.collect();
        let message = format!("cannot finalise the upgrade to cluster version {version} yet: {}", who.join("; "));
        (!who.is_empty()).then(|| Rejected::new(RejectedCode::Conflict, message))
    }
}

/// Checks that this build can continue from a loaded state.
///
/// **Errors**: only a newer build can.
pub(crate) fn loaded(state: &Result<State, LoadError>) -> Result<(), Fatal> {
    let what = match state {
        Ok(state) if state.version() > VERSION => format!("cluster version {}", state.version()),
        Err(LoadError::Table(table)) => format!("table {table}"),
        Ok(_) | Err(_) => return Ok(()),
    };
    Err(Fatal::Newer { what, known: VERSION })
}
