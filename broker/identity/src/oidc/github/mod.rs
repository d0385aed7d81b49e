//! The cluster as an OAuth app of GitHub, which has no OpenID Connect for users: its REST API says who they are.
//!
//! **Source** GitHub Docs, "Authorizing OAuth apps".

mod api;
mod response;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reqwest::{Method, StatusCode};
use selvedge_domain::rows::Directory;
use selvedge_domain::spec;
use serde::{Deserialize, Serialize};

use super::http::{form_urlencoded, unexpected_json};
use super::{Error as ProviderError, Http, Providers, Start, check_url};

/// The scope that shows private memberships and teams, followed by those that include it.
const SCOPES: [&str; 3] = ["read:org", "write:org", "admin:org"];

/// Why GitHub does not confirm a user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "`{user}` is not an active member of the GitHub organisation `{organisation}`, or the organisation has not \
         granted this OAuth app access"
    )]
    NotMember { user: String, organisation: String },
    #[error("the GitHub token has expired or was revoked")]
    TokenInvalid,
    /// There is no complete answer about this user now. Other users are not affected.
    #[error("{why}: try again later")]
    Deferred { why: &'static str, wait: Duration },
    #[error(transparent)]
    Provider(#[from] ProviderError),
}

impl From<Error> for ProviderError {
    fn from(error: Error) -> Self {
        match error {
            Error::Provider(error) => error,
            Error::NotMember { .. } | Error::TokenInvalid => Self::Refused(error.to_string()),
            Error::Deferred { .. } => Self::Unreachable(error.to_string()),
        }
    }
}

/// A user's tokens. A login stores them in place of a refresh token.
#[derive(Serialize, Deserialize)]
pub(crate) struct Tokens {
    access_token: String,
    /// Only apps with expiring tokens get one. It works once.
    refresh_token: Option<String>,
}

impl Tokens {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Error> {
        serde_json::from_slice(bytes).map_err(|_| Error::TokenInvalid)
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::to_string(self).expect("a struct of strings")
    }
}

/// The token endpoint also sends its errors with status 200.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    access_token: Option<String>,
    refresh_token: Option<String>,
    scope: String,
    error: String,
    error_description: String,
}

/// GitHub, as the identity provider of one directory.
pub struct Github<'a> {
    http: Http,
    directory: &'a Directory,
    settings: &'a spec::Directory,
}

impl Providers {
    /// A client for the GitHub of a directory.
    pub fn github<'a>(&self, directory: &'a Directory) -> Result<Github<'a>, ProviderError> {
        let settings = directory.login.as_deref().filter(|settings| settings.is_github());
        let settings =
            settings.ok_or_else(|| ProviderError::Settings("the directory does not use GitHub".to_owned()))?;
        let http = Http::new(&settings.ca, self.allow_private)?.with_proxy_names(&self.proxy_names);
        Ok(Github { http, directory, settings })
    }

    /// The URL to which the browser is sent.
    pub(super) fn start_github(&self, settings: &spec::Directory, start: &Start<'_>) -> Result<String, ProviderError> {
        let mut url = check_url(&format!("{}/authorize", oauth_url(settings)), self.allow_private)?;
        url.query_pairs_mut()
            .append_pair("client_id", &settings.client_id)
            .append_pair("redirect_uri", start.redirect_uri)
            .append_pair("scope", SCOPES[0])
            .append_pair("state", start.state)
            .append_pair(
                "code_challenge",
                &URL_SAFE_NO_PAD.encode(selvedge_broker_context::bearer::sha256(start.verifier)),
            )
            .append_pair("code_challenge_method", "S256")
            .append_pair("allow_signup", "false")
            .extend_pairs(start.anew.then_some(("prompt", "select_account")));
        Ok(url.into())
    }
}

