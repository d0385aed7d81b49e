//! Tokens with which programs use web applications.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::change::ChangedInfo;

/// A token, without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PortalTokenView {
    /// ID of the token.
    pub id: String,
    /// Descriptive name.
    pub name: String,
    /// Name of the web application.
    pub application: String,
    /// `user/1-42` or `workload/1-43`.
    pub principal: String,
    /// Name of the user or workload.
    pub owner: String,
    /// When it was made: cluster time in milliseconds.
    pub created_ms: u64,
    /// Expiry: cluster time in milliseconds.
    pub expires_ms: u64,
    /// The administrator who created it, as `token/NAME` or `user/NAME`; null if its user did.
    pub made_by: Option<String>,
}

/// Tokens for web applications.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PortalTokenList {
    /// Number of tokens.
    pub count: usize,
    /// The first 10,000 of them.
    pub tokens: Vec<PortalTokenView>,
}

/// A token to create.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPortalToken {
    /// Descriptive name.
    pub name: String,
    /// Name of the web application.
    pub application: String,
    /// Name of the workload, which is created if it does not exist. Users create their own tokens at the portal.
    pub workload: String,
    /// Lifetime in seconds; by default the application's `token_life_s`.
    pub life_s: Option<u64>,
}

/// A new token.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct PortalTokenMade {
    /// ID of the token.
    pub id: String,
    /// The token. It is shown only once.
    pub token: String,
    /// Expiry: cluster time in milliseconds.
    pub expires_ms: u64,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}
