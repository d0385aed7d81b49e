//! The cluster as a client of OpenID Connect identity providers: discovery, authorisation codes with PKCE, ID tokens and
//! refresh tokens.

pub(crate) mod github;
mod http;
pub mod issuer_keys;
pub mod issuer_token;
pub mod logout_token;
mod refusal;
mod request;
#[cfg(test)]
mod tests;
mod token;
#[cfg(test)]
mod vendor_tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jsonwebtoken::jwk::JwkSet;
use parking_lot::Mutex;
use reqwest::{StatusCode, Url};
use selvedge_domain::spec;
use serde::Deserialize;

use refusal::Refusal;
use token::{Expected, Invalid};

pub(crate) use http::{Http, check_url};
pub(crate) use request::{GROUPS, Start};
pub(crate) use token::{Claims, Said};

/// How long a provider's description and keys are used.
const KNOWN_FOR: Duration = Duration::from_secs(3_600);
/// Path of a provider's description.
const DISCOVERY: &str = "/.well-known/openid-configuration";

/// Why a login failed at the identity provider.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory's settings cannot work.
    #[error("{0}")]
    Settings(String),
    /// The provider did not answer, or not properly. Trying again may help.
    #[error("cannot use the identity provider: {0}")]
    Unreachable(String),
    /// The provider is overloaded, or limits requests.
    #[error("cannot use the identity provider: it returned {status}")]
    Busy {
        /// The HTTP status.
        status: StatusCode,
        /// How long it asks to be left alone.
        wait: Duration,
    },
    /// The provider does not grant a scope that was asked for.
    #[error("the identity provider rejected a scope: {0}; set `scopes` to the scopes that it allows")]
    Scope(String),
    /// The provider refused.
    #[error("the identity provider refused: {0}")]
    Refused(String),
    /// The provider's SAML response is not valid.
    #[error("the identity provider's response was rejected: {0}")]
    Response(String),
    /// The provider's ID token is not valid.
    #[error("the identity provider's token is not valid: {0}")]
    Token(#[from] Invalid),
}

/// What a provider says about itself.
#[derive(Clone, Debug, Deserialize)]
struct Description {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    #[serde(default)]
    userinfo_endpoint: Option<String>,
    /// Only Entra ID has this.
    #[serde(default)]
    cloud_instance_name: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(default)]
    authorization_response_iss_parameter_supported: bool,
    #[serde(default)]
    backchannel_logout_supported: serde_json::Value,
}

struct Known {
    http: Http,
    description: Description,
    keys: Mutex<Arc<JwkSet>>,
    since: Instant,
}

/// The identity providers of all directories.
pub struct Providers {
    allow_private: bool,
    proxy_names: Vec<String>,
    /// By issuer and certification authority.
    known: Mutex<BTreeMap<(String, String), Arc<Known>>>,
    /// Keys for tokens that anybody can present: those of join rules, and logout tokens.
    issuers: issuer_keys::Fetched,
}

/// Checks that a directory's settings can work, as far as that is possible without asking the provider.
pub fn check(settings: &spec::Directory) -> Result<(), Error> {
    // Which addresses are allowed is up to each broker.
    check_url(&settings.issuer, true)?;
    Http::new(&settings.ca, true).map(drop)
}

/// What a provider issued for a code.
pub(crate) struct Issued {
    pub claims: Claims,
    pub refresh_token: Option<String>,
    /// Scopes for claims that were not granted.
    pub lacking_scopes: Vec<String>,
    access_token: Option<String>,
}

/// What a provider issued for a refresh token.
pub(crate) struct Refreshed {
    pub claims: Option<Claims>,
    /// The next refresh token, if it was replaced.
    pub refresh_token: Option<String>,
}

#[derive(Deserialize)]
struct Tokens {
    #[serde(default)]
    scope: serde_json::Value,
    #[serde(default)]
    id_token: Option<String>,
    #[serde(default)]
    access_token: Option<String>,
    #[serde(default)]
    refresh_token: Option<String>,
}

impl Providers {
    /// `allow_private`: also connect to loopback and private addresses.
    pub fn new(allow_private: bool) -> Self {
        Self {
            allow_private,
            proxy_names: Vec::new(),
            known: Mutex::default(),
            issuers: issuer_keys::Fetched::default(),
        }
    }

