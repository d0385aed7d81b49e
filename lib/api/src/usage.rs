//! What is used, and the policies suggested for it.

// `utoipa` takes any type called `Object` for an arbitrary JSON object, so schemas need another name.
use selvedge_domain::spec::Object as ConfigObject;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Open;

/// The reporting period.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Since {
    /// Time of the earliest records: cluster time in milliseconds.
    pub since_ms: u64,
}

/// Applications discovered within broad application definitions.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Discovered {
    /// Everything since this time is included: cluster time in milliseconds.
    pub since_ms: u64,
    /// Brokers that did not respond; results may be incomplete.
    pub missing: Vec<String>,
    /// Applications, the most used one first.
    pub applications: Vec<ApplicationView>,
}

/// Hosts and ports that look like one application.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ApplicationView {
    /// Suggested name.
    pub name: String,
    /// Its parts, the most used one first.
    pub parts: Vec<PartView>,
}

/// Hosts that offer the same ports to the same people.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PartView {
    /// Suggested application name.
    pub name: String,
    /// Hosts.
    pub hosts: Vec<String>,
    /// Ports, such as `443` or `53/udp`.
    pub ports: Vec<String>,
    /// The broad application that currently covers them.
    pub through: String,
    /// Sessions.
    pub sessions: u64,
    /// Denied attempts.
    pub refused: u64,
    /// Most recent occurrence: cluster time in milliseconds.
    pub last_ms: u64,
    /// Number of users and workloads.
    pub people: usize,
    /// The 100 with the most sessions.
    pub users: Vec<UseView>,
    /// Objects to apply to define it as a separate application; empty if the broad application must stay as it is.
    #[schema(value_type = Vec<ConfigObject>)]
    pub objects: Vec<Open<ConfigObject>>,
}

/// Usage of an application by one user or workload.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UseView {
    /// Name of the user or workload.
    pub name: String,
    /// Sessions.
    pub sessions: u64,
    /// Denied attempts.
    pub refused: u64,
    /// Most recent occurrence: cluster time in milliseconds.
    pub last_ms: u64,
}

/// The period to analyse, and the policies to keep.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SuggestRequest {
    /// Time of the earliest records: cluster time in milliseconds.
    pub since_ms: u64,
    /// Names of broad policies that stay as they are.
    #[serde(default)]
    pub keep: Vec<String>,
    /// Suggest policies of this kind only.
    pub only: Option<Only>,
}

/// Kinds of suggestions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Only {
    /// Narrow policies for users and workloads, in place of broad ones.
    Applications,
    /// Software identities, and policies for the flows that agents have reported.
    Software,
}

/// Narrow applications and policies in place of broad ones.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Suggested {
    /// Everything used since this time is permitted: cluster time in milliseconds.
    pub since_ms: u64,
    /// Brokers that did not respond; the suggestions may deny access that only they recorded.
    pub missing: Vec<String>,
    /// Objects to apply in one transaction. Broad policies are among them, with `simulate`: they no longer permit anything,
    /// but show what is still missing.
    #[schema(value_type = Vec<ConfigObject>)]
    pub objects: Vec<Open<ConfigObject>>,
    /// How well each new policy fits.
    pub suggestions: Vec<SuggestionView>,
    /// Names of the broad policies that are replaced.
    pub replaced: Vec<String>,
    /// Broad policies that stay as they are.
    pub kept: Vec<KeptView>,
    /// Backtest: how policies suggested from the first 80 % of the period perform on the rest; null if nothing new was
    /// used then.
    pub later: Option<LaterView>,
    /// Flows between programs that no suggested policy permits, and why.
    pub left_out: Vec<String>,
}

/// How well a suggested policy fits.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SuggestionView {
    /// Name of the policy.
    pub policy: String,
    /// Pairs of user and application that were used.
    pub used: usize,
    /// Pairs of user and application that were only refused until now.
    pub refused: usize,
    /// Pairs of user and application that it permits.
    pub permitted: usize,
    /// Users who were new in the last fifth of the period, and whom a policy suggested before would have denied.
    pub missed: Vec<String>,
}

/// A broad policy that stays as it is.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct KeptView {
    /// Its name.
    pub policy: String,
    /// Why it is kept.
    pub why: String,
}

/// Backtest of the suggestions.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LaterView {
    /// Beginning of the last fifth of the period: cluster time in milliseconds.
    pub from_ms: u64,
    /// Pairs of user and application that were new in it.
    pub new: usize,
    /// Those that would have been denied.
    pub missed: usize,
}

/// Hit counts of all policies.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PolicyUsage {
    /// Everything since this time is included: cluster time in milliseconds.
    pub since_ms: u64,
    /// Brokers that did not respond; results may be incomplete.
    pub missing: Vec<String>,
    /// All policies, least recently used first.
    pub policies: Vec<PolicyUseView>,
}

/// Hit count of a policy.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PolicyUseView {
    /// Its name.
    pub name: String,
    /// `permit` or `forbid`.
    pub effect: String,
    /// Evaluated, but not enforced: such a policy never decides.
    pub simulated: bool,
    /// Sessions and denials that it decided.
    pub times: u64,
    /// Most recent occurrence: cluster time in milliseconds.
    pub last_ms: Option<u64>,
    /// When it was created: cluster time in milliseconds; null if that was before the history begins.
    pub created_ms: Option<u64>,
}
