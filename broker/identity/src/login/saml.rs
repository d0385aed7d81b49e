//! The browser's way to a SAML identity provider and back.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::rejection::FormRejection;
use axum::extract::{Form, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use selvedge_broker_context::Problem;
use selvedge_broker_context::bearer::sha256;
use selvedge_domain::command::AskLoginCode;
use selvedge_domain::rows::Directory;
use selvedge_domain::{Asker, Body, spec};
use serde::Deserialize;

use super::browser::{Stop, domain_of, proceed, stopped};
use super::page::posting;
use super::restart::{outdated, renewed};
use super::sealed::seal;
use super::{ForPolicies, Strength, Verified, Visit, client_secret, visits, way_back};
use crate::IdentityContext;
use crate::oidc::Said;
use crate::saml::{Binding, Expected, Start, own_metadata};

/// Attributes in which providers send an e-mail address.
const ADDRESSES: [&str; 5] = [
    "email",
    "mail",
    "emailAddress",
    "urn:oid:0.9.2342.19200300.100.1.3",
    "http://schemas.xmlsoap.org/ws/2005/05/identity/claims/emailaddress",
];
/// Attributes in which providers send a name for people.
const NAMES: [&str; 4] = [
    "displayName",
    "urn:oid:2.16.840.1.113730.3.1.241",
    "http://schemas.microsoft.com/identity/claims/displayname",
    "http://schemas.xmlsoap.org/ws/2005/05/identity/claims/name",
];

/// Attributes in which providers say how the user signed in.
const METHODS: [&str; 2] = ["amr", "http://schemas.microsoft.com/claims/authnmethodsreferences"];
/// Microsoft's name for what OpenID Connect calls `mfa`.
const MICROSOFT_MFA: &str = "http://schemas.microsoft.com/claims/multipleauthn";
/// The attribute that Microsoft sends instead of a user's groups if there are too many.
const GROUPS_LINK: &str = "http://schemas.microsoft.com/claims/groups.link";

/// Sends the browser to the provider.
pub(super) async fn start(
    context: &IdentityContext,
    directory: &Directory,
    settings: &spec::Directory,
    visit: &Visit,
) -> Result<Response, Stop> {
    let key = client_secret(context, directory)?;
    let id = request_id(visit);
    let levels = visit.request.step_up.levels_to_ask(settings);
    let relay_state = way_back::relay_state(&visit.request);
    let start = Start {
        relay_state: &relay_state,
        id: &id,
        recipient: &visit.redirect_uri,
        anew: visit.request.anew,
        levels: &levels,
        key: key.as_deref(),
    };
    match context.saml.start(settings, &start).await.map_err(|error| Stop::at_provider(&directory.name, &error))? {
        Binding::Redirect(url) => Ok(Redirect::to(&url).into_response()),
        Binding::Post { url, request } => Ok(posting(&url, &request, &relay_state)),
    }
}

/// ID of the request that the browser carries, which the response must name.
fn request_id(visit: &Visit) -> String {
    format!("_{}", visit.state)
}

#[derive(Deserialize)]
pub(super) struct Which {
    directory: Option<String>,
}

/// This cluster's metadata, for identity providers that import it.
pub(super) async fn metadata(
    State(context): State<Arc<IdentityContext>>,
    Query(Which { directory }): Query<Which>,
) -> Result<Response, Problem> {
    let is_it = |row: &Directory| {
        let is_saml = row.login.as_deref().is_some_and(spec::Directory::is_saml);
        is_saml && directory.as_ref().is_none_or(|name| name.eq_ignore_ascii_case(&row.name))
    };
    let rows: Vec<Directory> = context.cluster.state().rows::<Directory>().filter(is_it).collect();
    let [row] = &rows[..] else {
        return Err(Problem::not_found("specify a directory that uses SAML: `/login/saml/metadata?directory=NAME`"));
    };
    let settings = row.login.as_deref().cloned().unwrap_or_default();
    let (key, recipient) = (client_secret(&context, row)?, context.redirect_uri(&settings));
    let text = own_metadata(&settings.client_id, &recipient, key.as_deref());
    let text = text.map_err(|error| Problem::invalid(error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/samlmetadata+xml")], text).into_response())
}

#[derive(Deserialize)]
pub(super) struct Posted {
    #[serde(rename = "SAMLResponse", default)]
    response: String,
    #[serde(rename = "RelayState", default)]
    relay_state: String,
}

/// The identity provider has sent the browser back.
pub(super) async fn respond(
    State(context): State<Arc<IdentityContext>>,
    headers: HeaderMap,
    posted: Result<Form<Posted>, FormRejection>,
) -> Response {
    let Ok(Form(posted)) = posted else { return outdated() };
    // This only chooses among the browser's visits. Whether the response is for that one is checked with its signature.
    let xml = STANDARD.decode(posted.response.split_ascii_whitespace().collect::<String>()).unwrap_or_default();
    let xml = String::from_utf8_lossy(&xml);
    let mut own = visits::all(&context, &headers);
    own.retain(|visit| visit.redirect_uri.ends_with("/saml"));
    let waiting = own.iter().find(|visit| !visit.has_expired(&context));
    let visit = match (own.iter().find(|visit| xml.contains(&request_id(visit))), waiting) {
        (Some(named), _) => named,
        _ if xml.contains("InResponseTo=\"_") || xml.contains("InResponseTo='_") => {
            return way_back::page(&context, &posted.relay_state);
        }
        // Some providers name no request when they refuse.
        (None, Some(waiting)) if !xml.contains("status:Success") => waiting,
        // If this provider never names the request, starting another login would go round in circles.
        (None, Some(_)) => return Redirect::to("/login/choices").into_response(),
        (None, None) => return Redirect::to("/login/start").into_response(),
    };
    let response = match visit.has_expired(&context) {
        true => renewed(&context, &visit.request),
        false => accept(&context, &headers, visit, &posted.response)
            .await
            .unwrap_or_else(|stop| stopped(&context, &visit.request, stop)),
    };
    visits::end(&context, &headers, visit, response)
}

async fn accept(
    context: &IdentityContext,
    headers: &HeaderMap,
    visit: &Visit,
    response: &str,
) -> Result<Response, Stop> {
    let directory = super::directory(context, visit.directory)?;
    let settings = directory.login.as_deref().cloned().unwrap_or_default();
    let (request, now_ms) = (request_id(visit), context.cluster.now_ms());
    let expected = Expected {
        issuer: &settings.issuer,
        audience: &settings.client_id,
        recipient: &visit.redirect_uri,
        request: &request,
        now_ms,
    };
    let asserted = context.saml.read(&settings, response, &expected).await;
    let asserted = asserted.map_err(|error| Stop::at_provider(&directory.name, &error))?;
    use_once(context, visit, &asserted.id).await?;
    let first = |name: &str| asserted.attributes.get(name).and_then(|values| values.first()).cloned();
    let subject = if settings.claim.is_empty() { asserted.name_id.clone() } else { first(&settings.claim) };
    let address =
        ADDRESSES.into_iter().find_map(first).filter(|address| settings.domains.contains(&domain_of(address)));
    let is_new =
        matches!(context.cluster.state().user_of(&directory, subject.as_deref().unwrap_or_default()), Ok(None));
    if settings.create_users && is_new && address.is_none() {
        let why = "a new user needs an e-mail address in `domains`, but the identity provider sent none in the attribute `email`";
        return Err(Stop::new(StatusCode::FORBIDDEN, "You cannot sign in here", why));
    }
    let methods = METHODS.into_iter().filter_map(|name| asserted.attributes.get(name)).flatten();
    let methods = methods.map(|method| if method == MICROSOFT_MFA { "mfa".to_owned() } else { method.clone() });
    let verified = Verified {
        local: None,
        subject: subject.unwrap_or_default(),
        address,
        name: NAMES.into_iter().find_map(first),
        refresh_token: None,
        claims: ForPolicies::pick(&settings, |name| said(&asserted.attributes, name)),
        login_ms: asserted.login_ms.min(now_ms),
        lacks_time: false,
        provider_session: None,
        strength: Strength::new(methods.collect(), asserted.level.iter().cloned().collect()),
        at_ms: now_ms,
        directory: visit.directory,
        request: visit.request.clone(),
    };
    proceed(context, headers, &directory, verified).await
}

/// What a provider says about an attribute. Microsoft sends a link instead of more than 150 groups.
fn said(attributes: &BTreeMap<String, Vec<String>>, name: &str) -> Said {
    match attributes.get(name) {
        Some(values) => Said::Values(values.clone()),
        None if name.ends_with("groups") && attributes.contains_key(GROUPS_LINK) => Said::Withheld,
        None => Said::Nothing,
    }
}

/// Makes sure that an assertion counts once in the whole cluster. It is remembered like the code of a login, for as long as
/// the browser's visit can last.
async fn use_once(context: &IdentityContext, visit: &Visit, id: &str) -> Result<(), Stop> {
    let code_sha256 = sha256(&format!("saml {} {id}", visit.directory)).to_vec();
    let ask = AskLoginCode { code_sha256, request: seal(context, &visit.request)? };
    match context.cluster.propose(Asker::BROKER, Body::AskLoginCode(ask), None).await.map_err(Problem::from) {
        Ok(_) => Ok(()),
        Err(problem) if problem.status == StatusCode::CONFLICT.as_u16() => {
            Err(Stop::new(StatusCode::GONE, "This link has expired", "this sign-in was already used"))
        }
        Err(problem) => Err(problem.into()),
    }
}
