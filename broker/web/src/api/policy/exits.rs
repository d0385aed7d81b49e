//! Applications that lead to the internet: their warnings, and exits in questions.

use selvedge_broker_context::Problem;
use selvedge_domain::name::{Pattern, is_in_zone, is_private};
use selvedge_domain::rows::{ConnectorGroup, Segment, Zone};
use selvedge_domain::segment::{SERVERS_PREFIX_MIN, parse_network};
use selvedge_domain::state::IndexKey;
use selvedge_domain::words::some_of;
use selvedge_domain::{Id, State};

/// The connector group that a request names as its exit.
pub(super) fn exit_named(state: &State, name: &str) -> Result<Id, Problem> {
    let group = state.find::<ConnectorGroup>(IndexKey::name(name));
    Ok(group.ok_or_else(|| Problem::not_found(format!("connector group `{name}` not found")))?.id())
}

/// Warnings about the applications that were just applied.
pub(super) fn warnings(state: &State, applied: &[Segment]) -> Vec<String> {
    if applied.is_empty() {
        return Vec::new();
    }
    let all = Vec::from_iter(state.rows::<Segment>());
    let shared = all.iter().filter(|it| it.exit).filter_map(|exit| shared_connectors(exit, &all, applied));
    let own = applied.iter().filter_map(|segment| workaround(segment).or_else(|| in_zone(state, segment)));
    own.chain(shared).collect()
}

/// A private application with much of the internet, such as `0.0.0.0/1` and `128.0.0.0/1`.
fn workaround(segment: &Segment) -> Option<String> {
    let mut networks = segment.networks.iter().filter(|_| !segment.internet).filter_map(|text| parse_network(text));
    let wide = networks.find(|it| {
        it.prefix_len() < SERVERS_PREFIX_MIN && ![it.network(), it.broadcast()].into_iter().all(is_private)
    })?;
    Some(format!(
        "application `{}` has `{wide}`, which also opens every private address that its connectors allow: for internet traffic, \
         use `exit: true` instead",
        segment.name
    ))
}

/// An internet application whose names do not resolve for users without a permit.
fn in_zone(state: &State, segment: &Segment) -> Option<String> {
    let mut hosts = segment.hosts.iter().filter(|_| segment.internet && segment.is_for_clients());
    hosts.find_map(|host| {
        let (Pattern::Exact(name) | Pattern::Below(name)) = Pattern::parse(host).ok()?;
        let zone = state.rows::<Zone>().find(|zone| !zone.pass && is_in_zone(&name, &zone.name))?.name;
        Some(format!(
            "`{host}` is in the private zone `{zone}`, so users without a permit cannot reach it directly either"
        ))
    })
}

/// Other servers see an exit's users at the same address as the users of the group's other applications.
fn shared_connectors(exit: &Segment, all: &[Segment], applied: &[Segment]) -> Option<String> {
    let is_applied = |segment: &Segment| applied.iter().any(|it| it.id == segment.id);
    let shares = |it: &&Segment| !it.exit && it.connector_groups.iter().any(|id| exit.connector_groups.contains(id));
    let others = all.iter().filter(shares).filter(|it| is_applied(exit) || is_applied(it));
    let names = Vec::from_iter(others.map(|it| format!("`{}`", it.name)));
    (!names.is_empty()).then(|| {
        format!(
            "exit `{}` shares its connectors with {}: a server that trusts their public address also trusts the exit's users, \
             so give the exit a connector group and address of its own",
            exit.name,
            some_of(&names)
        )
    })
}
