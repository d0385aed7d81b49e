//! What is wrong, since when, and what to do about it, as far as the answering broker knows.
//!
//! Some of it only one broker knows: the leader how far members lag, each broker whether log receivers accept its own
//! records. For the whole picture, ask every broker, and drop findings that have the same `kind` and `subject`.

pub mod access;
pub mod agents;
mod builds;
pub mod certificate;
pub mod delegation;
mod identities;
mod jobs;
pub mod join_rules;
pub mod machines;
mod names;
mod network;
mod outages;
mod own;
pub mod phones;
pub mod placement;
pub mod readmissions;
mod routing;
mod shut_outs;
mod slow;
pub mod unresolved;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use selvedge_api::agents::{AgentList, AgentView};
use selvedge_api::health::{Finding, FindingKind, Health, Subject};
use selvedge_broker_audit::Exporter;
use selvedge_broker_context::names::some_of;
use selvedge_broker_core::issuer::{BROKER_LIFETIME_MS, DEVICE_LIFETIME_MS};
use selvedge_broker_core::routing::Routing;
use selvedge_cluster::Status;
use selvedge_domain::name::Host;
use selvedge_domain::rows::{
    Availability, Broker, BrokerRole, Certificate, Connector, ConnectorGroup, Gateway, Portal, PortalGroup, Receiver,
    Segment, Transport,
};
use selvedge_domain::segment::{Endpoint, Matched, SegmentIndex};
use selvedge_domain::{Id, State as Applied, spec};
use selvedge_types::span;
use tokio::task::JoinError;

use crate::JobsContext;
use machines::reports;
pub(crate) use outages::{Object, Outage, Outages};
use unresolved::unresolved;

/// A member that lags by more entries than this needs attention.
const LAG_ENTRIES_MAX: u64 = 10_000;
/// How long a log receiver may take to accept a record.
const RECEIVER_DELAY_MS_MAX: u64 = 60_000;
/// Certificates are renewed long before only this share of their lifetime is left.
const LEFT_SHARE_MIN: u64 = 6;

async fn wait_for_reports(context: &JobsContext) {
    let Some(routing) = context.routing.as_ref().filter(|_| context.cluster.lease().open()) else { return };
    let nodes = Vec::from_iter(context.cluster.state().rows::<Broker>().filter(|it| !it.removed).map(|it| it.node));
    routing.wait_to_hear(&nodes).await;
}

fn examine(context: &JobsContext, of_others: Vec<Finding>) -> Health {
    let (state, status) = (context.cluster.state(), context.cluster.status());
    let broker = state.broker(status.node).map(|broker| broker.name).unwrap_or_default();
    // Either every machine is offline for one reason, or what this broker knows about them is out of date.
    if let Some(finding) = rolled_back(&state).or_else(|| cut_off(context, &broker)) {
        let mut findings = [vec![finding], slow::findings(&state, context.cluster.troubles())].concat();
        slow::advise_by_cause(&mut findings);
        findings.extend(shut_outs::held(context, &state, &broker));
        return Health { healthy: false, broker, findings, notes: Vec::new() };
    }
    let (mut findings, mut notes) = of_cluster(context, &state, &status);
    findings.extend(own::findings(context));
    let (of_web, note) = of_web_role(context, &state, &broker);
    findings.extend(of_web);
    notes.extend(note);
    notes.extend(phones::notes(context, &state));
    notes.extend(access::notes(context, &state));
    notes.extend(crate::ca::health::root_key_note(context, &broker));
    findings.extend(of_others);
    Health { healthy: findings.is_empty(), broker, findings, notes }
}

/// The findings that other brokers can learn only by asking this one.
pub async fn of_this_broker(context: Arc<JobsContext>) -> Result<Vec<Finding>, JoinError> {
    let unreachable = network::unreachable(&context).await;
    let collect = move || {
        let state = context.cluster.state();
        let mut findings = own::findings(&context);
        findings.extend(unreachable);
        if let Some(own) = state.broker(context.cluster.node()) {
            findings.extend(cut_off(&context, &own.name));
            if own.has(BrokerRole::Web) {
                findings.extend(of_web_role(&context, &state, &own.name).0);
            }
        }
        findings
    };
    tokio::task::spawn_blocking(collect).await
}

