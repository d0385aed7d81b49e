//! Changes to who can have an identity, and with it all of its access. Each may be a gain unless it is known to be narrower.

use ipnet::IpNet;

use super::concerned::changed;
use super::{Cause, Certainty, Direction, Effect, IndexedState, Target};
use crate::rows::{Directory, JoinRule, Placement};
use crate::segment::parse_network;
use crate::{State, spec};

pub(super) fn compare(sides: [&IndexedState<'_>; 2]) -> Vec<Effect> {
    let mut found = Vec::new();
    let other = |at: usize| sides[1 - at].state;
    for (at, rule) in changed::<JoinRule>(sides) {
        // A rule that a restore has made void admits nobody.
        let counterpart = other(at).by_id::<JoinRule>(rule.id()).filter(|row| !row.is_void(other(at)));
        if !rule.is_void(sides[at].state) && !counterpart.is_some_and(|wider| admits_all_of(&wider, &rule)) {
            found.push((at, Target::JoinRule(rule.spec.name)));
        }
    }
    for (at, placement) in changed::<Placement>(sides) {
        let counterpart = other(at).by_id::<Placement>(placement.id()).filter(|row| row.site == placement.site);
        let kept = Vec::from_iter(counterpart.iter().flat_map(networks));
        let only_here = networks(&placement).filter(|network| !kept.iter().any(|wider| wider.contains(network)));
        let only_here = Vec::from_iter(only_here);
        if !only_here.is_empty() {
            let fallbacks = around(other(at), &placement, &only_here);
            found.extend(fallbacks.map(|name| (1 - at, Target::Workload(name))));
            found.push((at, Target::Workload(placement.name)));
        }
    }
    for (at, directory) in changed::<Directory>(sides) {
        let Some(provider) = &directory.login else { continue };
        let admits_others = match other(at).by_id::<Directory>(directory.id()) {
            Some(counterpart) => counterpart.login.is_none_or(|other| may_admit_more(provider, &other)),
            None => provider.create_users,
        };
        if admits_others {
            found.push((at, Target::Directory(directory.name)));
        }
    }
    let effect = |(at, target)| Effect {
        direction: if at == 1 { Direction::Gain } else { Direction::Loss },
        target,
        certainty: Certainty::Possible,
        from_ms: None,
        cause: Cause::default(),
    };
    found.into_iter().map(effect).collect()
}

fn may_admit_more(provider: &spec::Directory, other: &spec::Directory) -> bool {
    let skips_provider = |directory: &spec::Directory| directory.codes() == spec::Codes::SignIn;
    provider.trusts_otherwise(other)
        || provider.claims != other.claims
        || (provider.create_users && (!other.create_users || provider.domains != other.domains))
        || (skips_provider(provider) && !skips_provider(other))
}

/// Returns true if every token that meets `narrower` meets `wider` too, and gets the same from it.
fn admits_all_of(wider: &JoinRule, narrower: &JoinRule) -> bool {
    let apart_from_claims = |rule: &JoinRule| {
        let spec::JoinRule { issuer, keys, ca, audience, publish, .. } = rule.spec.clone();
        (issuer, keys, ca, audience, publish.map(|publish| publish.domain), rule.target, rule.segment_groups.clone())
    };
    let accepts = |pattern: &String, value: &String| {
        let prefix = pattern.strip_suffix('*').filter(|prefix| !prefix.contains('*'));
        pattern == value || prefix.is_some_and(|prefix| value.starts_with(prefix))
    };
    apart_from_claims(wider) == apart_from_claims(narrower)
        && wider.spec.claims.iter().all(|(claim, accepted)| {
            let values = narrower.spec.claims.get(claim).map(|own| &own.any);
            values.is_some_and(|values| {
                values.iter().all(|value| accepted.any.iter().any(|pattern| accepts(pattern, value)))
            })
        })
}

/// The other workloads of a site that have these addresses when `own` does not.
fn around(state: &State, own: &Placement, addresses: &[IpNet]) -> impl Iterator<Item = String> {
    let has_one =
        move |row: &Placement| networks(row).any(|wider| addresses.iter().any(|network| wider.contains(network)));
    state
        .rows::<Placement>()
        .filter(move |row| row.id != own.id && row.site == own.site && has_one(row))
        .map(|row| row.name)
}

fn networks(placement: &Placement) -> impl Iterator<Item = IpNet> {
    placement.addresses.iter().filter_map(|text| parse_network(text))
}