impl Github<'_> {
    /// Exchanges a code for tokens. `issuer` came with the code (RFC 9207); older servers send none.
    pub(crate) async fn exchange(
        &self,
        secret: Option<&str>,
        code: &str,
        issuer: Option<&str>,
        start: &Start<'_>,
    ) -> Result<Tokens, ProviderError> {
        if issuer.is_some_and(|issuer| !issuer.eq_ignore_ascii_case(&oauth_url(self.settings))) {
            return Err(ProviderError::Refused("the response is from a different identity provider".to_owned()));
        }
        let form = [("code", code), ("redirect_uri", start.redirect_uri), ("code_verifier", start.verifier)];
        let response = self.request_tokens(secret, &form).await?;
        // Users can edit the scope in the URL, which would hide their teams from deny rules.
        let has_scope = response.scope.split([',', ' ']).any(|scope| SCOPES.contains(&scope));
        let tokens = response.into_tokens()?;
        if !has_scope {
            let why = "the scope `read:org` was not granted; `client_id` must belong to an OAuth app, not a GitHub App";
            return Err(ProviderError::Refused(why.to_owned()));
        }
        Ok(tokens)
    }

    /// Replaces expired tokens.
    pub(crate) async fn refresh(&self, secret: Option<&str>, tokens: &Tokens) -> Result<Tokens, ProviderError> {
        let token = tokens.refresh_token.as_deref().ok_or(Error::TokenInvalid)?;
        self.request_tokens(secret, &[("grant_type", "refresh_token"), ("refresh_token", token)]).await?.into_tokens()
    }

    /// Checks that GitHub accepts the client ID and secret, and that its API, often on another host, can be reached.
    pub async fn test(&self, secret: Option<&str>, redirect_uri: &str) -> Result<(), ProviderError> {
        match self.request_tokens(secret, &[("code", "test"), ("redirect_uri", redirect_uri)]).await?.into_tokens() {
            Ok(_) | Err(ProviderError::Refused(_)) => self.test_api().await,
            Err(error) => Err(error),
        }
    }

    async fn request_tokens(
        &self,
        secret: Option<&str>,
        form: &[(&str, &str)],
    ) -> Result<TokenResponse, ProviderError> {
        let secret = secret.ok_or_else(|| ProviderError::Settings("GitHub requires `client_secret`".to_owned()))?;
        let mut form = form.to_vec();
        form.extend([("client_id", self.settings.client_id.as_str()), ("client_secret", secret)]);
        let url = format!("{}/access_token", oauth_url(self.settings));
        let request = self
            .http
            .request(Method::POST, &url)?
            .header("accept", "application/json")
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form_urlencoded(&form));
        let reply = self.http.fetch(request).await?.unless_busy()?;
        match reply.status {
            StatusCode::OK | StatusCode::BAD_REQUEST | StatusCode::UNAUTHORIZED => {
                serde_json::from_slice(&reply.body).map_err(|error| unexpected_json(&url, &error))
            }
            StatusCode::NOT_FOUND => {
                Err(ProviderError::Settings(format!("{url} returned 404: check `issuer` and `client_id`")))
            }
            status => Err(ProviderError::Unreachable(format!("{url} returned {status}"))),
        }
    }
}

impl TokenResponse {
    fn into_tokens(self) -> Result<Tokens, ProviderError> {
        if let Some(access_token) = self.access_token {
            return Ok(Tokens { access_token, refresh_token: self.refresh_token });
        }
        let text = format!("{} {}", self.error, self.error_description);
        Err(match self.error.as_str() {
            "bad_verification_code" | "bad_refresh_token" | "invalid_grant" | "unverified_user_email" => {
                ProviderError::Refused(text)
            }
            "incorrect_client_credentials" => {
                ProviderError::Settings(format!("GitHub rejects `client_id` or `client_secret`: {text}"))
            }
            _ => ProviderError::Unreachable(format!("GitHub issued no token: {text}")),
        })
    }
}

fn oauth_url(settings: &spec::Directory) -> String {
    format!("{}/login/oauth", settings.github_server())
}