    /// The names that go to the proxy unchecked.
    pub fn proxy_names(&self) -> &[String] {
        &self.proxy_names
    }

    /// Lets these names go to the proxy although this broker cannot resolve them.
    #[must_use]
    pub fn with_proxy_names(self, proxy_names: Vec<String>) -> Self {
        Self { proxy_names, ..self }
    }

    /// The URL to which the browser is sent.
    pub(crate) async fn start(&self, settings: &spec::Directory, start: &Start<'_>) -> Result<String, Error> {
        if settings.is_github() {
            return self.start_github(settings, start);
        }
        let known = self.known(settings).await?;
        let mut url = check_url(&known.description.authorization_endpoint, self.allow_private)?;
        url.query_pairs_mut().extend_pairs(start.parameters(settings, &known.description));
        Ok(url.into())
    }

    /// The scopes to give up after the provider has refused one; none if nothing is left to try.
    pub(crate) async fn next_without(&self, settings: &spec::Directory, start: &Start<'_>) -> Option<Vec<String>> {
        start.next_without(settings, &self.known(settings).await.ok()?.description)
    }

    /// Adds the claims that the provider has only at its UserInfo endpoint, if it has one.
    pub(crate) async fn add_user_info(&self, settings: &spec::Directory, issued: &mut Issued) -> Result<(), Error> {
        let known = self.known(settings).await?;
        let (Some(url), Some(token)) = (&known.description.userinfo_endpoint, &issued.access_token) else {
            return Ok(());
        };
        Ok(issued.claims.add(known.http.get_as(url, token).await?)?)
    }

    /// Checks the issuer that a provider names when it sends the browser back, so that the answer of one provider cannot
    /// be passed off as another's.
    pub(crate) async fn check_issuer(&self, settings: &spec::Directory, issuer: Option<&str>) -> Result<(), Error> {
        let required = self.known(settings).await?.description.authorization_response_iss_parameter_supported;
        match issuer {
            Some(issuer) if issuer == settings.issuer => Ok(()),
            None if !required => Ok(()),
            _ => Err(Error::Refused("the response is from a different identity provider".to_owned())),
        }
    }

