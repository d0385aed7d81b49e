//! Agents: sends them their rules, and stores what they report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message as _;
use selvedge_broker_audit::{AgentAlert, AgentFlow, Record};
use selvedge_domain::agent::{
    Alert, AlertKind, RECORDS_PER_MINUTE_MAX, RULES_BYTES_MAX, Report, Rules, Side, SiteRules, Verdict,
};
use selvedge_domain::rows::{Agent, Inventory, Policy, Site};
use selvedge_domain::state::{Table, TableSnapshot};
use selvedge_domain::{Body, Id, State, policy};
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::control::host_report::Content;
use selvedge_proto::control::{HostReport, HostReportAnswer, HostRules};

use crate::pace::Pace;
use crate::registry::ends::End;
use crate::{Edge, metrics};

/// How long the rules of a site are used for further agents, unless the policies change.
const COMPILED_FOR: Duration = Duration::from_millis(500);
/// Bytes of rules in one message.
const PART_BYTES: usize = 1 << 20;
/// Room for what surrounds the rules of a site.
const HEADER_BYTES: usize = 128;
/// Rules that an agent has not confirmed for this long are sent again.
const CONFIRM_WAIT: Duration = Duration::from_secs(30);
/// Minimum interval between two inventories of one agent.
const INVENTORY_INTERVAL_MIN: Duration = Duration::from_millis(900);
/// Bytes that one agent can have recorded in a minute. A record counts as at least its share of this.
const RECORDED_BYTES_MAX: usize = RECORDS_PER_MINUTE_MAX * 1_024;
/// An agent that has been attached to no broker for this long is offline.
const OFFLINE_AFTER: Duration = Duration::from_secs(6);

/// What a broker remembers about agents.
pub(crate) struct Agents {
    /// By site.
    compiled: Mutex<BTreeMap<Id, Compiled>>,
    inventories: Pace,
    /// When the current minute began, and the bytes recorded in it for each agent.
    recorded: Mutex<(Instant, BTreeMap<Id, usize>)>,
}

#[derive(Clone)]
struct Compiled {
    at: Instant,
    revision: u64,
    position: Id,
    state_ms: u64,
    /// What the rules are made of.
    tables: Arc<[TableSnapshot; 5]>,
    talk: Arc<[Policy]>,
    rules: Arc<SiteRules>,
}

impl Default for Agents {
    fn default() -> Self {
        let recorded = Mutex::new((Instant::now(), BTreeMap::new()));
        Self { compiled: Mutex::default(), inventories: Pace::new(INVENTORY_INTERVAL_MIN), recorded }
    }
}

/// Sends an agent its rules, unless they are those that it was `told` last.
pub(crate) fn tell(edge: &Edge, end: &End, told: &mut Option<Arc<SiteRules>>) {
    let state = edge.ground.state();
    // A broker that is cut off may have old rules, and one that has just started does not know which agents are up.
    let is_informed = edge.ground.lease_open() && !edge.is_warming(&state);
    let Some(agent) = state.by_id::<Agent>(end.subject).filter(|agent| is_informed && !agent.revoked) else { return };
    let Compiled { position, state_ms, rules: site, .. } = compiled(edge, &state, agent.site);
    let is_in_them = site.peers.iter().any(|peer| peer.id == end.subject);
    let mut delivery = end.rules.lock();
    // One at a time, so that large rules do not pile up in the queue of a slow agent.
    if let Some((_, sent)) = delivery.unconfirmed.as_mut().filter(|_| end.has_queued()) {
        *sent = Instant::now();
    }
    let is_on_its_way = delivery.unconfirmed.is_some_and(|(_, sent)| sent.elapsed() < CONFIRM_WAIT);
    if !is_in_them || is_on_its_way {
        return;
    }
    if delivery.unconfirmed.is_none() && told.as_ref().is_some_and(|told| Arc::ptr_eq(told, &site)) {
        if !delivery.is_too_large {
            delivery.enforced = Some(position);
        }
        return;
    }
    *told = Some(site.clone());
    let bytes_max = RULES_BYTES_MAX - HEADER_BYTES;
    delivery.is_too_large = site.encoded_len() > bytes_max;
    if delivery.is_too_large {
        metrics::limited("agent_rules");
        tracing::error!(site = site.name, agent = agent.name, "the rules of a site are too large for an agent");
    }
    let rules = Rules {
        position,
        state_ms,
        sent_ms: edge.ground.now_ms(),
        agent: end.subject,
        site: site.reduced_to(bytes_max),
    };
    let bytes = rules.encode_to_vec();
    delivery.number += 1;
    delivery.unconfirmed = Some((position, Instant::now()));
    let mut parts = bytes.chunks(PART_BYTES).peekable();
    while let Some(part) = parts.next() {
        end.send(Out::HostRules(HostRules {
            rules: part.to_vec(),
            more: parts.peek().is_some(),
            number: delivery.number,
        }));
    }
}

/// An agent enforces the rules of this number.
pub(crate) fn confirmed(end: &End, number: u64) {
    let mut delivery = end.rules.lock();
    if delivery.number == number
        && let Some((position, _)) = delivery.unconfirmed.take()
    {
        if !delivery.is_too_large {
            delivery.enforced = Some(position);
        }
        // Newer rules may have waited for this.
        end.stale.notify_one();
    }
}

