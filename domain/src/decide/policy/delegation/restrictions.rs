//! Keeps a lead's change of a segment from affecting other segments, or from evading an administrator's deny.
//!
//! Only connectors know which names lead to the same server. So while a deny singles out a destination in an allotment, any
//! new destination on the same port counts as an alias of it.

use std::collections::BTreeSet;

use cedar_policy::pst::{BinaryOp, Expr, PatternElem};

use super::destinations::{DestinationSet, Destinations};
use crate::name::{Host, is_private};
use crate::policy::{ActionKind, DeniedHosts, Effects, Expression as _, Tree, pattern_texts};
use crate::rows::{Delegation, Policy, PolicyMode, PortRange, Segment};
use crate::{Id, State};

/// What administrators' policies and segments mean for the leads of one delegation.
#[derive(Default)]
pub(super) struct Restrictions {
    /// Segments that a deny singles out, even as its exception, or that an administrator has disabled.
    locked: BTreeSet<Id>,
    /// The locked segments and those outside the group, each with whether it is on the internet.
    reserved: Vec<(Destinations, bool)>,
    /// The destinations of those that are private.
    reserved_private: DestinationSet,
    /// The destinations of those on the internet.
    reserved_internet: DestinationSet,
    /// Their former names, in lower case.
    former_names: BTreeSet<String>,
    /// Sorted and disjoint.
    denied_ports: Vec<PortRange>,
    denies_host: bool,
    denies_group: bool,
}

impl Restrictions {
    pub fn on(state: &State, delegation: &Delegation) -> Self {
        let allotted = Destinations::allotted(delegation);
        let mut found = Self::default();
        let mut denied = BTreeSet::new();
        let mut excepted = BTreeSet::new();
        let mut denied_hosts = DeniedHosts::default();
        for policy in
            state.rows::<Policy>().filter(|it| it.scope.is_none() && !it.expired && it.mode() == PolicyMode::Enforce)
        {
            // Most policies are `allow` rules, which cannot exclude a segment, and parsing them all would take seconds.
            if policy.allow.is_some() {
                continue;
            }
            let Ok(tree) = Tree::parse(&policy.template) else {
                found.denies_host = true;
                continue;
            };
            let forbids = tree.forbids() && !tree.is_only_about(ActionKind::Egress);
            found.denies_host |= forbids && tree.clauses.iter().any(|clause| tests_host(&clause.body, &allotted));
            denied_hosts.extend(&DeniedHosts::of(&tree));
            let effects = Effects::of_tree(&tree);
            for (at, place) in policy.references.iter().enumerate().filter(|(_, it)| it.kind.starts_with("Segment")) {
                if !effects.admits(at) {
                    denied.extend(place.id);
                } else if forbids {
                    excepted.extend(place.id);
                }
            }
        }
        // No segment can leave the group, so a rule about all of it singles out none.
        found.denies_group = denied.remove(&delegation.segment_group);
        excepted.remove(&delegation.segment_group);
        let allotted = DestinationSet::of(&allotted);
        for segment in state.rows::<Segment>() {
            let is_in = |ids: &BTreeSet<Id>| segment.groups.iter().chain(&segment.id).any(|id| ids.contains(id));
            let is_own = segment.groups.contains(&delegation.segment_group);
            let is_disabled = segment.disabled && !segment.disabled_by_lead;
            let is_denied = is_in(&denied) || is_disabled;
            // A denied network outside the group covers its aliases anyway; a disabled one does not.
            let networks: &[String] = if is_disabled && !segment.internet { &segment.networks } else { &[] };
            if is_denied && (is_own || Destinations::new(&segment.hosts, networks).first_shared(&allotted).is_some()) {
                found.denied_ports.extend(&segment.ports);
            }
            // Aliases are compared only with the names that the team's segments have.
            let has_denied_host = || {
                let own = Destinations::new(&segment.hosts, &[]);
                denied_hosts.hosts.iter().any(|host| own.has(host))
                    || segment.hosts.iter().any(|name| !name.starts_with('*') && denied_hosts.may_match(name))
            };
            let is_locked = is_denied || is_in(&excepted) || (is_own && !denied_hosts.is_empty() && has_denied_host());
            found.locked.extend(segment.id.filter(|_| is_locked));
            if is_locked || !is_own {
                let destinations = Destinations::of(&segment);
                let set = if segment.internet { &mut found.reserved_internet } else { &mut found.reserved_private };
                set.add(&destinations);
                found.reserved.push((destinations, segment.internet));
                found.former_names.extend(segment.former_names.iter().map(|name| name.to_lowercase()));
            }
        }
        found.denied_ports = merged(found.denied_ports);
        found
    }

    /// Why a lead cannot create, change or delete a segment; none if they can. It names nothing that they cannot see.
    pub fn obstacle(&self, old: Option<&Segment>, new: Option<&Segment>) -> Option<String> {
        let kept = old.zip(new).filter(|(old, new)| is_same_route(old, new));
        // The name too: the administrator's file would bind the deny to the next segment that has it.
        if old.is_some_and(|old| self.locked.contains(&old.id())) && kept.is_none_or(|(old, new)| old.name != new.name)
        {
            return Some("an administrator has disabled it, or has a deny rule that depends on it".to_owned());
        }
        // A file from before a rename would move its deny to the lead's segment.
        let named = new.filter(|new| old.is_none_or(|old| old.name != new.name));
        if named.is_some_and(|new| self.former_names.contains(&new.name.to_lowercase())) {
            return Some("administrators' files may still use this name for a renamed application".to_owned());
        }
        if kept.is_some() {
            return None;
        }
        for segment in old.into_iter().chain(new) {
            if let Some(shared) = self.first_reserved(segment) {
                return Some(format!("`{shared}` overlaps with an application that only administrators can change"));
            }
            // Through these, the deny also applies to the names of other segments.
            if self.denies_group && !segment.networks.is_empty() {
                return Some(
                    "an administrator's deny rule depends on the networks of its application group".to_owned(),
                );
            }
        }
        new.filter(|new| self.may_add_alias(old, new)).map(|_| {
            "a new host, address or port could lead to a server that an administrator has restricted".to_owned()
        })
    }

