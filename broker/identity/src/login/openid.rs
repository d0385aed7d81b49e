//! The browser's way to an OpenID provider and back.

use axum::http::HeaderMap;
use axum::response::Response;
use selvedge_domain::rows::{Directory, ProviderSession};
use selvedge_domain::spec;
use serde::Deserialize;

use super::browser::{Stop, domain_of, leave, life_ms, proceed};
use super::{ForPolicies, Strength, Verified, Visit, client_secret};
use crate::IdentityContext;
use crate::oidc::{Claims, Error, GROUPS, Issued, Said, Start};

/// What the provider sends the browser back with.
#[derive(Deserialize)]
pub(super) struct Callback {
    #[serde(default)]
    pub(super) state: String,
    #[serde(default)]
    pub(super) code: String,
    pub(super) iss: Option<String>,
    pub(super) error: Option<String>,
    pub(super) error_description: Option<String>,
}

/// What a visit asks the provider for.
pub(super) fn start<'a>(context: &IdentityContext, settings: &spec::Directory, visit: &'a Visit) -> Start<'a> {
    Start {
        redirect_uri: &visit.redirect_uri,
        state: &visit.state,
        nonce: &visit.nonce,
        verifier: &visit.verifier,
        hint: visit.hint.as_deref(),
        anew: visit.request.anew,
        max_age_s: Some(life_ms(context, &visit.request, settings) / 1_000),
        levels: visit.request.step_up.levels_to_ask(settings),
        without: &visit.request.refused_scopes,
    }
}

/// Continues after the provider has sent the browser back.
pub(super) async fn returned(
    context: &IdentityContext,
    headers: &HeaderMap,
    visit: &Visit,
    back: Callback,
) -> Result<Response, Stop> {
    let directory = super::directory(context, visit.directory)?;
    if directory.is_github() {
        return super::github::returned(context, headers, &directory, visit, back).await;
    }
    let settings = directory.login.as_deref().cloned().unwrap_or_default();
    let (providers, start) = (&context.providers, start(context, &settings, visit));
    let wrong = |error: Error| Stop::at_provider(&directory.name, &error);
    providers.check_issuer(&settings, back.iss.as_deref()).await.map_err(wrong)?;
    let why =
        |error: &str| format!("{error} {}", back.error_description.as_deref().unwrap_or_default()).trim().to_owned();
    let issued = match back.error.as_deref() {
        Some(error @ "invalid_scope") => Err(Error::Scope(why(error))),
        Some(error) => Err(Error::Refused(why(error))),
        None => providers.exchange(&settings, client_secret(context, &directory)?.as_deref(), &back.code, &start).await,
    };
    if let Err(error @ Error::Scope(_)) = &issued
        && let Some(without) = providers.next_without(&settings, &start).await
    {
        let scopes = without.join(" ");
        tracing::warn!(directory = directory.name, without = scopes, %error, "retrying the sign-in with fewer scopes");
        let mut request = visit.request.clone();
        request.refused_scopes = without;
        return Ok(leave(context, request, &directory, visit.hint.as_deref()).await);
    }
    let verified = verified(context, &directory, visit, issued.map_err(wrong)?).await.map_err(wrong)?;
    proceed(context, headers, &directory, verified).await
}

async fn verified(
    context: &IdentityContext,
    directory: &Directory,
    visit: &Visit,
    mut issued: Issued,
) -> Result<Verified, Error> {
    let settings = directory.login.as_deref().cloned().unwrap_or_default();
    let (state, now_ms) = (context.cluster.state(), context.cluster.now_ms());
    let subject = issued.claims.text(settings.claim()).unwrap_or_default().to_owned();
    let needs_address = settings.create_users && matches!(state.user_of(directory, &subject), Ok(None));
    let lacks_address = needs_address && verified_address(&issued.claims, &settings.domains).is_err();
    let lacks_claim = settings.claims.values().any(|name| matches!(issued.claims.said(name), Said::Nothing));
    let mut is_complete = true;
    if lacks_address || lacks_claim {
        match context.providers.add_user_info(&settings, &mut issued).await {
            Ok(()) => {}
            Err(error) if lacks_address => return Err(error),
            Err(error) => {
                tracing::warn!(directory = directory.name, %error, "cannot fetch claims missing from the ID token");
                is_complete = false;
            }
        }
    }
    let claims = issued.claims;
    let address = verified_address(&claims, &settings.domains);
    if let Some(why) = address.as_ref().err().filter(|_| needs_address) {
        return Err(Error::Refused(format!("a new user needs a verified e-mail address in `domains`, but {why}")));
    }
    let may_hold = |scope: &str, name: &str| scope != GROUPS || name == GROUPS;
    let lacks_scope = |name: &str| issued.lacking_scopes.iter().any(|scope| may_hold(scope, name));
    let was_asked = |name: &str| is_complete && !lacks_scope(name);
    let said = |name: &str| match claims.said(name) {
        Said::Nothing if !was_asked(name) && !claims.has(name) => Said::Withheld,
        said => said,
    };
    let time_ms = claims.seconds("auth_time").map(|at_s| at_s.saturating_mul(1_000).min(now_ms));
    let session = |(sub, issued_s)| ProviderSession::of_login(directory, sub, claims.id("sid"), issued_s);
    Ok(Verified {
        local: None,
        subject,
        address: address.ok(),
        name: claims.text("name").map(str::to_owned),
        refresh_token: issued.refresh_token,
        claims: ForPolicies::pick(&settings, said),
        login_ms: time_ms.unwrap_or(now_ms),
        lacks_time: time_ms.is_none(),
        provider_session: claims.id("sub").zip(claims.seconds("iat")).map(session),
        // Entra ID has its authentication contexts in `acrs`.
        strength: Strength::new(claims.values("amr"), [claims.values("acr"), claims.values("acrs")].concat()),
        at_ms: now_ms,
        directory: visit.directory,
        request: visit.request.clone(),
    })
}

/// An address that the provider has verified, in a domain of the directory; or else why there is none.
fn verified_address(claims: &Claims, domains: &[String]) -> Result<String, String> {
    let address = claims.text("email").ok_or("it sent no `email`")?;
    // Microsoft says with `xms_edov` that the domain's owner has verified the address.
    if !claims.is_true("email_verified") && !claims.is_true("xms_edov") {
        return Err(format!("it does not say that `{address}` is verified (`email_verified`)"));
    }
    if !domains.contains(&domain_of(address)) {
        return Err(format!("`{address}` is in another domain"));
    }
    Ok(address.to_owned())
}