pub(crate) fn rolled_back(state: &Applied) -> Option<Finding> {
    use selvedge_domain::rolled_back::{CAUSE, CURE};
    state
        .rolled_back_ms()
        .map(|ms| Finding::new(FindingKind::ClusterRolledBack, Subject::Cluster, CAUSE, CURE).since(Some(ms)))
}

fn cut_off(context: &JobsContext, broker: &str) -> Option<Finding> {
    (!context.cluster.lease().open()).then(|| {
        let why = placement::why_no_lease(&context.cluster.state(), &context.cluster.status());
        let admits = match context.edge.as_ref().map_or(0, |edge| edge.offline_ms()) {
            0 => "no sessions".to_owned(),
            left_ms => format!("only offline sessions, for at most {}", selvedge_domain::words::span(left_ms)),
        };
        let message = format!("broker `{broker}` has lost contact with the cluster and admits {admits}: {why}");
        let next = "check its network and the other brokers (SE0414)";
        Finding::new(FindingKind::BrokerCutOff, Subject::Broker(broker), message, next)
    })
}

/// The findings and notes for which a leader needs to ask no other broker.
pub(crate) fn of_cluster(context: &JobsContext, state: &Applied, status: &Status) -> (Vec<Finding>, Vec<String>) {
    let fleet = Fleet::new(state, context.routing.as_deref());
    let mut findings = members(state, status, context.routing.as_deref());
    findings.extend(slow::findings(state, context.cluster.troubles()));
    slow::advise_by_cause(&mut findings);
    findings.extend(identities::quarantined(state));
    findings.extend(identities::twins(state));
    findings.extend(identities::cloned(context, state));
    findings.extend(versions(state, status));
    findings.extend(crate::ca::health::findings(context, state, status.now_ms));
    findings.extend(readmissions::finding(state));
    findings.extend(fleet.groups());
    findings.extend(fleet.applications(&context.decider.indexes(state).segments));
    findings.extend(routing::findings(context, state));
    findings.extend(gateways(context, state));
    findings.extend(agents(context, state));
    findings.extend(portals(context, state));
    findings.extend(phones::findings(context, state));
    findings.extend(certificates(state, &fleet, context.anchors.trust_domain(), status.now_ms));
    let builds = builds::examine(context, state, status);
    findings.extend(builds.findings);
    findings.extend(policies(state));
    findings.extend(invalid_objects(state));
    findings.extend(names::findings(state));
    findings.extend(selvedge_broker_scim::sync::health::findings(&context.scim, state));
    findings.extend(selvedge_broker_scim::provisioning::findings(&context.scim, state));
    findings.extend(shut_outs::refused(state));
    findings.extend(crate::updates::findings(state));
    findings.extend(crate::updates::stalls(state, status.now_ms));
    findings.extend(access::findings(context, state, status));
    let (of_networks, mut notes) = network::examine(context, state);
    findings.extend(of_networks);
    notes.extend(no_writer(state));
    let (misplaced, tolerance) = placement::examine(state, status);
    findings.extend(misplaced);
    notes.extend(tolerance);
    notes.extend(selvedge_domain::residency::warnings(state));
    notes.extend(builds.note);
    (findings, notes)
}

/// The findings about this broker's work in the role `web`, and a note on its last backup.
fn of_web_role(context: &JobsContext, state: &Applied, broker: &str) -> (Vec<Finding>, Option<String>) {
    let now_ms = context.cluster.now_ms();
    let mut findings = join_rules::findings(context, state);
    findings.extend(certificate::findings(context, broker, now_ms));
    let Some(report) = context.backups.get().map(|backups| backups.report(context)) else { return (findings, None) };
    let note = report.finding.is_none().then_some(report.summary);
    findings.extend(report.finding);
    (findings, note)
}

