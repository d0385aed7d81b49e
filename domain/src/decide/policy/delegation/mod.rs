//! Delegations, and the rules that hold for them whoever makes a change.
//!
//! **Invariant:** allotments do not overlap, and every segment of a delegated group lies within its allotment.
//! **Invariant:** a lead's policy names only segments of its own group.
//! **Invariant:** nobody becomes a lead by getting a name.

pub(crate) mod destinations;
pub(crate) mod lead;
mod restrictions;

use std::collections::{BTreeMap, BTreeSet};

use super::apply::put_row;
use super::rollback::Rollback;
use crate::decide::register::binding;
use crate::decide::{Draft, invalid, not_found};
use crate::limits::DELEGATION_ENTRIES_MAX;
use crate::name::Pattern;
use crate::policy::is_there;
use crate::register::Usage;
use crate::rows::{ConnectorGroup, Delegation, Group, HolderKind, JoinRule, Reference, Segment, SegmentGroup};
use crate::scope::Scope;
use crate::segment::parse_network;
use crate::state::{IndexKey, Table};
use crate::{Event, Id, Rejected, RejectedCode, State, spec};
use destinations::{DestinationSet, Destinations};

/// Creates or replaces a delegation. `restored` has its leads in the revision that a rollback returns to.
pub(crate) fn put(draft: &mut Draft, new: &spec::Delegation, restored: Option<&[Reference]>) -> Result<(), Rejected> {
    let wrong = |message: String| invalid(format!("delegation `{}`: {message}", new.name));
    if new.networks.is_empty() || new.connector_groups.is_empty() {
        return Err(wrong("`networks` and `connector_groups` are required: they limit what leads can reach".into()));
    }
    let lists = [&new.users, &new.groups, &new.hosts, &new.networks, &new.connector_groups];
    if lists.iter().any(|list| list.len() > DELEGATION_ENTRIES_MAX) {
        return Err(wrong(format!("each list can have at most {DELEGATION_ENTRIES_MAX} entries")));
    }
    let mut leads = leads(draft, new, restored)?;
    if restored.is_some() && !draft.loosens {
        // A rollback reappoints nobody.
        let present = draft.state.find::<Delegation>(IndexKey::name(&new.name)).unwrap_or_default().leads;
        leads.retain(|lead| present.iter().any(|own| own.id == lead.id && (own.id.is_some() || own.name == lead.name)));
    }
    let state = &*draft.state;
    let id_of = |table: Table, what: &str, name: &str| {
        state.find_id(table, &IndexKey::name(name)).ok_or_else(|| not_found(what, name))
    };
    let mut row = Delegation {
        name: new.name.clone(),
        segment_group: id_of(Table::SegmentGroup, "application group", &new.segment_group)?,
        leads,
        ..Delegation::default()
    };
    for host in &new.hosts {
        row.hosts.push(Pattern::parse(host).map_err(|error| wrong(error.to_string()))?.to_string());
    }
    for text in &new.networks {
        let network = parse_network(text).ok_or_else(|| wrong(format!("`{text}` is not a valid CIDR network")))?;
        row.networks.push(network.to_string());
    }
    for group in &new.connector_groups {
        row.connector_groups.push(id_of(Table::ConnectorGroup, "connector group", group)?);
    }
    put_row(draft, &new.name, |id| Delegation { id: Some(id), ..row }, Event::DelegationPut, Delegation::id);
    Ok(())
}

/// Sets the fields of a segment that nobody writes, before it is stored.
pub(crate) fn mark_segment(draft: &Draft, mut new: Segment) -> Segment {
    let old = draft.state.find::<Segment>(IndexKey::name(&new.name));
    new.disabled_by_lead = old.as_ref().is_some_and(|old| old.disabled_by_lead);
    new.confined_to = match (draft.state.delegation_of(&new), old) {
        (Some(delegation), _) => delegation.networks,
        // A former lead may still control where these names point.
        (None, Some(old)) if (&old.hosts, &old.groups) == (&new.hosts, &new.groups) => old.confined_to,
        (None, _) => Vec::new(),
    };
    new
}

