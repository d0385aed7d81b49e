//! Findings about the networks between brokers and everything else.

use std::collections::BTreeMap;

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_context::names::name_of;
use selvedge_domain::limits::{ADDRESSES_MAX, ADDRESSES_PER_PRINCIPAL_MAX};
use selvedge_domain::rows::{Address, Portal};
use selvedge_domain::{Id, State};

use crate::JobsContext;

/// Says so if this broker's advertised address seems to lead nowhere.
pub(crate) async fn unreachable(context: &JobsContext) -> Option<Finding> {
    let why = context.edge.as_ref()?.unreachable(!context.site.forwarded_for_from.is_empty()).await?;
    let own = context.cluster.state().broker(context.cluster.node())?;
    let message = format!("broker `{}` advertises {}, but {why}", own.name, own.edge);
    let next = "correct `edge.advertise` or `host`, or the DNS record, firewall or load balancer in front of it";
    Some(Finding::new(FindingKind::EdgeUnreachable, Subject::Broker(&own.name), message, next))
}

/// Returns the findings, and a note for each machine that does not connect directly.
pub(crate) fn examine(context: &JobsContext, state: &State) -> (Vec<Finding>, Vec<String>) {
    let (mut findings, mut notes) = (addresses(state), Vec::new());
    for (id, machine) in context.edge.iter().flat_map(|edge| edge.machines()) {
        let name = || name_of(state, id).unwrap_or_else(|| id.to_string());
        if !machine.way.is_empty() {
            notes.push(format!("`{}` connects {}", name(), machine.way));
        }
        if !machine.block_lists.is_empty() {
            let message = format!("`{}` reports: {}", name(), machine.block_lists);
            let next = "check the file, and the job that downloads it";
            findings.push(Finding::new(
                FindingKind::BlockListUnreadable,
                Subject::Machine { name: &name(), id },
                message,
                next,
            ));
        }
        if !machine.trouble.is_empty() {
            let message = format!("`{}` reports: {}", name(), machine.trouble);
            let (kind, next) = match state.by_id::<Portal>(id) {
                Some(portal) if state.phone_access(portal.group).is_some_and(|access| access.enabled) => (
                    FindingKind::PortalCertificate,
                    "see its log, then correct its `certificates`, `acme` or `phones.listen`, or the application's TLS settings",
                ),
                Some(_) => (
                    FindingKind::PortalCertificate,
                    "see its log, then correct its `certificates` or `acme`, or the application's `tls`, `http2` or `certificate_sha256`",
                ),
                None => (FindingKind::MachineNotReady, "see its log"),
            };
            findings.push(Finding::new(kind, Subject::Machine { name: &name(), id }, message, next));
        }
    }
    (findings, notes)
}

/// Users, workloads and clusters that have nearly used up their IPv4 addresses for private names.
fn addresses(state: &State) -> Vec<Finding> {
    let mut counts = BTreeMap::<Id, usize>::new();
    state.rows::<Address>().for_each(|row| *counts.entry(row.principal.unwrap_or_default()).or_default() += 1);
    let is_low = |count: usize, max: usize| count * 10 >= max * 9;
    let finding = |subject: Subject<'_>, who: &str, count: usize, max: usize| {
        let message = format!("{who} has requested IPv4 addresses for {count} private names; the limit is {max}");
        let next =
            "narrow the wildcard that `selvedge discover` shows; an address is free again after 30 days without use";
        Finding::new(FindingKind::AddressesLow, subject, message, next)
    };
    let total = counts.values().sum();
    let cluster = is_low(total, ADDRESSES_MAX).then(|| finding(Subject::Cluster, "the cluster", total, ADDRESSES_MAX));
    let principals =
        counts.into_iter().filter(|(_, count)| is_low(*count, ADDRESSES_PER_PRINCIPAL_MAX)).map(|(id, count)| {
            let name = name_of(state, id).unwrap_or_else(|| id.to_string());
            finding(Subject::Named(&id.to_string()), &format!("`{name}`"), count, ADDRESSES_PER_PRINCIPAL_MAX)
        });
    principals.chain(cluster).collect()
}
