//! Segments that are published under a join rule, not written by an administrator.
//!
//! **Invariant:** a publisher chooses only names below the rule's domain, and their ports. Everything else comes from the rule.
//! **Invariant:** a withdrawn segment that a policy or web application names stays as a row without hosts, so that both
//! apply again when it returns.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use super::revision;
use crate::command::{Publish, Rejected, RejectedCode, Service};
use crate::decide::machines::ephemeral;
use crate::decide::{Draft, invalid};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::{Limit, NAME_CHARS_MAX, PUBLISHED_MAX};
use crate::name::{Host, is_in_zone};
use crate::policy::Effects;
use crate::rows::{JoinRule, Policy, PortRange, Segment, Transport, WebApplication};
use crate::spec::Object;
use crate::state::{IndexKey, Shared, State, Table};

/// What a list of services comes to under a rule.
#[derive(Debug, Default)]
pub struct Publication {
    /// Why services cannot be published, by their names.
    pub refused: BTreeMap<String, String>,
    /// Segments to create or change, without IDs.
    puts: Vec<Segment>,
    withdrawn: Vec<Segment>,
}

impl Publication {
    /// Returns true if the state already has exactly this.
    pub fn is_in_force(&self) -> bool {
        self.puts.is_empty() && self.withdrawn.is_empty()
    }
}

impl State {
    /// The segments that a rule has published and not withdrawn.
    pub fn published_by(&self, rule: &JoinRule) -> Vec<Segment> {
        let is_own = |row: &Segment| row.published_by.eq_ignore_ascii_case(&rule.spec.name) && !row.is_withdrawn();
        self.sharing(&Segment::of_publisher(&rule.spec.name)).into_iter().filter(is_own).collect()
    }

    /// What would change if exactly these services were published.
    ///
    /// **Errors** if the rule does not publish, or there are too many services.
    pub fn publication(&self, rule: &JoinRule, services: &[Service]) -> Result<Publication, Rejected> {
        let forbidden = || Rejected::new(RejectedCode::Forbidden, "the join rule has no `publish`");
        let domain = &rule.spec.publish.as_ref().ok_or_else(forbidden)?.domain;
        if services.len() > PUBLISHED_MAX {
            let message = format!("a join rule can publish at most {PUBLISHED_MAX} services");
            return Err(Rejected::new(RejectedCode::Limit, message));
        }
        let taken = taken_names(self);
        let ports_max = self.cluster().unwrap_or_default().limit(Limit::SegmentPorts);
        let mut before: BTreeMap<String, Segment> =
            self.published_by(rule).into_iter().map(|row| (row.name.clone(), row)).collect();
        let (mut publication, mut seen) = (Publication::default(), BTreeSet::new());
        for service in services.iter().filter(|service| seen.insert(&service.name)) {
            let host = format!("{}.{domain}", service.name);
            match check_host(&host, domain, &taken).and_then(|()| ports_of(service, ports_max)) {
                Err(why) => drop(publication.refused.insert(service.name.clone(), why)),
                Ok(ports) => {
                    let (old, new) = (before.remove(&host), segment(rule, host, ports));
                    publication
                        .puts
                        .extend((old.map(|old| Segment { id: None, ..old }).as_ref() != Some(&new)).then_some(new));
                }
            }
        }
        publication.withdrawn = before.into_values().collect();
        Ok(publication)
    }
}

/// The names and hosts of administrators' segments.
fn taken_names(state: &State) -> BTreeSet<String> {
    let written = state.rows::<Segment>().filter(|row| row.published_by.is_empty());
    written.flat_map(|row| row.hosts.into_iter().chain([row.name.to_lowercase()])).collect()
}

fn check_host(host: &str, domain: &str, taken: &BTreeSet<String>) -> Result<(), String> {
    if host.len() > NAME_CHARS_MAX {
        return Err(format!("its host name would have more than {NAME_CHARS_MAX} characters"));
    }
    if !host.is_ascii() || !matches!(Host::parse(host), Ok(Host::Name(parsed)) if parsed == host) {
        return Err("its name is not a valid host name in lower case".to_owned());
    }
    // Like any narrower segment, a published one would hide the wildcard from its users.
    let parents = host.match_indices('.').map(|(at, _)| &host[at..]).filter(|parent| parent.len() > domain.len());
    match [host.to_owned()].into_iter().chain(parents.map(|parent| format!("*{parent}"))).find(|it| taken.contains(it))
    {
        Some(name) => Err(format!("an application created by an administrator already uses `{name}`")),
        None => Ok(()),
    }
}

