//! Moves votes and the leadership as [`selvedge_domain::placement`] advises.
//!
//! Every broker observes all others, so that a new leader knows at once which ones have been failing.
//!
//! **Invariant:** a vote moves in one joint configuration, so the cluster never depends on an extra voter.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use selvedge_domain::State;
use selvedge_domain::placement::{self, Condition, Member, Observed, Stability};
use selvedge_domain::rows::{Autopilot, Broker, BrokerRole};

use crate::config::Preset;
use crate::core::Core;
use crate::membership::{self, Attempt};
use crate::metrics::AUTOPILOT_CHANGES_TOTAL;
use crate::peers::reports::Reported;

const INTERVAL: Duration = Duration::from_millis(500);

/// Something that the autopilot has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutopilotChange {
    /// It gave this broker a vote.
    Promoted(u64),
    /// It took this broker's vote.
    Demoted(u64),
    /// It offered this broker the leadership.
    Transferred(u64),
}

/// How long a broker must be silent to lose its vote, and at least work to get one. **Units**: milliseconds.
fn period_ms(preset: Preset) -> u64 {
    match preset {
        Preset::Lan | Preset::Wan => 30_000,
        Preset::Test | Preset::TestSlow => 6_000,
    }
}

pub(crate) async fn run(core: Arc<Core>) {
    let period_ms = period_ms(core.preset);
    let mut histories = BTreeMap::<u64, Stability>::new();
    let mut arrangement = (None, Vec::new());
    let mut arranged_ms = 0;
    while core.next_round(INTERVAL).await {
        let (state, now_ms) = (core.published.state(), core.clock.boottime_ms());
        if !core.lease.open() {
            histories.values_mut().for_each(Stability::interrupt);
            continue;
        }
        let members = observe(&core, &state, &mut histories, period_ms);
        let current = (core.leader(), core.voters());
        if arrangement != current {
            (arrangement, arranged_ms) = (current, now_ms);
        }
        // An owner's removal or demotion takes several steps, which this must not undo.
        let is_settled = now_ms >= arranged_ms + period_ms / 3;
        if let Some(settings) = state.autopilot()
            && is_settled
            && core.leads()
        {
            for change in act(&core, &settings, &members).await {
                if let AutopilotChange::Transferred(to) = change {
                    // If the transfer fails, or that broker hands the leadership on, the next attempt waits longer.
                    histories.entry(to).or_default().relapse();
                }
                tracing::info!(?change, "the autopilot has changed the cluster");
                ::metrics::counter!(AUTOPILOT_CHANGES_TOTAL).increment(1);
                // Fails only if nobody records them.
                let _ = core.autopilot_changes.send(change);
            }
        }
    }
}

fn observe(core: &Core, state: &State, histories: &mut BTreeMap<u64, Stability>, period_ms: u64) -> Vec<Member> {
    let (nodes, voters, leader) = (core.members(), core.voters(), core.leader());
    histories.retain(|node, _| nodes.contains(node));
    let member = |node: u64| {
        let row = state.broker(node).unwrap_or_default();
        let history = histories.entry(node).or_default();
        Member {
            node,
            is_voter: voters.contains(&node),
            may_vote: row.has(BrokerRole::Voter) && !row.removed,
            is_leader: leader == Some(node),
            condition: history.observe(observed(core, node, &row), core.clock.boottime_ms(), period_ms),
            region: row.region,
        }
    };
    nodes.into_iter().map(member).collect()
}

fn observed(core: &Core, node: u64, row: &Broker) -> Observed {
    let is_well = |it: &Reported| !it.no_lease && !it.no_room && it.sync_ms().is_none();
    let is_well = if node == core.node { Some(core.disks.slow().is_none()) } else { core.reported_by(node, is_well) };
    match is_well {
        None => Observed::Silent,
        Some(true) if !row.draining && !row.peer.is_empty() => Observed::Working,
        Some(_) => Observed::Impaired,
    }
}

/// Takes at most one step.
async fn act(core: &Core, settings: &Autopilot, members: &[Member]) -> Vec<AutopilotChange> {
    let is_elsewhere = |it: &Member| it.is_leader && it.region != settings.leader_region;
    match placement::next_voters(members, settings.voters as usize, &settings.leader_region) {
        Some(next) if next.contains(&core.node) => change_voters(core, members, next).await,
        Some(next) => hand_over(core, members, |it| next.contains(&it.node)).await,
        None if !settings.leader_region.is_empty() && members.iter().any(is_elsewhere) => {
            hand_over(core, members, |it| it.region == settings.leader_region).await
        }
        None => Vec::new(),
    }
}

async fn change_voters(core: &Core, members: &[Member], next: BTreeSet<u64>) -> Vec<AutopilotChange> {
    let current = BTreeSet::from_iter(members.iter().filter(|it| it.is_voter).map(|it| it.node));
    if let Attempt::Later(why) | Attempt::Failed(why) = membership::replace_voters(core, &current, next).await {
        tracing::debug!(why, "the autopilot's change is not complete");
    }
    // Even after a failure, the joint configuration may be in the log, and the next leader completes it.
    let membership = core.metrics().membership_config;
    let now = membership.membership().get_joint_config().last().unwrap_or(&current);
    let promoted = now.difference(&current).copied().map(AutopilotChange::Promoted);
    promoted.chain(current.difference(now).copied().map(AutopilotChange::Demoted)).collect()
}

async fn hand_over(core: &Core, members: &[Member], is_wanted: impl Fn(&Member) -> bool) -> Vec<AutopilotChange> {
    let able = members.iter().filter(|it| it.is_voter && it.may_vote && it.condition == Condition::Stable);
    let able = Vec::from_iter(able.filter(|it| is_wanted(it)).map(|it| it.node));
    match membership::most_of_the_log(core, &able) {
        Some(to) if membership::transfer(core, Some(to)).await.is_ok() => vec![AutopilotChange::Transferred(to)],
        _ => Vec::new(),
    }
}
