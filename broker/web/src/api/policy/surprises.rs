//! What a change does that its author may not expect.

use std::collections::BTreeSet;

use selvedge_broker_context::names::some_of;
use selvedge_broker_core::decision::Indexes;
use selvedge_broker_jobs::health::unresolved::similar;
use selvedge_domain::name::is_in_zone;
use selvedge_domain::rows::{
    ConnectorGroup, Ephemeral, Group, JoinRule, PortRange, Segment, SegmentGroup, Transport, Zone,
};
use selvedge_domain::segment::{Endpoint, Fate, SegmentIndex, transport_name};
use selvedge_domain::spec::{Action, Conditions, Kind, Object};
use selvedge_domain::state::IndexKey;
use selvedge_domain::{Id, State, mistakes, policy, residency};

use super::reach::samples;

/// Most surprises that are reported at once.
const SURPRISES_MAX: usize = 20;

/// Surprises in a state about objects that were just applied. `has_countries` is false if no country is known for any
/// address. `indexes` are those of `before`.
pub(crate) fn surprises(
    before: &State,
    indexes: &Indexes,
    after: &State,
    applied: &[&Object],
    has_countries: bool,
) -> Vec<String> {
    let segments: Vec<Segment> =
        of(applied, Kind::Segment).filter_map(|name| after.find(IndexKey::name(&name))).collect();
    let index = if segments.is_empty() { SegmentIndex::default() } else { SegmentIndex::build(after) };
    // A new broad segment reaches less than it says if there are others below it.
    let is_broad =
        |segment: &Segment| !segment.networks.is_empty() || segment.hosts.iter().any(|host| host.starts_with('*'));
    let all: Vec<Segment> = if segments.iter().any(is_broad) { after.rows().collect() } else { segments.clone() };
    let is_applied = |id: Id| segments.iter().any(|segment| segment.id() == id);
    let taken = all.iter().filter_map(|segment| taken(after, &index, segment, &is_applied));
    let lonely = lonely(before, after, applied, &segments);
    let stranded = segments.iter().filter_map(|segment| stranded(before, after, segment));
    let ownerless = segments.iter().filter_map(|segment| ownerless(after, segment));
    let idle = applied.iter().filter_map(|object| idle(after, object, has_countries));
    let unknown = applied.iter().filter_map(|object| unknown_attribute(after, object));
    let unlimited = applied.iter().filter_map(|object| unlimited(object));
    let futile = applied.iter().filter_map(|object| wrong_action(after, object));
    selvedge_domain::end_date::warnings(before, after)
        .into_iter()
        .chain(super::lifecycle::warnings(before, after, applied))
        .chain(closures(before, indexes, after))
        .chain(uncopied(before, after))
        .chain(super::exits::warnings(after, &segments))
        .chain(taken)
        .chain(super::software::surprises(before, after, applied))
        .chain(hidden(after, applied))
        .chain(super::web_surprises::surprises(before, after, applied))
        .chain(futile)
        .chain(of(applied, Kind::JoinRule).filter_map(|name| narrowed(before, after, &name)))
        .chain(applied.iter().filter_map(|object| skipped(after, object)))
        .chain(applied.iter().filter_map(|object| mistakes::wide_network(object)))
        .chain(stranded)
        .chain(ownerless)
        .chain(lonely)
        .chain(unlimited)
        .chain(idle)
        .chain(unknown)
        .take(SURPRISES_MAX)
        .collect()
}

/// Brokers whose audit records lose their copy.
fn uncopied(before: &State, after: &State) -> Vec<String> {
    let known = std::cell::LazyCell::new(|| residency::warnings(before));
    residency::warnings(after).into_iter().filter(|warning| !known.contains(warning)).collect()
}

/// A join rule that no longer admits some of its identities.
fn narrowed(before: &State, after: &State, name: &str) -> Option<String> {
    let rule = before.find::<JoinRule>(IndexKey::name(name))?.id();
    let (had, has) = (before.count_of::<Ephemeral>(rule), after.count_of::<Ephemeral>(rule));
    let ended = had.checked_sub(has).filter(|ended| *ended > 0)?;
    Some(format!("join rule `{name}` no longer admits {ended} of its {had} identities: their sessions end"))
}

/// A published segment that was submitted with changes, which `apply` ignores.
fn skipped(state: &State, object: &Object) -> Option<String> {
    let Object::Segment(written) = object else { return None };
    let is_same =
        || state.find::<Segment>(IndexKey::name(&written.name)).is_some_and(|row| row.spec(state) == *written);
    let (name, rule) = (&written.name, &written.published_by);
    (object.is_published() && !is_same())
        .then(|| format!("application `{name}` was skipped: join rule `{rule}` publishes it"))
}