fn members(state: &Applied, status: &Status, routing: Option<&Routing>) -> Vec<Finding> {
    let mut findings = Vec::new();
    if status.leader.is_none() {
        let next = "make sure that a majority of the voting brokers are running and can reach each other";
        let message = "the cluster has no leader, so it cannot accept changes";
        findings.push(Finding::new(FindingKind::NoLeader, Subject::Cluster, message, next));
    }
    for broker in state.rows::<Broker>().filter(|broker| !broker.removed) {
        let name = &broker.name;
        let lag = status.members.iter().find(|member| member.node == broker.node).and_then(|member| member.lag_entries);
        if routing.is_some_and(|routing| !routing.alive(broker.node)) {
            let next = format!("start it, or replace it with `selvedge cluster replace {name}`");
            let message = format!("broker `{name}` is not responding");
            findings.push(Finding::new(FindingKind::BrokerSilent, Subject::Broker(name), message, next));
        } else if let Some(lag) = lag.filter(|lag| *lag > LAG_ENTRIES_MAX) {
            let message = format!("broker `{name}` is {lag} log entries behind");
            let next = "check its disk and its network";
            findings.push(Finding::new(FindingKind::BrokerLags, Subject::Broker(name), message, next));
        }
    }
    findings
}

fn gateways(context: &JobsContext, state: &Applied) -> Vec<Finding> {
    let finding = |Gateway { name, .. }| {
        let next = start_or_revoke("gateway", &name);
        Finding::new(FindingKind::GatewayOffline, Subject::Named(&name), format!("gateway `{name}` is offline"), next)
    };
    // Only brokers with an edge hear which gateways are attached.
    let is_offline =
        |row: &Gateway| context.routing.is_some() && !row.revoked && !machines::is_gateway_up(context, row);
    state
        .rows::<Gateway>()
        .filter(|row| !state.is_held(row.id(), row.vouched_epoch))
        .filter(is_offline)
        .map(finding)
        .collect()
}

fn portals(context: &JobsContext, state: &Applied) -> Vec<Finding> {
    let mut findings = Vec::new();
    for group in state.rows::<PortalGroup>() {
        let (own, group_name) = (state.portals_of(group.id()), &group.spec.name);
        if own.is_empty() && !state.web_applications_of(group.id()).is_empty() {
            let message = format!("portal group `{group_name}` has web applications, but no portal");
            let next = "create a join token with `selvedge key create --kind portal`, then run `selvedge portal enrol`";
            findings.push(Finding::new(FindingKind::PortalGroupEmpty, Subject::Named(group_name), message, next));
        }
        let is_missed = |row: &&Portal| context.routing.is_some() && !state.is_held(row.id(), row.vouched_epoch);
        for Portal { name, .. } in offline_portals(context, state, group.id()).iter().filter(is_missed) {
            let next = start_or_revoke("portal", name);
            let message = format!("portal `{name}` of `{group_name}` is offline");
            findings.push(Finding::new(FindingKind::PortalOffline, Subject::Named(name), message, next));
        }
    }
    findings
}

fn offline_portals(context: &JobsContext, state: &Applied, group: Id) -> Vec<Portal> {
    let (up, mut offline): (Vec<Portal>, Vec<Portal>) =
        state.portals_of(group).into_iter().partition(|row| machines::is_portal_up(context, row));
    // An ephemeral one that is gone has been replaced, unless no other is up.
    offline.retain(|row| up.is_empty() || state.ephemeral(&row.key_sha256).is_none());
    offline
}

