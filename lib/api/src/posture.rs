//! What is known about devices.

use std::collections::BTreeMap;

use selvedge_domain::Id;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// A posture report from a device management system (MDM). Replaces the previous report from the same source.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Report {
    /// Name of the device management system, as posture profiles have it in `source`.
    pub source: String,
    /// When the facts were true, such as `2026-05-31T08:00:00Z`; now if omitted.
    #[serde(default)]
    pub at: Option<String>,
    /// Values by name: text, whole numbers, `true` or `false`. Null means unknown.
    #[schema(value_type = BTreeMap<String, Value>)]
    pub facts: BTreeMap<String, Value>,
}

/// Serial numbers of the devices that are not revoked.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SerialList {
    /// IDs of devices by serial number, in capitals and without spaces.
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub serials: BTreeMap<String, Vec<Id>>,
}

/// A device's posture.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PostureView {
    /// ID of the device.
    pub device: String,
    /// Name given by its owner.
    pub name: String,
    /// Posture profiles that it satisfies.
    pub satisfied: Vec<String>,
    /// Posture profiles that it fails.
    pub unsatisfied: Vec<UnsatisfiedView>,
    /// Reports, one for each source.
    pub reports: Vec<ReportView>,
}

/// A profile that a device does not satisfy.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct UnsatisfiedView {
    /// Name of the profile.
    pub profile: String,
    /// Failed posture checks.
    pub lacks: Vec<String>,
}

/// The posture report from one source.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReportView {
    /// `client` for the device itself, or the name of a device management system.
    pub source: String,
    /// When the facts were true: cluster time in milliseconds.
    pub at_ms: u64,
    /// Values by name.
    pub facts: BTreeMap<String, String>,
}
