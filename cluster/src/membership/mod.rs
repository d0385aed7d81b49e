//! Membership changes and leadership transfers.
//!
//! **Invariant:** a broker obtains for itself only what its entry in the registry gives it; anything else takes an
//! owner, whose credential the leader has verified.
//!
//! **Invariant:** a leader changes the membership only after it has committed an entry of its own term. Otherwise two
//! leaders could commit different memberships that follow the same one.

pub(crate) mod autopilot;
pub(crate) mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{ClientWriteError, ForwardToLeader, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, RaftMetrics};
use selvedge_domain::rows::{Broker, BrokerRole};
use selvedge_domain::{Asker, Credential, Permission, Rejected, RejectedCode, State};
use selvedge_proto::peer as wire;
use selvedge_proto::peer::change_request::Change;
use tokio::time::Instant;
use tonic::Request;

use crate::core::Core;
use crate::error::{Error, Fatal};
use crate::metrics::CREDENTIALS_REFUSED_TOTAL;
use crate::peers::dial::Purpose;
use crate::raft::convert;
use crate::raft::types::{Membership, Payload, StoredMembership, TypeConfig};

/// How long a membership change is retried.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Members of a cluster.
pub const MEMBERS_MAX: usize = 30;
/// A learner that lags further behind is not made a voter yet.
const PROMOTE_LAG_ENTRIES_MAX: u64 = 1_000;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const KEEP_INTERVAL: Duration = Duration::from_millis(500);
const FAREWELL: Duration = Duration::from_millis(500);
const REMOVED_GRACE: Duration = Duration::from_secs(2);
const NO_MAJORITY: &str = "too few of the remaining voters respond, so the cluster would lose its quorum";

