//! Waits until agents enforce a change of their rules.

use std::time::Duration;

use selvedge_domain::event::{Envelope, Event};
use selvedge_domain::policy::is_about_talk;
use selvedge_domain::rows::{Agent, Policy};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};
use tokio::time::Instant;

use crate::BrokerContext;

/// Interval between checks.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Returns the names of the agents that do not enforce the change at `position` by the deadline. Offline agents are not
/// waited for: they keep their old rules until they attach.
pub(crate) async fn open(context: &BrokerContext, before: &State, position: Id, deadline: Instant) -> Vec<String> {
    if before.count(Table::Agent) == 0 {
        return Vec::new();
    }
    let events = context.cluster.events_of(position).await;
    if events.is_ok_and(|events| !events.iter().any(|event| concerns_agents(before, event))) {
        return Vec::new();
    }
    let agents: Vec<Agent> = context.cluster.state().rows::<Agent>().filter(|agent| !agent.revoked).collect();
    loop {
        let attached = context.edge.as_ref().map(|edge| edge.machines()).unwrap_or_default();
        let enforced = |agent: &Agent| attached.get(&agent.id())?.rules.map(|at| Id::new(at.epoch, at.seq));
        let open: Vec<&Agent> = agents.iter().filter(|agent| enforced(agent) < Some(position)).collect();
        let may_follow = |agent: &&Agent| attached.get(&agent.id()).is_some_and(|machine| !machine.rules_too_large);
        if !open.iter().any(may_follow) || Instant::now() >= deadline {
            return open.into_iter().map(|agent| agent.name.clone()).collect();
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn concerns_agents(before: &State, envelope: &Envelope) -> bool {
    let was_about_talk =
        |id: Option<Id>| id.and_then(|id| before.by_id::<Policy>(id)).is_some_and(|old| is_about_talk(&old));
    match &envelope.event {
        Some(Event::PolicyPut(policy)) => is_about_talk(policy) || was_about_talk(policy.id),
        Some(Event::Deleted(gone)) => gone.table == Table::Software as u32 || was_about_talk(gone.id),
        Some(Event::SoftwarePut(_) | Event::EnforcementPut(_) | Event::AgentPut(_)) => true,
        _ => false,
    }
}
