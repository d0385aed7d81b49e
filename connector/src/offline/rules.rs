//! Decides what a connector carries for a broker that has no lease. Pure: no socket and no clock.
//!
//! **Invariant:** only what it has learnt from a broker with a lease, until its own deadline, while none of its brokers has
//! a lease, and for a broker that has every relevant change that it knows of.

use std::collections::BTreeMap;

use selvedge_proto::clock::Moment;
use selvedge_proto::control::{OfflineAnswer, Position};
use serde::{Deserialize, Serialize};

/// How long one answer counts: several are missed before a broker is given up.
pub const ANSWER_LIFE_MS: u64 = 4_000;
/// After the first answer without a lease, the other brokers get this long to be reached.
pub const SEARCH_MS: u64 = 2_000;
/// The longest `offline_for`, whatever a broker says.
const GRANT_MS_MAX: u64 = 7 * 86_400_000;

/// An epoch and a sequence number.
pub type Place = (u32, u64);

/// What a connector keeps across restarts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The state that it comes from.
    pub position: Place,
    /// The last relevant change.
    pub floor: Place,
    /// When it was asked for.
    pub asked: Moment,
    /// How long each application may be carried from then on, by ID.
    pub applications_ms: BTreeMap<String, u64>,
}

/// A connector's grant, and what it has heard about leases.
#[derive(Debug, Default)]
pub struct Rules {
    /// The newest grant.
    pub grant: Option<Grant>,
    /// The brokers whose last answer had a lease, and when that came.
    leased_ms: BTreeMap<u64, u64>,
    /// The first and the last of an unbroken series of answers without any lease.
    outage_ms: Option<(u64, u64)>,
}

impl Rules {
    /// Begins with the grant of an earlier process.
    pub fn new(grant: Option<Grant>) -> Self {
        Self { grant, ..Self::default() }
    }

    /// Takes a broker's answer. Returns the applications to carry for it, each until a time on the boot clock.
    ///
    /// If the answer has a lease, the caller must stop carrying for all brokers before it confirms the grant.
    pub fn answered(&mut self, node: u64, answer: &OfflineAnswer, asked: Moment, now: Moment) -> BTreeMap<String, u64> {
        let position = place(answer.position);
        if answer.has_lease {
            self.leased_ms.insert(node, now.boot_ms);
            self.outage_ms = None;
            // Another broker may be ahead, with a shorter setting.
            if self.grant.as_ref().is_none_or(|old| old.position <= position) {
                let floor = place(answer.floor).max(self.grant.as_ref().map_or((0, 0), |old| old.floor));
                let applications_ms =
                    answer.granted_ms.iter().map(|(id, ms)| (id.clone(), GRANT_MS_MAX.min(*ms))).collect();
                self.grant = Some(Grant { position, floor, asked, applications_ms });
            }
            return BTreeMap::new();
        }
        self.leased_ms.retain(|other, at_ms| *other != node && now.boot_ms < *at_ms + ANSWER_LIFE_MS);
        if !self.leased_ms.is_empty() {
            return BTreeMap::new();
        }
        let unbroken = self.outage_ms.filter(|(_, last_ms)| now.boot_ms < last_ms + ANSWER_LIFE_MS);
        let first_ms = unbroken.map_or(now.boot_ms, |(first_ms, _)| first_ms);
        self.outage_ms = Some((first_ms, now.boot_ms));
        let Some(grant) = self.grant.as_ref().filter(|it| it.floor <= position && first_ms + SEARCH_MS <= now.boot_ms)
        else {
            return BTreeMap::new();
        };
        let until = |(id, period_ms): (&String, &u64)| {
            let until_ms = (now.boot_ms + now.left_ms(grant.asked, *period_ms)).min(asked.boot_ms + ANSWER_LIFE_MS);
            (until_ms > now.boot_ms).then(|| (id.clone(), until_ms))
        };
        grant.applications_ms.iter().filter_map(until).collect()
    }

    /// Returns true if no broker that answers has a lease, so that all others should be tried.
    pub fn is_outage(&self) -> bool {
        self.outage_ms.is_some()
    }

    /// Returns true if the grant has not ended for every application.
    pub fn has_time_left(&self, now: Moment) -> bool {
        self.grant.iter().any(|it| it.applications_ms.values().any(|ms| now.left_ms(it.asked, *ms) > 0))
    }
}

fn place(position: Option<Position>) -> Place {
    position.map_or((0, 0), |it| (it.epoch, it.seq))
}