/// After all changes: checks the invariants, and confines segments to the networks that are allotted now.
pub(crate) fn settle(draft: &mut Draft, rollback: Option<&Rollback>) -> Result<(), Rejected> {
    check_policies(draft)?;
    let all = Scope::all(draft.state);
    if all.delegations.is_empty() && rollback.is_none() {
        return Ok(());
    }
    all.delegations.iter().try_for_each(|it| check_references(draft.state, it))?;
    check_allotments(draft.state, &all.delegations)?;
    let allotments =
        Vec::from_iter(all.delegations.iter().map(|it| (it, DestinationSet::of(&Destinations::allotted(it)))));
    for segment in Vec::from_iter(draft.state.rows::<Segment>()) {
        let then = rollback.and_then(|it| it.state().find::<Segment>(IndexKey::name(&segment.name)));
        let mut networks = then.map(|then| then.confined_to);
        for (delegation, allotted) in allotments.iter().filter(|(it, _)| segment.groups.contains(&it.segment_group)) {
            check_is_within(delegation, allotted, &segment).map_err(invalid)?;
            networks = Some(delegation.networks.clone());
        }
        if let Some(confined_to) = networks.filter(|networks| *networks != segment.confined_to) {
            draft.emit(Event::SegmentPut(Segment { confined_to, ..segment }));
        }
    }
    Ok(())
}

/// After a restore: any delegation may have been revoked or narrowed since the state was saved.
pub(crate) fn remove_leads(draft: &mut Draft) {
    for row in Vec::from_iter(draft.state.rows::<Delegation>().filter(|row| !row.leads.is_empty())) {
        draft.emit(Event::DelegationPut(Delegation { leads: Vec::new(), ..row }));
    }
}

/// Returns true unless a change only removes leads.
pub(crate) fn may_empower(old: &Delegation, new: &Delegation) -> bool {
    let is_same_allotment = *new == Delegation { leads: new.leads.clone(), ..old.clone() };
    new.leads.iter().filter_map(|lead| lead.id).any(|id| !is_same_allotment || !old.names(id))
}

fn leads(
    draft: &mut Draft,
    new: &spec::Delegation,
    restored: Option<&[Reference]>,
) -> Result<Vec<Reference>, Rejected> {
    let old = draft.state.find::<Delegation>(IndexKey::name(&new.name)).unwrap_or_default();
    let users = new.users.iter().map(|name| (HolderKind::User, name));
    let names = users.chain(new.groups.iter().map(|name| (HolderKind::Group, name)));
    let leads =
        binding::resolve_all(draft, &format!("delegation `{}`", new.name), names, Usage::Leads, &old.leads, restored)?;
    if let Some(unknown) = leads.iter().find(|lead| lead.id.is_none()) {
        return Err(not_found(&unknown.kind.to_lowercase(), &unknown.name));
    }
    // `get` leaves out deleted leads.
    let mut kept = old.leads.clone();
    kept.retain(|lead| is_there(draft.state, lead) || leads.iter().any(|new| new.id == lead.id));
    let kept = binding::respelt(draft.state, &kept, &leads).unwrap_or(kept);
    if kept != old.leads {
        draft.put_unrevised(&Delegation { leads: kept, ..old });
    }
    Ok(leads)
}

