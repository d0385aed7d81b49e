//! Logout tokens, with which a provider reports that a session has ended.
//!
//! **Source** OpenID Connect Back-Channel Logout 1.0, sections 2.4 and 2.6.

use selvedge_domain::rows::{Directory, ProviderSession};
use selvedge_domain::spec;
use serde_json::Value;

use super::token::{self, AGE_S_MAX, Claims, Invalid, invalid};
use super::{Error, KNOWN_FOR, Providers, issuer_keys};

/// The member of `events` that distinguishes a logout token from the provider's other tokens.
pub const EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
/// Clock difference allowed for `exp` and `nbf`, in seconds.
const LEEWAY_S: u64 = 60;

/// A verified logout token.
pub(crate) struct Logout {
    pub session: ProviderSession,
    /// The value of the directory's `claim`, if the token has it.
    pub subject: Option<String>,
}

/// Verifies a token for a directory. Returns `None`, without contacting the provider, if it is for another issuer or client.
pub(crate) async fn verify(
    providers: &Providers,
    directory: &Directory,
    text: &str,
    now_s: u64,
) -> Result<Option<Logout>, Error> {
    let unverified = token::unverified(text).ok_or_else(|| invalid("it is not a signed JSON Web Token"))?;
    let Some(settings) = directory.login.as_deref().filter(|settings| is_for(&unverified, settings)) else {
        return Ok(None);
    };
    let claims = signed(providers, settings, text).await?;
    check_claims(&claims)?;
    let issued_s = issued_s(&claims, now_s)?;
    Ok(Some(Logout {
        session: ProviderSession::of_logout(directory, claims.id("sub"), claims.id("sid"), issued_s),
        subject: claims.id(settings.claim()).map(str::to_owned),
    }))
}

fn is_for(claims: &Claims, settings: &spec::Directory) -> bool {
    !settings.is_saml()
        && !settings.is_github()
        && claims.text("iss") == Some(settings.issuer.as_str())
        && claims.values("aud").contains(&settings.client_id)
        && claims.text("azp").is_none_or(|party| party == settings.client_id)
}

async fn signed(providers: &Providers, settings: &spec::Directory, text: &str) -> Result<Claims, Error> {
    // Providers seldom resend a logout, so the keys of recent sign-ins come first: they need no request that could fail.
    let known = providers.known.lock().get(&(settings.issuer.clone(), settings.ca.clone())).cloned();
    let cached = known.filter(|known| known.since.elapsed() < KNOWN_FOR).map(|known| known.keys.lock().clone());
    if let Some(Ok((claims, _))) = cached.as_deref().map(|keys| token::signed(text, keys)) {
        return Ok(claims);
    }
    let fetch = |is_lacking| issuer_keys::discovered(providers, &settings.issuer, &settings.ca, is_lacking);
    let mut keys = fetch(false).await.map_err(Error::Unreachable)?;
    if matches!(token::signed(text, &keys), Err(Invalid::KeyUnknown)) {
        keys = fetch(true).await.map_err(Error::Unreachable)?;
    }
    Ok(token::signed(text, &keys)?.0)
}

fn check_claims(claims: &Claims) -> Result<(), Invalid> {
    if !claims.fields().get("events").and_then(|events| events.get(EVENT)).is_some_and(Value::is_object) {
        return Err(invalid("`events` has no back-channel logout event"));
    }
    if claims.has("nonce") {
        return Err(invalid("a logout token must not have a `nonce`"));
    }
    if claims.id("sub").or(claims.id("sid")).is_none() {
        return Err(invalid("it has neither `sub` nor `sid`"));
    }
    claims.id("jti").map(drop).ok_or_else(|| invalid("`jti` is missing"))
}

/// The time of issue, if the token is current.
fn issued_s(claims: &Claims, now_s: u64) -> Result<u64, Invalid> {
    let issued_s = claims.seconds("iat").ok_or_else(|| invalid("`iat` is missing"))?;
    if issued_s.abs_diff(now_s) > AGE_S_MAX {
        return Err(invalid("it was not issued recently (`iat`): check the clocks"));
    }
    // The specification did not require `exp` at first, and `iat` limits the token's life anyway.
    if claims.has("exp") && claims.seconds("exp").is_none_or(|end_s| end_s.saturating_add(LEEWAY_S) < now_s) {
        return Err(invalid("it has expired (`exp`): check the clocks"));
    }
    if claims.has("nbf") && claims.seconds("nbf").is_none_or(|start_s| start_s > now_s + LEEWAY_S) {
        return Err(invalid("it is not valid yet (`nbf`): check the clocks"));
    }
    Ok(issued_s)
}
