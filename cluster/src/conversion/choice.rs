//! Chooses the one broker that converts.
//!
//! Each broker names a *converter* in its greetings: the voter with the best log that it has met, which may be itself. A
//! broker converts once a majority of the voters names it. Like an elected leader, it then has every committed entry.
//!
//! **Invariant:** at most one broker ever converts. Two conversions would each count as committed. A choice of another
//! broker is durable, and changes only to the one that this broker has chosen in turn, and so has given up converting.

use std::collections::BTreeMap;
use std::io;

use selvedge_proto::peer as wire;

use crate::core::Core;
use crate::raft::types::Membership;

pub(super) enum Step {
    /// Why this broker cannot convert now.
    Wait(String),
    /// A majority has chosen this broker. None of them has seen this term.
    Convert { term: u64 },
}

/// The unconverted brokers that one has met, itself included.
type Standings = BTreeMap<u64, (wire::Standing, wire::Unconverted)>;

pub(super) async fn step(core: &Core) -> io::Result<Step> {
    let acquaintances = &core.acquaintances;
    if acquaintances.knows_of_older_broker() {
        return Ok(Step::Wait(super::OLDER_BROKER.to_owned()));
    }
    let (membership, standings) = acquaintances.unconverted();
    let chosen = choose(core.node, &standings).filter(|node| acquaintances.may_choose(&standings[node].0));
    let Some(converter) = chosen.or(acquaintances.converter()) else {
        return Ok(Step::Wait("start a majority of the voters with this release".to_owned()));
    };
    acquaintances.set_converter(converter).await?;
    if converter != core.node {
        let name = core.published.state().broker(converter).map_or_else(|| converter.to_string(), |row| row.name);
        return Ok(Step::Wait(format!("broker `{name}` has the newest data, and must be running to convert it")));
    }
    Ok(match has_majority(core.node, &membership, &standings) {
        true => Step::Convert { term: 1 + standings.values().map(|(it, _)| newest_term(it)).max().unwrap_or(0) },
        false => Step::Wait("start a majority of the voters with this release".to_owned()),
    })
}

/// The broker among `standings` that `own` is to name now.
fn choose(own: u64, standings: &Standings) -> Option<u64> {
    let (_, before) = standings.get(&own)?;
    if before.converter != 0 && before.converter != own {
        let (_, chosen) = standings.get(&before.converter)?;
        return Some(chosen.converter).filter(|next| standings.contains_key(next));
    }
    // Among equal logs, the latest stored event leaves the least to decide again. The others fetch older events from it.
    let rank = |node: &u64| {
        let (standing, unconverted) = &standings[node];
        (log_end(standing), unconverted.journal_end, unconverted.journal_events, *node)
    };
    let voters = standings.iter().filter(|(_, (_, it))| it.is_voter).map(|(node, _)| *node);
    voters.max_by_key(rank).filter(|best| rank(best).0 >= rank(&own).0)
}

fn has_majority(own: u64, membership: &Membership, standings: &Standings) -> bool {
    let agrees = |node: &&u64| **node == own || standings.get(node).is_some_and(|(_, it)| it.converter == own);
    membership.get_joint_config().iter().all(|voters| voters.iter().filter(agrees).count() * 2 > voters.len())
}

/// Ordered as Raft compares logs.
fn log_end(standing: &wire::Standing) -> Option<(u64, u64, u64)> {
    standing.last.map(|last| (last.term, last.node, last.index))
}

fn newest_term(standing: &wire::Standing) -> u64 {
    standing.vote.map_or(0, |vote| vote.term).max(standing.last.map_or(0, |last| last.term))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::SmallRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    /// Brokers act on old and partial views of each other, and finally all meet.
    #[test]
    fn exactly_one_broker_converts_and_no_majority_has_a_better_log() {
        for seed in 0..2_000 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let nodes = 1..=[3, 5][seed as usize % 2];
            let membership = Membership::new_with_defaults(vec![BTreeSet::from_iter(nodes.clone())], []);
            let mut truth = Standings::from_iter(nodes.clone().map(|node| {
                let last = Some(wire::LogId { term: rng.random_range(1..3), node: 1, index: rng.random_range(5..8) });
                let unconverted =
                    wire::Unconverted { is_voter: true, journal_end: rng.random_range(0..2), ..Default::default() };
                (node, (wire::Standing { last, ..Default::default() }, unconverted))
            }));
            let mut views = BTreeMap::<u64, Standings>::new();
            let mut converted = BTreeSet::new();
            for round in 0..200 {
                let own = rng.random_range(nodes.clone());
                let view = views.entry(own).or_default();
                view.extend(
                    truth.clone().into_iter().filter(|(node, _)| *node == own || round > 40 || rng.random_ratio(1, 4)),
                );
                if converted.contains(&own) {
                    continue;
                }
                let converter = &mut truth.get_mut(&own).unwrap().1.converter;
                *converter = choose(own, view).unwrap_or(*converter);
                if *converter == own && has_majority(own, &membership, view) {
                    converted.insert(own);
                }
            }
            let [converter] = Vec::from_iter(converted)[..] else { panic!("seed {seed}: {truth:?}") };
            let better = truth.values().filter(|(it, _)| log_end(it) > log_end(&truth[&converter].0));
            assert!(better.count() * 2 < truth.len(), "seed {seed}");
        }
    }
}
