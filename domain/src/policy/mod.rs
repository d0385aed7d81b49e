//! Access policy: Cedar, typed by a schema that ships with the product.
//!
//! [`compile`] turns what users write into what is stored: one policy that fits the schema, with numbered references
//! instead of names. [`PolicyIndex`] indexes the stored policies by what their scopes can match. [`decide`] evaluates
//! the few that can apply to a request, and [`explain`] explains the verdict.
//!
//! **Invariants:**
//! - anything that no permit allows is denied, and a forbid overrides every permit;
//! - a relevant policy that cannot be evaluated denies the request, with that policy's ID: Cedar alone would skip it;
//! - an unknown fact counts against the caller (`cautious`);
//! - references bind to IDs, which are never reused: a reference to a deleted object matches nothing;
//! - indexes built from another policy revision than the state's deny.
//!
//! This module does not know where the state, the time or the facts of the context come from.

pub mod access_map;
mod accounts;
mod audience;
#[cfg(test)]
mod audience_tests;
mod cautious;
#[cfg(test)]
mod cautious_tests;
mod claims;
mod clock;
mod compile;
mod context;
mod delegated;
mod denied;
mod denied_hosts;
mod disabled;
pub mod effects;
mod entitlement;
mod entity;
mod evaluate;
mod expected;
mod expired;
mod explain;
mod explanation;
mod expression;
mod fact;
mod index;
mod inherited;
mod loaded;
mod names;
mod nesting;
mod other_routes;
mod outlook;
#[cfg(test)]
mod outlook_tests;
mod parts;
pub mod period;
mod phone;
mod polarity;
mod publishing;
mod reach;
mod reads;
mod reason;
mod reference_effects;
mod remedy;
mod repeat;
mod same_server;
#[cfg(test)]
mod same_server_tests;
mod schema;
mod short;
mod step_up;
mod subject;
mod talk;
mod template;
mod tree;
mod variation;
mod watched;

#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::Id;
use crate::segment::Endpoint;
use crate::state::State;

pub use accounts::{
    Account, Accounts, CLOCK_SKEW_MS, CREDENTIAL_LIFE_MS, groups_for_servers, holds_until_ms, name_for_servers,
    server_kind,
};
pub use audience::{Audience, Edits};
pub use claims::group_names;
pub(crate) use claims::{GROUPS, pushed_names, withdrawn};
pub(crate) use clock::DAYS;
pub use compile::{Error, compile, expand};
pub use context::{Approval, Attested, CLIENT_TYPES, Claimed, Context, ELSEWHERE, PLATFORMS};
pub(crate) use denied::GroupComparisons;
pub(crate) use denied_hosts::DeniedHosts;
pub use entitlement::{Entitlement, Entitlements, sample_hosts};
pub(crate) use entity::{ActionKind, EntityKind};
pub use evaluate::{Permit, TIMED_VERDICT_MS_MAX, Verdict, decide};
pub use expected::{Checked, TestFailure, check_denials, check_expected, check_expected_with};
pub use explain::{EXPLAINED_POLICIES_MAX, explain};
pub use explanation::{Explanation, PolicyOutcome, PolicyTrace, ProfileTrace, SegmentTrace, Unmet};
pub(crate) use expression::{Expression, pattern_texts};
pub use fact::Fact;
pub use index::PolicyIndex;
pub use loaded::Broken;
pub use names::{is_there, mistaken, name_now, names_now, profiles, rule_now, text_now, unresolved};
pub(crate) use names::{names_in, resolve, without_names};
pub use other_routes::other_routes;
pub use outlook::{Circumstance, Outlook};
pub use publishing::keep_tests;
pub(crate) use reach::members;
pub use reach::{has_user_egress, might_be_reached, might_reach, surely_reached, workloads_that_might_reach};
pub(crate) use reads::profiles_in;
pub use reason::Reason;
pub(crate) use reference_effects::{Effects, each_restricting};
pub use repeat::{Inputs, changed_profiles};
pub use same_server::{ClosedServer, SAME_SERVER, may_be_restricted_server};
pub use schema::{DEREFERENCES_MAX, SCHEMA};
pub(crate) use short::seconds as parse_seconds;
pub use step_up::{StepUp, step_up};
pub use talk::{Talk, TalkPolicies, is_about_talk};
pub(crate) use tree::Tree;
pub(crate) use watched::is_near_restriction;
pub use watched::{Closure, WatchedName, closures};

/// The identity whose permissions apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Principal {
    /// A person.
    User(Id),
    /// A workload.
    Workload(Id),
    /// A device before anyone has logged in on it.
    Device(Id),
    /// Whoever calls the open paths of this web application.
    Anonymous(Id),
}

impl Principal {
    /// The ID of the user, workload, device or web application.
    pub fn id(self) -> Id {
        let (Self::User(id) | Self::Workload(id) | Self::Device(id) | Self::Anonymous(id)) = self;
        id
    }
}

/// `user/1-42`, `workload/1-43`, `device/1-44`.
impl std::fmt::Display for Principal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::User(id) => write!(f, "user/{id}"),
            Self::Workload(id) => write!(f, "workload/{id}"),
            Self::Device(id) => write!(f, "device/{id}"),
            Self::Anonymous(id) => write!(f, "anonymous/{id}"),
        }
    }
}

/// A text does not identify a principal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a valid principal: expected one such as `user/1-42`")]
pub struct NoPrincipal;

impl std::str::FromStr for Principal {
    type Err = NoPrincipal;

    fn from_str(text: &str) -> Result<Self, NoPrincipal> {
        let (kind, id) = text.split_once('/').ok_or(NoPrincipal)?;
        let id = id.parse().map_err(|_| NoPrincipal)?;
        match kind {
            "user" => Ok(Self::User(id)),
            "workload" => Ok(Self::Workload(id)),
            "device" => Ok(Self::Device(id)),
            "anonymous" => Ok(Self::Anonymous(id)),
            _ => Err(NoPrincipal),
        }
    }
}

/// An access request.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Who requests access.
    pub principal: Principal,
    /// The requested destination.
    pub endpoint: Endpoint,
    /// The circumstances of the request.
    pub context: Context,
}

/// Identifies a policy in output and audit records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct PolicyRef {
    /// Its ID.
    #[schema(value_type = String)]
    pub id: Id,
    /// Its name.
    pub name: String,
}

/// The revision of the policy set (segments, groups, policies, zones) in a state.
pub fn revision(state: &State) -> u64 {
    state.cluster().map(|cluster| cluster.policy_revision).unwrap_or_default()
}
