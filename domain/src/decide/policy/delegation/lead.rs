//! The limits on a transaction of a team lead.
//!
//! **Invariant:** nothing that a lead does changes a verdict outside their scope, or lifts an administrator's deny.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::check_is_within;
use super::destinations::{DestinationSet, Destinations};
use super::restrictions::Restrictions;
use crate::command::{Apply, CompiledPolicy, PolicyReference};
use crate::decide::policy::publish::used_among;
use crate::decide::policy::rollback::Rollback;
use crate::decide::{Draft, invalid};
use crate::limits::DELEGATED_OBJECTS_MAX;
use crate::rows::{Policy, Segment, SegmentGroup, WebApplication};
use crate::scope::Scope;
use crate::spec::{self, Action, Key, Kind, Object};
use crate::state::{IndexKey, Table};
use crate::{Id, Permission, Rejected, RejectedCode, State};

/// A lead's transaction that has begun.
pub(crate) struct Transaction {
    scope: Scope,
    before: State,
}

impl Transaction {
    /// Checks that the actor may change the objects that a transaction names. Returns none for an administrator.
    pub fn begin(draft: &mut Draft, change: &Apply) -> Result<Option<Self>, Rejected> {
        let Some(scope) = draft.state.scope_of(&draft.actor, Permission::Manage)? else { return Ok(None) };
        draft.scope = Some(scope.clone());
        let own = Self { scope, before: State::clone(draft.state) };
        // Without `..`, so that no new field is open to leads by accident.
        let Apply {
            puts,
            deletes,
            edits,
            restores,
            expect_revision: _,
            reason: _,
            managed_by: _,
            picks_living: _,
            loosens: _,
        } = change;
        if restores.is_some() || puts.iter().any(|put| !put.secrets.is_empty()) {
            return Err(refused("only administrators can roll back the configuration or store secrets"));
        }
        let objects = puts.iter().filter_map(|put| put.object.as_ref());
        for key in objects.clone().map(Object::key).chain(objects.filter_map(Object::renamed_from)) {
            own.check_key(key.kind as i32, &key.name)?;
        }
        deletes.iter().try_for_each(|delete| own.check_key(delete.kind, &delete.name))?;
        edits.iter().try_for_each(|edit| own.check_key(edit.kind, &edit.name))?;
        Ok(Some(own))
    }

    /// Checks what the transaction has done to segments. This precedes the checks whose messages name others' objects.
    pub fn check(&self, after: &State) -> Result<(), Rejected> {
        let mut changed: BTreeMap<Id, [Option<Segment>; 2]> = BTreeMap::new();
        let tables = [&self.before, after].map(|state| state.snapshot_of(Table::Segment));
        for (side, table) in tables.iter().enumerate() {
            for row in table.rows_not_in::<Segment>(&tables[1 - side]) {
                let id = row.id();
                changed.entry(id).or_default()[side] = Some(row);
            }
        }
        let deleted = Vec::from_iter(changed.iter().filter(|(_, [_, new])| new.is_none()).map(|(id, _)| *id));
        let used_by_others = used_among(after, &deleted, |policy| policy.scope.is_none());
        let published = LazyCell::new(|| {
            let mut all = BTreeMap::<Id, Vec<WebApplication>>::new();
            after.rows::<WebApplication>().for_each(|row| all.entry(row.segment).or_default().push(row));
            all
        });
        let redirects = |old: &Segment, new: &Segment| {
            let moves = |it: &WebApplication| {
                old.connector_groups != new.connector_groups || it.endpoint(&self.before) != it.endpoint(after)
            };
            published.get(&old.id()).is_some_and(|all| all.iter().any(moves))
        };
        let mut allotments = BTreeMap::new();
        let mut restrictions = BTreeMap::new();
        for [old, new] in changed.values().map(|sides| sides.each_ref().map(Option::as_ref)) {
            let Some(segment) = old.or(new) else { continue };
            let name = &segment.name;
            let delegation = self.scope.delegation_of(segment).ok_or_else(|| {
                refused(format!("application `{name}` must be in an application group that is delegated to you"))
            })?;
            let obstacle = match new {
                Some(new) => {
                    let allotted = allotments
                        .entry(delegation.id())
                        .or_insert_with(|| DestinationSet::of(&Destinations::allotted(delegation)));
                    check_is_within(delegation, allotted, new).map_err(refused)?;
                    if changes_check(old, new) {
                        Some("leads cannot change `check`, or the hosts and ports that it is sent to")
                    } else if old.is_some_and(|old| redirects(old, new)) {
                        Some("an administrator has published it at a portal, so leads cannot change where that leads")
                    } else if changes_credential(old, new) {
                        Some("leads cannot change `credential`, or the hosts, ports and connectors that it covers")
                    } else if changes_offline_access(old, new) {
                        Some("leads cannot change `offline_for`, or the hosts, ports and connectors that it covers")
                    } else {
                        changes_reserved_field(old, new)
                            .then_some("leads cannot change `groups`, `owners`, `regions` or `shares_address`")
                    }
                }
                None => used_by_others
                    .contains(&segment.id())
                    .then_some("an administrator's policy or web application uses it"),
            };
            let limits =
                restrictions.entry(delegation.id()).or_insert_with(|| Restrictions::on(&self.before, delegation));
            if let Some(why) = obstacle.map(str::to_owned).or_else(|| limits.obstacle(old, new)) {
                return Err(refused(format!("application `{name}`: {why}; ask an administrator to make this change")));
            }
        }
        self.check_counts(after)
    }