    fn first_reserved(&self, segment: &Segment) -> Option<String> {
        let all = Destinations::of(segment);
        let mut public = Destinations::of(segment);
        public.networks.retain(|network| !is_private(network.network()) || !is_private(network.broadcast()));
        all.first_shared(&self.reserved_private).or_else(|| public.first_shared(&self.reserved_internet))?;
        // The message names the entry that overlaps with the oldest such segment.
        let [all, public] = [all, public].map(|own| (DestinationSet::of(&own), own));
        self.reserved.iter().find_map(|(other, is_internet)| {
            let (set, own) = if *is_internet { &public } else { &all };
            other.first_shared(set).and_then(|_| own.first_shared(&DestinationSet::of(other)))
        })
    }

    fn may_add_alias(&self, old: Option<&Segment>, new: &Segment) -> bool {
        if !self.denies_host && self.denied_ports.is_empty() {
            return false;
        }
        let before = |old: &Segment| DestinationSet::of(&Destinations::of(old));
        let same_hosts = old.filter(|old| Destinations::of(new).first_outside(&before(old)).is_none());
        let open_before = same_hosts.map_or(&[][..], |old| &old.ports[..]);
        new.ports.iter().any(|range| {
            let contains =
                |it: &PortRange| it.transport == range.transport && it.first <= range.first && range.last <= it.last;
            (self.denies_host || overlaps(&self.denied_ports, range)) && !open_before.iter().any(contains)
        })
    }
}

/// The same ports as sorted, disjoint ranges.
fn merged(mut ranges: Vec<PortRange>) -> Vec<PortRange> {
    ranges.sort_unstable_by_key(|range| (range.transport, range.first));
    ranges.dedup_by(|next, kept| {
        let joins = next.transport == kept.transport && next.first <= kept.last;
        if joins {
            kept.last = kept.last.max(next.last);
        }
        joins
    });
    ranges
}

/// Returns true if a range has a port in common with ranges from [`merged`].
fn overlaps(merged: &[PortRange], range: &PortRange) -> bool {
    let at = merged.partition_point(|it| (it.transport, it.last) < (range.transport, range.first));
    merged.get(at).is_some_and(|it| it.transport == range.transport && it.first <= range.last)
}

fn is_same_route(old: &Segment, new: &Segment) -> bool {
    // A disabled segment still matches, but an inclusive one no longer lends its permits to narrower ones.
    let may_toggle = !old.inclusive && (!old.disabled || old.disabled_by_lead);
    // Enabling and disabling in one transaction would make an administrator's block the lead's own.
    ((old.disabled, old.disabled_by_lead) == (new.disabled, new.disabled_by_lead) || may_toggle)
        && (&old.hosts, &old.networks, &old.ports, &old.connector_groups, old.inclusive)
            == (&new.hosts, &new.networks, &new.ports, &new.connector_groups, new.inclusive)
        && (&old.weights, old.balance) == (&new.weights, new.balance)
}

/// Returns true if a condition may tell hosts of an allotment apart.
fn tests_host(condition: &Expr, allotted: &Destinations) -> bool {
    let is_host = |operand: &Expr| matches!(operand, Expr::GetAttr { attr, .. } if attr == "host");
    let may_be_allotted = |operand: &Expr| {
        let text = operand.as_text().filter(|text| text.is_ascii());
        text.and_then(|text| Host::parse(text).ok()).is_none_or(|host| allotted.has(&host))
    };
    match condition {
        _ if is_host(condition) => true,
        Expr::BinaryOp { op: BinaryOp::Eq | BinaryOp::NotEq, left, right } if is_host(left) => may_be_allotted(right),
        Expr::BinaryOp { op: BinaryOp::Contains, left, right } if is_host(right) => {
            left.as_set().is_none_or(|hosts| hosts.iter().any(|host| may_be_allotted(host)))
        }
        Expr::Like { expr, pattern } if is_host(expr) => may_match(pattern, allotted),
        _ => condition.operands().into_iter().any(|operand| tests_host(operand, allotted)),
    }
}

/// Judges a pattern of `like` by what follows its last wildcard.
fn may_match(pattern: &[PatternElem], allotted: &Destinations) -> bool {
    let suffix = pattern_texts(pattern).pop().expect("even an empty pattern has one text");
    let may_be_address = suffix.chars().all(|c| c.is_ascii_hexdigit() || ".:".contains(c));
    let mut hosts = allotted.hosts.iter().map(ToString::to_string);
    may_be_address || hosts.any(|host| host.ends_with(&suffix) || suffix.ends_with(host.trim_start_matches('*')))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = PortRange> {
        (0..2, 1..30u32, 0..8u32).prop_map(|(transport, first, more)| PortRange {
            transport,
            first,
            last: first + more,
        })
    }

    proptest! {
        #[test]
        fn merged_ranges_overlap_what_any_of_them_did(ranges in prop::collection::vec(range(), 0..8), own in range()) {
            let mut same_transport = ranges.iter().filter(|it| it.transport == own.transport);
            let any = same_transport.any(|it| it.first <= own.last && own.first <= it.last);
            prop_assert_eq!(overlaps(&merged(ranges), &own), any);
        }
    }
}
