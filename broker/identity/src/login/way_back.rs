//! Leads a browser that has lost its cookie back to what it was signing in for.
//!
//! The *destination* travels through the identity provider: a path on this origin, or `GROUP/HOST/PATH` at a portal.
//!
//! **Invariant:** a destination signs nobody in, and is not trusted. It leads only to this origin or to a portal's start
//! page, which goes on only to the user's own applications.

use axum::response::Response;
use reqwest::Url;
use selvedge_broker_context::Problem;
use selvedge_domain::State;
use selvedge_domain::rows::PortalGroup;
use serde::{Deserialize, Serialize};

use super::page::Link;
use super::restart::{anywhere, outdated_with, own_page, through_portal};
use super::sealed::{Step, from_text, to_text};
use super::{Request, Visit};
use crate::IdentityContext;

/// Keeps `state` below 500 characters.
const IN_STATE_BYTES_MAX: usize = 256;
/// **Source** SAML 2.0 Bindings, section 3.4.3.
const RELAY_STATE_BYTES_MAX: usize = 80;

#[derive(Serialize, Deserialize)]
struct Destination(String);

impl Step for Destination {
    const NAME: &'static str = "destination";
}

/// OpenID Connect's `state`: that of the visit, followed by the sealed destination.
pub(super) fn to_state(context: &IdentityContext, visit: &Visit) -> Result<String, Problem> {
    let destination = shortened(&destination(&visit.request), IN_STATE_BYTES_MAX);
    if destination.is_empty() {
        return Ok(visit.state.clone());
    }
    Ok(format!("{}.{}", visit.state, to_text(context, &Destination(destination))?))
}

/// The state of the visit, and the destination, which is empty if it is unknown.
pub(super) fn from_state<'a>(context: &IdentityContext, parameter: &'a str) -> (&'a str, String) {
    let (state, sealed) = parameter.split_once('.').unwrap_or((parameter, ""));
    (state, from_text::<Destination>(context, sealed).map_or_else(String::new, |Destination(text)| text))
}

/// SAML's `RelayState`. It is too short to seal, so it leaves out the query, which may hold secrets. It also avoids
/// characters that providers encode differently when they check a signature.
pub(super) fn relay_state(request: &Request) -> String {
    let destination = destination(request);
    let path = without_query(&destination);
    let is_plain = path.bytes().all(|c| c.is_ascii_alphanumeric() || b"/.-_".contains(&c));
    shortened(if is_plain { path } else { root(path) }, RELAY_STATE_BYTES_MAX)
}

/// The page for a provider's response that belongs to no sign-in of this browser.
pub(super) fn page(context: &IdentityContext, destination: &str) -> Response {
    let url = url(&context.cluster.state(), destination);
    outdated_with(url.map_or_else(anywhere, |url| Link { url, ..anywhere() }))
}

/// Empty for a terminal.
fn destination(request: &Request) -> String {
    match &request.portal {
        Some(portal) => format!("{}/{}", portal.group, application_page(&portal.next).unwrap_or_default()),
        None if request.console => own_page(&request.page).to_owned(),
        None => String::new(),
    }
}

/// Finds `HOST/PATH` in the address that a portal has asked to come back to.
fn application_page(next: &str) -> Option<String> {
    let (_, query) = next.split_once('?')?;
    let field = |name: &str| {
        form_urlencoded::parse(query.as_bytes()).find(|(own, _)| own == name).map(|(_, value)| value.into_owned())
    };
    if let Some(host) = field("host") {
        return Some(format!("{host}{}", field("to")?));
    }
    let url = Url::parse(&field("url")?).ok()?;
    let query = url.query().map_or_else(String::new, |query| format!("?{query}"));
    Some(format!("{}{}{query}", url.host_str()?, url.path()))
}

fn shortened(destination: &str, bytes_max: usize) -> String {
    let forms = [destination, without_query(destination), root(destination)];
    forms.into_iter().find(|form| form.len() <= bytes_max).unwrap_or("").to_owned()
}

fn without_query(destination: &str) -> &str {
    destination.split_once(['?', '#']).map_or(destination, |(path, _)| path)
}

/// `GROUP/HOST`, or `/console`.
fn root(destination: &str) -> &str {
    destination.match_indices('/').nth(1).map_or(destination, |(at, _)| &destination[..at])
}

fn url(state: &State, destination: &str) -> Option<String> {
    let (group, page) = destination.split_once('/')?;
    if group.is_empty() {
        return Some(own_page(destination).to_owned());
    }
    let group = state.by_id::<PortalGroup>(group.parse().ok()?)?;
    let (host, path) = page.split_once('/').unwrap_or((page, ""));
    let target = if host.is_empty() { String::new() } else { format!("{}/{path}", group.spec.origin(host)) };
    Some(through_portal(&group, &target))
}

#[cfg(test)]
mod tests {
    use selvedge_domain::testing::{Replica, apply, objects};

    use super::*;

    #[test]
    fn a_destination_leads_only_to_our_own_pages() {
        let mut replica = Replica::new();
        let group =
            replica.done(replica.owner(), apply(objects("{kind: PortalGroup, name: a, hostname: apps.test}")))[0];
        let url = |destination: &str| url(&replica.state, destination);
        assert_eq!(url("//other.test").as_deref(), Some("/console"));
        assert_eq!(url("/account").as_deref(), Some("/account"));
        assert_eq!(url("https://other.test/"), None);
        assert_eq!(url(&format!("{group}/")).as_deref(), Some("https://apps.test/"));
        let checked_by_portal = "https://apps.test/.selvedge/open?url=https%3A%2F%2Fother.test%2Fa";
        assert_eq!(url(&format!("{group}/other.test/a")).as_deref(), Some(checked_by_portal));
    }

    #[test]
    fn a_long_destination_loses_its_query_and_then_its_path() {
        let page = application_page("/.selvedge/authorize?host=a.test&hash=x&to=%2Fb%3Fc").unwrap();
        let forms = [14, 13, 11, 9].map(|bytes| shortened(&format!("1-2/{page}"), bytes));
        assert_eq!(forms, ["1-2/a.test/b?c", "1-2/a.test/b", "1-2/a.test", ""]);
    }
}
