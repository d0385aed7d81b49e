//! Applies a transaction of configuration objects: all or nothing.

use std::collections::BTreeSet;

use super::delegation::{self, lead};
use super::rollback::Rollback;
use super::{portal, publish, reference, restrictions, revision};
use crate::command::{Apply, CompiledPolicy, Rejected, RejectedCode, SealedField};
use crate::decide::audit::channel;
use crate::decide::cluster::secret;
use crate::decide::machines::{agent, join_rule, posture, site};
use crate::decide::people::{directory, lifetime, user_list};
use crate::decide::register::binding;
use crate::decide::{Draft, check_name, invalid, not_found};
use crate::event::{Deleted, Event};
use crate::id::Id;
use crate::limits::{APPLY_OBJECTS_MAX, Limit, REASON_CHARS_MAX};
use crate::name::{Host, Pattern};
use crate::register::Usage;
use crate::rows::{self, HolderKind, Reference, Row, Transport};
use crate::spec::{self, HealthChecks, Key, Kind, Object};
use crate::state::{IndexKey, State, Table, TableSnapshot};

pub(crate) fn apply(draft: &mut Draft, change: &Apply) -> Result<(), Rejected> {
    let by_lead = lead::Transaction::begin(draft, change)?;
    if change.puts.len() + change.deletes.len() + change.edits.len() > APPLY_OBJECTS_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("a transaction can have at most {APPLY_OBJECTS_MAX} objects"),
        ));
    }
    if change.reason.chars().count() > REASON_CHARS_MAX {
        return Err(Rejected::new(
            RejectedCode::Limit,
            format!("a reason can have at most {REASON_CHARS_MAX} characters"),
        ));
    }
    let current = draft.state.cluster().unwrap_or_default().policy_revision;
    if let Some(revision) = change.expect_revision
        && revision != current
    {
        return Err(Rejected::new(
            RejectedCode::VersionMismatch,
            format!("the current policy revision is {current}, not {revision}"),
        ));
    }
    let mut seen = BTreeSet::new();
    let puts =
        change.puts.iter().map(|put| Ok((put.object.as_ref().ok_or_else(|| invalid("an object is missing"))?, put)));
    let mut puts = puts.collect::<Result<Vec<_>, Rejected>>()?;
    let deletes = change.deletes.iter().map(|delete| {
        let kind = Kind::try_from(delete.kind).map_err(|_| invalid("unknown object kind"))?;
        Ok(spec::Key { kind, name: delete.name.clone() })
    });
    let mut deletes = deletes.collect::<Result<Vec<_>, Rejected>>()?;
    for key in puts.iter().map(|(object, _)| object.key()).chain(deletes.iter().cloned()) {
        if !seen.insert(key.clone()) {
            return Err(invalid(format!("{:?} `{}` appears twice", key.kind, key.name)));
        }
    }
    // Objects are created before those that refer to them, and deleted after them.
    let rollback = change.restores.map(|number| Rollback::to(draft.state, number)).transpose()?;
    draft.picks_living = change.picks_living && rollback.is_none();
    draft.loosens = change.loosens;
    let original = State::clone(draft.state);
    let before = draft.state.position();
    let policies_before = draft.state.snapshot_of(Table::Policy);
    let then = rollback.as_ref().map(|rollback| &rollback.then);
    let reversed = match then {
        Some(then) => super::rename::reversed(draft.state, then, change, &mut deletes)?,
        None => Vec::new(),
    };
    super::disabling::check_no_copies(draft, change)?;
    restrictions::spare_organisation(draft, change, &mut deletes)?;
    deletes.sort_by_key(|key| std::cmp::Reverse(rank(key.kind)));
    for key in &deletes {
        delete(draft, key)?;
    }
    super::rename::all(draft, change, &reversed)?;
    puts.sort_by_key(|(object, _)| rank(object.key().kind));
    if rollback.is_some() {
        puts.iter().for_each(|(object, _)| publish::hand_back(draft, object));
    }
    for (object, one) in puts.into_iter().filter(|(object, _)| !object.is_published()) {
        let object = Object::clone(&super::former_names::updated(draft.state, then, object));
        let object = &restrictions::keep(draft, &original, object, rollback.as_ref());
        check_secrets_stay(draft, object, &one.secrets)?;
        put(draft, object, one.compiled.as_ref(), rollback.as_ref())?;
        secret::put_fields(draft, table_of(object.key().kind), &one.secrets)?;
    }
    super::disabling::all(draft, change, then)?;
    restrictions::keep_denied_members(draft, change, &original);
    if draft.state.position() != before {
        if seen.iter().any(|key| key.kind == Kind::Segment) {
            publish::displace(draft)?;
        }
        if seen.iter().any(|key| matches!(key.kind, Kind::Directory | Kind::PortalGroup | Kind::Organisation)) {
            lifetime::shorten_logins(draft);
        }
    }
    if let Some(transaction) = by_lead {
        transaction.check(draft.state)?;
    }
    delegation::settle(draft, rollback.as_ref())?;
    publish::tidy(draft);
    publish::check_denies(draft.state)?;
    join_rule::check_all(draft.state)?;
    // Policies cannot break a segment.
    let checks_segments = seen.iter().any(|key| key.kind != Kind::Policy);
    if checks_segments {
        check_segment_references(draft.state)?;
    }
    // Only a deletion can break the references of a policy that has not changed.
    let is_only_policies = deletes.iter().all(|key| key.kind == Kind::Policy);
    check_policy_references(draft.state, &if is_only_policies { policies_before } else { TableSnapshot::default() })?;
    if checks_segments && let Some(conflict) = crate::segment::conflict(draft.state.rows::<rows::Segment>()) {
        return Err(Rejected::new(RejectedCode::Conflict, conflict.to_string()));
    }
    site::check_placements(draft.state)?;
    portal::check_applications(draft.state)?;
    posture::check_unused(draft, deletes.iter().filter(|key| key.kind == Kind::Posture))?;
    super::managed::mark(draft, change, &deletes)?;
    if draft.state.position() != before {
        super::approval::end_overruled(draft);
        revision::next(draft, &change.reason);
    }
    Ok(())
}

