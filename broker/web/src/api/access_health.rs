//! Health findings about access: denies that do not hold, credentials of people who have left, and whom newer rules
//! would deny.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::health::Finding;
use selvedge_cluster::Status;
use selvedge_domain::policy::{self, CAUTIOUS_SINCE, GapKind, Principal};
use selvedge_domain::rows::{Agent, Connector, Directory, EnrolKey, Login, PortalToken, Site, User};
use selvedge_domain::{Id, State};
use selvedge_proto::feature::{DIALLED_ADDRESS, RULES_IN_PARTS};

use super::some_of;
use crate::Context;
use crate::login::CHECK_INTERVAL;

/// Checks of a login that its provider may miss before that needs attention.
const MISSED_CHECKS_MAX: u64 = 4;

pub(super) fn findings(context: &Context, state: &State, status: &Status) -> Vec<Finding> {
    let indexes = context.decider.indexes(state);
    let gap = |gap: policy::Gap| {
        let kind = match gap.kind {
            GapKind::Hidden => "deny_hidden",
            GapKind::Address => "deny_passed_by_address",
            GapKind::Egress => "deny_passed_by_egress",
        };
        Finding::new(kind, gap.policy, gap.message, gap.advice)
    };
    let mut findings: Vec<Finding> =
        policy::gaps(state, &indexes.segments, &indexes.policies).into_iter().map(gap).collect();
    findings.extend(machines(context, state, &policy::denies_of_networks(state, &indexes.policies)));
    findings.extend(leavers(state, status.now_ms));
    findings.extend(unconfirmed(state, status.now_ms));
    let supported = status.members.iter().map(|member| member.version).min().flatten();
    if state.version() < CAUTIOUS_SINCE && supported >= Some(CAUTIOUS_SINCE) {
        findings.extend(ended_by_raising(context, state));
    }
    findings
}

/// Agents and connectors that cannot enforce what policies say. `denies` are the policies that deny networks.
fn machines(context: &Context, state: &State, denies: &[String]) -> Vec<Finding> {
    let (is_cautious, mut findings) = (state.version() >= CAUTIOUS_SINCE, Vec::new());
    for (id, machine) in context.edge.iter().flat_map(|edge| edge.machines()) {
        let has = |feature: &str| machine.features.iter().any(|own| own == feature);
        if let Some(Agent { name, site, .. }) = state.by_id(id).filter(|_| machine.rules_too_large) {
            let site = state.by_id::<Site>(site).map(|site| site.name).unwrap_or_default();
            let effect = if is_cautious {
                "lacks some permits"
            } else {
                "keeps its old ones; from rules version 3, it loses permits"
            };
            let message = format!("the rules of site `{site}` are too large for agent `{name}`, which {effect}");
            let next = if has(RULES_IN_PARTS) { "divide the site" } else { "upgrade the agent, or divide the site" };
            findings.push(Finding::new("agent_rules_too_large", name, message, next));
        }
        if let Some(Connector { name, .. }) = state.by_id(id).filter(|_| !denies.is_empty() && !has(DIALLED_ADDRESS)) {
            let when = if is_cautious { "" } else { "from rules version 3, " };
            let message = format!(
                "connector `{name}` does not report what names resolve to, so {when}denies of networks apply to all of them: {}",
                some_of(denies, "policies")
            );
            findings.push(Finding::new("connector_too_old", name, message, "upgrade the connector"));
        }
    }
    findings
}

/// Users who have left, and whose keys or SCIM tokens still work.
fn leavers(state: &State, now_ms: u64) -> Vec<Finding> {
    let makers =
        state.rows::<EnrolKey>().map(|key| key.maker).chain(state.rows::<Directory>().map(|row| row.token_maker));
    let makers = makers.chain(state.rows::<PortalToken>().map(|token| token.maker));
    let makers: BTreeMap<Id, String> = makers.flatten().map(|maker| (maker.id, maker.name)).collect();
    let finding = |(id, name): (Id, String)| {
        let has_left = name.starts_with("user/") && !state.by_id::<User>(id).is_some_and(|user| user.is_enabled());
        let made = has_left.then(|| state.made_by(id, None, now_ms))?;
        let count =
            Some(made.keys.len() + made.directories.len() + made.portal_tokens.len()).filter(|count| *count > 0)?;
        let message = format!(
            "`{name}` is disabled or deleted, and made enrolment secrets, SCIM tokens or portal tokens that are not revoked ({count})"
        );
        let next = format!(
            "see them with `selvedge key list --made-by {id}`, and revoke them with `selvedge key revoke --made-by {id}`"
        );
        Some(Finding::new("leaver_made_credentials", name, message, next))
    };
    makers.into_iter().filter_map(finding).collect()
}

/// Directories whose providers have not confirmed logins for a while.
fn unconfirmed(state: &State, now_ms: u64) -> Vec<Finding> {
    let before_ms = now_ms.saturating_sub(MISSED_CHECKS_MAX * CHECK_INTERVAL.as_millis() as u64);
    let mut late: BTreeMap<Id, Vec<u64>> = BTreeMap::new();
    for login in state.rows::<Login>().filter(|login| (1..before_ms).contains(&login.checked_ms)) {
        if let Some(directory) = state.user_in(&login).and_then(|user| user.directory) {
            late.entry(directory).or_default().push(login.checked_ms);
        }
    }
    let finding = |(directory, times): (Id, Vec<u64>)| {
        let name = state.by_id::<Directory>(directory)?.name;
        let message = format!(
            "the identity provider of `{name}` does not confirm logins ({}), so users whom it blocks stay signed in",
            times.len()
        );
        let next = format!("run `selvedge directory test {name}`, and read the brokers' logs");
        Some(Finding::new("logins_unconfirmed", name, message, next).since(times.into_iter().min()))
    };
    late.into_iter().filter_map(finding).collect()
}

/// Open sessions of this broker that the newest rules deny.
fn ended_by_raising(context: &Context, state: &State) -> Option<Finding> {
    let ended = context.edge.as_ref()?.would_end(&state.under_newest_rules());
    let name = |principal: &str| super::names::name_of(state, principal.parse::<Principal>().ok()?.id());
    let ended: BTreeSet<String> = ended
        .into_iter()
        .map(|it| format!("{} to {}:{}", name(&it.principal).unwrap_or(it.principal), it.host, it.port))
        .collect();
    let broker = state.broker(context.cluster.node()).filter(|_| !ended.is_empty())?.name;
    let message = format!(
        "raising the rules would end sessions on broker `{broker}`: {}",
        some_of(&Vec::from_iter(ended), "kinds of session")
    );
    Some(Finding::new(
        "raise_ends_sessions",
        broker,
        message,
        "see why with `selvedge policy simulate --raise-version`, and change the policies first",
    ))
}
