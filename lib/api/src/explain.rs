//! Why access is allowed or denied, over which path, and for whom.

use std::collections::BTreeSet;

use selvedge_domain::path::Cost;
use selvedge_domain::policy::Circumstance;
use selvedge_domain::policy::{Explanation, Reason};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::audit::AuditLine;
use crate::{Open, list};

/// An explained verdict.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Explained {
    /// Verdict of the current policy, or of that time.
    #[serde(deserialize_with = "with_any_reason")]
    pub explanation: Explanation,
    /// What the verdict depends on that the question leaves open. Unless this is empty, `explanation` is the most favourable case.
    #[serde(default)]
    pub depends_on: BTreeSet<Circumstance>,
    /// For a denial or session: its audit record, with the log position and policy revision that it was based on.
    #[schema(value_type = Option<Value>)]
    pub recorded: Option<AuditLine>,
    /// False if the caller's address, country and platform are unknown, because their client is not connected to this
    /// broker.
    pub connected: bool,
    /// False if the user is not signed in anywhere, and must sign in first.
    pub logged_in: bool,
    /// Why access would fail although policy allows it, if known.
    pub obstacle: Option<String>,
    /// The steps of a connection, in order. With `then` or `policy_only`, only identity, application and policy.
    pub steps: Vec<AccessStep>,
}

/// One step on the way from a caller to an application.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct AccessStep {
    /// Which step this is.
    #[schema(value_type = StepKind)]
    pub kind: Open<StepKind>,
    /// Whether a connection would pass it now.
    #[schema(value_type = StepStatus)]
    pub status: Open<StepStatus>,
    /// Human-readable result.
    pub text: String,
    /// Further human-readable lines.
    pub details: Vec<String>,
    /// What to do about a failure. For a denial, see the explanation's `change`.
    pub next: Option<String>,
}

/// What a step checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// The user or workload.
    Identity,
    /// The user's sign-in on their device or at the portal.
    SignIn,
    /// A program's portal token.
    Token,
    /// The client's connection to a broker.
    Client,
    /// The portals of a web application.
    Portal,
    /// The gateways of a workload's site.
    Gateway,
    /// The application that matches the host and port.
    Application,
    /// The policy verdict.
    Policy,
    /// Brokers and connectors.
    Path,
    /// The application's server.
    Server,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StepStatus {
    /// A connection would pass.
    Ok,
    /// A connection would stop here.
    Failed,
    /// The step cannot be verified.
    Unknown,
}

impl StepKind {
    /// The name shown to administrators.
    pub fn label(self) -> &'static str {
        match self {
            Self::Identity => "Identity",
            Self::SignIn => "Sign-in",
            Self::Token => "Token",
            Self::Client => "Client",
            Self::Portal => "Portal",
            Self::Gateway => "Gateway",
            Self::Application => "Application",
            Self::Policy => "Policy",
            Self::Path => "Path",
            Self::Server => "Server",
        }
    }
}

impl AccessStep {
    /// A step that a connection would pass.
    pub fn ok(kind: StepKind, text: impl Into<String>) -> Self {
        Self { kind: kind.into(), status: StepStatus::Ok.into(), text: text.into(), details: Vec::new(), next: None }
    }

    /// A step at which a connection would stop.
    pub fn failed(kind: StepKind, text: impl Into<String>) -> Self {
        Self { status: StepStatus::Failed.into(), ..Self::ok(kind, text) }
    }

    /// A step that cannot be verified.
    pub fn unknown(kind: StepKind, text: impl Into<String>) -> Self {
        Self { status: StepStatus::Unknown.into(), ..Self::ok(kind, text) }
    }

    /// Sets the further lines.
    pub fn with_details(self, details: impl IntoIterator<Item = String>) -> Self {
        Self { details: details.into_iter().collect(), ..self }
    }

    /// Sets the remedy.
    pub fn with_next(self, next: impl Into<String>) -> Self {
        Self { next: Some(next.into()), ..self }
    }

    /// Returns true if the step is of this kind.
    pub fn is(&self, kind: StepKind) -> bool {
        self.kind.known() == Some(&kind)
    }

    /// Returns true if a connection would pass.
    pub fn has_passed(&self) -> bool {
        self.status.known() == Some(&StepStatus::Ok)
    }

    /// Returns true if a connection would stop here.
    pub fn has_failed(&self) -> bool {
        self.status.known() == Some(&StepStatus::Failed)
    }

    /// The name shown to administrators, also for a kind that only newer brokers know.
    pub fn label(&self) -> String {
        self.kind.known().map_or_else(|| self.kind.to_string(), |kind| kind.label().to_owned())
    }
}

