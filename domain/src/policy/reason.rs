//! The reasons for a verdict.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::PolicyRef;

/// Why a request is allowed or denied: a closed set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum Reason {
    /// An allow rule applies and no deny rule does.
    Allowed,
    /// No application matches the host.
    NoSegment,
    /// An application matches the host, but none includes the port.
    WrongPort,
    /// The application is disabled. Explanations report this as `no_permit`.
    ApplicationDisabled,
    /// Phone access does not include the user, phone or application. Explanations report this as `no_permit`.
    NotForPhones,
    /// The server trusts identity headers, so only portals may reach it. Explanations report this as `no_permit`.
    PortalOnly,
    /// No allow rule applies.
    NoPermit,
    /// A deny rule applies.
    Forbidden {
        /// The policy that denies access.
        policy: PolicyRef,
    },
    /// A relevant policy could not be evaluated.
    PolicyError {
        /// The policy.
        policy: PolicyRef,
        /// What failed.
        message: String,
    },
    /// The principal does not exist, or was deleted.
    PrincipalUnknown,
    /// The user was disabled by their directory or an administrator, or has expired.
    PrincipalInactive,
    /// The workload or device is revoked.
    PrincipalRevoked,
    /// The device that the principal uses is revoked, disabled or unknown.
    DeviceRevoked,
    /// The device is waiting for approval. Explanations report this as `device_revoked`.
    DeviceUnapproved,
    /// The principal or its device is quarantined after a restore.
    Restored,
    /// The current policies are still being loaded.
    Stale,
    /// The request could not be evaluated.
    Unanswerable {
        /// What failed.
        message: String,
    },
}

impl Reason {
    /// The code alone, for records and metrics.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Allowed => "allowed",
            Self::NoSegment => "no_segment",
            Self::WrongPort => "wrong_port",
            Self::ApplicationDisabled => "application_disabled",
            Self::NotForPhones => "not_for_phones",
            Self::PortalOnly => "portal_only",
            Self::NoPermit => "no_permit",
            Self::Forbidden { .. } => "forbidden",
            Self::PolicyError { .. } => "policy_error",
            Self::PrincipalUnknown => "principal_unknown",
            Self::PrincipalInactive => "principal_inactive",
            Self::PrincipalRevoked => "principal_revoked",
            Self::DeviceRevoked => "device_revoked",
            Self::DeviceUnapproved => "device_unapproved",
            Self::Restored => "restored",
            Self::Stale => "stale",
            Self::Unanswerable { .. } => "unanswerable",
        }
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Allowed => f.write_str("a policy allows it"),
            Self::NoSegment => f.write_str("no application matches this host"),
            Self::WrongPort => f.write_str("no application for this host includes this port"),
            Self::ApplicationDisabled => f.write_str("the application is disabled"),
            Self::NotForPhones => f.write_str("phone access does not include this user, phone or application"),
            Self::PortalOnly => f.write_str("the server trusts identity headers, so only portals may reach it"),
            Self::NoPermit => f.write_str("no policy allows it"),
            Self::Forbidden { policy } => write!(f, "policy `{}` denies it", policy.name),
            Self::PolicyError { policy, message } => write!(f, "policy `{}` failed: {message}", policy.name),
            Self::PrincipalUnknown => f.write_str("the user or workload does not exist"),
            Self::PrincipalInactive => f.write_str("the user is not active"),
            Self::PrincipalRevoked => f.write_str("the workload or device is revoked"),
            Self::DeviceRevoked => f.write_str("the device is revoked, disabled or unknown"),
            Self::DeviceUnapproved => f.write_str("the device is waiting for an administrator's approval"),
            Self::Restored => f.write_str("quarantined after a restore, and not released yet"),
            Self::Stale => f.write_str("the current policies are still being loaded"),
            Self::Unanswerable { message } => write!(f, "the request could not be evaluated: {message}"),
        }
    }
}