fn agents(context: &JobsContext, state: &Applied) -> Vec<Finding> {
    let (AgentList { agents, modes }, mut findings) = (agents::listed(context, state), Vec::new());
    for AgentView { machine, modified, .. } in agents.into_iter().filter(|agent| !agent.machine.revoked) {
        let (name, up) = (machine.name, machine.up);
        if !up && !machine.held && context.routing.is_some() {
            let next = "start it and check its log; if the host was decommissioned, run `selvedge revoke agent`";
            let message = format!("agent `{name}` is offline");
            findings.push(Finding::new(FindingKind::AgentOffline, Subject::Named(&name), message, next));
        }
        if !modified.is_empty() {
            let message =
                format!("programs on `{name}` differ from their packages: {}", some_of(&modified, "programs"));
            let next = "find out who modified them, then reinstall the packages";
            findings.push(Finding::new(FindingKind::AgentModifiedProgram, Subject::Named(&name), message, next));
        }
    }
    for mode in modes.into_iter().filter(|mode| mode.rolled_back) {
        let subject = mode.subject.replacen('/', " ", 1);
        let message = format!("enforcement for {subject} was not confirmed in time, and was rolled back");
        let next = format!("set the mode again with `selvedge agent mode MODE --{subject}`");
        findings.push(
            Finding::new(FindingKind::AgentRolledBack, Subject::Named(&mode.subject), message, next)
                .since(mode.until_ms),
        );
    }
    findings
}

fn versions(state: &Applied, status: &Status) -> Vec<Finding> {
    let mut builds: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for member in &status.members {
        if let (Some(build), Some(broker)) = (&member.build, state.broker(member.node)) {
            builds.entry(build).or_default().push(broker.name);
        }
    }
    if builds.len() > 1 {
        let each = builds.iter().map(|(build, brokers)| format!("{build} ({})", some_of(brokers, "brokers")));
        let message = format!("brokers run different builds: {}", each.collect::<Vec<_>>().join(", "));
        let next = "install the same build on every broker";
        return vec![Finding::new(FindingKind::BuildsDiffer, Subject::Cluster, message, next)];
    }
    // Unknown for members that have not reported recently.
    let supported = status.members.iter().map(|member| member.version).min().flatten();
    let next = supported.filter(|supported| *supported > state.version());
    let finding = |next| {
        let message = format!(
            "the upgrade is not finalised: every broker supports cluster version {next}, but the cluster is at \
             version {}",
            state.version()
        );
        let advice = "preview new denials with `selvedge policy simulate --raise-version`, then run `selvedge cluster \
             finalise`; you cannot downgrade afterwards";
        Finding::new(FindingKind::RulesVersion, Subject::Cluster, message, advice)
    };
    next.map(finding).into_iter().collect()
}

/// Connectors that are not revoked, with what brokers report about them.
struct Fleet<'a> {
    state: &'a Applied,
    connectors: Vec<Member>,
}

/// By name and ID of a segment: the targets that no connector reaches, and since when.
type Unreached = BTreeMap<(String, Id), (Vec<String>, Option<u64>)>;

struct Member {
    row: Connector,
    is_online: bool,
    /// Quarantine keeps it offline, and has its own finding.
    is_quarantined: bool,
    down: BTreeSet<String>,
    /// When its last report changed.
    since_ms: Option<u64>,
}

impl<'a> Fleet<'a> {
    fn new(state: &'a Applied, routing: Option<&Routing>) -> Self {
        let member = |row: Connector| {
            let live: Vec<_> = reports(state, routing, row.id()).into_iter().filter(|report| report.up).collect();
            let left_ms = || {
                let left = |report: Availability| (!report.up).then_some(report.since_ms);
                // Unknown if its broker has died since.
                state.rows_under(&row.id().key()).map(left).collect::<Option<Vec<_>>>()?.into_iter().max()
            };
            Member {
                is_online: !live.is_empty(),
                is_quarantined: state.is_held(row.id(), row.vouched_epoch),
                since_ms: live.iter().map(|report| report.since_ms).max().or_else(left_ms),
                down: live.into_iter().flat_map(|report| report.down).collect(),
                row,
            }
        };
        let connectors = state.rows::<Connector>().filter(|row| !row.revoked).map(member).collect();
        Self { state, connectors }
    }

