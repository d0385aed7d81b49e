//! The delivery of audit records to log receivers.

use selvedge_domain::spec;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{Open, list};

/// The delivery of one broker's records to one receiver.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReceiverView {
    /// Name of the receiver.
    pub name: String,
    /// `host:port`.
    pub address: String,
    /// `syslog`, `hec`, `https` or `kafka`.
    #[schema(value_type = spec::Protocol)]
    pub protocol: Open<spec::Protocol>,
    /// `json`, `ocsf` or `lss`.
    #[schema(value_type = spec::Format)]
    pub format: Open<spec::Format>,
    /// Whether the connection uses TLS.
    pub tls: bool,
    /// Name of the responding broker.
    pub broker: String,
    /// Records of this broker that the receiver has not acknowledged.
    pub waiting: u64,
    /// Time of the oldest of them: cluster time in milliseconds.
    pub waiting_since_ms: Option<u64>,
    /// Since when the broker has been connected: cluster time in milliseconds; null while it is not.
    pub connected_ms: Option<u64>,
    /// The last error; null once a later connection has delivered something.
    pub error: Option<String>,
    /// When it occurred: cluster time in milliseconds.
    pub error_ms: Option<u64>,
    /// Records that the receiver rejected permanently since this broker started.
    pub rejected: u64,
    /// Rejected records that are neither resent nor dismissed; null if unknown.
    pub set_aside: Option<u64>,
}

/// Log receivers, as the responding broker sees them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ReceiverList {
    /// Receivers, sorted by name.
    pub receivers: Vec<ReceiverView>,
}

list!(ReceiverList, receivers, ReceiverView);

/// Result of a test.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Tested {
    /// True if the receiver acknowledged the test records, and real ones are not failing.
    pub ok: bool,
    /// Name of the broker that sent them.
    pub broker: String,
    /// Kinds of the records that were sent.
    pub kinds: Vec<String>,
    /// Why the test failed. Never contains the receiver's response.
    pub error: Option<String>,
    /// Which real records the receiver lacks.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Result of resending or dismissing one broker's rejected records.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RejectedRecords {
    /// Name of the broker.
    pub broker: String,
    /// Number of records that were resent or dismissed.
    pub cleared: u64,
    /// Number of records that are still set aside.
    pub set_aside: u64,
    /// True if resending continues in the background.
    pub running: bool,
    /// Why records are still set aside.
    pub error: Option<String>,
}

/// The receiver to test, or whose rejected records to resend or dismiss.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestRequest {
    /// Name of the receiver.
    pub name: String,
}
