//! Whether the votes are where they should be.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_broker_context::names::some_of;
use selvedge_cluster::Status;
use selvedge_domain::State;
use selvedge_domain::placement::{self, Condition, Member, Tolerance};
use selvedge_domain::rows::BrokerRole;

/// As in `cluster status`.
const SILENT_MS_MAX: u64 = 5_000;

/// The members as this broker sees them now. Those that do not respond count as dead.
pub fn members(state: &State, status: &Status) -> Vec<Member> {
    let member = |it: &selvedge_cluster::Member| {
        let row = state.broker(it.node).filter(|row| !row.removed)?;
        let is_silent = it.last_contact_ms.is_none_or(|ms| ms > SILENT_MS_MAX);
        Some(Member {
            node: it.node,
            is_voter: it.voter,
            may_vote: row.has(BrokerRole::Voter),
            is_leader: status.leader == Some(it.node),
            condition: if is_silent { Condition::Dead } else { Condition::Stable },
            region: row.region,
        })
    };
    status.members.iter().filter_map(member).collect()
}

/// A finding if other voters would survive more. Otherwise a note, if one of several regions is critical.
pub(super) fn examine(state: &State, status: &Status) -> (Option<Finding>, Option<String>) {
    let members = members(state, status);
    let tolerance = Tolerance::of(&members);
    let Some(better) = placement::better_voters(&members) else {
        let has_regions = members.iter().any(|it| it.region != members[0].region);
        let is_worth_noting = has_regions && tolerance.failures > 0 && !tolerance.critical_regions.is_empty();
        return (None, is_worth_noting.then(|| tolerance.to_string()));
    };
    let changes = |is_voter: bool| members.iter().filter(move |it| it.is_voter == is_voter);
    let promoted = changes(false).filter(|it| better.contains(&it.node));
    let demoted = changes(true).filter(|it| !better.contains(&it.node));
    let command = |verb: &str, it: &Member| format!("`selvedge cluster {verb} {}`", name_of(state, it.node));
    let commands = match state.autopilot() {
        // It needs no help with brokers that are allowed to vote.
        Some(_) => Vec::from_iter(promoted.filter(|it| !it.may_vote).map(|it| command("promote", it))),
        None => promoted.map(|it| command("promote", it)).chain(demoted.map(|it| command("demote", it))).collect(),
    };
    if commands.is_empty() {
        return (None, Some(tolerance.to_string()));
    }
    let message = format!("{tolerance}; other voters would survive more");
    let next = format!("run {} (SE0410)", commands.join(", then "));
    (Some(Finding::new(FindingKind::VotersMisplaced, Subject::Cluster, message, next)), None)
}

/// Why this broker has no lease, as far as it can tell.
pub(crate) fn why_no_lease(state: &State, status: &Status) -> String {
    if status.version < state.version() {
        return "its data is converted only once all brokers have been stopped and upgraded (SE0129)".to_owned();
    }
    let members = members(state, status);
    let tolerance = Tolerance::of(&members);
    if tolerance.has_quorum() {
        return "a majority of the voters responds, but no quorum has confirmed its state".to_owned();
    }
    let silent = members.iter().filter(|it| it.is_voter && it.condition == Condition::Dead);
    let silent = some_of(&Vec::from_iter(silent.map(|it| name_of(state, it.node))), "voters");
    format!(
        "it has no quorum, with {} of {} voters responding (silent: {silent})",
        tolerance.responding, tolerance.voters
    )
}

fn name_of(state: &State, node: u64) -> String {
    state.broker(node).map_or_else(|| node.to_string(), |row| row.name)
}