fn compiled(edge: &Edge, state: &State, site: Id) -> Compiled {
    let (revision, mut all) = (policy::revision(state), edge.agents.compiled.lock());
    let before = all.get(&site);
    if let Some(recent) = before.filter(|it| it.revision >= revision && it.at.elapsed() < COMPILED_FOR) {
        return recent.clone();
    }
    let attached = edge.routing.attached_agents();
    let tables = [Table::Agent, Table::Inventory, Table::Enforcement, Table::Site, Table::Software];
    let tables = Arc::new(tables.map(|table| state.snapshot_of(table)));
    let talk = match before.filter(|it| it.revision == revision) {
        Some(before) => before.talk.clone(),
        None => edge.decider.indexes(state).policies.about_talk().cloned().collect(),
    };
    let is_same = |it: &&Compiled| {
        (it.revision == revision || it.talk == talk)
            && it.tables.iter().zip(&*tables).all(|(then, now)| then.is_same(now))
            && it.rules.peers.iter().all(|peer| peer.up == attached.contains(&peer.id))
    };
    let rules = before.filter(is_same).map(|it| it.rules.clone()).unwrap_or_else(|| {
        let rules = SiteRules::compile_with(state, talk.iter().cloned(), site, |agent| attached.contains(&agent));
        before.map(|it| it.rules.clone()).filter(|before| **before == rules).unwrap_or_else(|| Arc::new(rules))
    });
    let now = Compiled {
        at: Instant::now(),
        revision,
        position: state.position(),
        state_ms: state.time_ms(),
        tables,
        talk,
        rules,
    };
    all.insert(site, now.clone());
    now
}

/// Stores a report, and tells the agent whether that worked.
pub(crate) async fn take(edge: Arc<Edge>, end: Arc<End>, HostReport { request, content }: HostReport) {
    let stored = match content {
        Some(Content::Inventory(bytes)) => take_inventory(&edge, &end, &bytes).await,
        Some(Content::Records(bytes)) => take_records(&edge, &end, &bytes).await,
        None => Err("unknown content".to_owned()),
    };
    let stored =
        stored.inspect_err(|error| tracing::debug!(end = %end.peer.id, error, "cannot store an agent's report"));
    end.send(Out::HostReportAnswer(HostReportAnswer { request, stored: stored.is_ok() }));
}

async fn take_inventory(edge: &Edge, end: &End, bytes: &[u8]) -> Result<(), String> {
    if !edge.agents.inventories.begin(end.subject, Instant::now()) {
        metrics::limited("agent_inventories");
        return Err("rate limited".to_owned());
    }
    let inventory = Inventory { id: Some(end.subject), ..Inventory::decode(bytes).map_err(|error| error.to_string())? };
    edge.ground.propose(Body::ReportInventory(inventory)).await
}

async fn take_records(edge: &Edge, end: &End, bytes: &[u8]) -> Result<(), String> {
    let Report { flows, alerts } = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
    if !edge.agents.has_room(end.subject, bytes.len().max((flows.len() + alerts.len()) * 1_024)) {
        metrics::limited("agent_records");
        return Err("rate limited".to_owned());
    }
    let (agent, agent_name, site) = names(&edge.ground.state(), end.subject).ok_or("the agent is revoked")?;
    let flows = flows.into_iter().map(|mut flow| {
        // An agent speaks only for its own end.
        let own = if flow.side == Side::Client {
            Some(&mut flow.from)
        } else {
            Some(&mut flow.to).filter(|to| to.address.is_none())
        };
        if let Some(own) = own {
            (own.host, own.address) = (agent_name.clone(), None);
        }
        flow.site.clone_from(&site);
        let kind = if flow.verdict == Verdict::Denied { Record::FlowDenied } else { Record::FlowPassed };
        kind(Box::new(AgentFlow { agent: agent.clone(), agent_name: agent_name.clone(), flow }))
    });
    let alerts = alerts.into_iter().map(|alert| {
        let (agent, agent_name, site) = (agent.clone(), agent_name.clone(), site.clone());
        Record::AgentAlert(Box::new(AgentAlert { agent, agent_name, site, alert }))
    });
    let appended: Result<Vec<_>, _> = flows.chain(alerts).map(|record| edge.audit.append(&record)).collect();
    match appended.map_err(|error| error.to_string())?.pop() {
        Some(last) => last.durable().await.map_err(|error| error.to_string()),
        None => Ok(()),
    }
}

/// Records an alert unless an agent whose stream has ended is soon attached somewhere.
pub(crate) async fn watch_for_return(edge: Arc<Edge>, id: Id) {
    tokio::time::sleep(OFFLINE_AFTER).await;
    let is_offline = edge.ground.lease_open() && !edge.routing.attached_agents().contains(&id);
    if let Some((agent, agent_name, site)) = names(&edge.ground.state(), id).filter(|_| is_offline) {
        let alert =
            Alert { alert: AlertKind::Offline, message: "it is not connected to a broker".to_owned(), program: None };
        edge.audit.note(&Record::AgentAlert(Box::new(AgentAlert { agent, agent_name, site, alert })));
    }
}

/// The ID and name of an agent that is not revoked, and the name of its site.
fn names(state: &State, id: Id) -> Option<(String, String, String)> {
    let agent = state.by_id::<Agent>(id).filter(|agent| !agent.revoked)?;
    Some((id.to_string(), agent.name, state.by_id::<Site>(agent.site)?.name))
}

impl Agents {
    fn has_room(&self, agent: Id, bytes: usize) -> bool {
        let mut recorded = self.recorded.lock();
        if recorded.0.elapsed() >= Duration::from_secs(60) {
            *recorded = (Instant::now(), BTreeMap::new());
        }
        let sum = recorded.1.entry(agent).or_default();
        *sum = sum.saturating_add(bytes);
        *sum <= RECORDED_BYTES_MAX
    }
}