fn rank(kind: Kind) -> u8 {
    match kind {
        Kind::Region | Kind::Organisation | Kind::Channel => 0,
        Kind::Zone | Kind::Receiver | Kind::Directory | Kind::Posture | Kind::Site | Kind::PortalGroup => 1,
        Kind::ConnectorGroup | Kind::Workload | Kind::Software => 2,
        Kind::SegmentGroup | Kind::Group => 3,
        Kind::Delegation => 4,
        Kind::Segment | Kind::JoinRule => 5,
        Kind::Policy | Kind::WebApplication => 6,
    }
}

fn table_of(kind: Kind) -> Table {
    match kind {
        Kind::Region => Table::Region,
        Kind::Zone => Table::Zone,
        Kind::ConnectorGroup => Table::ConnectorGroup,
        Kind::SegmentGroup => Table::SegmentGroup,
        Kind::Segment => Table::Segment,
        Kind::Policy => Table::Policy,
        Kind::Receiver => Table::Receiver,
        Kind::Directory => Table::Directory,
        Kind::Posture => Table::Posture,
        Kind::Group => Table::Group,
        Kind::Site => Table::Site,
        Kind::Workload => Table::Placement,
        Kind::Software => Table::Software,
        Kind::Organisation => Table::Organisation,
        Kind::PortalGroup => Table::PortalGroup,
        Kind::WebApplication => Table::WebApplication,
        Kind::JoinRule => Table::JoinRule,
        Kind::Channel => Table::Channel,
        Kind::Delegation => Table::Delegation,
    }
}

