//! The authorisation request: what a browser asks an OpenID provider for.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_domain::spec;
use serde_json::json;

use super::Description;

/// Google issues refresh tokens, and says when the user signed in, only to those who ask in its own way.
const GOOGLE: &str = "https://accounts.google.com";
/// The scope, and the claim, of a user's groups.
pub(crate) const GROUPS: &str = "groups";

/// A login that is about to begin.
#[derive(Default)]
pub(crate) struct Start<'a> {
    /// Where the provider sends the browser afterwards.
    pub redirect_uri: &'a str,
    pub state: &'a str,
    pub nonce: &'a str,
    /// Proves later that the code is used by whoever asked for it.
    pub verifier: &'a str,
    /// Address that the user entered.
    pub hint: Option<&'a str>,
    /// Ask for the password even if the provider remembers the user.
    pub anew: bool,
    /// How long ago the user may have signed in, in seconds. None under rules that ask neither for that nor for groups.
    pub max_age_s: Option<u64>,
    /// Levels (`acr`) to ask for.
    pub levels: Vec<String>,
    /// Optional scopes that the provider has refused.
    pub without: &'a [String],
}

impl Start<'_> {
    /// The scopes that are asked for because the provider lists them, in the order in which they are given up.
    pub(super) fn optional_scopes(&self, settings: &spec::Directory, provider: &Description) -> Vec<&'static str> {
        let wants_groups = self.max_age_s.is_some() && settings.claims.values().any(|claim| claim == GROUPS);
        let is_offered = |scope: &&str| {
            let has = |list: &[String]| list.iter().any(|one| one == scope);
            settings.scopes.is_empty() && has(&provider.scopes_supported) && !has(self.without)
        };
        ["offline_access"].into_iter().chain(wants_groups.then_some(GROUPS)).filter(is_offered).collect()
    }

    pub(super) fn parameters(&self, settings: &spec::Directory, provider: &Description) -> Vec<(&'static str, String)> {
        let usual = ["email", "profile"].into_iter().filter(|_| settings.scopes.is_empty());
        let own = settings.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        let scopes: Vec<&str> =
            ["openid"].into_iter().chain(usual).chain(own).chain(self.optional_scopes(settings, provider)).collect();
        let mut parameters = vec![
            ("response_type", "code".to_owned()),
            ("client_id", settings.client_id.clone()),
            ("redirect_uri", self.redirect_uri.to_owned()),
            ("scope", scopes.join(" ")),
            ("state", self.state.to_owned()),
            ("nonce", self.nonce.to_owned()),
            ("code_challenge", URL_SAFE_NO_PAD.encode(digest(&SHA256, self.verifier.as_bytes()))),
            ("code_challenge_method", "S256".to_owned()),
        ];
        parameters.extend(self.hint.map(|hint| ("login_hint", hint.to_owned())));
        // With it, a provider must say when the user signed in (OpenID Connect Core 1.0, section 3.1.2.1).
        parameters.extend(self.max_age_s.map(|age_s| ("max_age", if self.anew { 0 } else { age_s }.to_string())));
        if settings.issuer == GOOGLE {
            parameters.extend([("access_type", "offline".to_owned()), ("prompt", "consent".to_owned())]);
            let time = json!({ "id_token": { "auth_time": { "essential": true } } });
            parameters.extend(self.max_age_s.map(|_| ("claims", time.to_string())));
        } else if self.anew {
            parameters.push(("prompt", "login".to_owned()));
        }
        match self.levels.first() {
            // Entra ID calls its levels authentication contexts, and ignores `acr_values`.
            Some(level) if provider.cloud_instance_name.is_some() => {
                parameters.push((
                    "claims",
                    json!({ "id_token": { "acrs": { "essential": true, "value": level } } }).to_string(),
                ));
            }
            Some(_) => parameters.push(("acr_values", self.levels.join(" "))),
            None => {}
        }
        parameters
    }
}
