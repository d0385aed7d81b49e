//! Backups, which each broker writes for itself.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a broker writes backups.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// Name of the responding broker.
    pub broker: String,
    /// The cluster's fingerprint, which verifies its backups.
    pub fingerprint: String,
    /// False if the broker is not an issuer, or its configuration disables backups.
    pub enabled: bool,
    /// The public recovery key, hexadecimal; without one, no backups are written.
    pub public_key: Option<String>,
    /// Why the broker's copy of that key is damaged or unreadable; `public_key` is then null.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_error: Option<String>,
    /// Age and location of the last backup, or why there is none; null unless enabled.
    pub summary: Option<String>,
}

/// A stored backup.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupFile {
    /// Name of the broker that wrote it.
    pub broker: String,
    /// A path on that broker, or an `s3://` URL.
    pub location: String,
    /// Cluster time in milliseconds.
    pub time_ms: u64,
    /// Size of the file.
    pub bytes: u64,
}

/// A broker's stored backups.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupList {
    /// Oldest first.
    pub backups: Vec<BackupFile>,
}

/// Asks for a backup now.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBackup {}

/// The key that a broker encrypts its backups to.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRecoveryKey {
    /// An X25519 public key, hexadecimal.
    pub public_key: String,
}