fn ports_of(service: &Service, ports_max: u64) -> Result<Vec<PortRange>, String> {
    let of =
        |transport: Transport, ports: &[u32]| ports.iter().map(|port| (transport as i32, *port)).collect::<Vec<_>>();
    let ports = BTreeSet::from_iter([of(Transport::Tcp, &service.tcp), of(Transport::Udp, &service.udp)].concat());
    if !(1..=ports_max).contains(&(ports.len() as u64)) || ports.iter().any(|(_, port)| !(1..=65_535).contains(port)) {
        return Err(format!("it must have 1 to {ports_max} TCP or UDP ports between 1 and 65535"));
    }
    Ok(ports.into_iter().map(|(transport, port)| PortRange { transport, first: port, last: port }).collect())
}

fn segment(rule: &JoinRule, host: String, ports: Vec<PortRange>) -> Segment {
    Segment {
        name: host.clone(),
        hosts: vec![host],
        ports,
        connector_groups: vec![rule.target],
        groups: rule.segment_groups.clone(),
        published_by: rule.spec.name.clone(),
        ..Segment::default()
    }
}

pub(crate) fn publish(draft: &mut Draft, publish: &Publish) -> Result<(), Rejected> {
    let rule = ephemeral::admitting(draft, publish.rule, &publish.proof)?;
    crate::decide::check_version(publish.expect_revision, crate::policy::revision(draft.state))?;
    let publication = draft.state.publication(&rule, &publish.services)?;
    if publication.is_in_force() {
        return Ok(());
    }
    withdraw(draft, publication.withdrawn);
    for row in publication.puts {
        let id = draft.state.find::<Segment>(IndexKey::name(&row.name)).map_or(draft.next_id(), |old| old.id());
        draft.emit(Event::SegmentPut(Segment { id: Some(id), ..row }));
    }
    revision::next(draft, &format!("services published by join rule `{}`", rule.spec.name));
    Ok(())
}

/// Brings the segments of a rule in line after it was changed or deleted.
pub(crate) fn follow(draft: &mut Draft, old: &JoinRule, new: Option<&JoinRule>) {
    let domain = |rule: &JoinRule| rule.spec.publish.as_ref().map(|publish| publish.domain.clone());
    let rows = draft.state.published_by(old);
    let Some(new) = new.filter(|new| domain(new) == domain(old) && new.target == old.target) else {
        return withdraw(draft, rows);
    };
    for row in rows {
        let changed = Segment { id: row.id, ..segment(new, row.name.clone(), row.ports.clone()) };
        if changed != row {
            draft.emit(Event::SegmentPut(changed));
        }
    }
}

/// Withdraws the published segments whose hosts an administrator's segment has now.
pub(crate) fn displace(draft: &mut Draft) -> Result<(), Rejected> {
    // Afterwards, nothing would show that a wildcard has taken a name out of a denied segment group.
    check_denies(draft.state)?;
    let taken = OnceCell::new();
    for rule in Vec::from_iter(draft.state.rows::<JoinRule>()) {
        let Some(publishing) = &rule.spec.publish else { continue };
        let taken = taken.get_or_init(|| taken_names(draft.state));
        let mut rows = draft.state.published_by(&rule);
        rows.retain(|row| check_host(&row.name, &publishing.domain, taken).is_err());
        withdraw(draft, rows);
    }
    Ok(())
}

/// In a rollback: frees the name of a segment that was published then, and that an administrator has taken over since.
pub(crate) fn hand_back(draft: &mut Draft, then: &Object) {
    if let Object::Segment(then) = then
        && !then.published_by.is_empty()
        && let Some(row) =
            draft.state.find::<Segment>(IndexKey::name(&then.name)).filter(|row| row.published_by.is_empty())
    {
        withdraw(draft, vec![Segment { published_by: then.published_by.clone(), ..row }]);
    }
}

