//! What renaming, disabling and rotating the CA may do to access.

use std::collections::BTreeSet;

use selvedge_domain::rows::{Group, Segment};
use selvedge_domain::spec::Kind;
use selvedge_domain::{Id, State};

use crate::steps::Step;

/// The credentials and hosts that are allowed.
pub type Allowed = BTreeSet<(Id, &'static str)>;

/// Describes a violation, given the state and the access before and after a step.
pub fn violation(step: Step, [before, after]: [&State; 2], [then, now]: [&Allowed; 2]) -> Option<&'static str> {
    let is_enabled = |id: Id| {
        after.by_id::<Group>(id).is_some_and(|it| !it.disabled)
            || after.by_id::<Segment>(id).is_some_and(|it| !it.disabled && !it.is_withdrawn())
    };
    let groups = before.rows::<Group>().filter(|it| it.disabled).map(|it| it.id());
    let enables = groups.chain(before.rows::<Segment>().filter(|it| it.disabled).map(|it| it.id())).any(is_enabled);
    let closed = Vec::from_iter(after.rows::<Segment>().filter(|it| it.disabled).flat_map(|it| it.hosts));
    match step {
        _ if now.iter().any(|(_, host)| closed.iter().any(|it| it == host)) => Some("a disabled application is open"),
        Step::DisableObject(Kind::Group | Kind::Segment, _, false) | Step::AsLead(_) => None,
        Step::DisableObject(..) if !now.is_subset(then) => Some("somebody has gained access"),
        Step::Rename(..) | Step::RotateCa(_) if now != then => Some("a verdict has changed"),
        _ => enables.then_some("an object was enabled"),
    }
}
