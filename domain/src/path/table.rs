//! Ranks the paths to one target once, so that each session only picks from the result.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::cost::{GroupLeast, estimated_rtt_ms, sane_rtt_ms};
use super::{
    Affinity, BetterBroker, Broker, Candidate, Choice, Connector, Cost, Fate, HEARD_AGE_MS_MAX, Outside, Pair, Place,
    Question,
};
use crate::id::Id;

/// The paths to one target, without anything that depends on the client.
pub struct Table {
    question: Question,
    least: GroupLeast,
    /// Indices into the question's brokers, by node ID.
    brokers: BTreeMap<u64, usize>,
    /// The usable connectors at the deciding broker, cheapest first; standby groups follow, and then avoided connectors.
    ranked: Vec<Entry>,
    /// The pool of each connector that can be a first choice.
    pool_of: BTreeMap<Id, usize>,
    pools: Vec<Pool>,
}

/// What differs between the sessions that use one [`Table`].
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The client's measured RTTs in milliseconds, with the brokers' node IDs.
    pub rtts_ms: Vec<(u64, f64)>,
    /// See [`Question::affinity`].
    pub affinity: Option<Affinity>,
    /// See [`Question::seed`].
    pub seed: u64,
}

/// Connectors that compete by cost: one group if the application has weights, otherwise all.
struct Pool {
    hash: u64,
    weight: u32,
    /// Cheapest first, at the deciding broker.
    entries: Vec<Entry>,
    /// For each broker, its cheapest path to one of them.
    best: Vec<Option<Cost>>,
    /// For a client near each broker, and last for any other client: the brokers by estimated cost.
    estimates: Vec<OnceLock<Vec<(u64, Cost)>>>,
}

#[derive(Clone, Copy)]
struct Entry {
    id: Id,
    hash: u64,
    cost: Cost,
    is_avoided: bool,
    has_failed: bool,
}

impl Table {
    /// Ranks the paths. Of the question, this ignores what a [`Request`] has.
    pub fn new(question: Question) -> Self {
        let least = GroupLeast::of(&question.connectors);
        let cost = |broker: &Broker, connector: &Connector| least.cost(&question, broker, connector);
        let weight = |group: Id| question.weights.get(&group).copied().unwrap_or(1);
        let own = question.brokers.iter().find(|it| it.node == question.at && broker_fate(&question, it).is_none());
        let rank = |connectors: &[&Connector]| {
            let entry = |it: &&Connector| {
                let entry = Entry {
                    id: it.id,
                    hash: hash(it.id),
                    cost: cost(own?, it),
                    is_avoided: it.avoided.is_some(),
                    has_failed: it.has_failed,
                };
                Some(((entry.is_avoided, weight(it.group) == 0), entry))
            };
            let mut entries = Vec::from_iter(connectors.iter().filter_map(entry));
            entries.sort_unstable_by(|(one, a), (other, b)| {
                one.cmp(other).then(a.cost.total_ms.total_cmp(&b.cost.total_ms)).then(a.id.cmp(&b.id))
            });
            Vec::from_iter(entries.into_iter().map(|(_, entry)| entry))
        };
        let usable = Vec::from_iter(question.connectors.iter().filter(|it| connector_fate(&question, it).is_none()));
        let tier = |it: &Connector| (it.avoided.is_some(), weight(it.group) == 0);
        let first_tier = usable.iter().map(|it| tier(it)).min();
        let mut groups = BTreeMap::<Id, Vec<&Connector>>::new();
        for connector in usable.iter().filter(|it| Some(tier(it)) == first_tier) {
            let group = if question.weights.is_empty() { Id::default() } else { connector.group };
            groups.entry(group).or_default().push(connector);
        }
        let mut pool_of = BTreeMap::new();
        let mut pools = Vec::new();
        for (group, members) in groups {
            let best = question.brokers.iter().zip(least.cheapest(&question, &members));
            pool_of.extend(members.iter().map(|it| (it.id, pools.len())));
            pools.push(Pool {
                hash: hash(group),
                weight: weight(group).max(1),
                entries: rank(&members),
                best: best
                    .map(|(broker, cost)| if broker_fate(&question, broker).is_none() { cost } else { None })
                    .collect(),
                estimates: vec![OnceLock::new(); question.brokers.len() + 1],
            });
        }
        let ranked = rank(&usable);
        let brokers = question.brokers.iter().enumerate().map(|(at, it)| (it.node, at)).collect();
        Self { question, least, brokers, ranked, pool_of, pools }
    }

    /// The question that this table answers.
    pub fn question(&self) -> &Question {
        &self.question
    }

    /// Returns true if a connector is avoided, or would be if it had a peer.
    pub fn is_avoided(&self, connector: Id) -> bool {
        self.ranked.iter().rev().take_while(|it| it.is_avoided).any(|it| it.id == connector)
    }

