//! Administrators' tokens, directories, and the credentials that somebody made.

use selvedge_domain::rows::AdminRole;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::change::ChangedInfo;
use crate::list;

/// An administrator role.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Reads everything except secrets.
    Auditor,
    /// Also disables and re-enables users and devices.
    Helpdesk,
    /// Creates only one-time codes and join tokens.
    Enroller,
    /// Only reports device posture.
    Reporter,
    /// Reads everything except secrets, and changes policies, identities and join tokens.
    Admin,
    /// Also creates and revokes administrators' tokens, and changes the cluster.
    Owner,
}

impl From<Role> for AdminRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Auditor => Self::Auditor,
            Role::Helpdesk => Self::Helpdesk,
            Role::Enroller => Self::Enroller,
            Role::Reporter => Self::Reporter,
            Role::Admin => Self::Admin,
            Role::Owner => Self::Owner,
        }
    }
}

/// A token to create.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// Unique name.
    pub name: String,
    /// Role of the token.
    pub role: Role,
    /// How long the token is valid, in seconds; a year by default. The owner's token that expires last stays valid.
    #[serde(default = "year", skip_serializing_if = "is_year")]
    pub life_s: u64,
    /// For a reporter: the posture sources that it may report for. If empty, it claims each source that it uses first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<String>,
}

fn year() -> u64 {
    365 * 24 * 3_600
}

fn is_year(life_s: &u64) -> bool {
    *life_s == year()
}

/// A new token.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct TokenMade {
    /// ID of the token.
    pub id: String,
    /// Name of the token.
    pub name: String,
    /// Role of the token.
    pub role: String,
    /// The token. It is shown only once.
    pub token: String,
    /// When it expires: cluster time in milliseconds; null if it does not.
    pub expires_ms: Option<u64>,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// A token, without the secret itself.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TokenView {
    /// ID of the token.
    pub id: String,
    /// Name of the token.
    pub name: String,
    /// Role of the token.
    pub role: String,
    /// True if it was revoked.
    pub revoked: bool,
    /// When it expires: cluster time in milliseconds; null if it does not.
    pub expires_ms: Option<u64>,
    /// False if it was revoked or has expired. The owner's token that expires last stays valid.
    // `None` from brokers whose tokens do not expire.
    #[schema(value_type = bool)]
    pub valid: Option<bool>,
    /// Who created it, as `token/NAME`; null for the first token, and for those from before cluster version 3.
    pub made_by: Option<String>,
    /// For a reporter: the sources that belong to it.
    pub sources: Vec<String>,
}

/// Tokens.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TokenList {
    /// Tokens.
    pub tokens: Vec<TokenView>,
}

/// A directory that provides users and groups.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryView {
    /// ID of the directory.
    pub id: String,
    /// Name of the directory.
    pub name: String,
    /// Increases each time the directory's token is replaced.
    pub generation: u64,
    /// Number of users that it has provisioned.
    pub users: usize,
    /// Number of groups that it has provisioned.
    pub groups: usize,
    /// Issuer URL of its identity provider; null if its users cannot sign in through one.
    pub issuer: Option<String>,
    /// Who created its SCIM token; null if it has none, or one from before cluster version 3.
    pub token_made_by: Option<String>,
    /// Status of `selvedge directory sync`; null if the directory is not synchronised.
    pub sync: Option<crate::sync::SyncStatus>,
    /// True for the local directory, whose users administrators invite.
    pub local: bool,
    /// True if it has a SCIM token.
    #[serde(default)]
    pub has_token: bool,
    /// Whether its SCIM requests succeed; null if it has never had a SCIM token.
    pub provisioning: Option<crate::provisioning::ProvisioningStatus>,
}

/// Directories.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DirectoryList {
    /// Directories.
    pub directories: Vec<DirectoryView>,
}

list!(DirectoryList, directories, DirectoryView);

/// A directory to create, or whose token is to be replaced.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDirectory {
    /// Unique name.
    pub name: String,
}

/// A directory's new token.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct DirectoryMade {
    /// ID of the directory.
    pub id: String,
    /// Name of the directory.
    pub name: String,
    /// Generation of the token.
    pub generation: u64,
    /// The SCIM token. It is shown only once.
    pub token: String,
    /// Path of the SCIM endpoint on this broker.
    pub scim_path: String,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// Which directory to test.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestDirectory {
    /// Its name.
    pub name: String,
}

/// Whether users can sign in through a directory's identity provider.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TestedDirectory {
    /// True if the provider can be reached and accepts the client ID and secret.
    pub ok: bool,
    /// Name of the broker that ran the test.
    pub broker: String,
    /// The redirect URI or SAML ACS URL to register with the identity provider.
    pub redirect_uri: String,
    /// The back-channel logout URI to register, if the provider supports that.
    pub logout_uri: Option<String>,
    /// Why the test failed.
    pub error: Option<String>,
}

/// Selects credentials by creator.
#[derive(Clone, Debug, Serialize, Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct MadeBy {
    /// `user/NAME`, `token/NAME`, or the ID of either.
    pub maker: String,
}

/// Credentials created by an administrator or by their tokens, excluding revoked and used-up ones.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MadeList {
    /// ID of the user or token.
    pub maker: String,
    /// The credentials.
    pub credentials: Vec<MadeView>,
}

/// A credential, without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MadeView {
    /// Its ID; for a SCIM token, that of the directory.
    pub id: String,
    /// `admin token`, `SCIM token`, `connector key`, ...
    pub kind: String,
    /// Its name.
    pub name: String,
    /// When it expires: cluster time in milliseconds; null if it does not.
    pub expires_ms: Option<u64>,
}

/// A change that concerns an administrator.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ChangedMaker {
    /// Credentials that the administrator created.
    // `None` from earlier brokers, and in the answers about devices and about enabling a user.
    #[schema(value_type = MadeList)]
    pub made: Option<MadeList>,
    #[allow(missing_docs, reason = "flattened, so it has no description of its own")]
    #[serde(flatten)]
    pub changed: ChangedInfo,
}

/// Selects sign-ins by user.
#[derive(Clone, Debug, Serialize, Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct LoginsOf {
    /// `userName`, `directory/userName` or ID.
    pub user: String,
}

/// The sign-ins, portal tokens, codes and invitations that act as a user.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct LoginList {
    /// The credentials.
    pub credentials: Vec<MadeView>,
}

list!(LoginList, credentials, MadeView);

/// The caller of a request.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CallerView {
    /// ID of the user or token.
    pub id: String,
    /// Name of the user or token.
    pub name: String,
    /// `user` or `token`.
    pub kind: String,
    /// Administrator roles; empty for an ordinary user.
    pub roles: Vec<String>,
    /// For a team lead: the application groups to which their changes are limited.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
    /// When the sign-in or token expires, if it does.
    pub expires_ms: Option<u64>,
    /// Trust domain of the cluster.
    pub cluster: String,
}