/// What else the change closes, because it is the same server.
fn closures(before: &State, indexes: &Indexes, after: &State) -> Vec<String> {
    let find =
        |state: &State| policy::closures(state, &indexes.segments.rebuild(state), &indexes.policies.rebuild(state));
    let known = std::cell::LazyCell::new(|| find(before));
    let new = find(after).into_iter().filter(|closure| !known.contains(closure));
    let hint =
        |text: String| format!("{text}; if it shares its address, as behind an ingress, set `shares_address: true`");
    new.filter_map(|closure| closure.closes_text().map(hint)).collect()
}

fn of(applied: &[&Object], kind: Kind) -> impl Iterator<Item = String> {
    applied.iter().map(|object| object.key()).filter(move |key| key.kind == kind).map(|key| key.name)
}

/// Public host names inside a private zone.
fn hidden(state: &State, applied: &[&Object]) -> Vec<String> {
    let zones: Vec<Zone> = state.rows::<Zone>().filter(|zone| !zone.pass).collect();
    let hostnames = applied.iter().filter_map(|object| match object {
        Object::PortalGroup(group) => Some(&group.hostname),
        Object::WebApplication(application) => Some(&application.hostname),
        _ => None,
    });
    let warning = |hostname: &String| {
        let zone = &zones.iter().find(|zone| is_in_zone(hostname, &zone.name))?.name;
        Some(format!(
            "`{hostname}` is in the private zone `{zone}`, so machines with a client will not find the portal there"
        ))
    };
    hostnames.filter_map(warning).collect()
}

/// A segment that takes a host from a broader one.
fn taken(state: &State, index: &SegmentIndex, segment: &Segment, is_applied: &dyn Fn(Id) -> bool) -> Option<String> {
    samples(segment).into_iter().find_map(|(written, host)| {
        let range = segment.ports.first()?;
        let port = u16::try_from(range.first).ok()?;
        let considered = index.considered(&Endpoint { host, port, transport: range.transport() });
        let own = considered.iter().position(|one| one.segment == segment.id())?;
        let broader = considered[own + 1..]
            .iter()
            .find(|one| one.fate == Fate::Hidden && !(one.inclusive && segment.inclusive))?;
        if !is_applied(segment.id()) && !is_applied(broader.segment) {
            return None;
        }
        let closed = closed(segment, &state.by_id(broader.segment)?);
        let closed = closed
            .map(|port| format!(", and ports that only the broader one has, such as {port}, are closed"))
            .unwrap_or_default();
        Some(format!(
            "application `{}` takes `{written}` from the broader application `{}`: allow rules for the broader one no \
             longer apply there{closed} (to keep them, set `inclusive: true` on both applications)",
            segment.name, broader.name
        ))
    })
}

/// A port that a broader segment has and this one does not.
fn closed(segment: &Segment, broader: &Segment) -> Option<String> {
    let has = |transport: i32, port: u32| {
        segment.ports.iter().any(|range| range.transport == transport && (range.first..=range.last).contains(&port))
    };
    let lacks = |range: &PortRange| {
        let edges = segment.ports.iter().filter(|own| own.transport == range.transport).map(|own| own.last + 1);
        let port = edges.chain([range.first]).filter(|port| (range.first..=range.last).contains(port));
        let port = port.filter(|port| !has(range.transport, *port)).min()?;
        Some(format!("{} {port}", transport_name(Transport::try_from(range.transport).ok()?)))
    };
    broader.ports.iter().find_map(lacks)
}

/// Connector groups that were there before and have fewer than two connectors.
fn lonely(before: &State, after: &State, applied: &[&Object], segments: &[Segment]) -> Vec<String> {
    let named =
        of(applied, Kind::ConnectorGroup).filter_map(|name| after.find::<ConnectorGroup>(IndexKey::name(&name)));
    let groups: BTreeSet<Id> =
        named.map(|row| row.id()).chain(segments.iter().flat_map(|segment| segment.connector_groups.clone())).collect();
    let there = groups.into_iter().filter_map(|id| before.by_id::<ConnectorGroup>(id));
    there
        .filter_map(|group| match after.connectors_of(group.id()).filter(|connector| !connector.revoked).count() {
            0 => Some(format!("connector group `{}` has no connector yet", group.name)),
            1 => Some(format!(
                "connector group `{}` has only one connector: add a second for high availability",
                group.name
            )),
            _ => None,
        })
        .collect()
}

