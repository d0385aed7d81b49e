//! Which requests may be shed.
//!
//! Almost any change can take access away: a new attribute, group or member can match a deny rule. Changes are
//! therefore shed only if they are listed here.

use axum::http::{Method, Uri};
use selvedge_broker_core::overload::Work;

/// Beginnings of the filters by which directories find a user or group before they change it.
const LOOKUP_FILTERS: [&str; 5] = ["username eq ", "externalid eq ", "displayname eq ", "id eq ", "members"];

/// The kind of work that a request is shed as; `None` if it must be served.
pub(crate) fn classify(method: &Method, uri: &Uri) -> Option<Work> {
    let path = uri.path();
    let is_read = method == Method::GET || method == Method::HEAD;
    if let Some(route) = path.strip_prefix("/api/v1/") {
        api(route, is_read)
    } else if let Some(route) = path.strip_prefix("/scim/v2/") {
        is_sheddable_scim(route, is_read, uri.query().unwrap_or_default()).then_some(Work::Scim)
    } else if let Some(page) = path.strip_prefix("/console") {
        console(page, is_read)
    } else {
        // A sign-in that has begun may finish. A terminal's is shed by its handler, which can tell administrators from users.
        let is_for_phone = is_read && uri.query().is_none() && matches!(path, "/phone" | "/phone/sign-in");
        (path == "/login/portal" || is_for_phone).then_some(Work::SignIn)
    }
}

fn api(route: &str, is_read: bool) -> Option<Work> {
    match route {
        "health" | "cluster" => None,
        "receivers/resend" => Some(Work::Api),
        "events/snapshot" | "users/export" | "users/import" => Some(Work::Scan),
        "activity" | "audit/search" | "discover" | "flows" | "flows/recorded" | "policies/usage" | "reach/what"
        | "reach/who" | "review" | "review/past" | "simulate" | "suggest" | "totals" | "usage" => Some(Work::Scan),
        "channels/test" | "directories/test" | "keys" | "portal-tokens" | "receivers/test" | "requests" | "tokens" => {
            Some(Work::Api)
        }
        _ => is_read.then_some(Work::Api),
    }
}

fn is_sheddable_scim(route: &str, is_read: bool, query: &str) -> bool {
    match route {
        "Users" | "Groups" if is_read => !form_urlencoded::parse(query.as_bytes()).any(|(name, value)| {
            let filter = value.to_ascii_lowercase();
            // A sync reads every page before it can disable anybody.
            name == "after" || (name == "filter" && LOOKUP_FILTERS.iter().any(|start| filter.starts_with(start)))
        }),
        "Users" | "Users/.search" | "Groups/.search" | ".search" | "Sync/preview" => true,
        _ => false,
    }
}

fn console(page: &str, is_read: bool) -> Option<Work> {
    match page {
        "/access-review" | "/activity" | "/audit" | "/audit/export" | "/discover" | "/discover/suggest" | "/flows" => {
            Some(Work::Scan)
        }
        "/live" | "/sign-in" | "/sign-in/organisation" => None,
        "/people/export" | "/people/invite" => Some(Work::Scan),
        asset if asset.contains('.') => None,
        _ => is_read.then_some(Work::Api),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn work(request: &str) -> Option<Work> {
        let (method, uri) = request.split_once(' ').unwrap();
        classify(&method.parse().unwrap(), &uri.parse().unwrap())
    }

    #[test]
    fn requests_that_take_access_away_or_lead_there_are_never_shed() {
        for request in [
            "POST /api/v1/revoke",
            "POST /api/v1/apply",
            "POST /api/v1/sessions/cut",
            "POST /api/v1/requests/answer",
            "POST /api/v1/devices/1-2/posture",
            "POST /api/v1/directories",
            "DELETE /api/v1/tokens/1-2",
            "DELETE /api/v1/portal-tokens/1-2",
            "GET /scim/v2/Users?filter=userName+eq+%22ann%22",
            "GET /scim/v2/Groups?excludedAttributes=members&filter=displayName%20eq%20%22x%22",
            "GET /scim/v2/Users?after=",
            "POST /scim/v2/Sync",
            "PUT /scim/v2/Users/1-2",
            "POST /scim/v2/Groups",
            "PATCH /scim/v2/Groups/1-2",
            "GET /console/sign-in",
            "GET /console/style.css",
            "POST /console/act",
            "POST /console/policies/review",
            "GET /login/callback",
            "POST /login/v1/logout",
            "POST /enrol/v1/retire",
        ] {
            assert_eq!(work(request), None, "{request}");
        }
    }

    #[test]
    fn scans_lists_and_new_access_are_shed() {
        for (request, expected) in [
            ("POST /api/v1/review", Work::Scan),
            ("GET /console/audit?user=ann", Work::Scan),
            ("GET /console", Work::Api),
            ("POST /api/v1/keys", Work::Api),
            ("GET /scim/v2/Users?filter=userName+co+%22a%22", Work::Scim),
            ("GET /login/portal?request=x", Work::SignIn),
        ] {
            assert_eq!(work(request), Some(expected), "{request}");
        }
    }
}