    /// Groups without a connector online or without a segment, and single connectors that are offline.
    fn groups(&self) -> Vec<Finding> {
        let mut members: BTreeMap<Option<Id>, Vec<&Member>> = BTreeMap::new();
        self.connectors.iter().for_each(|one| members.entry(one.row.group).or_default().push(one));
        let mut serves: BTreeMap<Id, Vec<String>> = BTreeMap::new();
        for segment in self.state.rows::<Segment>().filter(|segment| !segment.disabled) {
            for group in &segment.connector_groups {
                serves.entry(*group).or_default().push(segment.name.clone());
            }
        }
        let mut findings = Vec::new();
        for group in self.state.rows::<ConnectorGroup>() {
            let (name, members) = (&group.name, members.remove(&group.id).unwrap_or_default());
            let names: Vec<String> = members.iter().map(|one| one.row.name.clone()).collect();
            let Some(served) = serves.get(&group.id()) else {
                if !members.is_empty() {
                    let connectors = some_of(&names, "connectors");
                    let message = format!("connector group `{name}` ({connectors}) serves no application");
                    let next = "add it to the `connector_groups` of an application, or move its connectors with \
                         `selvedge connector move`";
                    findings.push(Finding::new(FindingKind::ConnectorGroupUnused, Subject::Named(name), message, next));
                }
                findings.extend(members.iter().filter_map(|one| one.offline()));
                continue;
            };
            let served = some_of(served, "applications");
            if members.is_empty() {
                let message = format!("connector group `{name}` has no connectors, but serves {served}");
                let next = format!(
                    "enrol a connector with a join token from `selvedge key create --kind connector --target {name}`"
                );
                findings.push(Finding::new(FindingKind::ConnectorGroupDown, Subject::Named(name), message, next));
            } else if members.iter().all(|one| !one.is_online && !one.is_quarantined) {
                let connectors = some_of(&names, "connectors");
                let message = format!("no connector of group `{name}` is online ({connectors}); it serves {served}");
                let since_ms = members.iter().map(|one| one.since_ms).collect::<Option<Vec<_>>>();
                let next = start_or_revoke("connector", if members.len() == 1 { &members[0].row.name } else { "NAME" });
                let finding = Finding::new(FindingKind::ConnectorGroupDown, Subject::Named(name), message, next);
                findings.push(finding.since(since_ms.and_then(|since_ms| since_ms.into_iter().max())));
            } else {
                findings.extend(members.iter().filter_map(|one| one.offline()));
            }
        }
        for one in members.into_values().flatten() {
            let name = &one.row.name;
            let message = format!("connector `{name}` is in no connector group, so it serves no application");
            let next = format!("assign a group with `selvedge connector move {name} --group GROUP`");
            findings.push(Finding::new(FindingKind::ConnectorWithoutGroup, Subject::Named(name), message, next));
            findings.extend(one.offline());
        }
        findings
    }

    /// Segments with targets that no connector online reaches.
    fn applications(&self, index: &SegmentIndex) -> Vec<Finding> {
        let mut findings = Vec::new();
        for ((name, _), (targets, since_ms)) in self.unreached(index) {
            let message = format!("no connector reaches {} of application `{name}`", some_of(&targets, "targets"));
            let next = "make sure that the application is running, and that a connector's `allow` includes its address";
            findings.push(
                Finding::new(FindingKind::ApplicationUnreachable, Subject::Named(&name), message, next).since(since_ms),
            );
        }
        findings
    }

    fn unreached(&self, index: &SegmentIndex) -> Unreached {
        let online = || self.connectors.iter().filter(|one| one.is_online);
        let mut unreached = Unreached::new();
        let targets: BTreeSet<&String> = online().flat_map(|one| &one.down).collect();
        for target in targets {
            let Some(Matched { segment, name, connector_groups, .. }) = segment_of(index, target) else { continue };
            let able = || online().filter(|one| one.row.group.is_some_and(|group| connector_groups.contains(&group)));
            if able().next().is_some() && able().all(|one| one.down.contains(target)) {
                let (targets, since_ms) = unreached.entry((name, segment)).or_default();
                targets.push(target.clone());
                *since_ms = able().map(|one| one.since_ms).max().flatten().max(*since_ms);
            }
        }
        unreached
    }
}