    /// Exchanges a code for the user's identity.
    pub(crate) async fn exchange(
        &self,
        settings: &spec::Directory,
        secret: Option<&str>,
        code: &str,
        start: &Start<'_>,
    ) -> Result<Issued, Error> {
        let known = self.known(settings).await?;
        let form = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", start.redirect_uri),
            ("code_verifier", start.verifier),
        ];
        let tokens = known.tokens(settings, secret, &form).await?;
        let id_token = tokens.id_token.ok_or_else(|| Error::Unreachable("it sent no ID token".to_owned()))?;
        let expected = Expected {
            issuer: &settings.issuer,
            client_id: &settings.client_id,
            nonce: Some(start.nonce),
            access_token: tokens.access_token.as_deref(),
        };
        let claims = known.verify(&id_token, &expected).await?;
        let lacking_scopes = start.lacking(settings, &known.description, tokens.scope.as_str());
        Ok(Issued { claims, refresh_token: tokens.refresh_token, lacking_scopes, access_token: tokens.access_token })
    }

    /// Asks the provider whether a login still stands.
    ///
    /// **Errors** [`Error::Refused`] if it does not.
    pub(crate) async fn refresh(
        &self,
        settings: &spec::Directory,
        secret: Option<&str>,
        refresh_token: &str,
    ) -> Result<Refreshed, Error> {
        let known = self.known(settings).await?;
        let form = [("grant_type", "refresh_token"), ("refresh_token", refresh_token)];
        let tokens = known.tokens(settings, secret, &form).await.map_err(|error| match error {
            // What was granted at the login is not any more.
            Error::Scope(why) => Error::Refused(why),
            error => error,
        })?;
        let expected =
            Expected { issuer: &settings.issuer, client_id: &settings.client_id, nonce: None, access_token: None };
        let claims = match &tokens.id_token {
            Some(token) => Some(known.verify(token, &expected).await?),
            None => None,
        };
        Ok(Refreshed { claims, refresh_token: tokens.refresh_token.filter(|new| new != refresh_token) })
    }

    /// Checks that the provider can be reached, and that it accepts the client ID and secret.
    pub async fn test(
        &self,
        settings: &spec::Directory,
        secret: Option<&str>,
        redirect_uri: &str,
    ) -> Result<(), Error> {
        self.known.lock().remove(&(settings.issuer.clone(), settings.ca.clone()));
        let known = self.known(settings).await?;
        // Providers check the client before the code, which does not exist.
        let form = [
            ("grant_type", "authorization_code"),
            ("code", "test"),
            ("redirect_uri", redirect_uri),
            ("code_verifier", "this-is-only-a-test-of-the-client-id-and-secret"),
        ];
        match known.tokens(settings, secret, &form).await {
            Ok(_) | Err(Error::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns true if the provider offered back-channel logout when it was last contacted.
    pub fn offers_logout(&self, settings: &spec::Directory) -> bool {
        let key = (settings.issuer.clone(), settings.ca.clone());
        self.known.lock().get(&key).is_some_and(|known| known.description.backchannel_logout_supported == true)
    }

    async fn known(&self, settings: &spec::Directory) -> Result<Arc<Known>, Error> {
        let key = (settings.issuer.clone(), settings.ca.clone());
        let known = self.known.lock().get(&key).cloned();
        if let Some(known) = known.filter(|known| known.since.elapsed() < KNOWN_FOR) {
            return Ok(known);
        }
        let http = Http::new(&settings.ca, self.allow_private)?.with_proxy_names(&self.proxy_names);
        let description: Description =
            http.get(&format!("{}{DISCOVERY}", settings.issuer.trim_end_matches('/'))).await?;
        if description.issuer != settings.issuer {
            let (entered, real) = (&settings.issuer, &description.issuer);
            return Err(Error::Settings(format!(
                "the identity provider's issuer is `{real}`, not `{entered}`: correct `issuer`"
            )));
        }
        let keys = Mutex::new(Arc::new(http.get(&description.jwks_uri).await?));
        let known = Arc::new(Known { http, description, keys, since: Instant::now() });
        self.known.lock().insert(key, known.clone());
        Ok(known)
    }
}

impl Known {
    /// Verifies a token; fetches the keys again if it names one that is not known.
    async fn verify(&self, token: &str, expected: &Expected<'_>) -> Result<Claims, Error> {
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let keys = self.keys.lock().clone();
        match token::verify(token, &keys, expected, now_s) {
            // The token comes from the provider itself, so nobody else can cause these requests.
            Err(Invalid::KeyUnknown) => {
                let keys: Arc<JwkSet> = Arc::new(self.http.get(&self.description.jwks_uri).await?);
                *self.keys.lock() = keys.clone();
                Ok(token::verify(token, &keys, expected, now_s)?)
            }
            verified => Ok(verified?),
        }
    }

    /// Sends a request to the token endpoint.
    async fn tokens(
        &self,
        settings: &spec::Directory,
        secret: Option<&str>,
        form: &[(&str, &str)],
    ) -> Result<Tokens, Error> {
        let methods = &self.description.token_endpoint_auth_methods_supported;
        let has = |method: &str| methods.iter().any(|supported| supported == method);
        let in_body = has("client_secret_post") && !has("client_secret_basic");
        let mut form = form.to_vec();
        let mut login = None;
        match secret {
            Some(secret) if !in_body => login = Some((encoded(&settings.client_id), encoded(secret))),
            _ => {
                form.push(("client_id", &settings.client_id));
                form.extend(secret.map(|secret| ("client_secret", secret)));
            }
        }
        let (status, body) = self.http.post(&self.description.token_endpoint, &form, login).await?;
        if status == StatusCode::OK {
            return serde_json::from_slice(&body)
                .map_err(|error| self::http::unexpected_json(&self.description.token_endpoint, &error));
        }
        Err(serde_json::from_slice::<Refusal>(&body).unwrap_or_default().into_error(status))
    }
}

/// Encodes a user name or password for HTTP authentication, as OAuth requires.
fn encoded(text: &str) -> String {
    let mut url = Url::parse("https://form.invalid/").expect("a valid URL");
    url.query_pairs_mut().append_key_only(text);
    url.query().unwrap_or_default().to_owned()
}
