//! Reports names that no longer mean whom their author may expect.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::policy::{is_there, name_now};
use selvedge_domain::rows::Segment;
use selvedge_domain::{State, words};

/// Holders who are described; the others are only counted.
const DESCRIBED_MAX: usize = 3;

pub(crate) fn findings(state: &State) -> Vec<Finding> {
    heirs(state).into_iter().chain(deleted_owners(state)).collect()
}

fn heirs(state: &State) -> Option<Finding> {
    let mut reuses = state.reuses();
    let described = reuses.by_ref().take(DESCRIBED_MAX).filter_map(|reuse| {
        let (holder, earlier) = (state.holder_view(reuse.id)?, *reuse.earlier.last()?);
        Some(format!("the {} `{}` {}", holder.kind.noun(), holder.name, state.succession(reuse.id, earlier)))
    });
    let mut parts = Vec::from_iter(described);
    match reuses.count() {
        0 if parts.is_empty() => return None,
        0 => {}
        more => parts.push(format!("and {more} more")),
    }
    let message = format!("later holders of names inherit restrictions, but no access: {}", parts.join("; "));
    let next = "run `selvedge name list`, then say with `selvedge name settle` whether they are the same or different";
    Some(Finding::new(FindingKind::NameUnsettled, Subject::Cluster, message, next))
}

fn deleted_owners(state: &State) -> impl Iterator<Item = Finding> {
    state.rows::<Segment>().filter_map(|row| {
        let deleted = row.owners.iter().filter(|owner| owner.id.is_some() && !is_there(state, owner));
        let names = Vec::from_iter(deleted.map(|owner| format!("`{}`", name_now(state, owner))));
        let message =
            format!("application `{}` has owners whose group was deleted: {}", row.name, words::some_of(&names));
        let next = "push or create the group again, or change the application's `owners`";
        (!names.is_empty()).then(|| Finding::new(FindingKind::NameUnsettled, Subject::Named(&row.name), message, next))
    })
}