/// Machines choose their own names, so only one that is safe to paste into a shell is part of the command.
fn start_or_revoke(kind: &str, name: &str) -> String {
    let is_plain = !name.starts_with('-') && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let name = if is_plain { name } else { "NAME" };
    format!("start it and check its log; if it was decommissioned, run `selvedge revoke {kind} {name}`")
}

impl Member {
    fn offline(&self) -> Option<Finding> {
        if self.is_online || self.is_quarantined || self.row.ephemeral {
            return None;
        }
        let name = &self.row.name;
        let message = format!("connector `{name}` is offline");
        let subject = Subject::Machine { name, id: self.row.id() };
        Some(
            Finding::new(FindingKind::ConnectorOffline, subject, message, start_or_revoke("connector", name))
                .since(self.since_ms),
        )
    }
}

/// The segment of a target (`host:port`) that a connector reported. It does not report the transport.
pub fn segment_of(index: &SegmentIndex, target: &str) -> Option<Matched> {
    let (host, port) = target.rsplit_once(':')?;
    let (host, port) = (Host::parse(host).ok()?, port.parse().ok()?);
    let matched = |transport| index.matched(&Endpoint { host: host.clone(), port, transport }).into_iter().next();
    matched(Transport::Tcp).or_else(|| matched(Transport::Udp))
}

/// Certificates of brokers and online connectors that should have been renewed by now.
fn certificates(state: &Applied, fleet: &Fleet, trust_domain: &str, now_ms: u64) -> Vec<Finding> {
    let brokers = state.rows::<Broker>().filter(|broker| !broker.removed).map(|broker| {
        let subject = format!("spiffe://{trust_domain}/broker/{}", broker.node);
        (subject, (format!("broker `{}`", broker.name), BROKER_LIFETIME_MS, 0))
    });
    let connectors = fleet.connectors.iter().filter(|one| one.is_online).map(|one| {
        let subject = format!("spiffe://{trust_domain}/connector/{}", one.row.id());
        (subject, (format!("connector `{}`", one.row.name), DEVICE_LIFETIME_MS, 0))
    });
    let mut holders: BTreeMap<String, (String, u64, u64)> = brokers.chain(connectors).collect();
    for certificate in state.rows::<Certificate>().filter(|certificate| !certificate.revoked) {
        if let Some((.., end_ms)) = holders.get_mut(&certificate.subject) {
            *end_ms = certificate.not_after_ms.max(*end_ms);
        }
    }
    let ends = |(holder, lifetime_ms, end_ms): (String, u64, u64)| {
        let is_late = end_ms > 0 && end_ms < now_ms + lifetime_ms / LEFT_SHARE_MIN;
        is_late.then(|| certificate_ends(&holder, end_ms, now_ms, "check its log for the reason that renewal failed"))
    };
    holders.into_values().filter_map(ends).collect()
}

pub(crate) fn certificate_ends(holder: &str, end_ms: u64, now_ms: u64, next: &str) -> Finding {
    let message = match end_ms.checked_sub(now_ms) {
        Some(left_ms) => format!("the certificate of {holder} expires in {}", span(left_ms)),
        None => format!("the certificate of {holder} has expired"),
    };
    Finding::new(FindingKind::CertificateEnds, Subject::Named(holder), message, next)
        .since((end_ms <= now_ms).then_some(end_ms))
}

fn policies(state: &Applied) -> Vec<Finding> {
    let mut names: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for one in unresolved(state).into_iter().filter(|one| !one.policy.is_empty() && one.why != "renamed") {
        names.entry(one.policy).or_default().push(format!("{} {}", one.kind, one.name));
    }
    let finding = |(policy, names): (String, Vec<String>)| {
        let message = format!("policy `{policy}` refers to {}, which cannot be found", some_of(&names, "names"));
        let next = format!("run `selvedge get policy \"{policy}\"`, which explains each name");
        Finding::new(FindingKind::PolicyUnresolved, Subject::Named(&policy), message, next)
    };
    names.into_iter().map(finding).collect()
}

