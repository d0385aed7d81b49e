//! Warns when a group's members are not what a file or a rollback has asked for.

use std::collections::BTreeSet;

use selvedge_domain::command::Apply;
use selvedge_domain::end_date::has_passed;
use selvedge_domain::rows::{AdminRole, Group, Reference};
use selvedge_domain::spec::{self, Object};
use selvedge_domain::words::some_of;
use selvedge_domain::{State, policy};

pub(crate) fn warnings(before: &State, after: &State, applied: &Apply) -> Vec<String> {
    let mut warnings = Vec::from_iter(applied.restores.and_then(|revision| left_alone(before, revision)));
    for put in &applied.puts {
        if let Some(Object::Group(written)) = &put.object
            && let Some(group) = after.listed_group(&written.name)
        {
            warnings.extend(not_admitted(after, written, &group, applied.restores.is_some()));
        }
    }
    warnings
}

/// Who stays denied although the change takes them out of a group.
pub(crate) fn former(before: &State, after: &State) -> Vec<String> {
    let known = before.former_member_notes();
    after.former_member_notes().into_iter().filter(|note| !known.contains(note)).collect()
}

/// The groups whose members are unknown at a revision, because it precedes their migration.
fn left_alone(state: &State, revision: u64) -> Option<String> {
    if state.revision_has_all_lists(revision) {
        return None;
    }
    let then = state.at_revision(revision)?;
    let is_unknown = |group: &Group| then.group_without_users(group.id()).is_some_and(|old| old.is_local);
    let names = Vec::from_iter(state.listed_groups().filter(is_unknown).map(|it| format!("`{}`", it.display_name)));
    (!names.is_empty()).then(|| {
        format!(
            "the rollback leaves {} alone: the history of invited groups begins with release 0.5.0",
            some_of(&names)
        )
    })
}

fn not_admitted(state: &State, written: &spec::Group, group: &Group, is_rollback: bool) -> Vec<String> {
    let name_of = |it: &Reference| policy::name_now(state, it);
    let is_revival = |it: &&Reference| {
        has_passed(it.expires_ms, state.time_ms())
            && !written.expires.contains_key(&it.name)
            && !written.expires.contains_key(&name_of(it))
    };
    let expired = Vec::from_iter(group.users.iter().filter(is_revival).map(name_of));
    let listed = BTreeSet::from_iter(group.users.iter().filter_map(|it| it.id));
    let is_unlisted = |name: &&String| state.user_named(name).is_ok_and(|user| !listed.contains(&user.id()));
    let unlisted = Vec::from_iter(written.users.iter().filter(is_unlisted).cloned());
    let why_unlisted = match is_rollback && group.role() != AdminRole::Unspecified {
        true => "a rollback never adds to a group with a role",
        false => "the name stays with the user who had it before",
    };
    let cases = [(expired, "the membership has expired"), (unlisted, why_unlisted)];
    let warning = |(names, why): (Vec<String>, &str)| {
        let (group, names) = (&written.name, some_of(&names));
        format!("group `{group}` does not get {names}: {why}; to add a user, run `selvedge group add-member`")
    };
    cases.into_iter().filter(|(names, _)| !names.is_empty()).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use selvedge_domain::command::{AddUser, ChangeUser, Invite, SetEndDate, UserChange};
    use selvedge_domain::rows::Revision;
    use selvedge_domain::rows::Row as _;
    use selvedge_domain::testing::{Replica, apply, objects};
    use selvedge_domain::{Body, Id};
    use selvedge_types::RowChange;

    use super::*;

    fn invite(replica: &mut Replica, name: &str, groups: &[&str]) -> Id {
        let secret_sha256 = selvedge_domain::sha256(&[replica.state.position().to_string().as_bytes()]).to_vec();
        let invite = Invite { secret_sha256, life_ms: 60_000, ..Invite::default() };
        let groups = groups.iter().map(|&group| group.to_owned()).collect();
        let add = AddUser { user_name: name.into(), groups, invite, ..AddUser::default() };
        replica.done(replica.owner(), Body::AddUser(add))[0]
    }

    fn warned(replica: &mut Replica, change: Apply) -> String {
        let before = replica.state.clone();
        replica.done(replica.owner(), Body::Apply(change.clone()));
        warnings(&before, &replica.state, &change).join("\n")
    }

    #[test]
    fn a_file_says_whom_it_does_not_admit() {
        let mut replica = Replica::new();
        let [ann, sam] = ["ann", "sam"].map(|name| invite(&mut replica, name, &["ops"]));
        let file = || Apply { puts: objects("{kind: Group, name: ops, users: [sam, ann]}"), ..Apply::default() };
        assert_eq!(warned(&mut replica, file()), "");
        let end = SetEndDate { user: ann, group: Some("ops".into()), expires_ms: replica.now_ms + 5_000, add: false };
        replica.done(replica.owner(), Body::SetEndDate(end));
        replica.done(replica.owner(), Body::ChangeUser(ChangeUser { user: sam, change: Some(UserChange::Delete(())) }));
        invite(&mut replica, "sam", &[]);
        replica.now_ms += 10_000;
        let said = warned(&mut replica, file());
        assert!(said.contains("ann: the membership has expired") && said.contains("sam: the name stays"), "{said}");
    }

    #[test]
    fn a_rollback_to_before_the_migration_names_the_groups_that_it_leaves_alone() {
        let mut replica = Replica::new();
        invite(&mut replica, "ann", &["ops"]);
        let earlier = policy::revision(&replica.state);
        replica.done(replica.owner(), apply(objects("{kind: Zone, name: a.test}")));
        let number = policy::revision(&replica.state);
        let said = |version_before| {
            let revision = Revision { number, version_before, ..Revision::default() };
            let value = Some(revision.encode_to_vec().into());
            let stored = RowChange { table: Revision::TABLE as u8, key: revision.key(), value };
            left_alone(&State::load(replica.state.meta(), replica.state.all_rows().chain([stored])).unwrap(), earlier)
        };
        assert!(said(4).unwrap().starts_with("the rollback leaves `ops` alone"));
        assert_eq!([said(0), said(5)], [None, None]);
    }
}
