//! Health findings about access: denies that do not hold, credentials of people who have left, and whom newer rules
//! would deny.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_context::names::some_of;
use selvedge_broker_core::decision::Indexes;
use selvedge_broker_identity::login::CHECK_INTERVAL;
use selvedge_cluster::Status;
use selvedge_domain::policy::{self, Principal};
use selvedge_domain::rows::{Account, Agent, Directory, Group, Login, MailStatus, Maker, Site};
use selvedge_domain::state::Table;
use selvedge_domain::{Id, State};

use crate::JobsContext;

/// Checks of a login that its provider may miss before that needs attention.
const MISSED_CHECKS_MAX: u64 = 4;

pub(crate) fn findings(context: &JobsContext, state: &State, status: &Status) -> Vec<Finding> {
    let indexes = context.decider.indexes(state);
    let mut findings = unknown_addresses(state, &indexes);
    findings.extend(oversized_rules(context, state));
    findings.extend(leavers(state, status.now_ms));
    findings.extend(twins(state));
    findings.extend(super::delegation::findings(state));
    findings.extend(unsent_invitations(state, status.now_ms));
    if indexes.policies.has_tests() {
        findings.extend(failing_tests(state, &indexes, status.now_ms));
    }
    findings.extend(unconfirmed(state, status.now_ms));
    let supported = status.members.iter().map(|member| member.version).min().flatten();
    if supported > Some(state.version()) {
        findings.extend(ended_by_raising(context, state));
    }
    findings
}

/// Restricted applications whose servers may still be reached by address.
fn unknown_addresses(state: &State, indexes: &Indexes) -> Vec<Finding> {
    let next = "list the hosts in full, make them resolve at its connectors, or add their addresses to its `networks`";
    let finding = |closure: policy::Closure| {
        Some(Finding::new(
            FindingKind::AddressUnknown,
            Subject::Named(&closure.application),
            closure.uncovered_text()?,
            next,
        ))
    };
    policy::closures(state, &indexes.segments, &indexes.policies).into_iter().filter_map(finding).collect()
}

/// What else restrictions close, and who stays denied after leaving a group.
pub(crate) fn notes(context: &JobsContext, state: &State) -> Vec<String> {
    let indexes = context.decider.indexes(state);
    let closures = policy::closures(state, &indexes.segments, &indexes.policies);
    closures.iter().filter_map(policy::Closure::closes_text).chain(state.former_member_notes()).collect()
}

/// Agents whose site has more rules than they can take.
fn oversized_rules(context: &JobsContext, state: &State) -> Vec<Finding> {
    let finding = |id: Id| {
        let Agent { name, site, .. } = state.by_id(id)?;
        let site = state.by_id::<Site>(site).map(|site| site.name).unwrap_or_default();
        let message =
            format!("the rules of site `{site}` are too large for agent `{name}`, which is missing some allow rules");
        let subject = Subject::Machine { name: &name, id };
        Some(Finding::new(FindingKind::AgentRulesTooLarge, subject, message, "split the site into smaller sites"))
    };
    let machines = context.edge.iter().flat_map(|edge| edge.machines());
    machines.filter(|(_, machine)| machine.rules_too_large).filter_map(|(id, _)| finding(id)).collect()
}

/// Administrators who have left, and whose automation still works.
fn leavers(state: &State, now_ms: u64) -> Vec<Finding> {
    let mut counts: BTreeMap<Id, (String, usize)> = BTreeMap::new();
    for credential in state.credentials_of_departed(now_ms) {
        // Their own codes and invitations are void, but not those of their tokens.
        let is_void = |departed: &Maker| credential.user.is_some() && credential.maker.as_ref() == Some(departed);
        if let Some(maker) = state.departed_maker(credential.kind, credential.maker.clone()).filter(|it| !is_void(it)) {
            counts.entry(maker.id).or_insert((maker.name, 0)).1 += 1;
        }
    }
    let finding = |(id, (name, count)): (Id, (String, usize))| {
        let message = format!(
            "`{name}` was offboarded or lost their role, and nobody has adopted the credentials that they created ({count})"
        );
        let next = format!(
            "see them with `selvedge key list --made-by {id}`, then run `key revoke` or `key adopt` with the same option"
        );
        Finding::new(FindingKind::LeaverMadeCredentials, Subject::Named(&name), message, next)
    };
    counts.into_iter().map(finding).collect()
}