fn delete(draft: &mut Draft, key: &spec::Key) -> Result<(), Rejected> {
    let name = IndexKey::name(&key.name);
    let state = &draft.state;
    let id = match key.kind {
        Kind::Region => state.find::<rows::Region>(name).map(|row| row.id()),
        Kind::Zone => state.find::<rows::Zone>(name).map(|row| row.id()),
        Kind::ConnectorGroup => state.find::<rows::ConnectorGroup>(name).map(|row| row.id()),
        Kind::SegmentGroup => state.find::<rows::SegmentGroup>(name).map(|row| row.id()),
        Kind::Segment => {
            publish::check_is_not_published(state, &key.name)?;
            state.find::<rows::Segment>(name).map(|row| row.id())
        }
        Kind::Policy => state.find::<rows::Policy>(name).map(|row| row.id()),
        Kind::Receiver => state.find::<rows::Receiver>(name).map(|row| row.id()),
        Kind::Delegation => state.find_id(Table::Delegation, &name),
        Kind::Channel => state.find::<rows::Channel>(name).map(|row| row.id()),
        Kind::Posture => state.find::<rows::Posture>(name).map(|row| row.id()),
        Kind::Site => state.find::<rows::Site>(name).map(|row| row.id()),
        Kind::Workload => state.find::<rows::Placement>(name).map(|row| row.id()),
        Kind::Software => state.find::<rows::Software>(name).map(|row| row.id()),
        Kind::Organisation => state.find::<rows::Organisation>(name).map(|row| row.id()),
        Kind::PortalGroup => state.find::<rows::PortalGroup>(name).map(|row| row.id()),
        Kind::WebApplication => state.find::<rows::WebApplication>(name).map(|row| row.id()),
        Kind::Directory => return directory::delete(draft, &key.name),
        Kind::JoinRule => return join_rule::delete(draft, &key.name),
        Kind::Group => return user_list::delete(draft, &key.name),
    };
    let id = id.ok_or_else(|| not_found(&format!("{:?}", key.kind), &key.name))?;
    if key.kind == Kind::ConnectorGroup {
        check_is_empty(draft, id, &key.name)?;
    }
    if key.kind == Kind::Site {
        site::check_has_no_end(draft.state, id, &key.name)?;
    }
    if key.kind == Kind::PortalGroup {
        portal::check_has_no_portal(draft.state, id, &key.name)?;
    }
    agent::delete_mode(draft, id, key)?;
    draft.emit(Event::Deleted(Deleted { table: table_of(key.kind) as u32, id: Some(id), name: key.name.clone() }));
    Ok(())
}