/// Stored objects that would be refused if they were new.
fn invalid_objects(state: &Applied) -> Vec<Finding> {
    let finding = |(spec::Key { kind, name }, message): (spec::Key, String)| {
        let next = format!("correct it, starting from `selvedge get {kind:?} \"{name}\" -o yaml`");
        Finding::new(FindingKind::ObjectInvalid, Subject::Named(&format!("{kind:?}/{name}")), message, next)
    };
    selvedge_domain::mistakes::stored(state).into_iter().map(finding).collect()
}

/// Reports a log receiver that has not accepted this broker's records for a while, or that rejected some.
pub fn of_receiver(
    state: &Applied,
    exporter: &Exporter,
    receiver: &Receiver,
    broker: &str,
    now_ms: u64,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (name, delivered) = (&receiver.name, exporter.delivered(receiver.id()));
    let subject = Subject::Remote { name, broker };
    let since_ms = exporter.waiting_since_ms(state, receiver.id());
    if let Some(message) = future_start(&receiver.spec(), now_ms) {
        let next = "correct its `start`, unless that is intended";
        findings.push(Finding::new(FindingKind::ReceiverBehind, subject, message, next));
    } else if let Some(since_ms) = since_ms.filter(|since_ms| since_ms + RECEIVER_DELAY_MS_MAX < now_ms) {
        let count = exporter.waiting(state, receiver.id());
        let why = delivered.error.map(|(error, _)| format!(" ({error})")).unwrap_or_default();
        let message = format!("log receiver `{name}` has not accepted {count} records of broker `{broker}`{why}");
        let next = format!("check its settings and {}, then run `selvedge receiver test {name}`", receiver.address);
        let finding = Finding::new(FindingKind::ReceiverBehind, subject, message, next);
        findings.push(finding.since(Some(since_ms)));
    }
    let set_aside = exporter.set_aside(receiver).ok();
    if set_aside != Some(0) {
        let count = set_aside.map_or_else(|| "an unknown number of".to_owned(), |count| count.to_string());
        let message = format!("log receiver `{name}` rejected {count} records of broker `{broker}`");
        let next = format!("fix the cause (runbook SE0203), then run `selvedge receiver resend {name}`");
        findings.push(Finding::new(FindingKind::ReceiverRejects, subject, message, next));
    }
    findings
}

/// Reports that no broker with the roles for backups is left.
pub(crate) fn no_writer(state: &selvedge_domain::State) -> Option<String> {
    let has_writer =
        state.rows::<Broker>().any(|row| !row.removed && row.has(BrokerRole::Issuer) && row.has(BrokerRole::Web));
    let note =
        "no broker can write backups: add one with the roles `issuer` and `web`, then run `selvedge backup init`";
    (!has_writer).then(|| note.to_owned())
}

/// Warns of a start time in the future, which may be a typo.
pub fn future_start(receiver: &spec::Receiver, now_ms: u64) -> Option<String> {
    let spec::Receiver { name, start, .. } = receiver;
    (receiver.start_ms()? > now_ms).then(|| format!("log receiver `{name}` skips all records until {start}"))
}

/// Collects the findings of this broker, of the cluster, and of the brokers that administrators cannot ask themselves.
pub async fn report(context: Arc<JobsContext>) -> Result<Health, JoinError> {
    let (mut of_others, unreachable, (), ()) = tokio::join!(
        own::of_brokers_without_web(&context),
        network::unreachable(&context),
        selvedge_broker_scim::sync::gather(&context.scim),
        wait_for_reports(&context)
    );
    of_others.extend(unreachable);
    // Scans whole tables and reads the audit journal.
    selvedge_broker_core::background::scan(move || examine(&context, of_others)).await
}
