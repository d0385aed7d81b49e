//! Configuration objects as users write them.

use std::cell::LazyCell;

use selvedge_api::config::ObjectChange;
use selvedge_broker_context::spelling;
use selvedge_domain::rows::{self, PolicyMode};
use selvedge_domain::scope::Scope;
use selvedge_domain::spec::{self, Kind, Object};
use selvedge_domain::state::{IndexKey, Table};
use selvedge_domain::{Envelope, Event, State, policy};

use crate::api::audit::{channels, receivers};
use crate::api::people::directories;

/// The objects changed by the events of one command.
pub(crate) fn changed_by(after: &State, events: Vec<Envelope>) -> Vec<ObjectChange> {
    let with_secret = |envelope: &Envelope| match envelope.event.as_ref()? {
        Event::SecretPut(secret) => {
            let name = match kind_of_table(secret.table)? {
                Kind::Receiver => after.by_id::<rows::Receiver>(secret.object)?.name,
                Kind::Channel => after.by_id::<rows::Channel>(secret.object)?.spec.name,
                Kind::Directory => after.by_id::<rows::Directory>(secret.object)?.name,
                _ => return None,
            };
            Some(ObjectChange::new(kind_of_table(secret.table)?, name, "changed"))
        }
        _ => None,
    };
    let with_secrets = Vec::from_iter(events.iter().filter_map(with_secret));
    let changed = events.into_iter().filter_map(|envelope| {
        let transition = rows::Transition::of(&envelope);
        let (kind, name, id) = match envelope.event? {
            Event::RegionPut(row) => (Kind::Region, row.name, row.id),
            Event::ZonePut(row) => (Kind::Zone, row.name, row.id),
            Event::ConnectorGroupPut(row) => (Kind::ConnectorGroup, row.name, row.id),
            Event::SegmentGroupPut(row) => (Kind::SegmentGroup, row.name, row.id),
            Event::SegmentPut(row) => (Kind::Segment, row.name, row.id),
            Event::PolicyPut(row) => (Kind::Policy, row.name, row.id),
            Event::ReceiverPut(row) => (Kind::Receiver, row.name, row.id),
            Event::DirectoryPut(row) if row.login.is_none() => {
                return Some(ObjectChange::new(Kind::Directory, row.name, "deleted"));
            }
            Event::DirectoryPut(row) => (Kind::Directory, row.name, row.id),
            Event::DelegationPut(row) => (Kind::Delegation, row.name, row.id),
            Event::SitePut(row) => (Kind::Site, row.name, row.id),
            Event::PlacementPut(row) => (Kind::Workload, row.name, row.id),
            Event::SoftwarePut(row) => (Kind::Software, row.spec.name, row.id),
            Event::ChannelPut(row) => (Kind::Channel, row.spec.name, row.id),
            Event::JoinRulePut(row) => (Kind::JoinRule, row.spec.name, row.id),
            Event::OrganisationPut(row) => (Kind::Organisation, row.spec.name, row.id),
            Event::PortalGroupPut(row) => (Kind::PortalGroup, row.spec.name, row.id),
            Event::WebApplicationPut(row) => (Kind::WebApplication, row.spec.name, row.id),
            Event::PosturePut(row) => (Kind::Posture, row.profile.name, row.id),
            Event::GroupPut(row) if !row.is_pushed() => (Kind::Group, row.display_name, row.id),
            Event::Deleted(gone) => {
                return Some(ObjectChange::new(kind_of_table(gone.table)?, gone.name, "deleted"));
            }
            _ => return None,
        };
        // An object's ID is the ID of the event that created it.
        let change = if id == envelope.id { "created" } else { "changed" };
        Some(super::lifecycle::described(ObjectChange::new(kind, name, change), transition))
    });
    let mut changed = Vec::from_iter(changed);
    for object in with_secrets {
        if !changed.iter().any(|known| known.key() == object.key()) {
            changed.push(object);
        }
    }
    changed
}

pub(crate) fn kind_of_table(number: u32) -> Option<Kind> {
    match Table::from_number(u8::try_from(number).ok()?)? {
        Table::Region => Some(Kind::Region),
        Table::Zone => Some(Kind::Zone),
        Table::ConnectorGroup => Some(Kind::ConnectorGroup),
        Table::SegmentGroup => Some(Kind::SegmentGroup),
        Table::Segment => Some(Kind::Segment),
        Table::Policy => Some(Kind::Policy),
        Table::Receiver => Some(Kind::Receiver),
        Table::Directory => Some(Kind::Directory),
        Table::Delegation => Some(Kind::Delegation),
        Table::Site => Some(Kind::Site),
        Table::Placement => Some(Kind::Workload),
        Table::Software => Some(Kind::Software),
        Table::Organisation => Some(Kind::Organisation),
        Table::PortalGroup => Some(Kind::PortalGroup),
        Table::WebApplication => Some(Kind::WebApplication),
        Table::Channel => Some(Kind::Channel),
        Table::JoinRule => Some(Kind::JoinRule),
        Table::Posture => Some(Kind::Posture),
        Table::Group => Some(Kind::Group),
        _ => None,
    }
}

fn segment(state: &State, delegated: &Scope, row: &rows::Segment) -> Object {
    Object::Segment(spec::Segment { delegated_to: delegated.group_name_of(state, row), ..row.spec(state) })
}