    /// Chooses the path of a session, without listing the candidates.
    pub fn select(&self, request: &Request) -> Choice {
        let in_use = request.affinity.and_then(|it| self.pool_of.get_key_value(&it.in_use?));
        let Some(pool) = self.pool(request, in_use.map(|(_, pool)| *pool)) else { return Choice::default() };
        let at = self.question.at;
        let leg = self.client_leg(request, at);
        let best = pool.entries.first().map(|it| it.cost.with_client(leg));
        let chosen = best.and_then(|best| match (in_use, request.affinity) {
            (Some((id, _)), _) => Some(*id),
            (None, Some(affinity)) => {
                let good = pool.entries.partition_point(|it| !best.is_much_better_than(it.cost.with_client(leg)));
                pool.entries[..good].iter().max_by_key(|it| splitmix(affinity.key ^ it.hash)).map(|it| it.id)
            }
            (None, None) => {
                let near = pool.entries.partition_point(|it| it.cost.with_client(leg).is_near(best));
                Some(draw(&pool.entries[..near], request.seed))
            }
        });
        // If the two best connectors share a fault, the next session must reach a third.
        let mut others = pool.entries.iter().chain(&self.ranked).filter(|it| Some(it.id) != chosen);
        let second = others.clone().find(|it| !it.is_avoided && !it.has_failed).or_else(|| others.next());
        let better_broker = self.best_elsewhere(pool, request).and_then(|(node, cost)| {
            let Some(best) = best else { return Some(BetterBroker { node, saves_ms: 0.0 }) };
            cost.is_much_better_than(best).then_some(BetterBroker { node, saves_ms: best.total_ms - cost.total_ms })
        });
        let pair = |connector| Pair { broker: at, connector };
        Choice { chosen: chosen.map(pair), second: second.map(|it| pair(it.id)), better_broker, candidates: Vec::new() }
    }

    /// The wanted pairs with their costs and fates, best first; those that cannot be chosen come last.
    pub fn candidates(
        &self,
        request: &Request,
        choice: &Choice,
        wants_broker: impl Fn(&Broker) -> bool,
        wants_connector: impl Fn(&Connector) -> bool,
    ) -> Vec<Candidate> {
        let question = &self.question;
        let chosen = self.ranked.iter().find(|it| choice.chosen.is_some_and(|pair| pair.connector == it.id));
        let pool = chosen.and_then(|it| self.pool_of.get(&it.id));
        let mut candidates = Vec::new();
        for broker in question.brokers.iter().filter(|it| wants_broker(it)) {
            let leg = self.client_leg(request, broker.node);
            let best = pool.and_then(|pool| self.pools[*pool].entries.first()).map(|it| it.cost.with_client(leg));
            for connector in question.connectors.iter().filter(|it| wants_connector(it)) {
                let pair = Pair { broker: broker.node, connector: connector.id };
                let cost = self.least.cost(question, broker, connector).with_client(leg);
                let by_ms = cost.total_ms - chosen.map_or(0.0, |it| it.cost.with_client(leg).total_ms);
                let own_pool = self.pool_of.get(&connector.id);
                let fate =
                    match (broker_fate(question, broker), connector_fate(question, connector), &connector.avoided) {
                        (_, Some(fate @ Fate::OutsideRegions), _) | (Some(fate), _, _) | (_, Some(fate), _) => fate,
                        _ if broker.node != question.at => Fate::OtherBroker,
                        (_, _, Some(why)) if own_pool.is_none() => Fate::Avoided { why: why.clone() },
                        _ if Some(pair) == choice.chosen => Fate::Chosen,
                        _ if own_pool != pool => Fate::OtherGroup,
                        _ if Some(pair) == choice.second => Fate::Second,
                        _ if by_ms <= 0.0 || best.is_some_and(|best| cost.is_near(best)) => Fate::NearTie,
                        _ => Fate::Costlier { by_ms },
                    };
                let broker_name = broker.name.clone();
                candidates.push(Candidate { pair, broker_name, connector_name: connector.name.clone(), cost, fate });
            }
        }
        candidates.sort_unstable_by(|a, b| {
            let by_cost = a.cost.total_ms.total_cmp(&b.cost.total_ms);
            b.fate.is_usable().cmp(&a.fate.is_usable()).then(by_cost).then(a.pair.cmp(&b.pair))
        });
        candidates
    }