/// A lead's policy would silently stop applying to a segment that leaves its group.
fn check_policies(draft: &Draft) -> Result<(), Rejected> {
    let events = draft.changes.events[draft.begun.events..].iter().filter_map(|envelope| envelope.event.as_ref());
    let segments = events.filter_map(|event| if let Event::SegmentPut(row) = event { Some(row) } else { None });
    // For each segment, the group and name of the leads' policies that name it.
    let mut policies: BTreeMap<Id, Vec<(Id, String)>> = BTreeMap::new();
    for policy in draft.state.policies_naming(segments.clone().map(Segment::id)) {
        let Some(group) = policy.scope else { continue };
        let name = policy.name.clone();
        policy.into_named().for_each(|id| policies.entry(id).or_default().push((group, name.clone())));
    }
    for segment in segments {
        let mut policies = policies.get(&segment.id()).into_iter().flatten();
        if let Some((_, policy)) = policies.find(|(group, _)| !segment.groups.contains(group)) {
            let message = format!(
                "application `{}` cannot leave its application group while a lead's policy `{}` names it: change or \
                 delete the policy too",
                segment.name, policy
            );
            return Err(Rejected::new(RejectedCode::InUse, message));
        }
    }
    Ok(())
}

pub(crate) fn check_references(state: &State, delegation: &Delegation) -> Result<(), Rejected> {
    let name = &delegation.name;
    let in_use = |what: &str| {
        Err(Rejected::new(RejectedCode::InUse, format!("delegation `{name}` uses {what} that is being deleted")))
    };
    if state.by_id::<SegmentGroup>(delegation.segment_group).is_none() {
        return in_use("an application group");
    }
    if delegation.connector_groups.iter().any(|id| state.by_id::<ConnectorGroup>(*id).is_none()) {
        return in_use("a connector group");
    }
    for group in delegation.leads.iter().filter_map(|lead| state.by_id::<Group>(lead.id?)) {
        if let Some(user) = group.users.iter().find(|user| user.id.is_none()) {
            return Err(invalid(format!(
                "group `{}` leads delegation `{name}`, so its members must exist: create the user `{}` first",
                group.display_name, user.name
            )));
        }
    }
    Ok(())
}

/// No two delegations, nor a delegation and a publisher, share a segment group or a destination.
fn check_allotments(state: &State, delegations: &[Delegation]) -> Result<(), Rejected> {
    let mut taken: Vec<(String, Vec<Id>, Destinations)> = Vec::new();
    for rule in state.rows::<JoinRule>() {
        let Some(publishing) = &rule.spec.publish else { continue };
        let names = Destinations::new(&[format!("*.{}", publishing.domain)], &[]);
        taken.push((format!("join rule `{}`", rule.spec.name), rule.segment_groups, names));
    }
    let mut all = DestinationSet::default();
    taken.iter().for_each(|(_, _, destinations)| all.add(destinations));
    let mut all_groups = BTreeSet::from_iter(taken.iter().flat_map(|(_, groups, _)| groups).copied());
    for delegation in delegations {
        let own = format!("delegation `{}`", delegation.name);
        let allotted = Destinations::allotted(delegation);
        let conflicts = !all_groups.insert(delegation.segment_group) || allotted.first_shared(&all).is_some();
        let others = if conflicts { &taken[..] } else { &[] };
        for (other, groups, destinations) in others {
            let message = match allotted.first_shared(&DestinationSet::of(destinations)) {
                Some(shared) => format!("{own} and {other} overlap in `{shared}`"),
                None if groups.contains(&delegation.segment_group) => {
                    format!("{own} and {other} cannot have the same application group")
                }
                None => continue,
            };
            return Err(Rejected::new(RejectedCode::Conflict, message));
        }
        all.add(&allotted);
        taken.push((own, vec![delegation.segment_group], allotted));
    }
    Ok(())
}

/// **Errors** with a message for the author of the change.
fn check_is_within(delegation: &Delegation, allotted: &DestinationSet, segment: &Segment) -> Result<(), String> {
    let what = match Destinations::of(segment).first_outside(allotted) {
        Some(outside) => format!("`{outside}`"),
        None if segment.internet => "the internet".to_owned(),
        None if segment.connector_groups.iter().all(|id| delegation.connector_groups.contains(id)) => return Ok(()),
        None => "one of its connector groups".to_owned(),
    };
    Err(format!("application `{}`: {what} is not allotted to delegation `{}`", segment.name, delegation.name))
}
