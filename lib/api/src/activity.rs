//! Sessions, denials, failures and set-up time over a period.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// How far to look back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Period {
    /// In steps of 30 minutes.
    Day,
    /// In steps of two hours.
    #[default]
    Week,
    /// 30 days, in steps of one day.
    Month,
}

impl Period {
    /// The number of steps, and the length of one in milliseconds.
    pub fn steps(self) -> (u64, u64) {
        match self {
            Self::Day => (48, 1_800_000),
            Self::Week => (84, 7_200_000),
            Self::Month => (30, 86_400_000),
        }
    }

    /// Its name in a query.
    pub fn name(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::Week => "week",
            Self::Month => "month",
        }
    }
}

/// Activity filter. Covers the whole cluster by default.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct ActivityQuery {
    /// `day`, `week` (default) or `month`.
    #[serde(default)]
    #[param(inline, required = false)]
    pub period: Period,
    /// Name of an application.
    pub application: Option<String>,
    /// Name or ID of a connector.
    pub connector: Option<String>,
    /// `userName`, `directory/userName` or ID of a user.
    pub user: Option<String>,
    /// Name or ID of a workload.
    pub workload: Option<String>,
}

impl ActivityQuery {
    /// The parameters that name somebody or something.
    pub fn subjects(&self) -> Vec<(&'static str, &str)> {
        let Self { application, connector, user, workload, .. } = self;
        let all = [("application", application), ("connector", connector), ("user", user), ("workload", workload)];
        all.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?))).collect()
    }
}

/// Activity totals from all brokers.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Activity {
    /// Name of the application, connector, user or workload; empty for the cluster.
    pub name: String,
    /// Length of a step, in milliseconds.
    pub step_ms: u64,
    /// Oldest first. The last one is not over yet.
    pub steps: Vec<Step>,
    /// The whole period.
    pub total: Step,
    /// Changes and incidents, oldest first: from each broker, the first five of either kind in each step.
    pub marks: Vec<Mark>,
    /// Brokers whose counts are missing or not up to date.
    pub missing: Vec<String>,
}

/// Activity in one time interval.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Step {
    /// When it begins: cluster time in milliseconds.
    pub from_ms: u64,
    /// Sessions that were admitted.
    pub sessions: u64,
    /// Attempts that were denied.
    pub denials: u64,
    /// Attempts that policy allowed, but that did not reach the application.
    pub failures: u64,
    /// Median time from the request until data could flow, in microseconds, to within 10 %. Only of sessions that have ended.
    pub setup_p50_us: Option<u64>,
    /// The 95th percentile of that time.
    pub setup_p95_us: Option<u64>,
    /// True if it includes synthetic demo data.
    pub synthetic: bool,
}

/// A change or an incident.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Mark {
    /// Cluster time in milliseconds.
    pub at_ms: u64,
    /// True for an incident, false for a change.
    pub incident: bool,
    /// What happened.
    pub text: String,
    /// What it is about, such as `Policy/sales` or `connector/1-42`; empty if it concerns everything.
    pub about: Vec<String>,
}

/// The period of a ranking.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct TopQuery {
    /// `day`, `week` (default) or `month`; extended to whole days in UTC.
    #[serde(default)]
    #[param(inline, required = false)]
    pub period: Period,
}

/// The users and applications with the most traffic. A session counts when it ends.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Top {
    /// The start of the first day that counts: cluster time in milliseconds.
    pub from_ms: u64,
    /// The first ten users and workloads.
    pub users: Vec<Traffic>,
    /// The first ten applications.
    pub applications: Vec<Traffic>,
    /// Brokers whose counts are missing or not up to date.
    pub missing: Vec<String>,
}

/// The traffic of a user, workload or application.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Traffic {
    /// `user/1-42`, `workload/1-43` or `application/1-44`.
    pub id: String,
    /// The current name; null if it was deleted.
    pub name: Option<String>,
    /// In both directions.
    pub bytes: u64,
}
