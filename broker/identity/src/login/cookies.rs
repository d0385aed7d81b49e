//! Reads and sets the cookies of logins. Their names begin with `__Host-`, which makes browsers reject one that another
//! host or an unencrypted page has set.

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;

/// The value of a cookie.
pub fn cookie<'a>(headers: &'a HeaderMap, wanted: &str) -> Option<&'a str> {
    all(headers).find(|(name, _)| *name == wanted).map(|(_, value)| value)
}

/// Names and values.
pub(super) fn all(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let pairs = headers.get_all(header::COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='))
}

/// Sets a cookie that browsers send with links from other sites, but not with their forms.
pub(super) fn set(response: Response, name: &str, value: &str, life_ms: u64) -> Response {
    set_for(response, name, value, life_ms, "Lax")
}

pub(super) fn set_for(mut response: Response, name: &str, value: &str, life_ms: u64, same_site: &str) -> Response {
    let text = format!("{name}={value}; Path=/; Max-Age={}; Secure; HttpOnly; SameSite={same_site}", life_ms / 1_000);
    response.headers_mut().extend(HeaderValue::try_from(text).map(|value| (header::SET_COOKIE, value)));
    response
}

/// Deletes a cookie, unless the response replaces it.
pub(super) fn delete(response: Response, name: &str) -> Response {
    let start = format!("{name}=");
    let is_it = |value: &HeaderValue| value.as_bytes().starts_with(start.as_bytes());
    if response.headers().get_all(header::SET_COOKIE).iter().any(is_it) { response } else { set(response, name, "", 0) }
}