    fn check_key(&self, kind: i32, name: &str) -> Result<(), Rejected> {
        let (kind, table, what) = match Kind::try_from(kind) {
            Ok(Kind::Segment) => (Kind::Segment, Table::Segment, "application"),
            Ok(Kind::Policy) => (Kind::Policy, Table::Policy, "policy"),
            _ => return Err(refused(format!("`{name}`: leads can only change applications and policies"))),
        };
        let exists = self.before.find_id(table, &IndexKey::name(name)).is_some();
        if exists && !self.scope.manages(&self.before, &Key { kind, name: name.to_owned() }) {
            return Err(refused(format!(
                "{what} `{name}` is not delegated to you: for a new one, choose another name"
            )));
        }
        Ok(())
    }

    fn check_counts(&self, after: &State) -> Result<(), Rejected> {
        let before = LazyCell::new(|| self.counts(&self.before));
        if self.counts(after).iter().any(|(group, now)| *now > DELEGATED_OBJECTS_MAX && *now > before[group]) {
            let message = format!("a delegation can have at most {DELEGATED_OBJECTS_MAX} applications and policies");
            return Err(Rejected::new(RejectedCode::Limit, message));
        }
        Ok(())
    }

    /// The number of applications and policies in each of the lead's segment groups.
    fn counts(&self, state: &State) -> BTreeMap<Id, usize> {
        let mut counts = BTreeMap::from_iter(self.scope.delegations.iter().map(|it| (it.segment_group, 0)));
        // A segment may list a group twice.
        let of_segments = state.rows::<Segment>().flat_map(|row| BTreeSet::from_iter(row.groups));
        for group in of_segments.chain(state.rows::<Policy>().filter_map(|row| row.scope)) {
            counts.entry(group).and_modify(|count| *count += 1);
        }
        counts
    }
}

