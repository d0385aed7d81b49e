//! Health findings about identities: those that a restore has quarantined, that exist twice, or that several machines share.

use selvedge_api::health::{Finding, FindingKind, Subject};
use selvedge_domain::enrolled::Enrolled;
use selvedge_domain::rows::{Directory, EnrolKind, User};
use selvedge_domain::{Id, State, words};

use crate::JobsContext;

/// Counts the users and machines that wait for their release after a restore.
pub(crate) fn quarantined(state: &State) -> Option<Finding> {
    let cluster = state.cluster().filter(|cluster| cluster.held_before_epoch != 0)?;
    let users = state.rows::<User>().filter(|it| it.is_enabled() && state.is_held(it.id(), it.vouched_epoch)).count();
    let is_waiting = |row: &Enrolled| !row.revoked && state.is_held(row.id, row.vouched_epoch);
    let enrolled = EnrolKind::WITH_ID.map(|kind| (kind.as_str(), state.all_enrolled(kind).filter(is_waiting).count()));
    let counts: Vec<String> = std::iter::once(("user", users))
        .chain(enrolled)
        .filter(|(_, count)| *count > 0)
        .map(|(kind, count)| format!("{count} {kind}{}", if count == 1 { "" } else { "s" }))
        .collect();
    let message = format!("quarantined after a restore, and denied until released (SE0421): {}", counts.join(", "));
    let is_synced = users > 0 && state.rows::<Directory>().any(|directory| directory.sync.is_some());
    let sync_first = if is_synced {
        "give each directory sync a new token (`selvedge directory create NAME`) and let it run; "
    } else {
        ""
    };
    let next = format!(
        "{sync_first}disable or revoke everyone who lost access after the backup, then run `selvedge cluster release \
         --everything {}`",
        hex::encode(&cluster.cluster_id)
    );
    (!counts.is_empty()).then(|| Finding::new(FindingKind::IdentitiesQuarantined, Subject::Cluster, message, next))
}

/// Local users whom a directory has too, and who would stay if it offboarded them.
pub(crate) fn twins(state: &State) -> Option<Finding> {
    let mut twins = state.twins();
    twins.sort_by_key(|(_, twin)| twin.is_enabled());
    let describe = |(local, twin): &(User, User)| {
        format!("`{}`{}", local.user_name, if twin.is_enabled() { "" } else { " (disabled in the directory)" })
    };
    let names: Vec<String> = twins.iter().map(describe).collect();
    let message = format!("these users also have a local account: {}", words::some_of(&names));
    let next = "run `selvedge user merge NAME`; to keep an owner's account, rename it with `selvedge user rename`";
    (!names.is_empty()).then(|| Finding::new(FindingKind::LocalTwins, Subject::Cluster, message, next.to_owned()))
}

/// Connectors, gateways, agents and portals whose identity is in use on several machines.
pub(crate) fn cloned(context: &JobsContext, state: &State) -> Vec<Finding> {
    let finding = |id: Id| {
        let row = EnrolKind::MACHINES.into_iter().find_map(|kind| state.enrolled(kind.subject(id)?))?;
        let (kind, name) = (row.subject.kind().as_str(), row.name);
        let message =
            format!("{kind} `{name}` was cloned: several machines use its identity and disconnect each other");
        let next = format!(
            "stop the clone, or run `sudo selvedge join` on it with a new join token, and this clears in a few \
             minutes; if you know of no clone, run `selvedge revoke {kind} {id}`"
        );
        Some(Finding::new(FindingKind::MachineCloned, Subject::Machine { name: &name, id }, message, next))
    };
    let machines = context.edge.iter().flat_map(|edge| edge.machines());
    machines.filter(|(_, machine)| machine.copied).filter_map(|(id, _)| finding(id)).collect()
}
