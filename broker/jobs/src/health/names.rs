//! Reports names that no longer mean whom their author may expect.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::policy::{is_there, name_now};
use selvedge_domain::rows::Segment;
use selvedge_domain::{State, words};

pub(crate) fn findings(state: &State) -> Vec<Finding> {
    heirs(state).into_iter().chain(deleted_owners(state)).collect()
}

fn heirs(state: &State) -> Option<Finding> {
    let mut reuses = state.reuses();
    let reuse = reuses.next()?;
    let (holder, how) = (state.holder_view(reuse.id)?, state.succession(reuse.id, *reuse.earlier.last()?));
    let mut message =
        format!("the {} `{}` {how}, and inherits restrictions, but no access", holder.kind.noun(), holder.name);
    if let more @ 1.. = reuses.count() {
        message += &format!(" (and {more} more like this)");
    }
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

#[cfg(test)]
mod tests {
    use selvedge_domain::Body;
    use selvedge_domain::command::{Apply, DeleteUser};
    use selvedge_domain::spec::{Key, Kind};
    use selvedge_domain::testing::{Replica, apply, group_objects, objects};

    use super::*;

    fn reported(replica: &Replica) -> String {
        Vec::from_iter(findings(&replica.state).into_iter().map(|finding| finding.message)).join("\n")
    }

    #[test]
    fn whoever_takes_a_listed_name_is_reported() {
        let mut replica = Replica::new();
        let user = replica.user("ann");
        replica.done(replica.owner(), apply(objects("{kind: Group, name: staff, users: [ann]}")));
        replica.done(replica.directory(), Body::DeleteUser(DeleteUser { id: user, version: None }));
        assert_eq!(reported(&replica), "");
        replica.user("ann");
        assert!(reported(&replica).contains("took the name of the deleted user `ann#"), "{}", reported(&replica));
    }

    #[test]
    fn an_application_whose_owners_were_deleted_is_reported() {
        let mut replica = Replica::new();
        replica.done(replica.owner(), apply(group_objects()));
        let yaml = "{kind: Group, name: heads}\n---\n\
            {kind: Segment, name: crm, networks: [10.1.0.0/24], tcp: ['22'], connector_groups: [g], owners: [heads]}";
        replica.done(replica.owner(), apply(objects(yaml)));
        assert_eq!(reported(&replica), "");
        let deletes = vec![Key { kind: Kind::Group, name: "heads".to_owned() }.into()];
        replica.done(replica.owner(), Body::Apply(Apply { deletes, ..Apply::default() }));
        assert!(reported(&replica).contains("`crm` has owners whose group was deleted: `heads`"));
    }
}
