//! Live sessions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::list;
use crate::record::Setup;

/// A session, as shown to administrators.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionInfo {
    /// 32 hexadecimal digits.
    pub session: String,
    /// `user/1-42`, `workload/1-43`.
    pub principal: String,
    /// SPIFFE ID of the presented certificate.
    pub presenter: String,
    /// Canonical host.
    pub host: String,
    /// Port.
    pub port: u16,
    /// `tcp` or `udp`.
    pub transport: String,
    /// Application's ID, once it is decided.
    pub segment: Option<String>,
    /// Connector's ID, once it is chosen.
    pub connector: Option<String>,
    /// When it was requested, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Bytes from the client.
    pub up_bytes: u64,
    /// Bytes from the application.
    pub down_bytes: u64,
    /// True once data can flow; false while the session is being authorised and connected.
    pub carried: bool,
    /// True if the session has lost its path, and its connector is waiting for it to resume.
    pub paused: bool,
    /// True if the broker has admitted it without a quorum, by the application's `offline_for`.
    pub offline: bool,
    /// How long each phase took until data could flow, once it can.
    pub setup: Option<Setup>,
}

/// A session, with the names of what it involves.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionView {
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub session: SessionInfo,
    /// `userName` of the user, or name of the workload.
    pub principal_name: Option<String>,
    /// Name of the device, or of the workload if it has no device.
    pub presenter_name: Option<String>,
    /// Name of the application.
    pub segment_name: Option<String>,
    /// Name of the connector.
    pub connector_name: Option<String>,
}

/// Sessions on a broker.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionList {
    /// Sessions on the responding broker, oldest first.
    pub sessions: Vec<SessionView>,
}

list!(SessionList, sessions, SessionView);

/// Which sessions to close.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Cut {
    /// ID of a session.
    pub session: Option<String>,
    /// Instead of `session`: all sessions of this user, as `userName` or `directory/userName`.
    pub user: Option<String>,
}
