//! The authorisation request: what a browser asks an OpenID provider for.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use selvedge_domain::spec;
use serde_json::json;

use super::Description;

/// Google issues refresh tokens, and says when the user signed in, only to those who ask in its own way.
const GOOGLE: &str = "https://accounts.google.com";
/// What Google puts before `email` and `profile` when it grants them.
const GOOGLE_SCOPES: &str = "https://www.googleapis.com/auth/userinfo.";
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
    /// The scopes that are asked for because the provider lists them.
    fn optional_scopes(&self, settings: &spec::Directory, provider: &Description) -> Vec<String> {
        let wants_groups = self.max_age_s.is_some() && settings.claims.values().any(|claim| claim == GROUPS);
        let wanted = ["offline_access"].into_iter().chain(wants_groups.then_some(GROUPS)).map(str::to_owned);
        wanted.filter(|scope| settings.scopes.is_empty() && provider.scopes_supported.contains(scope)).collect()
    }

    /// What to do without after the provider has refused a scope: each optional one, then all of them. It does not say which.
    pub(super) fn next_without(&self, settings: &spec::Directory, provider: &Description) -> Option<Vec<String>> {
        let all = self.optional_scopes(settings, provider);
        let mut attempts = vec![Vec::new()];
        attempts.extend(all.iter().map(|scope| vec![scope.clone()]));
        attempts.push(all);
        attempts.dedup();
        attempts.into_iter().skip_while(|without| without != self.without).nth(1)
    }

    fn scopes(&self, settings: &spec::Directory, provider: &Description) -> Vec<String> {
        let usual = ["openid", "email", "profile"].into_iter().take(if settings.scopes.is_empty() { 3 } else { 1 });
        let own = settings.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid");
        let optional = self.optional_scopes(settings, provider).into_iter().filter(|it| !self.without.contains(it));
        usual.chain(own).map(str::to_owned).chain(optional).collect()
    }

    /// The scopes for claims that a login lacks. `granted` is what the provider says; the user can change what it is asked for.
    pub(super) fn lacking(
        &self,
        settings: &spec::Directory,
        provider: &Description,
        granted: Option<&str>,
    ) -> Vec<String> {
        let mut scopes = self.scopes(settings, provider);
        // A provider that does not say has granted what it was asked for, which may have been without the groups.
        let assumed = || scopes.iter().filter(|scope| *scope != GROUPS).cloned().collect::<Vec<_>>().join(" ");
        let granted = granted.map_or_else(assumed, |granted| granted.replace(GOOGLE_SCOPES, ""));
        scopes.extend(provider.scopes_supported.iter().filter(|scope| *scope == GROUPS).cloned());
        let is_granted = |scope: &str| granted.split(' ').any(|one| one == scope);
        scopes.retain(|scope| !["openid", "offline_access"].contains(&scope.as_str()) && !is_granted(scope));
        scopes
    }

    pub(super) fn parameters(&self, settings: &spec::Directory, provider: &Description) -> Vec<(&'static str, String)> {
        let mut parameters = vec![
            ("response_type", "code".to_owned()),
            ("client_id", settings.client_id.clone()),
            ("redirect_uri", self.redirect_uri.to_owned()),
            ("scope", self.scopes(settings, provider).join(" ")),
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