/// Rejects deleting a group that has connectors: without it they serve nothing, and they would not join a new group of
/// the same name.
fn check_is_empty(draft: &Draft, group: Id, name: &str) -> Result<(), Rejected> {
    let connectors = draft.state.connectors_of(group);
    let names: Vec<_> = connectors.filter(|row| !row.revoked).map(|row| format!("`{}`", row.name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let (shown, more) = (names.iter().take(5).cloned().collect::<Vec<_>>().join(", "), names.len().saturating_sub(5));
    let more = if more == 0 { String::new() } else { format!(" and {more} more") };
    let message =
        format!("connector group `{name}` still has connectors ({shown}{more}): move them to another group first");
    Err(Rejected::new(RejectedCode::InUse, message))
}

/// Emits the event unless the row is unchanged; adds the row's ID to the draft.
pub(crate) fn put_row<R: Row + PartialEq>(
    draft: &mut Draft,
    name: &str,
    row: impl FnOnce(Id) -> R,
    event: impl FnOnce(R) -> Event,
    id_of: impl Fn(&R) -> Id,
) {
    let old = draft.state.find::<R>(IndexKey::name(name));
    let id = old.as_ref().map_or(draft.next_id(), id_of);
    let row = row(id);
    if old.as_ref() != Some(&row) {
        draft.emit(event(row));
    }
    draft.ids.push(id);
}

fn put(
    draft: &mut Draft,
    object: &Object,
    compiled: Option<&CompiledPolicy>,
    rollback: Option<&Rollback>,
) -> Result<(), Rejected> {
    let name = object.key().name;
    if !matches!(object, Object::Group(_)) {
        check_name(&name)?;
    }
    let restored = rollback.and_then(|rollback| rollback.references(draft.state, object.key().kind, &name));
    match object {
        Object::Region(region) => {
            let (latitude, longitude) = (region.latitude, region.longitude);
            if !(-90.0..=90.0).contains(&latitude) || !(-180.0..=180.0).contains(&longitude) {
                return Err(invalid(format!("region `{name}`: latitude must be -90 to 90, longitude -180 to 180")));
            }
            let audit_boundary = region.audit_boundary.clone();
            if !audit_boundary.is_empty() {
                check_name(&audit_boundary)
                    .map_err(|error| invalid(format!("region `{name}`: `audit_boundary`: {error}")))?;
            }
            let row = |id| rows::Region { id: Some(id), name: name.clone(), latitude, longitude, audit_boundary };
            put_row(draft, &name, row, Event::RegionPut, rows::Region::id);
        }
        Object::Zone(zone) => {
            let Ok(Host::Name(domain)) = Host::parse(&name) else {
                return Err(invalid(format!("zone `{name}` is not a valid domain")));
            };
            put_row(
                draft,
                &domain,
                |id| rows::Zone { id: Some(id), name: domain.clone(), pass: zone.pass, search: zone.search },
                Event::ZonePut,
                rows::Zone::id,
            );
        }
        Object::ConnectorGroup(group) => {
            if draft.state.find::<rows::Region>(IndexKey::name(&group.region)).is_none() {
                return Err(not_found("region", &group.region));
            }
            let row = |id| rows::ConnectorGroup { id: Some(id), name: name.clone(), region: group.region.clone() };
            put_row(draft, &name, row, Event::ConnectorGroupPut, rows::ConnectorGroup::id);
        }
        Object::SegmentGroup(_) => {
            let old = draft.state.find::<rows::SegmentGroup>(IndexKey::name(&name));
            let row = |id| rows::SegmentGroup { id: Some(id), name: name.clone(), ..old.unwrap_or_default() };
            put_row(draft, &name, row, Event::SegmentGroupPut, rows::SegmentGroup::id);
        }
        Object::Segment(segment) => {
            let row = segment_row(draft, segment)?;
            let row = rows::Segment { owners: owners(draft, segment, restored.as_deref())?, ..row };
            super::routing::validate_check(&row)?;
            let row = delegation::mark_segment(draft, row);
            let row = |id| rows::Segment { id: Some(id), ..row };
            put_row(draft, &name, row, Event::SegmentPut, rows::Segment::id);
        }
        Object::Policy(policy) => {
            let scope = lead::policy_scope(draft, policy, compiled, rollback)?;
            reference::put_policy(draft, policy, compiled, restored, scope)?;
        }
        Object::Receiver(receiver) => {
            if receiver
                .address
                .rsplit_once(':')
                .is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err())
            {
                return Err(invalid(format!(
                    "receiver `{name}`: `{}` is not a valid `host:port` address",
                    receiver.address
                )));
            }
            let row = |id| rows::Receiver::new(id, receiver);
            let before = draft.state.count(Table::Receiver);
            put_row(draft, &name, row, Event::ReceiverPut, rows::Receiver::id);
            draft.check_count(Table::Receiver, before, Limit::Receivers)?;
        }
        Object::Directory(settings) => directory::put(draft, settings)?,
        Object::Posture(profile) => posture::put(draft, profile)?,
        Object::Group(group) => user_list::put(draft, group, restored, rollback)?,
        Object::Site(site) => site::put_site(draft, site)?,
        Object::Workload(workload) => site::put_workload(draft, workload)?,
        Object::Software(software) => agent::put_software(draft, software)?,
        Object::Organisation(organisation) => crate::decide::cluster::organisation::put(draft, organisation)?,
        Object::PortalGroup(group) => portal::put_group(draft, group)?,
        Object::WebApplication(application) => portal::put_application(draft, application)?,
        Object::JoinRule(rule) => join_rule::put(draft, rule)?,
        Object::Channel(written) => channel::put(draft, written)?,
        Object::Delegation(written) => delegation::put(draft, written, restored.as_deref())?,
    }
    Ok(())
}

/// Rejects sending an object's stored secrets to another place: only someone who knows them may do that.
fn check_secrets_stay(draft: &Draft, new: &Object, entered: &[SealedField]) -> Result<(), Rejected> {
    let name = IndexKey::name(&new.key().name);
    let (id, leads_elsewhere, what) = match new {
        Object::Receiver(new) => {
            let Some(old) = draft.state.find::<rows::Receiver>(name) else { return Ok(()) };
            let has_same_headers = new.secret_headers().eq(old.spec().secret_headers());
            let what = if has_same_headers { "protocol, address or TLS settings change" } else { "headers change" };
            (old.id(), new.leads_elsewhere(&old.spec()), what)
        }
        Object::Directory(new) => {
            let Some(old) = draft.state.find::<rows::Directory>(name) else { return Ok(()) };
            (old.id(), old.login.is_some_and(|old| new.leads_elsewhere(&old)), "identity provider changes")
        }
        Object::Channel(new) if new.secret_field().is_some() => {
            let Some(old) = draft.state.find::<rows::Channel>(name) else { return Ok(()) };
            (old.id(), new.leads_elsewhere(&old.spec), "server or TLS settings change")
        }
        _ => return Ok(()),
    };
    if !leads_elsewhere {
        return Ok(());
    }
    let Key { kind, name } = new.key();
    let keys = rows::Secret::keys_of(table_of(kind) as u32, id);
    let stored = draft.state.rows_under::<rows::Secret>(&keys);
    match stored.map(|secret| secret.field).find(|field| entered.iter().all(|new| new.field != *field)) {
        None => Ok(()),
        Some(field) => {
            let kind = table_of(kind).name();
            Err(invalid(format!("{kind} `{name}`: enter `{field}` again, because the {what}")))
        }
    }
}

/// The row without its owners.
fn segment_row(draft: &Draft, segment: &spec::Segment) -> Result<rows::Segment, Rejected> {
    let state = &draft.state;
    let segment = &spec::Segment { internet: segment.internet || segment.exit, ..segment.clone() };
    let name = &segment.name;
    let wrong = |message: String| invalid(format!("segment `{name}`: {message}"));
    if segment.hosts.is_empty() && segment.networks.is_empty() && !segment.exit {
        return Err(wrong("`hosts` or `networks` is required".to_owned()));
    }
    if segment.exit && segment.connector_groups.len() != 1 {
        return Err(wrong("an exit needs exactly one connector group: create one exit for each".to_owned()));
    }
    if segment.credential != 0 && (segment.internet || segment.tcp.is_empty()) {
        return Err(wrong("`credential` requires a private application with a TCP port".to_owned()));
    }
    if segment.hide_destinations && !segment.exit {
        return Err(wrong("`hide_destinations` requires `exit: true`".to_owned()));
    }
    let targets_max = draft.limit(Limit::SegmentTargets);
    if segment.hosts.len() + segment.networks.len() > targets_max {
        return Err(wrong(format!("at most {targets_max} hosts and networks")));
    }
    let ports_max = draft.limit(Limit::SegmentPorts);
    if !(1..=ports_max).contains(&(segment.tcp.len() + segment.udp.len())) {
        return Err(wrong(format!("`tcp` and `udp` must have 1 to {ports_max} entries in total")));
    }
    let mut hosts = Vec::new();
    for host in &segment.hosts {
        hosts.push(Pattern::parse(host).map_err(|error| wrong(error.to_string()))?.to_string());
    }
    let mut networks = Vec::new();
    for network in &segment.networks {
        let parsed = crate::segment::parse_network(network).filter(|net| net.prefix_len() > 0 || segment.internet);
        let parsed = parsed
            .ok_or_else(|| wrong(format!("`{network}` is not a valid CIDR network with a prefix longer than /0")))?;
        let ends = [parsed.network(), parsed.broadcast()];
        if segment.internet && parsed.prefix_len() >= 8 && ends.into_iter().all(crate::name::is_private) {
            return Err(wrong(format!("`{network}` is private, so it cannot be in an application with `internet`")));
        }
        networks.push(parsed.to_string());
    }
    let mut ports = Vec::new();
    for (transport, list) in [(Transport::Tcp, &segment.tcp), (Transport::Udp, &segment.udp)] {
        for text in list {
            let (first, last) = crate::segment::parse_ports(text).map_err(wrong)?;
            ports.push(rows::PortRange { transport: transport as i32, first: first.into(), last: last.into() });
        }
    }
    if segment.connector_groups.is_empty() && !segment.internet {
        return Err(wrong("`connector_groups` is required, except with `internet: true`".to_owned()));
    }
    let mut connector_groups = Vec::new();
    for group in &segment.connector_groups {
        let row = state.find::<rows::ConnectorGroup>(IndexKey::name(group));
        connector_groups.push(row.ok_or_else(|| not_found("connector group", group))?.id());
    }
    let mut groups = Vec::new();
    for group in &segment.groups {
        let row = state.find::<rows::SegmentGroup>(IndexKey::name(group));
        groups.push(row.ok_or_else(|| not_found("application group", group))?.id());
    }
    let health_checks = HealthChecks::try_from(segment.health_checks)
        .map_err(|_| wrong("`health_checks` must be `always`, `on_access` or `never`".to_owned()))?;
    if segment.hold_s.is_some_and(|hold_s| hold_s > crate::limits::SEGMENT_HOLD_S_MAX) {
        return Err(wrong(format!("`hold_s` can be at most {}", crate::limits::SEGMENT_HOLD_S_MAX)));
    }
    for region in segment.regions.iter().chain(&segment.preferred_regions) {
        state.find::<rows::Region>(IndexKey::name(region)).ok_or_else(|| not_found("region", region))?;
    }
    let stored = state.find::<rows::Segment>(IndexKey::name(name));
    Ok(rows::Segment {
        disabled: stored.as_ref().is_some_and(|row| row.disabled),
        former_names: stored.map(|row| row.former_names).unwrap_or_default(),
        id: None,
        name: name.clone(),
        hosts,
        networks,
        ports,
        inclusive: segment.inclusive,
        shares_address: segment.shares_address,
        connector_groups,
        groups,
        idle_ms: u64::from(segment.idle_timeout_s()) * 1_000,
        absolute_ms: u64::from(segment.absolute_timeout_s()) * 1_000,
        health_checks: health_checks as i32,
        check: segment.check.clone(),
        balance: segment.balance,
        weights: super::routing::weights(segment)?,
        owners: Vec::new(),
        internet: segment.internet,
        exit: segment.exit,
        hide_destinations: segment.hide_destinations,
        credential: segment.credential,
        hold_s: segment.hold_s,
        offline_ms: crate::offline::parse_setting(segment).map_err(wrong)?,
        regions: segment.regions.clone(),
        preferred_regions: segment.preferred_regions.clone(),
        notify_owners: segment.notify_owners,
        confined_to: Vec::new(),
        disabled_by_lead: false,
        published_by: String::new(),
    })
}

/// The groups that own a segment.
fn owners(
    draft: &mut Draft,
    segment: &spec::Segment,
    restored: Option<&[Reference]>,
) -> Result<Vec<Reference>, Rejected> {
    let old = draft.state.find::<rows::Segment>(IndexKey::name(&segment.name)).unwrap_or_default();
    let names = segment.owners.iter().map(|name| (HolderKind::Group, name));
    let object = format!("segment `{}`", segment.name);
    let owners = binding::resolve_all(draft, &object, names, Usage::Grants, &old.owners, restored)?;
    if let Some(owners) = binding::respelt(draft.state, &old.owners, &owners) {
        draft.put_unrevised(&rows::Segment { owners, ..old });
    }
    Ok(owners)
}

fn in_use(message: String) -> Rejected {
    Rejected::new(RejectedCode::InUse, message)
}

/// After all changes: no segment or connector group refers to a deleted object.
fn check_segment_references(state: &State) -> Result<(), Rejected> {
    for segment in state.rows::<rows::Segment>() {
        if segment.connector_groups.iter().any(|id| state.by_id::<rows::ConnectorGroup>(*id).is_none()) {
            return Err(in_use(format!("segment `{}` uses a connector group that is being deleted", segment.name)));
        }
        let is_gone = |region: &String| state.find::<rows::Region>(IndexKey::name(region)).is_none();
        if segment.regions.iter().chain(&segment.preferred_regions).any(is_gone) {
            return Err(in_use(format!("segment `{}` names a region that is being deleted", segment.name)));
        }
        let mut served_from = segment.connector_groups.iter().filter_map(|id| state.by_id::<rows::ConnectorGroup>(*id));
        if !segment.regions.is_empty() && !served_from.any(|group| segment.admits(&group.region)) {
            return Err(invalid(format!(
                "segment `{}`: none of its connector groups is in its `regions`",
                segment.name
            )));
        }
        if segment.groups.iter().any(|id| state.by_id::<rows::SegmentGroup>(*id).is_none()) {
            return Err(in_use(format!("segment `{}` is in an application group that is being deleted", segment.name)));
        }
    }
    for group in state.rows::<rows::ConnectorGroup>() {
        if state.find::<rows::Region>(IndexKey::name(&group.region)).is_none() {
            return Err(in_use(format!("connector group `{}` is in a region that is being deleted", group.name)));
        }
    }
    Ok(())
}

/// After all changes: no policy refers to a deleted object.
fn check_policy_references(state: &State, sound_policies: &TableSnapshot) -> Result<(), Rejected> {
    for policy in state.snapshot_of(Table::Policy).rows_not_in::<rows::Policy>(sound_policies) {
        for reference in &policy.references {
            let id = reference.id.unwrap_or_default();
            let gone = match reference.kind.as_str() {
                "Segment" => state.by_id::<rows::Segment>(id).is_none(),
                "SegmentGroup" => state.by_id::<rows::SegmentGroup>(id).is_none(),
                "Software" => state.by_id::<rows::Software>(id).is_none(),
                _ => false,
            };
            if gone {
                return Err(in_use(format!(
                    "policy `{}` refers to {} `{}`, which is being deleted",
                    policy.name, reference.kind, reference.name
                )));
            }
        }
    }
    Ok(())
}
