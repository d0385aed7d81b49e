//! For how long, and for whom, a broker serves without a lease. Pure: no file and no clock.

use std::collections::BTreeMap;

use selvedge_domain::policy::Principal;
use selvedge_proto::clock::Moment;
use serde::{Deserialize, Serialize};

/// Root's orders are forgotten after this long with a lease, by when the cluster can have been told.
pub const ORDERS_LIFE_MS: u64 = 3_600_000;
/// After a restart without a quorum, cluster time is this machine's clock, which may be this much behind.
const CLOCK_BEHIND_MS_MAX: u64 = 60_000;

/// Why offline access does not cover a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotOffline {
    /// The application has no `offline_for`.
    NotSet,
    /// That time is over, or this broker has had no lease since its machine started.
    Expired,
    /// Sign-ins and end dates cannot be judged.
    ClockSetBack,
    /// Root has ended it.
    Ended,
    /// Root has shut the caller out.
    ShutOut,
}

impl NotOffline {
    /// For records and for root.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotSet => "the application has no offline access",
            Self::Expired => "offline access has expired, or the broker has had no lease since its machine started",
            Self::ClockSetBack => "the broker's clock is behind the cluster time that it last knew",
            Self::Ended => "offline access was ended on this broker",
            Self::ShutOut => "shut out of offline access on this broker",
        }
    }
}

/// What a broker keeps across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    /// When it last had a lease, and the cluster time then.
    pub leased: Option<(Moment, u64)>,
    /// Root has ended offline access.
    pub is_ended: bool,
    /// The users and workloads that root has shut out, with their names.
    pub shut_out: BTreeMap<String, String>,
}

impl Window {
    /// What is left of an application's `offline_for`, in milliseconds; never 0.
    pub fn left_ms(
        &self,
        setting_ms: u64,
        principal: Option<Principal>,
        now: Moment,
        cluster_ms: u64,
    ) -> Result<u64, NotOffline> {
        if setting_ms == 0 {
            return Err(NotOffline::NotSet);
        } else if self.is_ended {
            return Err(NotOffline::Ended);
        } else if principal.is_some_and(|it| self.shut_out.contains_key(&it.to_string())) {
            return Err(NotOffline::ShutOut);
        }
        let (leased, leased_cluster_ms) = self.leased.ok_or(NotOffline::Expired)?;
        match now.left_ms(leased, setting_ms) {
            0 => Err(NotOffline::Expired),
            _ if cluster_ms + CLOCK_BEHIND_MS_MAX < leased_cluster_ms + (now.boot_ms - leased.boot_ms) => {
                Err(NotOffline::ClockSetBack)
            }
            left_ms => Ok(left_ms),
        }
    }
}