/// The segment group to which a policy is limited: if a lead writes it, had written it before a rollback, or keeps it by
/// `delegated_to`.
pub(crate) fn policy_scope(
    draft: &Draft,
    policy: &spec::Policy,
    compiled: Option<&CompiledPolicy>,
    rollback: Option<&Rollback>,
) -> Result<Option<Id>, Rejected> {
    let state = &*draft.state;
    let name = &policy.name;
    let references = compiled.iter().flat_map(|compiled| &compiled.references);
    let places: Vec<&PolicyReference> = references.filter(|it| it.kind.starts_with("Segment")).collect();
    let is_within = |group: Id| !places.is_empty() && places.iter().all(|place| is_in(state, place, group));
    if let Some(rollback) = rollback {
        let then = rollback.state().find::<Policy>(IndexKey::name(name));
        // The limit outlives the delegation. The rollback may have recreated the group with another ID.
        let group_now = |id: Id| {
            let deleted =
                rollback.state().by_id::<SegmentGroup>(id).filter(|_| state.by_id::<SegmentGroup>(id).is_none());
            deleted.and_then(|group| state.find_id(Table::SegmentGroup, &IndexKey::name(&group.name))).unwrap_or(id)
        };
        return Ok(then.and_then(|then| then.scope).map(group_now));
    }
    // A test would let a lead block the changes of administrators.
    let suits_lead =
        policy.allow.as_deref().or(policy.deny.as_deref()).is_some_and(is_for_leads) && policy.tests.is_empty();
    let Some(scope) = &draft.scope else {
        if policy.delegated_to.is_empty() {
            return Ok(None);
        }
        let group = state.find_id(Table::SegmentGroup, &IndexKey::name(&policy.delegated_to));
        return group.filter(|group| suits_lead && is_within(*group)).map(Some).ok_or_else(|| {
            invalid(format!(
                "policy `{name}`: the leads of `{}` could not have written this: remove `delegated_to` to take it over",
                policy.delegated_to
            ))
        });
    };
    if !suits_lead {
        return Err(refused(format!(
            "policy `{name}`: leads can only write `allow` or `deny`, without `tests`, `anonymous`, `accounts`, `egress` or `talk`"
        )));
    }
    scope.delegations.iter().map(|it| it.segment_group).find(|group| is_within(*group)).map(Some).ok_or_else(|| {
        refused(format!(
            "policy `{name}` must name one application group that is delegated to you, or applications in it"
        ))
    })
}

/// Lists what leads may use, so that no new field or action is open to them by accident.
fn is_for_leads(rule: &spec::Rule) -> bool {
    let spec::Rule { groups, users, workloads, directories, segments, segment_groups, when, unless, action, .. } =
        rule.clone();
    let allowed = spec::Rule {
        groups,
        users,
        workloads,
        directories,
        segments,
        segment_groups,
        when,
        unless,
        action,
        ..spec::Rule::default()
    };
    *rule == allowed && matches!(rule.action(), Action::Unspecified | Action::Connect)
}

fn is_in(state: &State, place: &PolicyReference, group: Id) -> bool {
    let name = IndexKey::name(&place.name);
    match place.kind.as_str() {
        "Segment" => state.find::<Segment>(name).is_some_and(|row| row.groups.contains(&group)),
        _ => state.find_id(Table::SegmentGroup, &name) == Some(group),
    }
}

/// Other groups bring others' policies with them, and owners can lift a deny by approving access.
fn changes_reserved_field(old: Option<&Segment>, new: &Segment) -> bool {
    let Some(old) = old else {
        return new.shares_address || new.groups.len() > 1 || !new.owners.is_empty() || !new.regions.is_empty();
    };
    let keeps_owners = old.owners.len() == new.owners.len()
        && old
            .owners
            .iter()
            .zip(&new.owners)
            .all(|(old, new)| old.id == new.id && (old.id.is_some() || old.name == new.name));
    !keeps_owners || (&old.groups, &old.regions, old.shares_address) != (&new.groups, &new.regions, new.shares_address)
}

/// A check makes connectors send a request that no policy has allowed.
fn changes_check(old: Option<&Segment>, new: &Segment) -> bool {
    let request = |it: &Segment| {
        Some((it.check.clone()?, Vec::from_iter(it.checked_hosts()), Vec::from_iter(it.checked_ports())))
    };
    old.and_then(request) != request(new)
}

/// A credential is valid on any server that the application has.
fn changes_credential(old: Option<&Segment>, new: &Segment) -> bool {
    let covered = |it: &Segment| {
        let reach =
            (it.hosts.clone(), it.networks.clone(), it.ports.clone(), it.connector_groups.clone(), it.inclusive);
        (it.credential != 0).then_some((it.credential, reach))
    };
    old.and_then(covered) != covered(new)
}

/// Offline access delays revocations.
fn changes_offline_access(old: Option<&Segment>, new: &Segment) -> bool {
    let covered = |it: &Segment| {
        let reach = (it.hosts.clone(), it.networks.clone(), it.ports.clone(), it.connector_groups.clone());
        (it.offline_ms > 0).then_some((it.offline_ms, reach))
    };
    old.and_then(covered) != covered(new)
}

fn refused(message: impl Into<String>) -> Rejected {
    Rejected::new(RejectedCode::Forbidden, message)
}