/// The result of one attempt.
pub(crate) enum Attempt {
    Done,
    NotLeader(Option<u64>),
    /// May succeed later.
    Later(String),
    Failed(String),
    /// The caller is not allowed to do this.
    Refused(Rejected),
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

/// Changes the membership, here or through the leader. Requesting what is already the case changes nothing.
pub(crate) async fn change(core: &Arc<Core>, asker: &Asker, change: Change) -> Result<(), Error> {
    let credential = asker.credential.as_ref();
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let mut hint = None;
    let mut why = "no leader can be reached".to_owned();
    while Instant::now() < deadline {
        let attempt = match hint.take().or_else(|| core.leader()) {
            None => Attempt::NotLeader(None),
            Some(leader) if leader == core.node => change_here(core, core.node, credential, &change).await,
            Some(leader) => change_through(core, leader, credential, change.clone()).await,
        };
        match attempt {
            Attempt::Done => return Ok(()),
            Attempt::Failed(why) => return Err(Error::Membership(why)),
            Attempt::Refused(rejected) => return Err(Error::Refused(rejected)),
            Attempt::NotLeader(leader) => hint = leader.filter(|leader| *leader != core.node),
            Attempt::Later(reason) => why = reason,
        }
        core.pause(RETRY_INTERVAL).await.map_err(|_| Error::Unavailable)?;
    }
    Err(Error::Membership(why))
}

async fn change_through(core: &Core, leader: u64, credential: Option<&Credential>, change: Change) -> Attempt {
    let credential = credential.map(|credential| credential.reveal().to_owned()).unwrap_or_default();
    let mut request = Request::new(wire::ChangeRequest { change: Some(change), credential });
    request.set_timeout(ATTEMPT_TIMEOUT);
    let mut client = core.peer_client(leader, Purpose::Control);
    use wire::change_reply::Result as Reply;
    match tokio::time::timeout(ATTEMPT_TIMEOUT, client.change(request)).await {
        Ok(Ok(reply)) => match reply.into_inner().result {
            Some(Reply::Done(_)) => Attempt::Done,
            Some(Reply::NotLeader(not)) => Attempt::NotLeader((not.leader != 0).then_some(not.leader)),
            Some(Reply::Failed(why)) => Attempt::Failed(why),
            Some(Reply::Later(why)) => Attempt::Later(why),
            Some(Reply::Refused(refused)) => Attempt::Refused(convert::rejected_back(refused)),
            None => Attempt::Failed("the leader's response is invalid".to_owned()),
        },
        Ok(Err(status)) => Attempt::Later(status.to_string()),
        Err(_) => Attempt::Later("timed out waiting for the leader".to_owned()),
    }
}

/// Makes one attempt, in case this broker leads, for a broker that passes on the request of a credential's holder or
/// asks for itself.
pub(crate) async fn change_here(
    core: &Arc<Core>,
    caller: u64,
    credential: Option<&Credential>,
    change: &Change,
) -> Attempt {
    // Permissions and the registry are checked in a state that includes everything committed so far.
    let state = match core.linearizable(ATTEMPT_TIMEOUT / 2).await {
        Ok(state) if core.leads() => state,
        _ => return Attempt::NotLeader(core.leader().filter(|leader| *leader != core.node)),
    };
    if let Err(rejected) = may_have(&state, caller, credential, change) {
        ::metrics::counter!(CREDENTIALS_REFUSED_TOTAL).increment(1);
        let change = match change {
            Change::AddLearner(add) => format!("add broker {}", add.node),
            Change::Promote(node) => format!("promote broker {node}"),
            Change::Demote(node) => format!("demote broker {node}"),
            Change::Remove(node) => format!("remove broker {node}"),
            Change::TransferLeader(_) => "transfer leadership".to_owned(),
        };
        tracing::warn!(caller, %change, reason = rejected.message, "refused a membership change");
        return Attempt::Refused(rejected);
    }
    match change {
        Change::TransferLeader(to) => match transfer(core, (*to != 0).then_some(*to)).await {
            Ok(()) => Attempt::Done,
            Err(error) => Attempt::Failed(error.to_string()),
        },
        Change::Promote(node) if credential.is_none() && !state.may_claim_vote(*node, core.voters().len()) => {
            Attempt::Done
        }
        change => attempt(core, &state, change).await,
    }
}

/// Checks that a credential's holder or, without a credential, the calling broker may make a change.
fn may_have(state: &State, caller: u64, credential: Option<&Credential>, change: &Change) -> Result<(), Rejected> {
    if let Some(credential) = credential {
        let message = "the credential is unknown, revoked, or belongs to someone else";
        let actor = credential.actor(state).ok_or_else(|| Rejected::new(RejectedCode::Unauthenticated, message))?;
        return state.need(&actor, Permission::Own);
    }
    match change {
        // Enrolment is what makes a broker a member; others only pass on that it has arrived.
        Change::AddLearner(_) => Ok(()),
        Change::Promote(node) if *node == caller => Ok(()),
        Change::Promote(_) | Change::Demote(_) | Change::Remove(_) | Change::TransferLeader(_) => {
            Err(Rejected::new(RejectedCode::Forbidden, "this requires an owner's credential"))
        }
    }
}

async fn attempt(core: &Arc<Core>, state: &State, change: &Change) -> Attempt {
    let Ok(_one_at_a_time) = core.changing.try_lock() else {
        return Attempt::Later("another membership change is in progress".to_owned());
    };
    let stored = core.metrics().membership_config;
    let membership = stored.membership();
    if membership.get_joint_config().len() > 1 {
        return Attempt::Later("another membership change is in progress".to_owned());
    }
    let is_voter = |node: u64| membership.voter_ids().any(|voter| voter == node);
    let row = |node: u64| state.row::<Broker>(&node.to_be_bytes());
    match change {
        Change::AddLearner(add) => {
            core.dialer.learn(add.node, &add.address);
            if membership.get_node(&add.node).is_some() {
                return Attempt::Done;
            }
            match row(add.node) {
                None => return Attempt::Failed(format!("broker `{}` was never enrolled", add.node)),
                Some(row) if row.removed => return Attempt::Failed(format!("broker `{}` was removed", add.node)),
                Some(_) => {}
            }
            if membership.nodes().count() >= MEMBERS_MAX {
                return Attempt::Failed(format!("a cluster has at most {MEMBERS_MAX} members"));
            }
            commit(core, ChangeMembers::AddNodes(BTreeMap::from([(add.node, EmptyNode::new())])), false).await
        }
        Change::Promote(node) => {
            if is_voter(*node) {
                return Attempt::Done;
            }
            if membership.get_node(node).is_none() {
                return Attempt::Failed(format!("broker `{node}` is not a member"));
            }
            if !row(*node).is_some_and(|row| !row.removed && row.has(BrokerRole::Voter)) {
                return Attempt::Failed(format!("broker `{node}` does not have the role `voter`"));
            }
            change_voters(core, &stored, membership.voter_ids().chain([*node]).collect()).await
        }
        Change::Demote(node) => {
            let rest = BTreeSet::from_iter(membership.voter_ids().filter(|voter| voter != node));
            if !is_voter(*node) {
                Attempt::Done
            } else if rest.is_empty() {
                Attempt::Failed("the last voter cannot be demoted".to_owned())
            } else if !has_majority(core, &rest) {
                Attempt::Later(NO_MAJORITY.to_owned())
            } else if *node == core.node {
                let handed_over = transfer(core, None).await;
                Attempt::Later(handed_over.map_or_else(|it| it.to_string(), |()| "the broker still leads".to_owned()))
            } else {
                change_voters(core, &stored, rest).await
            }
        }
        Change::Remove(node) => {
            if membership.get_node(node).is_none() {
                return Attempt::Done;
            }
            if !row(*node).is_some_and(|row| row.removed) {
                return Attempt::Failed(format!("broker `{node}` has not been removed from the registry"));
            }
            // While it is a member, it can still learn of its removal, if it is reachable at all.
            if core.pause(FAREWELL).await.is_err() {
                return Attempt::Failed("this broker is stopping".to_owned());
            }
            if is_voter(*node) {
                if membership.voter_ids().count() == 1 {
                    return Attempt::Failed("the last voter cannot be removed".to_owned());
                }
                change_voters(core, &stored, membership.voter_ids().filter(|voter| voter != node).collect()).await
            } else {
                let nodes = ChangeMembers::RemoveNodes(BTreeSet::from([*node]));
                commit(core, nodes, false).await
            }
        }
        Change::TransferLeader(_) => Attempt::Failed("this is not a membership change".to_owned()),
    }
}

/// Changes the voters from `current` to `next`, unless they have changed meanwhile.
pub(crate) async fn replace_voters(core: &Core, current: &BTreeSet<u64>, next: BTreeSet<u64>) -> Attempt {
    let one_at_a_time = core.changing.try_lock();
    let stored = core.metrics().membership_config;
    if one_at_a_time.is_err() || stored.membership().get_joint_config()[..] != *std::slice::from_ref(current) {
        return Attempt::Later("another membership change is in progress".to_owned());
    }
    if !has_majority(core, &next) {
        return Attempt::Later(NO_MAJORITY.to_owned());
    }
    change_voters(core, &stored, next).await
}

/// Returns true if most of these brokers answer this leader. New voters count as soon as their entry is appended.
fn has_majority(core: &Core, voters: &BTreeSet<u64>) -> bool {
    let metrics = core.metrics();
    voters.iter().filter(|voter| core.answers(&metrics, **voter)).count() > voters.len() / 2
}

/// Why a learner cannot vote yet.
fn why_not_ready(core: &Core, node: u64) -> Option<String> {
    if core.waits() {
        // A new leader would not know that it has to wait.
        Some("waiting for leases from before the restore or recovery to expire".to_owned())
    } else if !core.answers(&core.metrics(), node) {
        // As a voter it counts at once, and without it there may be no majority.
        Some(format!("broker `{node}` is not responding"))
    } else {
        (!has_caught_up(core, node)).then(|| format!("broker `{node}` has not caught up yet"))
    }
}

/// Changes the voters through a joint configuration. Raft would skip that step for a single voter, but the removed one
/// of two voters, of any build, waits for it before it stops.
async fn change_voters(core: &Core, current: &StoredMembership, voters: BTreeSet<u64>) -> Attempt {
    let Some(still_leads) = established(&core.metrics()) else {
        return Attempt::Later("the leader has committed nothing in its term yet".to_owned());
    };
    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
    let current = current.membership();
    let mut added = voters.iter().filter(|node| current.voter_ids().all(|voter| voter != **node));
    if let Some(why) = added.find_map(|node| why_not_ready(core, *node)) {
        return Attempt::Later(why);
    }
    let nodes = current.nodes().map(|(node, _)| *node);
    let joint = Membership::new_with_defaults(vec![current.voter_ids().collect(), voters], nodes);
    match core.raft.append_membership(joint, Payload::Blank, [still_leads, unchanged]).await {
        Ok(_) => leave_joint(core).await,
        Err(error) => judge(error),
    }
}

/// Replaces a joint configuration with its new voters. Former voters stay as learners, unless all of them were removed.
async fn leave_joint(core: &Core) -> Attempt {
    let (state, stored) = (core.published.state(), core.metrics().membership_config);
    let stays = |node: &u64| state.broker(*node).is_some_and(|row| !row.removed);
    let keeps_former =
        matches!(&stored.membership().get_joint_config()[..], [old, new] if old.difference(new).any(stays));
    // Adding no voter completes the pending change.
    commit(core, ChangeMembers::AddVoterIds(BTreeSet::new()), keeps_former).await
}

/// Writes a change to the log. With `keeps_former`, former voters stay as learners.
async fn commit(core: &Core, change: ChangeMembers<u64, EmptyNode>, keeps_former: bool) -> Attempt {
    let Some(still_leads) = established(&core.metrics()) else {
        return Attempt::Later("the leader has committed nothing in its term yet".to_owned());
    };
    core.raft.change_membership_if(change, keeps_former, [still_leads]).await.map_or_else(judge, |_| Attempt::Done)
}

/// If this broker has committed an entry in the current term: the condition that it still leads that term.
fn established(metrics: &RaftMetrics<TypeConfig>) -> Option<Precondition<TypeConfig>> {
    let committed_leader_id = metrics.local_committed?.leader_id;
    let is_own = (committed_leader_id.term, committed_leader_id.node_id) == (metrics.current_term, metrics.id);
    is_own.then_some(Precondition::CommittedLeaderId { committed_leader_id })
}

/// While this broker leads: finishes a change that an earlier leader began, and drops members that the registry lists
/// as removed. A broker that is removed itself stops.
pub(crate) async fn keep(core: Arc<Core>) {
    while core.pause(KEEP_INTERVAL).await.is_ok() {
        let state = core.published.state();
        let removed = |node: &u64| state.row::<Broker>(&node.to_be_bytes()).is_some_and(|row| row.removed);
        if removed(&core.node) {
            // Whoever requested the removal through this broker gets an answer first, and with two voters, the other
            // one needs its vote.
            let _ = core.pause(REMOVED_GRACE).await;
            // With two voters, the other one cannot even begin to drop this one without its vote, however long the
            // other is away. This one may never hear that the change is complete.
            let needed = |begun| {
                let (membership, own) = (core.metrics().membership_config, core.node);
                let membership = membership.membership();
                is_one_of_two(membership, own) && (membership.get_joint_config().len() > 1) == begun
            };
            while needed(false) {
                if core.pause(RETRY_INTERVAL).await.is_err() {
                    return;
                }
            }
            let deadline = Instant::now() + core.preset.removed_wait();
            while (needed(true) || counts_on(&core)) && Instant::now() < deadline {
                if core.pause(RETRY_INTERVAL).await.is_err() {
                    return;
                }
            }
            // Its last vote may still be on the way.
            let _ = core.pause(FAREWELL).await;
            return core.fail(Fatal::Removed);
        }
        if !core.leads() {
            continue;
        }
        let membership = core.metrics().membership_config;
        let membership = membership.membership();
        if membership.get_joint_config().len() > 1 {
            finish(&core).await;
            continue;
        }
        let Some(node) = membership.nodes().map(|(node, _)| *node).find(removed) else { continue };
        if let Attempt::Later(why) | Attempt::Failed(why) = attempt(&core, &state, &Change::Remove(node)).await {
            tracing::debug!(node, why, "a removed broker is still a member");
        }
    }
}

/// Returns true if there is only one other voter, which has no majority without this one.
pub(crate) fn is_one_of_two(membership: &Membership, own: u64) -> bool {
    membership.get_joint_config().iter().any(|voters| voters.len() == 2 && voters.contains(&own))
}

/// Returns true if another broker leads and has not begun to drop this voter.
fn counts_on(core: &Core) -> bool {
    let metrics = core.metrics();
    let membership = metrics.membership_config.membership();
    metrics.current_leader.is_some_and(|leader| leader != core.node)
        && membership.get_joint_config().len() == 1
        && membership.voter_ids().any(|voter| voter == core.node)
}

/// Completes a joint configuration, which is left behind only if the leader stops in the middle of a change.
async fn finish(core: &Core) {
    let Ok(_one_at_a_time) = core.changing.try_lock() else { return };
    tracing::info!("finishing a membership change that another leader began");
    if let Attempt::Later(why) = leave_joint(core).await {
        tracing::debug!(why, "the membership change is not finished yet");
    }
}

fn judge(error: WriteError) -> Attempt {
    match error {
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(ForwardToLeader { leader_id, .. })
            | ClientWriteError::LogEntryDiscarded(ForwardToLeader { leader_id, .. }),
        ) => Attempt::NotLeader(leader_id),
        // One change at a time: the leader finishes the one in progress.
        RaftError::APIError(error) => Attempt::Later(error.to_string()),
        // This leader is stopping: the next one either has the change already or makes it.
        RaftError::Fatal(error) => Attempt::Later(error.to_string()),
    }
}

