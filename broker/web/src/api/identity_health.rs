//! Health findings about identities: those that a restore has quarantined, and those that several machines share.

use selvedge_api::health::Finding;
use selvedge_domain::State;
use selvedge_domain::enrolled::Enrolled;
use selvedge_domain::rows::{EnrolKind, User};

/// Counts the users and machines that wait for their release after a restore.
pub(super) fn quarantined(state: &State) -> Option<Finding> {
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
    let next = format!(
        "disable or revoke everyone who lost access after the backup, then run `selvedge cluster release \
         --everything {}`",
        hex::encode(&cluster.cluster_id)
    );
    (!counts.is_empty()).then(|| Finding::new("identities_quarantined", "cluster", message, next))
}