fn policy(state: &State, row: rows::Policy) -> Object {
    let is_same = |one: &str, other: &str| spelling::composed(one) == spelling::composed(other);
    let simulate = row.mode() == PolicyMode::Simulate;
    let now = |rule: &spec::Rule| Box::new(policy::rule_now(state, &row, rule, is_same));
    Object::Policy(spec::Policy {
        cedar: policy::text_now(state, &row, is_same),
        allow: row.allow.as_deref().map(now),
        deny: row.deny.as_deref().map(now),
        tests: state.tests_now(&row),
        expires: selvedge_domain::end_date::text(row.expires_ms),
        delegated_to: state.delegated_to(row.scope),
        name: row.name,
        simulate,
        waits_for: Vec::new(),
    })
}

/// Removes the objects with `delegated_to` that would undo a lead's change, and returns their keys.
pub(crate) fn drop_replaced_by_leads(state: &State, objects: &mut Vec<Object>) -> Vec<spec::Key> {
    let delegated = Scope::all(state);
    let replaced =
        LazyCell::new(|| (state.replaced_by_leads::<rows::Segment>(), state.replaced_by_leads::<rows::Policy>()));
    let is_leads = |object: &mut Object| object.delegated_to_mut().is_some_and(|group| !group.is_empty());
    let is_outdated = |object: &mut Object| {
        if !is_leads(object) {
            return false;
        }
        let (name, mut written) = (object.key().name, object.clone().as_written());
        if let Object::Policy(policy) = &mut written {
            policy.waits_for.clear();
        }
        let stored = match object {
            Object::Segment(_) => state.find(IndexKey::name(&name)).map(|row| segment(state, &delegated, &row)),
            _ => state.find(IndexKey::name(&name)).map(|row| policy(state, row).as_written()),
        };
        if !stored.is_some_and(|mut stored| is_leads(&mut stored) && stored != written) {
            return false;
        }
        let (segments, policies) = &*replaced;
        let segments = segments.iter().filter(|row| row.name == name).map(|row| segment(state, &delegated, row));
        let policies = policies.iter().filter(|row| row.name == name).map(|row| policy(state, row.clone()));
        segments.chain(policies).any(|earlier| earlier.as_written() == written)
    };
    objects.extract_if(.., is_outdated).map(|object| object.key()).collect()
}

/// All configuration objects of a state as users write them, sorted by kind and name.
pub(crate) fn all(state: &State) -> Vec<Object> {
    of_kind(state, None)
}

/// The same for one kind.
pub(crate) fn of_kind(state: &State, kind: Option<Kind>) -> Vec<Object> {
    let mut objects: Vec<Object> = Vec::new();
    objects.extend(state.rows::<rows::Region>().map(|row| {
        Object::Region(spec::Region {
            name: row.name,
            latitude: row.latitude,
            longitude: row.longitude,
            audit_boundary: row.audit_boundary,
        })
    }));
    objects.extend(
        state
            .rows::<rows::Zone>()
            .map(|row| Object::Zone(spec::Zone { name: row.name, pass: row.pass, search: row.search })),
    );
    objects.extend(
        state
            .rows::<rows::ConnectorGroup>()
            .map(|row| Object::ConnectorGroup(spec::ConnectorGroup { name: row.name, region: row.region })),
    );
    let group =
        |row: rows::SegmentGroup| Object::SegmentGroup(spec::SegmentGroup { name: row.name, ..Default::default() });
    objects.extend(state.rows::<rows::SegmentGroup>().map(group));
    let segments = state.rows::<rows::Segment>().filter(|row| !row.is_withdrawn());
    let delegated = Scope::all(state);
    objects.extend(segments.map(|row| segment(state, &delegated, &row)));
    // Finding the names in policies takes a while.
    let policies = state.rows::<rows::Policy>().take_while(|_| kind.is_none_or(|kind| kind == Kind::Policy));
    objects.extend(policies.map(|row| policy(state, row)));
    objects.extend(state.rows::<rows::Receiver>().map(|row| Object::Receiver(receivers::shown(state, &row).into())));
    objects.extend(
        state.rows::<rows::Directory>().filter_map(|row| directories::shown(state, &row)).map(Object::Directory),
    );
    objects.extend(state.rows::<rows::Posture>().map(|row| Object::Posture(row.profile.into())));
    // So does finding the names of members.
    let has_groups = kind.is_none_or(|kind| kind == Kind::Group);
    objects.extend(state.listed_groups().take_while(|_| has_groups).map(|row| Object::Group(state.group_spec(&row))));
    objects.extend(state.rows::<rows::Delegation>().map(|row| Object::Delegation(row.spec(state))));
    let site = |row: rows::Site| Object::Site(spec::Site { name: row.name, resolvers: row.resolvers });
    objects.extend(state.rows::<rows::Site>().map(site));
    objects.extend(state.rows::<rows::Placement>().map(|row| Object::Workload(row.spec(state))));
    objects.extend(state.rows::<rows::Software>().map(|row| Object::Software(row.spec.into())));
    objects.extend(state.rows::<rows::Organisation>().map(|row| Object::Organisation(row.spec)));
    objects.extend(state.rows::<rows::PortalGroup>().map(|row| Object::PortalGroup(row.spec)));
    objects.extend(state.rows::<rows::WebApplication>().map(|row| Object::WebApplication(row.spec.into())));
    objects.extend(state.rows::<rows::JoinRule>().map(|row| Object::JoinRule(row.spec.into())));
    objects.extend(state.rows::<rows::Channel>().map(|row| Object::Channel(channels::shown(state, &row).into())));
    objects.retain(|object| kind.is_none_or(|kind| kind == object.key().kind));
    objects.sort_by_cached_key(Object::key);
    objects
}