fn has_caught_up(core: &Core, node: u64) -> bool {
    let metrics = core.metrics();
    let Some(Some(matched)) = metrics.replication.as_ref().and_then(|nodes| nodes.get(&node)) else { return false };
    metrics.last_log_index.unwrap_or(0).saturating_sub(matched.index) <= PROMOTE_LAG_ENTRIES_MAX
}

/// Returns the one of these brokers that answers this leader and has the longest log.
pub(crate) fn most_of_the_log(core: &Core, among: &[u64]) -> Option<u64> {
    let metrics = core.metrics();
    let replication = metrics.replication.as_ref()?.iter();
    let others = replication.filter(|(node, _)| **node != core.node && among.contains(node));
    let others = others.filter(|(node, _)| core.answers(&metrics, **node));
    others.max_by_key(|(_, matched)| matched.as_ref().map(|id| id.index)).map(|(node, _)| *node)
}

/// Transfers leadership to a voter, by default the one with the longest log. Does nothing if this broker does not lead.
pub(crate) async fn transfer(core: &Core, to: Option<u64>) -> Result<(), Error> {
    if core.leader() != Some(core.node) {
        return Ok(());
    }
    let voters = core.voters();
    let to = match to {
        Some(to) if voters.contains(&to) => to,
        Some(to) => return Err(Error::Membership(format!("broker `{to}` is not a voter"))),
        None => most_of_the_log(core, &voters)
            .ok_or_else(|| Error::Membership("no other voter is responding".to_owned()))?,
    };
    if to == core.node {
        return Ok(());
    }
    tracing::info!(to, "transferring leadership");
    core.raft.trigger().transfer_leader(to).await.map_err(|error| Error::Raft(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{LeaderId, LogId};

    #[test]
    fn a_leader_may_change_the_membership_only_after_a_commit_in_its_own_term() {
        let may = |committed: Option<(u64, u64)>| {
            let mut metrics = RaftMetrics::new_initial(1);
            metrics.current_term = 7;
            metrics.local_committed = committed.map(|(term, node_id)| LogId::new(LeaderId { term, node_id }, 40));
            established(&metrics).is_some()
        };
        assert!(may(Some((7, 1))));
        assert!(!may(None) && !may(Some((6, 1))) && !may(Some((7, 2))));
    }
}
