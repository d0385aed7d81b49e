//! What slows the cluster down. Each broker reports its own observations to all others, so any of them can name the cause.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use selvedge_proto::peer as wire;
use tokio::time::Instant;

use crate::core::Core;
use crate::membership::MEMBERS_MAX;
use crate::peers::links::{STALLS_KEPT, Way};
use crate::peers::reports::Reported;
use crate::peers::watched::SILENCE_MAX;
pub use selvedge_proto::peer::trouble::Cause;

/// Troubles in one report: a few of the broker itself, and two for each link.
pub(crate) const REPORTED_MAX: usize = 8 + 2 * MEMBERS_MAX;
/// How long a single event, such as a refused command, is reported.
const EVENT_SHOWN: Duration = Duration::from_secs(60);
/// A member is behind if it takes this long to get an entry.
const BEHIND_AFTER: Duration = Duration::from_secs(5);
/// Less than this is only heartbeats and reports; with more, the link is not what a member waits for.
const THIN_BITS_PER_SECOND: std::ops::Range<u64> = 64_000..10_000_000;
const STALL_SHOWN: Duration = Duration::from_secs(15);

/// Something that slows the cluster down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// The broker that observes it.
    pub node: u64,
    /// What it observes.
    pub cause: Cause,
}

/// The latest event of each kind, and what the leader has found out about its followers.
#[derive(Default)]
pub(crate) struct Noticed {
    events: Mutex<Vec<(Cause, Instant)>>,
    thin_links: Mutex<Vec<Cause>>,
}

impl Noticed {
    pub(crate) fn event(&self, cause: Cause) {
        let mut events = self.events.lock();
        events.retain(|(other, _)| std::mem::discriminant(other) != std::mem::discriminant(&cause));
        events.push((cause, Instant::now()));
    }
}

/// The troubles of this broker, and those that the others have reported recently.
pub(crate) fn all(core: &Core) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    for node in core.members() {
        let causes = if node == core.node {
            own(core)
        } else {
            core.reported_by(node, |it| it.troubles.clone()).unwrap_or_default()
        };
        troubles.extend(causes.into_iter().map(|cause| Trouble { node, cause }));
    }
    troubles
}

/// What this broker observes.
pub(crate) fn own(core: &Core) -> Vec<Cause> {
    let noticed = &core.published.noticed;
    let mut causes = Vec::from_iter(core.disks.slow().map(|slow| Cause::SlowDiskMs(slow.sync_ms)));
    causes.extend(noticed.events.lock().iter().filter(|(_, at)| at.elapsed() < EVENT_SHOWN).map(|(cause, _)| *cause));
    causes.extend(noticed.thin_links.lock().iter());
    let voters = core.voters();
    let too_far = Duration::from_millis(core.preset.election_ms().0);
    for node in core.members().into_iter().filter(|node| *node != core.node) {
        let link = core.dialer.links().to(node);
        let shown = if core.dialer.detours().to(node).is_some() { STALLS_KEPT } else { STALL_SHOWN };
        if link.lost_large_packets(shown) && link.answered_on(Way::Direct, SILENCE_MAX) {
            causes.push(Cause::LargePacketsLostTo(node));
        }
        let both_vote = voters.contains(&node) && voters.contains(&core.node);
        if let Some(time) = link.round_trip().filter(|time| both_vote && *time >= too_far && link.answered(SILENCE_MAX))
        {
            causes.push(Cause::LongRoundTrip(wire::RoundTrip { node, ms: time.as_millis() as u64 }));
        }
    }
    causes
}

/// While this broker leads: which members are behind because of their links.
#[derive(Default)]
pub(crate) struct Followers(BTreeMap<u64, Follower>);

struct Follower {
    /// The end of the leader's log at `since`.
    target: u64,
    since: Instant,
    is_behind: bool,
}

impl Followers {
    /// Call this a few times a second.
    pub(crate) fn check(&mut self, core: &Core) {
        let metrics = core.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        let mut before = std::mem::take(&mut self.0);
        let mut thin_links = Vec::new();
        for (&node, matched) in metrics.replication.iter().flatten() {
            let new = || Follower { target: last, since: Instant::now(), is_behind: false };
            let mut follower = before.remove(&node).unwrap_or_else(new);
            follower.advance(matched.map_or(0, |id| id.index), last);
            let link = core.dialer.links().to(node);
            let bits_per_second = link.bits_per_second();
            let has_slow_disk = core.reported_by(node, Reported::sync_ms).flatten().is_some();
            if follower.is_behind && !has_slow_disk && THIN_BITS_PER_SECOND.contains(&bits_per_second) {
                thin_links.push(Cause::ThinLink(wire::ThinLink { node, bits_per_second }));
            }
            // Time without contact is not the link's capacity.
            if !link.answered(SILENCE_MAX) {
                continue;
            }
            self.0.insert(node, follower);
        }
        *core.published.noticed.thin_links.lock() = thin_links;
    }
}

impl Follower {
    fn advance(&mut self, matched: u64, last: u64) {
        let is_late = self.since.elapsed() >= BEHIND_AFTER;
        if matched >= self.target {
            self.is_behind = is_late && matched < last;
            self.target = last;
            self.since = Instant::now();
        } else {
            self.is_behind |= is_late;
        }
    }
}
