//! What a request asks for, in HTTP/1.1 and HTTP/2 alike. Paths are never rewritten: one that an application could
//! understand differently is rejected, and any other is passed on byte for byte.

use hyper::header::{self, HeaderName};
use hyper::http::request::Parts;
use hyper::http::uri::{Authority, Scheme};
use hyper::{Method, Version};
use percent_encoding::percent_decode_str;
use selvedge_types::name::Host;

/// Paths of the portal itself, on every host name.
pub(super) const OWN: &str = "/.selvedge/";

/// Why a request is rejected.
type Why = &'static str;

/// Checks a request, and returns its host name in canonical form.
pub(super) fn check(head: &Parts) -> Result<String, Why> {
    if [Method::CONNECT, Method::TRACE].contains(&head.method)
        || head.method.as_str().bytes().any(|c| c.is_ascii_lowercase())
    {
        return Err("this method is not supported");
    }
    let has_body = head.headers.contains_key(header::TRANSFER_ENCODING)
        || head.headers.get(header::CONTENT_LENGTH).is_some_and(|length| length != "0");
    if has_body && takes_no_body(&head.method) {
        return Err("this method cannot have a body");
    }
    match values(head, &header::EXPECT)[..] {
        [] => {}
        [only] if has_body && only.eq_ignore_ascii_case(b"100-continue") => {}
        _ => return Err("`Expect` must be `100-continue`, with a body"),
    }
    check_path(head.uri.path())?;
    if !head.uri.query().unwrap_or_default().is_ascii() {
        return Err("the query is not percent-encoded");
    }
    hostname(head)
}

/// Returns true for methods whose body many applications leave unread.
pub(super) fn takes_no_body(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::OPTIONS].contains(method)
}

fn values<'a>(head: &'a Parts, name: &HeaderName) -> Vec<&'a [u8]> {
    head.headers.get_all(name).iter().map(|value| value.as_bytes()).collect()
}

fn hostname(head: &Parts) -> Result<String, Why> {
    let in_uri = head.uri.authority().map(|authority| authority.as_str().as_bytes());
    let text = match (in_uri, &values(head, &header::HOST)[..]) {
        (None, [only]) => *only,
        (Some(in_uri), []) if head.version == Version::HTTP_2 => in_uri,
        (Some(in_uri), [only]) if in_uri.eq_ignore_ascii_case(only) => in_uri,
        _ => return Err("a request must name exactly one host"),
    };
    let authority = Authority::try_from(text).ok().filter(|authority| {
        let is_plain = authority.as_str() == authority.host() || authority.port_u16().is_some();
        is_plain && !text.contains(&b'@') && head.uri.scheme().is_none_or(|scheme| *scheme == Scheme::HTTPS)
    });
    authority.and_then(|authority| canonical(authority.host())).ok_or("the host is not a valid name")
}

/// A host name in lower case. With a dot at its end it would have other cookies, so it is not accepted.
pub(super) fn canonical(hostname: &str) -> Option<String> {
    match Host::parse(hostname) {
        Ok(Host::Name(name)) if name.eq_ignore_ascii_case(hostname) => Some(name),
        _ => None,
    }
}

/// Rejects what no application needs.
fn check_path(path: &str) -> Result<(), Why> {
    let is_escape =
        |rest: &str| rest.as_bytes().first_chunk::<2>().is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit));
    if !path.starts_with('/') || !path.is_ascii() || path.contains('\\') || !path.split('%').skip(1).all(is_escape) {
        return Err("the path is malformed");
    }
    let decoded = percent_decode_str(path).decode_utf8_lossy().to_ascii_lowercase();
    if decoded.bytes().any(|byte| byte.is_ascii_control()) {
        return Err("the path contains a control character");
    }
    // Some servers decode twice, and some drop what follows a semicolon.
    let twice = percent_decode_str(&decoded).decode_utf8_lossy();
    if twice.split(['/', '\\']).any(|segment| matches!(segment.split(';').next(), Some("." | ".."))) {
        return Err("the path contains `.` or `..`");
    }
    if decoded.starts_with(OWN) && !path.starts_with(OWN) {
        return Err("the path is reserved");
    }
    Ok(())
}

/// Returns true for a path that only applications with `raw_paths` get.
pub(super) fn is_raw(path: &str) -> bool {
    ["//", ";", "%2f", "%2F", "%5c", "%5C"].iter().any(|part| path.contains(part))
}