    /// Weighted rendezvous hashing: raising a group's weight moves users only to that group.
    fn pool(&self, request: &Request, in_use: Option<usize>) -> Option<&Pool> {
        if in_use.is_some() || self.pools.len() == 1 {
            return self.pools.get(in_use.unwrap_or(0));
        }
        let key = request.affinity.map_or(request.seed, |it| it.group_key);
        let score = |pool: &Pool| (splitmix(key ^ pool.hash) as f64 / u64::MAX as f64).ln() / f64::from(pool.weight);
        self.pools.iter().max_by(|a, b| score(a).total_cmp(&score(b)))
    }

    /// The cheapest path through another broker: one that the client has measured, or the best estimate.
    fn best_elsewhere(&self, pool: &Pool, request: &Request) -> Option<(u64, Cost)> {
        let by_cost = |a: &(u64, Cost), b: &(u64, Cost)| a.1.total_ms.total_cmp(&b.1.total_ms).then(a.0.cmp(&b.0));
        let (origin, place) = self.origin(request);
        let estimates = pool.estimates[origin].get_or_init(|| {
            let estimate = |(broker, best): (&Broker, &Option<Cost>)| {
                Some((broker.node, best.as_ref()?.with_client((estimated_rtt_ms(place, broker.place), false))))
            };
            let mut all = Vec::from_iter(self.question.brokers.iter().zip(&pool.best).filter_map(estimate));
            all.sort_unstable_by(by_cost);
            all
        });
        let at = self.question.at;
        let estimated = estimates.iter().find(|(node, _)| *node != at && measured(request).all(|it| it.0 != *node));
        let cost = |(node, ms)| Some((node, pool.best[*self.brokers.get(&node)?]?.with_client((ms, true))));
        measured(request).filter(|(node, _)| *node != at).filter_map(cost).chain(estimated.copied()).min_by(by_cost)
    }

    /// The RTT from the client to a broker, and whether it is measured.
    fn client_leg(&self, request: &Request, node: u64) -> (f64, bool) {
        if let Some((_, ms)) = measured(request).find(|it| it.0 == node) {
            return (ms, true);
        }
        let place = self.brokers.get(&node).and_then(|at| self.question.brokers[*at].place);
        (estimated_rtt_ms(self.origin(request).1, place), false)
    }

    /// A client of unknown location is assumed to be near the broker with the lowest measured RTT. Also returns the
    /// index into [`Pool::estimates`].
    fn origin(&self, request: &Request) -> (usize, Option<Place>) {
        let Question { brokers, client, .. } = &self.question;
        let known = measured(request).filter_map(|(node, ms)| Some((*self.brokers.get(&node)?, ms)));
        match known.filter(|(at, _)| brokers[*at].place.is_some()).min_by(|a, b| a.1.total_cmp(&b.1)) {
            Some((at, _)) if client.is_none() => (at, brokers[at].place),
            _ => (brokers.len(), *client),
        }
    }
}

fn measured(request: &Request) -> impl Iterator<Item = (u64, f64)> {
    request.rtts_ms.iter().filter_map(|(node, ms)| Some((*node, sane_rtt_ms(*ms)?)))
}

/// Why a broker cannot be chosen.
fn broker_fate(question: &Question, broker: &Broker) -> Option<Fate> {
    if question.brokers_outside.get(&broker.node) == Some(&Outside::Allowed) {
        Some(Fate::OutsideRegions)
    } else if broker.draining {
        Some(Fate::BrokerDraining)
    } else {
        (!broker.fresh).then_some(Fate::BrokerStale)
    }
}

/// Why a connector cannot be chosen.
fn connector_fate(question: &Question, connector: &Connector) -> Option<Fate> {
    if question.connectors_outside.get(&connector.id) == Some(&Outside::Allowed) {
        Some(Fate::OutsideRegions)
    } else if let Some(why) = &connector.unhealthy {
        Some(Fate::Unhealthy { why: why.clone() })
    } else {
        connector.links.iter().all(|link| link.heard_age_ms > HEARD_AGE_MS_MAX).then_some(Fate::Unheard)
    }
}

/// Power of two choices: draws two connectors by seed, and returns the less loaded one. `near` must not be empty.
fn draw(near: &[Entry], seed: u64) -> Id {
    let count = near.len() as u64;
    let first = splitmix(seed) % count;
    let second = match count {
        1 => first,
        _ => (first + 1 + splitmix(seed ^ u64::MAX) % (count - 1)) % count,
    };
    let [first, second] = [first, second].map(|at| &near[at as usize]);
    if second.cost.load_over_group_ms < first.cost.load_over_group_ms { second.id } else { first.id }
}

/// The same in every build, so that all brokers give a user the same connector.
fn hash(id: Id) -> u64 {
    splitmix(id.seq ^ u64::from(id.epoch) << 48)
}

/// **Source** Steele, Lea, Flood: Fast splittable pseudorandom number generators (2014).
fn splitmix(seed: u64) -> u64 {
    let mut z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
