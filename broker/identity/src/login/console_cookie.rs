//! The cookie with which browsers are signed in at the console.

use axum::http::{HeaderValue, header};
use axum::response::Response;

/// Holds the credential. Its prefix makes browsers reject one that another host or an unencrypted page has set.
pub const COOKIE: &str = "__Host-selvedge-console";

/// Sets the cookie until the browser is closed, or deletes it if it is empty.
pub fn with_cookie(mut response: Response, credential: &str) -> Response {
    let life = if credential.is_empty() { "; Max-Age=0" } else { "" };
    let text = format!("{COOKIE}={credential}; Path=/; Secure; HttpOnly; SameSite=Lax{life}");
    if let Ok(value) = HeaderValue::from_str(&text) {
        response.headers_mut().append(header::SET_COOKIE, value);
    }
    response
}
