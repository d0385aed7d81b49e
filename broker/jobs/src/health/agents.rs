//! The status of agents and of their modes.

use selvedge_api::Open;
use selvedge_api::agents::{AgentList, AgentView, ModeView};
use selvedge_domain::rows::{Agent, Enforcement, Inventory, Mode, Policy, Site};
use selvedge_domain::{Id, State as Applied};

use super::machines::Attached;
use crate::JobsContext;

/// All agents, and the modes of hosts, sites and policies.
pub fn listed(context: &JobsContext, state: &Applied) -> AgentList {
    let now_ms = context.cluster.now_ms();
    let attached = Attached::now(context);
    let up = context.routing.as_ref().map(|routing| routing.attached_agents()).unwrap_or_default();
    let agent = |row: Agent| {
        let Inventory { addresses, modified, overhead, .. } = state.by_id(row.id()).unwrap_or_default();
        AgentView {
            site: state.by_id::<Site>(row.site).map(|site| site.name).unwrap_or_default(),
            mode: state.mode_of(&row, now_ms).into(),
            addresses,
            modified,
            overhead: overhead.map(|overhead| Open::Known(overhead.into())),
            machine: attached.view(state, up.contains(&row.id()), row.enrolled_ms, row.into()),
        }
    };
    let mode = |row: Enforcement| {
        let (until_ms, rolled_back) = (Some(row.until_ms).filter(|ms| *ms != 0), row.is_rolled_back(now_ms));
        let view = ModeView { subject: subject(state, row.id())?, mode: row.at(now_ms).into(), until_ms, rolled_back };
        (view.mode != Open::Known(Mode::Inherit) || until_ms.is_some()).then_some(view)
    };
    AgentList { agents: state.rows().map(agent).collect(), modes: state.rows().filter_map(mode).collect() }
}

fn subject(state: &Applied, id: Id) -> Option<String> {
    let host = state.by_id::<Agent>(id).map(|row| format!("host/{}", row.name));
    host.or_else(|| state.by_id::<Site>(id).map(|row| format!("site/{}", row.name)))
        .or_else(|| state.by_id::<Policy>(id).map(|row| format!("policy/{}", row.name)))
}