/// Reads a reason that only newer brokers know as `Unanswerable`. The verdict and its message are fields of their own.
fn with_any_reason<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Explanation, D::Error> {
    let mut explanation = Value::deserialize(deserializer)?;
    if let Some(reason) = explanation.get_mut("reason")
        && Reason::deserialize(&*reason).is_err()
    {
        *reason = json!(Reason::Unanswerable { message: reason.to_string() });
    }
    serde_json::from_value(explanation).map_err(serde::de::Error::custom)
}

/// Paths that a session could take, and how each was rated.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PathView {
    /// True if policy allows the session.
    pub allowed: bool,
    /// Reason for the verdict.
    pub reason: String,
    /// Application whose connectors are considered.
    pub segment: Option<String>,
    /// True if the traffic leaves from the workload's gateway, and takes no path through a broker.
    pub direct: bool,
    /// Node ID of the responding broker. Paths are rated as for a client connected to it.
    pub broker: String,
    /// Name of the responding broker.
    pub broker_name: String,
    /// Path that the session would take.
    pub chosen: Option<PairView>,
    /// Path that would be tried next.
    pub second: Option<PairView>,
    /// A broker with a faster path for this client.
    pub better_broker: Option<BetterView>,
    /// All paths, best first.
    pub candidates: Vec<CandidateView>,
    /// Connectors and instances that are failing, with the reason and for how long.
    pub failing: Vec<String>,
}

/// A path through a broker and a connector.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PairView {
    /// Node ID of the broker.
    pub broker: String,
    /// Name of the broker.
    pub broker_name: String,
    /// ID of the connector.
    pub connector: String,
    /// Name of the connector.
    pub connector_name: String,
}

/// A broker with a faster path for this client.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BetterView {
    /// Node ID of the broker.
    pub broker: String,
    /// Name of the broker.
    pub broker_name: String,
    /// Time saved per round trip, milliseconds.
    pub saves_ms: f64,
}

/// A path that was considered.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CandidateView {
    /// Node ID of the broker.
    pub broker: String,
    /// Name of the broker.
    pub broker_name: String,
    /// ID of the connector.
    pub connector: String,
    /// Name of the connector.
    pub connector_name: String,
    /// Cost of the path.
    pub cost: Cost,
    /// `chosen`, `second`, or why it was not chosen.
    pub fate: String,
    /// Human-readable form of `fate`.
    pub why: String,
}

/// The microsegmentation verdict for a connection between two programs.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TalkExplained {
    /// True if it is allowed for all programs that agents know as this software.
    pub allowed: bool,
    /// Human-readable reason.
    pub why: String,
    /// Names of the policies that decide.
    pub policies: Vec<String>,
    /// True if it would be allowed with the simulated policies too.
    pub simulated: bool,
    /// Software identities that match the connecting program.
    pub from: Vec<String>,
    /// Software identities that match the listening program.
    pub to: Vec<String>,
    /// Number of hosts whose agents enforce this verdict.
    pub hosts_enforcing: usize,
    /// Number of hosts with an agent.
    pub hosts: usize,
}

/// Everybody who can reach an application.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WhoCan {
    /// Number of users and workloads that can reach it.
    pub count: usize,
    /// The first 1,000 of them.
    pub principals: Vec<PrincipalView>,
}

list!(WhoCan, principals, PrincipalView);

/// A user or workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PrincipalView {
    /// `user/1-42`, `workload/1-43`, or `anonymous/1-44` for the open paths of a web application.
    pub id: String,
    /// `userName` of the user, or name of the workload.
    pub name: String,
    /// Name of the user's directory.
    pub directory: Option<String>,
    /// The accounts on an application with `credential`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accounts: Vec<String>,
    /// What access depends on; empty if it does not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub depends_on: BTreeSet<Circumstance>,
}

/// What a user or workload can reach.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WhatCan {
    /// Accessible applications.
    pub applications: Vec<ReachableView>,
}

list!(WhatCan, applications, ReachableView);

/// The part of an application that a user or workload can reach.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReachableView {
    /// Name of the application.
    pub segment: String,
    /// Hosts and networks.
    pub hosts: Vec<String>,
    /// Ports, such as `443`, `8000-8099` or `53/udp`.
    pub ports: Vec<String>,
    /// The accounts on an application with `credential`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accounts: Vec<String>,
    /// What access depends on; empty if it does not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub depends_on: BTreeSet<Circumstance>,
}