/// Groups that were created here, and have the name of another group.
fn twins(state: &State) -> Vec<Finding> {
    let places = state.local_directory().map(|local| local.id()).into_iter().chain([Id::default()]);
    let own = places.flat_map(|place| state.rows_of::<Group>(place, 0));
    let names: BTreeSet<String> = own.map(|group| group.display_name.to_lowercase()).collect();
    let finding = |name: String| {
        let ids = Some(state.all_named(Table::Group, &name)).filter(|ids| ids.len() > 1)?;
        let groups: Vec<String> = ids.into_iter().filter_map(|id| Some(state.unique_name(&state.by_id(id)?))).collect();
        let message = format!(
            "the groups {} have the same name, and an allow rule with that name matches only one of them",
            some_of(&groups, "groups")
        );
        let next = "add all members to one group (in the directory, if it manages the group), then delete the other \
             with `selvedge group delete NAME`";
        Some(Finding::new(FindingKind::GroupsWithSameName, Subject::Named(&name), message, next))
    };
    names.into_iter().filter_map(finding).collect()
}

/// Tests that expect a denial and fail, for instance since a user has joined a group.
fn failing_tests(state: &State, indexes: &Indexes, now_ms: u64) -> Vec<Finding> {
    let checked = policy::check_expected_with(state, &indexes.segments, &indexes.policies, now_ms);
    let failures = checked.unmet.into_iter().filter(|failure| !failure.expected.allowed);
    let next = "find the allow rule with `selvedge explain`, then change the policies or the test";
    failures
        .map(|failure| {
            Finding::new(FindingKind::PolicyTestFails, Subject::Named(&failure.policy), failure.to_string(), next)
        })
        .collect()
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
            "cannot revalidate sign-ins with the identity provider of `{name}` ({}), so users who are blocked there \
             stay signed in",
            times.len()
        );
        let next = format!("run `selvedge directory test {name}`, and read the brokers' logs");
        Some(
            Finding::new(FindingKind::LoginsUnconfirmed, Subject::Named(&name), message, next)
                .since(times.into_iter().min()),
        )
    };
    late.into_iter().filter_map(finding).collect()
}

/// Open sessions of this broker that the newest rules deny.
fn ended_by_raising(context: &JobsContext, state: &State) -> Option<Finding> {
    let ended = context.edge.as_ref()?.would_end(&state.migrated());
    let name =
        |principal: &str| selvedge_broker_context::names::name_of(state, principal.parse::<Principal>().ok()?.id());
    let ended: BTreeSet<String> = ended
        .into_iter()
        .map(|it| format!("{} to {}:{}", name(&it.principal).unwrap_or(it.principal), it.host, it.port))
        .collect();
    let broker = state.broker(context.cluster.node()).filter(|_| !ended.is_empty())?.name;
    let message = format!(
        "finalising the upgrade would terminate sessions on broker `{broker}`: {}",
        some_of(&Vec::from_iter(ended), "kinds of session")
    );
    let next = "see why with `selvedge policy simulate --raise-version`, and change the policies first";
    Some(Finding::new(FindingKind::RaiseEndsSessions, Subject::Broker(&broker), message, next))
}

/// How long an invitation may wait for the mail server before that is a finding.
pub const UNSENT_MS_MAX: u64 = 15 * 60_000;

/// Reports valid invitations whose mail is overdue. It reads only the state, so it also covers a broker that is gone.
pub fn unsent_invitations(state: &State, now_ms: u64) -> Option<Finding> {
    let invitations = state.rows::<Account>().filter_map(|account| account.invitation);
    let count = invitations
        .filter(|it| it.mail() == MailStatus::Unsent && now_ms.abs_diff(it.queued_ms) > UNSENT_MS_MAX)
        .filter(|it| state.invited(&it.secret_sha256, now_ms).is_ok())
        .count();
    let message = format!("invitations have not been mailed ({count}): they are delayed, or were lost in a restart");
    let next = "unless `selvedge channel list` shows waiting mail, run `selvedge user resend --unsent`";
    (count > 0).then(|| Finding::new(FindingKind::InvitationsUnsent, Subject::Named("invitations"), message, next))
}
