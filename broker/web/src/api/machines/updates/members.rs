//! Finds update groups and their members, including those that are offline.

use std::collections::BTreeSet;

use selvedge_broker_audit::clipped;
use selvedge_broker_context::Problem;
use selvedge_broker_context::names::some_of;
use selvedge_domain::State;
use selvedge_domain::command::Subject;
use selvedge_domain::rows::{Broker, EnrolKind, UpdateGroup, UpdateMachine};

use crate::api::{id_of, node_of};

/// Machines that one request may name.
const NAMED_MAX: usize = 100;

pub(super) struct Member {
    pub subject: Subject,
    pub name: String,
    pub group: UpdateGroup,
}

/// The members of groups, ordered by [`sort_key`].
pub(super) fn of(state: &State, groups: &[UpdateGroup]) -> Vec<Member> {
    let groups: BTreeSet<UpdateGroup> = groups.iter().copied().collect();
    let member = |subject: Subject, name: String| {
        let group = UpdateGroup::of(state, subject).filter(|group| groups.contains(group))?;
        Some(Member { subject, name, group })
    };
    let brokers = state.rows::<Broker>().filter_map(|row| member(Subject::Broker(row.node), row.name));
    let kinds = EnrolKind::WITH_ID.into_iter().filter(|kind| groups.iter().any(|group| group.kind() == *kind));
    let others = kinds.flat_map(|kind| state.all_enrolled(kind)).filter_map(|row| member(row.subject, row.name));
    let mut members: Vec<Member> = brokers.chain(others).collect();
    members.sort_by_key(|member| sort_key(member.subject));
    members
}

/// Puts brokers first, and clients last.
pub(super) fn sort_key(subject: Subject) -> impl Ord + Copy {
    (subject.kind() != EnrolKind::Broker, subject.kind() == EnrolKind::Device, subject)
}

/// Parses an ID such as `connector/1-42`.
pub(super) fn parse_id(text: &str) -> Option<Subject> {
    let (kind, id) = text.split_once('/')?;
    match EnrolKind::named(kind)? {
        EnrolKind::Broker => node_of(id).ok().map(Subject::Broker),
        kind => kind.subject(id_of(id).ok()?),
    }
}

/// The groups that names select; all without a name. Never empty.
pub(super) fn find_groups(state: &State, names: &[String]) -> Result<Vec<UpdateGroup>, Problem> {
    if names.is_empty() {
        return Ok(UpdateGroup::all(state));
    }
    let mut groups = BTreeSet::new();
    for name in names {
        // Not 404, by which the CLI recognises a broker without these routes.
        let found = UpdateGroup::named(state, name).map_err(|error| Problem::invalid(Problem::from(error).detail))?;
        groups.extend(found);
    }
    Ok(groups.into_iter().collect())
}

/// Finds members of the named groups by their names or IDs.
pub(super) fn find_machines(state: &State, groups: &[String], names: &[String]) -> Result<Vec<UpdateMachine>, Problem> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    if names.len() > NAMED_MAX {
        return Err(Problem::invalid(format!("name at most {NAMED_MAX} machines")));
    }
    let members = of(state, &find_groups(state, groups)?);
    let mut machines = BTreeSet::new();
    for name in names {
        match matching(&members, name)[..] {
            [subject] => machines.insert(UpdateMachine::from(subject)),
            [] => {
                let place = if groups.is_empty() { "any update group".to_owned() } else { groups.join(", ") };
                return Err(Problem::invalid(format!("machine `{}` not found in {place}", clipped(name))));
            }
            ref several => {
                let ids = some_of(&Vec::from_iter(several.iter().map(Subject::to_string)), "machines");
                return Err(Problem::invalid(format!("several machines are named `{name}`: use one of the IDs {ids}")));
            }
        };
    }
    Ok(machines.into_iter().collect())
}

/// The members with this name or ID. An ID never matches a name, because users name their own devices.
pub(super) fn matching(members: &[Member], text: &str) -> Vec<Subject> {
    let subject = parse_id(text);
    let id = id_of(text).ok();
    let is_match = |member: &&Member| match subject {
        Some(subject) => member.subject == subject,
        None if id.is_some() => member.subject.id() == id,
        None => member.name.eq_ignore_ascii_case(text),
    };
    members.iter().filter(is_match).map(|member| member.subject).collect()
}
