//! Interprets responses of GitHub's REST API.
//!
//! **Source** GitHub Docs: "Rate limits for the REST API", "Using pagination in the REST API" and "Authenticating to the
//! REST API".

use std::time::Duration;

use jiff::Timestamp;
use reqwest::StatusCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::{Error, ProviderError};
use crate::oidc::http::{Reply, retry_after, unexpected_json};

/// The pause after a rate limit that names none, in seconds.
const WAIT_S_DEFAULT: i64 = 60;
/// Rate limits are reset every hour.
const WAIT_S_MAX: i64 = 3_600;

/// A successful response.
pub(super) struct Page<T> {
    pub content: T,
    pub has_next: bool,
    /// IDs of organisations that are left out because the token is not authorised for their SAML single sign-on.
    pub omitted_organisations: Vec<u64>,
}

#[derive(Deserialize)]
struct Failure {
    message: String,
}

pub(super) fn parse<T: DeserializeOwned>(url: &str, reply: Reply, now: Timestamp) -> Result<Page<T>, Error> {
    if reply.status != StatusCode::OK {
        return Err(failure(url, reply, now));
    }
    let omitted = header(&reply, "x-github-sso").into_iter().flat_map(|text| text.split(['=', ',']));
    Ok(Page {
        content: serde_json::from_slice(&reply.body).map_err(|error| unexpected_json(url, &error))?,
        has_next: header(&reply, "link").is_some_and(|links| links.contains(r#"rel="next""#)),
        omitted_organisations: omitted.filter_map(|id| id.trim().parse().ok()).collect(),
    })
}

fn failure(url: &str, reply: Reply, now: Timestamp) -> Error {
    // An error page without a message comes from a proxy, and says nothing about the user.
    let message = serde_json::from_slice::<Failure>(&reply.body).ok().map(|failure| failure.message);
    if let Some(wait) = rate_limit(&reply, message.as_deref(), now) {
        return Error::Deferred { why: "the user has reached a GitHub rate limit", wait };
    }
    match (reply.status, message) {
        (StatusCode::UNAUTHORIZED, Some(_)) => Error::TokenInvalid,
        (StatusCode::FORBIDDEN, Some(message)) => ProviderError::Refused(message).into(),
        (StatusCode::NOT_FOUND, Some(_)) => {
            Error::Deferred { why: "GitHub does not show all of the user's teams", wait: Duration::ZERO }
        }
        (status, _) => match reply.unless_busy() {
            Ok(_) => ProviderError::Unreachable(format!("{url} returned {status}")).into(),
            Err(busy) => busy.into(),
        },
    }
}

/// How long to wait, if the response reports a rate limit.
fn rate_limit(reply: &Reply, message: Option<&str>, now: Timestamp) -> Option<Duration> {
    let is_from_github = message.is_some()
        || ["x-github-request-id", "x-ratelimit-remaining"].iter().any(|name| header(reply, name).is_some());
    if !is_from_github || !matches!(reply.status, StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS) {
        return None;
    }
    if reply.headers.contains_key("retry-after") {
        return Some(retry_after(&reply.headers, now));
    }
    let is_exhausted = header(reply, "x-ratelimit-remaining") == Some("0");
    let reset_s = header(reply, "x-ratelimit-reset").filter(|_| is_exhausted).and_then(|text| text.parse::<i64>().ok());
    let wait_s = reset_s.map_or(WAIT_S_DEFAULT, |at_s| at_s.saturating_sub(now.as_second()).clamp(0, WAIT_S_MAX));
    // The second follows several requests with invalid tokens.
    let names_limit = message.is_some_and(|text| text.contains("rate limit") || text.contains("login attempts"));
    let is_limited = is_exhausted || names_limit || reply.status == StatusCode::TOO_MANY_REQUESTS;
    is_limited.then_some(Duration::from_secs(wait_s.unsigned_abs()))
}

fn header<'a>(reply: &'a Reply, name: &str) -> Option<&'a str> {
    reply.headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use reqwest::header::{HeaderMap, HeaderValue};

    use super::*;

    fn parsed(status: u16, lines: &'static str, body: &str) -> Result<Page<Vec<u64>>, Error> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines.lines().filter_map(|line| line.split_once(": ")) {
            headers.insert(name, HeaderValue::from_static(value));
        }
        let reply = Reply { status: StatusCode::from_u16(status).unwrap(), headers, body: body.into() };
        parse("url", reply, Timestamp::from_second(1_000).unwrap())
    }

    #[test]
    fn every_form_of_rate_limit_defers_only_its_user() {
        for (status, headers, wait_s) in [
            (403, "x-ratelimit-remaining: 0\nx-ratelimit-reset: 1900", 900),
            (429, "x-ratelimit-remaining: 0\nx-ratelimit-reset: 999999", 3_600),
            (403, "retry-after: 30", 30),
            (403, "x-ratelimit-remaining: 9\nx-ratelimit-reset: 1900", 60),
        ] {
            let result = parsed(status, headers, r#"{"message": "rate limit exceeded"}"#);
            assert!(matches!(result, Err(Error::Deferred { wait, .. }) if wait.as_secs() == wait_s), "{headers}");
        }
    }

    #[test]
    fn the_rate_limit_of_a_proxy_pauses_the_whole_directory() {
        assert!(matches!(parsed(429, "retry-after: 30", ""), Err(Error::Provider(ProviderError::Busy { .. }))));
    }

    #[test]
    fn only_githubs_own_401_and_403_are_refusals() {
        for status in [200, 301, 401, 403, 404, 429, 500, 503] {
            let refuses =
                |body| matches!(parsed(status, "", body).map_err(ProviderError::from), Err(ProviderError::Refused(_)));
            assert_eq!(refuses(r#"{"message": "No"}"#), matches!(status, 401 | 403), "{status}");
            assert!(!refuses("<h1>Blocked</h1>"), "{status}");
        }
    }

    #[test]
    fn a_page_says_what_it_leaves_out() {
        let headers = "link: <a>; rel=\"prev\", <b>; rel=\"next\"\nx-github-sso: partial-results; organizations=7,81";
        let page = parsed(200, headers, "[]").unwrap();
        assert!(page.has_next);
        assert_eq!(page.omitted_organisations, [7, 81]);
        assert!(!parsed(200, "link: <a>; rel=\"prev\"", "[]").unwrap().has_next);
    }
}
