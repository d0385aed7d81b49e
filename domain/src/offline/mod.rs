//! Offline access: applications with `offline_for` stay reachable while the cluster has no quorum.
//!
//! **Invariant:** no connector is told a deadline beyond its [`OfflineGrant`], so the state names every connector that
//! may still act on an older one.
//!
//! Connectors and brokers count their own deadlines on their boot clocks; this module knows only cluster time.

mod floor;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::rows::{Connector, OfflineGrant, Segment};
use crate::{Id, State, spec};
pub use floor::{Floor, is_relevant};

/// Longest `offline_for`.
pub const SETTING_MS_MAX: u64 = 7 * DAY_MS;
/// Applications with `offline_for` that one connector carries; those created first count.
pub const APPLICATIONS_PER_CONNECTOR_MAX: usize = 1_000;
const DAY_MS: u64 = 86_400_000;
/// Brokers' estimates of cluster time differ by less than this.
const TIME_ERROR_MS: u64 = 2_000;

/// A connector that may still carry sessions by an older state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outstanding {
    /// Its ID.
    pub connector: Id,
    /// Its name.
    pub name: String,
    /// Names of the applications; the ID of one that was deleted.
    pub applications: Vec<String>,
    /// When it stops at the latest: cluster time in milliseconds.
    pub until_ms: u64,
}

/// Validates an application's `offline_for`, and returns it in milliseconds; 0 if it has none.
pub fn parse_setting(segment: &spec::Segment) -> Result<u64, String> {
    if segment.offline_for.is_empty() {
        return Ok(0);
    }
    let seconds = crate::policy::parse_seconds("offline_for", &segment.offline_for).ok();
    let Some(ms) = seconds.map(|it| it.saturating_mul(1_000)).filter(|ms| *ms <= SETTING_MS_MAX) else {
        return Err(
            "`offline_for` must be a whole number with one unit, such as `90m` or `8h`, and at most `7d`; to turn it off, omit it or use `--offline-for off`".into(),
        );
    };
    if segment.internet || segment.hold_s == Some(0) {
        return Err("`offline_for` cannot be combined with `internet` or `hold_s: 0`".into());
    }
    Ok(ms)
}

/// `offline_for` as it is written, in its largest whole unit; empty for 0.
pub fn setting_text(ms: u64) -> String {
    let units = [(DAY_MS, 'd'), (3_600_000, 'h'), (60_000, 'm'), (1_000, 's')];
    let unit = units.into_iter().find(|(unit_ms, _)| ms > 0 && ms.is_multiple_of(*unit_ms));
    unit.map_or_else(String::new, |(unit_ms, unit)| format!("{}{unit}", ms / unit_ms))
}

/// The applications that have `offline_for`, oldest first.
pub fn applications(state: &State) -> Vec<Segment> {
    state.sharing(&Segment::with_offline_access())
}

/// Those of the applications that a connector serves.
pub fn served_by<'a>(
    state: &State,
    connector: Id,
    applications: &'a [Segment],
) -> impl Iterator<Item = &'a Segment> + use<'a> {
    let group = state.by_id::<Connector>(connector).filter(|it| !it.revoked).and_then(|it| it.group);
    let is_served =
        move |it: &&Segment| !it.disabled && group.is_some_and(|group| it.connector_groups.contains(&group));
    applications.iter().filter(is_served).take(APPLICATIONS_PER_CONNECTOR_MAX)
}

/// For how many milliseconds from now a connector may carry each application, if it hears of no lease again.
pub fn granted(state: &State, connector: Id, now_ms: u64) -> BTreeMap<Id, u64> {
    let applications = applications(state);
    // One that has joined by a rule is deleted, with its grants, when its identity expires.
    let identity = state.by_id::<Connector>(connector).and_then(|it| state.ephemeral(&it.key_sha256));
    let life_ms = identity.map_or(u64::MAX, |it| safely_before_ms(it.expires_ms, now_ms));
    let left = |it: &Segment| (it.id(), it.offline_ms.min(life_ms).min(covered_ms(state, connector, it.id(), now_ms)));
    served_by(state, connector, &applications).map(left).filter(|(_, left_ms)| *left_ms > 0).collect()
}

/// Returns true if one of a connector's grants is missing, or would soon cover less than the setting.
pub fn is_renewal_due(state: &State, connector: Id, applications: &[Segment], now_ms: u64) -> bool {
    served_by(state, connector, applications)
        .any(|it| covered_ms(state, connector, it.id(), now_ms) < it.offline_ms + reserve_ms(it.offline_ms) / 2)
}

/// Returns true if a connector has a grant, even one that has ended.
pub fn has_grant(state: &State, connector: Id) -> bool {
    state.rows_under::<OfflineGrant>(&connector.key()).next().is_some()
}

/// The connectors whose grants have not ended. Deleting a connector declares that its machine is gone.
pub fn outstanding(state: &State, now_ms: u64) -> Vec<Outstanding> {
    let mut all: Vec<Outstanding> = Vec::new();
    for grant in state.rows::<OfflineGrant>().filter(|it| it.until_ms > now_ms) {
        let Some(Connector { name, .. }) = state.by_id(grant.connector) else { continue };
        let application = state.by_id::<Segment>(grant.segment).map_or_else(|| grant.segment.to_string(), |it| it.name);
        match all.last_mut().filter(|last| last.connector == grant.connector) {
            Some(last) => {
                last.applications.push(application);
                last.until_ms = last.until_ms.max(grant.until_ms);
            }
            None => all.push(Outstanding {
                connector: grant.connector,
                name,
                applications: vec![application],
                until_ms: grant.until_ms,
            }),
        }
    }
    all
}

/// The grants that can be deleted. Ended ones are kept for a while, because cluster time may have jumped ahead.
pub fn forgettable(state: &State, now_ms: u64) -> impl Iterator<Item = OfflineGrant> {
    state.rows::<OfflineGrant>().filter(move |it| {
        it.until_ms + grant_ms(SETTING_MS_MAX) < now_ms || state.by_id::<Connector>(it.connector).is_none()
    })
}

/// How long a new grant lasts. Clocks are within 5 % of true time.
pub(crate) fn grant_ms(setting_ms: u64) -> u64 {
    (setting_ms + reserve_ms(setting_ms)) * 111 / 100 + TIME_ERROR_MS
}

/// A grant lasts this much longer than the setting, so that it is rarely written.
fn reserve_ms(setting_ms: u64) -> u64 {
    (setting_ms / 20).max(10_000)
}

fn covered_ms(state: &State, connector: Id, segment: Id, now_ms: u64) -> u64 {
    let grant = state.row::<OfflineGrant>(&OfflineGrant::key_of(connector, segment));
    grant.map_or(0, |it| safely_before_ms(it.until_ms, now_ms))
}

/// How long a connector may count on its own clock without passing a cluster time.
fn safely_before_ms(until_ms: u64, now_ms: u64) -> u64 {
    until_ms.saturating_sub(now_ms + TIME_ERROR_MS) * 100 / 111
}
