//! What the errors of a token endpoint mean. Providers differ from RFC 6749, section 5.2, and from each other.

use reqwest::StatusCode;
use serde::Deserialize;

use super::Error;

/// Errors that say that the user has to go back to the provider. Entra ID sends the `_required` ones when conditional
/// access, or a withdrawn consent, blocks a user.
const ABOUT_THE_USER: [&str; 6] = [
    "invalid_grant",
    "interaction_required",
    "consent_required",
    "login_required",
    "account_selection_required",
    "access_denied",
];
/// Gitea and Forgejo answer `unauthorized_client` with these descriptions for a code or refresh token that is not valid.
const GITEA_GRANTS: [&str; 3] = ["client is not authorized", "unable to parse refresh token", "token was already used"];

/// An error from a token endpoint.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Refusal {
    /// Okta uses the other names if it does not know the client.
    #[serde(alias = "errorCode")]
    error: String,
    #[serde(alias = "errorSummary")]
    error_description: String,
}

impl Refusal {
    /// [`Error::Refused`] if it is about the code or refresh token, and [`Error::Settings`] if it is about the client.
    pub(super) fn into_error(self, status: StatusCode) -> Error {
        let (error, description) = (self.error.as_str(), self.error_description.as_str());
        let text = format!("{error} {description}").trim().to_owned();
        let wrong_client =
            || Error::Settings(format!("the identity provider rejects `client_id` or `client_secret`: {text}"));
        match (error, description) {
            _ if !status.is_client_error() => {
                Error::Unreachable(format!("its token endpoint returned {status} {text}"))
            }
            ("unauthorized_client", _) if GITEA_GRANTS.contains(&description) => Error::Refused(text),
            // Auth0 answers the last for a wrong secret.
            ("invalid_client" | "unauthorized_client", _) | ("access_denied", "Unauthorized") => wrong_client(),
            // Keycloak answers the last if the client or the user may not have `offline_access`.
            ("invalid_scope" | "not_allowed", _) => Error::Scope(text),
            _ if ABOUT_THE_USER.contains(&error) => Error::Refused(text),
            // Dex answers this for a code or refresh token that is not valid.
            ("invalid_request", _)
                if description.contains("code parameter") || description.starts_with("Refresh token") =>
            {
                Error::Refused(text)
            }
            _ => Error::Unreachable(format!("its token endpoint returned {status} {text}").trim_end().to_owned()),
        }
    }
}
