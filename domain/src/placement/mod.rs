//! Which brokers should vote, and which losses the current voters survive.
//!
//! **Invariant:** a new voter is stable and allowed to vote. While a voter is in trouble, no working voter gives its vote
//! to another broker.
//! **Invariant:** the result of [`next_voters`] has no successor until a broker's condition changes.

mod stability;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use stability::{Observed, Stability};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Node ID.
    pub node: u64,
    /// Name of its region.
    pub region: String,
    /// It has a vote now.
    pub is_voter: bool,
    /// It has the role `voter`.
    pub may_vote: bool,
    /// It leads now.
    pub is_leader: bool,
    /// How well it has worked recently.
    pub condition: Condition,
}

/// How well a member has worked recently; worse is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// It has worked for long enough to get a vote or the leadership.
    Stable,
    /// It works, but has not for that long.
    Recovering,
    /// It is draining, cannot write well, or has just fallen silent.
    Impaired,
    /// It has been silent for long enough to lose its vote.
    Dead,
}

/// The losses that the voters survive, counting only those that respond.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Tolerance {
    /// Number of voters.
    pub voters: usize,
    /// Number of voters that respond.
    pub responding: usize,
    /// Number of those that may fail without the loss of the quorum.
    pub failures: usize,
    /// The regions whose loss alone would end the quorum.
    pub critical_regions: Vec<String>,
}

impl Tolerance {
    /// Examines the current voters.
    pub fn of(members: &[Member]) -> Self {
        Self::among(members.iter().filter(|it| it.is_voter))
    }

    /// Returns true if a majority of the voters responds.
    pub fn has_quorum(&self) -> bool {
        self.responding > self.voters / 2
    }

    fn among<'a>(voters: impl Iterator<Item = &'a Member> + Clone) -> Self {
        let mut regions = BTreeMap::<&str, usize>::new();
        for voter in voters.clone().filter(|it| it.condition != Condition::Dead) {
            *regions.entry(&voter.region).or_default() += 1;
        }
        let voters = voters.count();
        let responding = regions.values().sum::<usize>();
        let failures = responding.saturating_sub(voters / 2 + 1);
        let critical = regions.into_iter().filter(|(_, count)| *count > failures);
        Self { voters, responding, failures, critical_regions: critical.map(|(name, _)| name.to_owned()).collect() }
    }
}

impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, responding, failures, critical_regions } = self;
        let any = if *failures == 1 { "any one voter".to_owned() } else { format!("any {failures} voters") };
        match &critical_regions[..] {
            _ if !self.has_quorum() => write!(f, "the cluster has no quorum: {responding} of {voters} voters respond"),
            _ if *voters == 1 => f.write_str("the cluster does not survive the loss of its only voter"),
            _ if *failures == 0 => {
                write!(f, "the cluster survives no further loss: it needs all {responding} voters that respond")
            }
            [] => write!(f, "the cluster survives the loss of {any}, or of any one region"),
            regions => {
                write!(f, "the cluster survives the loss of {any}, but not of the region `{}`", regions.join("` or `"))
            }
        }
    }
}

/// The voters that the autopilot should change to now, if it should. `count` is the wanted number.
pub fn next_voters(members: &[Member], count: usize, leader_region: &str) -> Option<BTreeSet<u64>> {
    let current = BTreeSet::from_iter(members.iter().filter(|it| it.is_voter).map(|it| it.node));
    let chosen = choose(members, count, leader_region);
    let working = chosen.iter().filter(|it| it.condition <= Condition::Recovering).count();
    let next = BTreeSet::from_iter(chosen.iter().map(|it| it.node));
    (next != current && working > next.len() / 2).then_some(next)
}

/// Voters among the responding members that would survive more than the current ones, even if all of those responded.
/// Roles are ignored, because an owner can grant them.
pub fn better_voters(members: &[Member]) -> Option<BTreeSet<u64>> {
    let present = members.iter().filter(|it| it.is_voter || it.condition != Condition::Dead);
    let members =
        Vec::from_iter(present.map(|it| Member { may_vote: true, condition: Condition::Stable, ..it.clone() }));
    let now = Tolerance::of(&members);
    let chosen = choose(&members, now.voters.max(2) | 1, "");
    let then = Tolerance::among(chosen.iter().copied());
    let is_better =
        then.failures > now.failures || (then.critical_regions.is_empty() && !now.critical_regions.is_empty());
    is_better.then(|| chosen.iter().map(|it| it.node).collect())
}

/// Fills the votes one by one, each from a region that has the fewest so far. Ties keep a vote where it is.
fn choose<'a>(members: &'a [Member], count: usize, leader_region: &str) -> Vec<&'a Member> {
    let is_eligible = |it: &Member| it.may_vote && it.condition == Condition::Stable;
    let voters = members.iter().filter(|it| it.is_voter);
    let is_calm = voters.clone().all(is_eligible);
    let mut pool = Vec::from_iter(members.iter().filter(|it| it.is_voter || is_eligible(it)));
    // An even number of voters survives no more than one fewer, and has one more that can fail.
    let largest_odd = pool.len().saturating_sub(1) | 1;
    let count = if pool.len() >= count { count } else { largest_odd.max(voters.count()) };
    let mut chosen = Vec::<&Member>::new();
    while chosen.len() < count {
        let rank = |it: &Member| {
            let must_go = (it.condition == Condition::Dead, !it.may_vote);
            let in_region = chosen.iter().filter(|other| other.region == it.region).count();
            let is_preferred = !leader_region.is_empty() && it.region == leader_region;
            let is_impaired = it.condition == Condition::Impaired;
            (
                must_go,
                !is_calm && !it.is_voter,
                is_impaired,
                in_region,
                !is_preferred,
                !it.is_voter,
                !it.is_leader,
                it.node,
            )
        };
        let Some(best) = (0..pool.len()).min_by_key(|at| rank(pool[*at])) else { break };
        chosen.push(pool.swap_remove(best));
    }
    chosen
}
