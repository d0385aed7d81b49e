//! The keys that verify logout tokens and the tokens of join rules: written in the rule, or fetched by discovery.
//!
//! **Invariant:** anybody can present a token, so an issuer is asked at most once in `PAUSE`, whatever arrives.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jsonwebtoken::jwk::JwkSet;
use parking_lot::Mutex;
use selvedge_domain::spec::JoinRule;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::{DISCOVERY, Error, Http, Providers, check_url};

/// How long keys are used without asking whether one was withdrawn.
const FRESH_FOR: Duration = Duration::from_secs(300);
/// How long they are used while the issuer does not answer.
const USABLE_FOR: Duration = Duration::from_secs(24 * 3_600);
/// Shortest time between two attempts to fetch an issuer's keys.
const PAUSE: Duration = Duration::from_secs(10);

/// Fetched keys, by issuer and certification authority.
#[derive(Default)]
pub(super) struct Fetched(Mutex<BTreeMap<(String, String), Arc<Issuer>>>);

#[derive(Default)]
struct Issuer {
    keys: Mutex<Option<(Arc<JwkSet>, Instant)>>,
    /// When the last attempt ended. Locked during an attempt.
    attempt: tokio::sync::Mutex<Option<Instant>>,
    /// Why the last attempt failed.
    failure: Mutex<Option<String>>,
}

impl Issuer {
    fn keys_younger_than(&self, age: Duration) -> Option<Arc<JwkSet>> {
        self.keys.lock().as_ref().filter(|(_, at)| at.elapsed() < age).map(|(keys, _)| keys.clone())
    }
}

/// Checks that a rule's issuer and keys can work, as far as that is possible without asking the issuer.
pub fn check(rule: &JoinRule) -> Result<(), String> {
    if !rule.keys.is_empty() {
        return parse(&rule.keys).map(drop).map_err(|why| format!("`keys`: {why}"));
    }
    // Which addresses are allowed is up to each broker.
    let checked = check_url(&rule.issuer, true).and_then(|_| Http::new(&rule.ca, true));
    checked.map(drop).map_err(|error| error.to_string())
}

/// The keys of a rule. `is_lacking` says that a token has named one that was not among them.
pub async fn of(providers: &Providers, rule: &JoinRule, is_lacking: bool) -> Result<Arc<JwkSet>, String> {
    if !rule.keys.is_empty() {
        return parse(&rule.keys).map(Arc::new);
    }
    discovered(providers, &rule.issuer, &rule.ca, is_lacking).await
}

/// The keys that the issuer at `url` publishes.
pub(super) async fn discovered(
    providers: &Providers,
    url: &str,
    ca: &str,
    is_lacking: bool,
) -> Result<Arc<JwkSet>, String> {
    let issuer = providers.issuers.0.lock().entry((url.to_owned(), ca.to_owned())).or_default().clone();
    if let Some(keys) = issuer.keys_younger_than(FRESH_FOR).filter(|_| !is_lacking) {
        return Ok(keys);
    }
    let mut attempt = issuer.attempt.lock().await;
    if attempt.is_none_or(|at| at.elapsed() >= PAUSE) {
        let fetched =
            fetch(providers, url, ca).await.map(|keys| *issuer.keys.lock() = Some((keys.into(), Instant::now())));
        *issuer.failure.lock() = fetched.err().map(|error| match error {
            Error::Unreachable(why) => why,
            other => other.to_string(),
        });
        *attempt = Some(Instant::now());
    }
    let failure = issuer.failure.lock().clone();
    match (issuer.keys_younger_than(USABLE_FOR), failure) {
        (Some(keys), failure) if failure.is_none() || !is_lacking => Ok(keys),
        (_, failure) => Err(failure.unwrap_or_default()),
    }
}

/// Why the last attempt to fetch a rule's keys failed, if it did. Also retries in the background, so that the failure
/// clears even if nobody joins through this broker.
pub fn failure(providers: &Arc<Providers>, rule: &JoinRule) -> Option<String> {
    let issuer = providers.issuers.0.lock().get(&(rule.issuer.clone(), rule.ca.clone())).cloned();
    let issuer = issuer.filter(|_| rule.keys.is_empty())?;
    let failure = issuer.failure.lock().clone()?;
    if issuer.attempt.try_lock().is_ok() {
        let (providers, rule) = (providers.clone(), rule.clone());
        selvedge_proto::spawn(async move { of(&providers, &rule, true).await });
    }
    Some(failure)
}

async fn fetch(providers: &Providers, url: &str, ca: &str) -> Result<JwkSet, Error> {
    /// Issuers for workloads have no endpoints for logins.
    #[derive(Deserialize)]
    struct Description {
        issuer: String,
        jwks_uri: String,
    }
    let http = Http::new(ca, providers.allow_private)?.with_proxy_names(&providers.proxy_names);
    let Description { issuer, jwks_uri } = http.get(&format!("{}{DISCOVERY}", url.trim_end_matches('/'))).await?;
    if issuer != url {
        let issuer = selvedge_broker_audit::clipped(&issuer);
        return Err(Error::Settings(format!("the discovery document names the issuer `{issuer}`: correct `issuer`")));
    }
    parse(&http.text(&jwks_uri).await?).map_err(|why| Error::Unreachable(format!("{jwks_uri}: {why}")))
}

/// Reads a JSON Web Key Set, and skips keys of kinds that this build does not know.
fn parse(text: &str) -> Result<JwkSet, String> {
    #[derive(Deserialize)]
    struct Set {
        keys: Vec<Value>,
    }
    let text = text.trim_start_matches('\u{feff}').trim();
    let Set { keys } = serde_json::from_str(text).map_err(|error| {
        let cause = match text {
            _ if text.starts_with("-----BEGIN") => "this is PEM".to_owned(),
            _ if text.starts_with("http") => "omit it to fetch the keys from the issuer".to_owned(),
            _ if text.contains("\"jwks_uri\"") => {
                "this is the issuer's discovery document: use the content of its `jwks_uri`".into()
            }
            _ if !text.contains(['{', '\n']) => "for a file, write `{file: PATH}`".to_owned(),
            _ => format!("line {}, column {}", error.line(), error.column()),
        };
        format!(r#"not a JSON Web Key Set, which looks like `{{"keys": [{{"kty": "RSA", …}}]}}`: {cause}"#)
    })?;
    if keys.iter().any(|key| key.get("d").or(key.get("k")).is_some()) {
        return Err("it contains a secret key: provide only public keys".to_owned());
    }
    let keys: Vec<_> = keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect();
    if keys.is_empty() { Err("it has no RSA, EC or Ed25519 key".to_owned()) } else { Ok(JwkSet { keys }) }
}