fn withdraw(draft: &mut Draft, rows: Vec<Segment>) {
    let used = used_among(draft.state, &Vec::from_iter(rows.iter().map(Segment::id)), |_| true);
    for Segment { id, name, published_by, .. } in rows {
        draft.emit(match used.contains(&id.unwrap_or_default()) {
            true => Event::SegmentPut(Segment { id, name, published_by, ..Segment::default() }),
            false => Event::Deleted(Deleted { table: Table::Segment as u32, id, name }),
        });
    }
}

/// Deletes the withdrawn segments that nothing names any more.
pub(crate) fn tidy(draft: &mut Draft) {
    let mut rows = Vec::from_iter(draft.state.rows().filter(Segment::is_withdrawn));
    let used = used_among(draft.state, &Vec::from_iter(rows.iter().map(Segment::id)), |_| true);
    rows.retain(|row| !used.contains(&row.id()));
    withdraw(draft, rows);
}

/// Of some segments, those that a web application or one of the selected policies names.
pub(super) fn used_among(state: &State, segments: &[Id], is_selected: fn(&Policy) -> bool) -> BTreeSet<Id> {
    let policies = state.policies_naming(segments.iter().copied()).filter(is_selected);
    let named = BTreeSet::from_iter(policies.flat_map(Policy::into_named));
    let is_used = |id: &Id| named.contains(id) || !state.sharing::<WebApplication>(&Shared::Named(*id)).is_empty();
    segments.iter().copied().filter(is_used).collect()
}

/// After all changes: no publisher can lift a deny by withdrawing a segment.
pub(crate) fn check_denies(state: &State) -> Result<(), Rejected> {
    let published = Vec::from_iter(state.rows::<Segment>().filter(|row| !row.published_by.is_empty()));
    let groups = state.rows::<JoinRule>().flat_map(|rule| rule.segment_groups);
    let denying = denying(state, published.iter().map(Segment::id).chain(groups));
    for segment in published {
        if let Some(policy) = denying.get(&segment.id()) {
            return Err(invalid(format!(
                "policy `{policy}` denies the published application `{}`, which its publisher can withdraw: add a \
                 `kind: Segment` with that name and host in the same change to replace it",
                segment.name
            )));
        }
    }
    for rule in state.rows::<JoinRule>() {
        let Some(publishing) = &rule.spec.publish else { continue };
        let Some(policy) = rule.segment_groups.iter().find_map(|group| denying.get(group)) else { continue };
        // The host of a withdrawn segment falls to such a wildcard, which the deny does not concern.
        let names = state.published_by(&rule).into_iter().map(|row| row.name);
        let names: Vec<String> = names.chain([publishing.domain.clone()]).collect();
        let is_above =
            |host: &String| host.strip_prefix("*.").is_some_and(|zone| names.iter().any(|name| is_in_zone(name, zone)));
        let is_covered = |row: &Segment| rule.segment_groups.iter().all(|group| row.groups.contains(group));
        if let Some(broader) = state.rows::<Segment>().find(|row| row.hosts.iter().any(is_above) && !is_covered(row)) {
            return Err(invalid(format!(
                "policy `{policy}` denies an application group that join rule `{}` publishes into, but a \
                 withdrawn name would then match application `{}`: publish under a domain that its wildcard does \
                 not cover",
                rule.spec.name, broader.name
            )));
        }
    }
    Ok(())
}

/// For each of some objects, the name of the oldest policy that can take access away by naming it.
fn denying(state: &State, objects: impl Iterator<Item = Id>) -> BTreeMap<Id, String> {
    let mut found = BTreeMap::new();
    for policy in state.policies_naming(objects) {
        let effects = Effects::of(&policy.template);
        let denied = policy.references.iter().enumerate().filter(|(at, _)| !effects.admits(*at));
        for id in denied.filter_map(|(_, reference)| reference.id) {
            found.entry(id).or_insert_with(|| policy.name.clone());
        }
    }
    found
}

/// Rejects an administrator's change to a segment that is published.
pub(crate) fn check_is_not_published(state: &State, name: &str) -> Result<(), Rejected> {
    let published = |row: &Segment| !row.published_by.is_empty() && !row.is_withdrawn();
    let Some(row) = state.find::<Segment>(IndexKey::name(name)).filter(published) else { return Ok(()) };
    let message =
        format!("segment `{name}` is published by join rule `{}`: change its Service, or the rule", row.published_by);
    Err(Rejected::new(RejectedCode::Conflict, message))
}
