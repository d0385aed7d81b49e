//! An explained verdict, as the API and the CLI show it.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{PolicyRef, Reason};
use crate::id::Id;
use crate::segment::Fate;

/// Why a request is allowed or denied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// True if access is allowed.
    pub allowed: bool,
    /// Why access is allowed or denied.
    pub reason: Reason,
    /// The reason as text.
    pub message: String,
    /// The principal: kind and name, or kind and ID if it does not exist.
    pub principal: String,
    /// Names of the groups that the principal belongs to.
    pub groups: Vec<String>,
    /// Canonical host.
    pub host: String,
    /// Port.
    pub port: u16,
    /// `tcp` or `udp`.
    pub transport: String,
    /// The zone that contains the host.
    pub zone: Option<String>,
    /// Every application that matches the host, most specific first.
    pub segments: Vec<SegmentTrace>,
    /// The application whose connectors, health and timeouts apply.
    pub segment: Option<String>,
    /// Every policy on these applications, in order of creation.
    pub policies: Vec<PolicyTrace>,
    /// Posture checks that these policies require and the device fails.
    #[serde(default)]
    pub posture: Vec<ProfileTrace>,
    /// Claims of the sign-in that the identity provider left out because they have too many values.
    #[serde(default)]
    pub omitted_claims: Vec<String>,
    /// Facts that these policies read and that are unknown, each with the reason. They count against the caller.
    #[serde(default)]
    pub unknown: Vec<String>,
    /// Attributes that these policies read, and that the user is known not to have.
    #[serde(default)]
    pub absent: Vec<String>,
    /// Number of policies on these applications that are left out of `policies`.
    pub policies_left_out: usize,
    /// The policies that determined the verdict.
    pub deciding: Vec<PolicyRef>,
    /// Whether enforcing simulated policies would change the verdict; none if there are none.
    pub simulated_differs: Option<bool>,
    /// The smallest change that would allow a denied request, if one is evident.
    pub change: Option<String>,
    /// The policy revision.
    pub revision: u64,
    /// The log position of the state.
    #[schema(value_type = String)]
    pub position: Id,
}

/// An application that matches the host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SegmentTrace {
    /// Its ID.
    #[schema(value_type = String)]
    pub id: Id,
    /// Its name.
    pub name: String,
    /// The pattern or network that covers the host.
    pub by: String,
    /// Less specific applications are also tried.
    pub inclusive: bool,
    /// Whether it matched, or why not.
    pub fate: Fate,
    /// True if its deny rules apply even though it did not match.
    #[serde(default)]
    pub covers: bool,
}

/// A posture check that the device fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProfileTrace {
    /// Its name.
    pub name: String,
    /// Descriptions of the unmet requirements.
    pub lacks: Vec<String>,
}

/// A policy that was evaluated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PolicyTrace {
    /// The policy.
    pub policy: PolicyRef,
    /// `permit` or `forbid`; `broken` if it cannot be loaded.
    pub effect: String,
    /// Evaluated but not enforced.
    pub simulated: bool,
    /// The result of the evaluation.
    pub outcome: PolicyOutcome,
    /// The first condition that is not met, or that failed.
    pub unmet: Option<Unmet>,
    /// True if it determined the verdict.
    pub deciding: bool,
}

/// The result of evaluating a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PolicyOutcome {
    /// It applies.
    Applies,
    /// It does not apply.
    DoesNotApply,
    /// It could not be evaluated, which denies the request.
    Failed,
}

/// A condition that is not met.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Unmet {
    /// `principal`, `action`, `resource`, `when` or `unless`.
    pub part: String,
    /// The condition as Cedar text, with names.
    pub text: String,
    /// For an `allow` or `deny` rule: its unmet conditions, or the exception that applies, in words.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub words: Option<String>,
    /// The error, if it could not be evaluated.
    pub error: Option<String>,
}

impl Unmet {
    /// Why a rule does not apply, if that can be said without Cedar: `it applies only if they are in DE`.
    pub fn in_words(&self) -> Option<String> {
        let words = self.words.as_ref()?;
        Some(if self.part == "unless" {
            format!("it has an exception if {words}")
        } else {
            format!("it applies only if {words}")
        })
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdict = if self.allowed { "ALLOWED" } else { "DENIED" };
        writeln!(f, "{verdict}: {}", self.message)?;
        writeln!(f, "  principal  {}", self.principal)?;
        if !self.groups.is_empty() {
            writeln!(f, "  groups     {}", self.groups.join(", "))?;
        }
        let host = if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        writeln!(f, "  target     {}/{host}:{}", self.transport, self.port)?;
        match &self.zone {
            Some(zone) => writeln!(f, "  zone       {zone}")?,
            None => writeln!(f, "  zone       none")?,
        }
        if self.segments.is_empty() {
            writeln!(f, "  app        none matches this host")?;
        }
        for segment in &self.segments {
            let fate = match segment.fate {
                Fate::Matched if self.segment.as_ref() == Some(&segment.name) => "matched, provides the connectors",
                Fate::Matched => "matched",
                Fate::LacksPort => "does not include this port",
                Fate::Hidden if segment.covers => {
                    "overridden by a more specific application, but its deny rules still apply"
                }
                Fate::Hidden => "skipped: overridden by a more specific application",
            };
            writeln!(f, "  app        {} (by {}): {fate}", segment.name, segment.by)?;
        }
        for policy in &self.policies {
            write!(
                f,
                "  policy     {} ({}{}): ",
                policy.policy.name,
                policy.effect,
                if policy.simulated { ", simulated" } else { "" }
            )?;
            match (policy.outcome, &policy.unmet) {
                (PolicyOutcome::Applies, _) => write!(f, "applies")?,
                (_, Some(Unmet { error: Some(error), .. })) => write!(f, "failed: {error}")?,
                (_, Some(unmet)) if let Some(words) = unmet.in_words() => write!(f, "{words}")?,
                (_, Some(unmet)) if unmet.part == "when" || unmet.part == "unless" => {
                    write!(f, "{} {{ {} }} is not met", unmet.part, unmet.text)?;
                }
                (_, Some(unmet)) => write!(f, "{} is not met", unmet.text)?,
                (_, None) => write!(f, "does not apply")?,
            }
            writeln!(f, "{}", if policy.deciding { "  <- decides" } else { "" })?;
        }
        for profile in &self.posture {
            writeln!(f, "  posture    {} is not satisfied: {}", profile.name, profile.lacks.join("; "))?;
        }
        for fact in &self.unknown {
            writeln!(f, "  unknown    {fact}")?;
        }
        for name in &self.absent {
            writeln!(f, "  absent     attribute `{name}`: the caller does not have it")?;
        }
        if self.policies_left_out > 0 {
            writeln!(f, "  policy     and {} more", self.policies_left_out)?;
        }
        if self.simulated_differs == Some(true) {
            writeln!(f, "  simulated  enforcing the simulated policies would change this verdict")?;
        }
        if let Some(change) = &self.change {
            writeln!(f, "  to change  {change}")?;
        }
        write!(f, "  revision   {} at {}", self.revision, self.position)
    }
}