/// A segment that only connector groups without connectors would serve from now on.
fn stranded(before: &State, after: &State, segment: &Segment) -> Option<String> {
    let has_connectors = |state: &State, segment: &Segment| {
        let mut all = segment.connector_groups.iter().flat_map(|group| state.connectors_of(*group));
        all.any(|connector| !connector.revoked)
    };
    let old: Segment = before.by_id(segment.id())?;
    let is_stranded =
        has_connectors(before, &old) && !has_connectors(after, segment) && !segment.connector_groups.is_empty();
    is_stranded.then(|| {
        format!("application `{}` moves to connector groups without connectors: its sessions end", segment.name)
    })
}

/// A segment with owners who do not exist.
fn ownerless(state: &State, segment: &Segment) -> Option<String> {
    let owner = segment.owners.iter().find(|owner| state.owner(owner).is_none())?;
    let known: Vec<String> = state.rows::<Group>().map(|group| group.display_name).collect();
    let similar = similar(&owner.name, &known).map(|name| format!("; did you mean `{name}`?")).unwrap_or_default();
    let (segment, owner) = (&segment.name, &owner.name);
    Some(format!("application `{segment}`: there is no group `{owner}` yet to approve access requests{similar}"))
}

/// A policy that names no application, and so permits all.
fn unlimited(object: &Object) -> Option<String> {
    let Object::Policy(policy) = object else { return None };
    let rule = policy.allow.as_ref()?;
    if rule.is_about_talk() {
        let name = &policy.name;
        return rule
            .to
            .is_empty()
            .then(|| format!("policy `{name}` has no `to`, so it permits every program and host"));
    }
    let what = if rule.action() == Action::Egress { "application on the internet" } else { "application" };
    (rule.segments.is_empty() && rule.segment_groups.is_empty())
        .then(|| format!("policy `{}` permits every {what}, including future ones", policy.name))
}

/// An allow rule whose action does not fit one of its segments.
fn wrong_action(state: &State, object: &Object) -> Option<String> {
    let Object::Policy(policy) = object else { return None };
    let rule = policy.allow.as_ref()?;
    let is_egress = rule.action() == Action::Egress;
    let mut segments = rule.segments.iter().filter_map(|name| state.find::<Segment>(IndexKey::name(name)));
    let segment = segments.find(|segment| segment.internet != is_egress)?;
    let advice = if is_egress { "is not on the internet" } else { "is on the internet and needs `action: egress`" };
    Some(format!("policy `{}` does not apply to application `{}`, which {advice}", policy.name, segment.name))
}

/// A policy that can never apply.
fn idle(state: &State, object: &Object, has_countries: bool) -> Option<String> {
    let Object::Policy(policy) = object else { return None };
    let rule = policy.allow.as_ref().or(policy.deny.as_ref())?;
    let is_empty = |name: &String| {
        let group = state.find::<SegmentGroup>(IndexKey::name(name)).map(|row| row.id());
        !state.rows::<Segment>().any(|segment| segment.groups.iter().any(|own| Some(*own) == group))
    };
    let name = &policy.name;
    if rule.segments.is_empty() && !rule.segment_groups.is_empty() && rule.segment_groups.iter().all(is_empty) {
        let groups = some_of(&rule.segment_groups, "application groups");
        return Some(format!("policy `{name}` never applies: no application is in {groups}"));
    }
    let asks = |conditions: &Option<Conditions>| conditions.as_ref().is_some_and(|one| !one.country.is_empty());
    if !has_countries && (asks(&rule.when) || asks(&rule.unless)) {
        return Some(format!(
            "policy `{name}` has a country condition, but this broker has no GeoIP database: set `country_db` in its \
             configuration"
        ));
    }
    None
}

/// A policy that asks for an attribute which no user has.
fn unknown_attribute(state: &State, object: &Object) -> Option<String> {
    let Object::Policy(policy) = object else { return None };
    // The claims of workloads are up to their issuers.
    let rules = policy.allow.iter().chain(&policy.deny).filter(|rule| rule.workloads.is_empty());
    let conditions = rules.flat_map(|rule| rule.when.iter().chain(&rule.unless));
    let mut asked = conditions.flat_map(|conditions| conditions.attributes.keys());
    let name = asked.find(|name| !mistakes::is_known_attribute(state, name))?;
    let similar = similar(name, &mistakes::declared_attributes(state));
    let similar = similar.map(|similar| format!("; did you mean `{similar}`?")).unwrap_or_default();
    Some(format!("policy `{}` requires the attribute `{name}`, which no user has{similar}", policy.name))
}
