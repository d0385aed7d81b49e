//! Our two cookies on each host name: a secret, and a grant that is bound to it. Both end when the browser is closed.
//! A third one exists only while the user signs in.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderValue};
use selvedge_proto::browser_grant::Unverified;
use selvedge_proto::control::BrowserGrant;
use selvedge_proto::identity::sha256;

/// What all names begin with. `__Host-` makes browsers reject one that another host or an unencrypted page has set.
const PREFIX: &str = "__Host-selvedge";
const SECRET: &str = "__Host-selvedge-secret";
const GRANT: &str = "__Host-selvedge-grant";
const ATTEMPT: &str = "__Host-selvedge-attempt";
/// In place of the grant, after its user has signed out.
const SIGNED_OUT: &str = "out";
/// Cookies in a request. Browsers keep up to 180 for a domain.
const COUNT_MAX: usize = 256;

/// What a browser has sent of them.
pub(super) struct Cookies {
    pub(super) secret: Option<[u8; 32]>,
    /// Only if it is for this host name and this secret. Brokers check the rest.
    pub(super) grant: Option<Grant>,
    pub(super) is_signed_out: bool,
    /// Random; names the attempt to sign in that is under way.
    pub(super) attempt: Option<String>,
}

/// A grant, and its signed bytes.
pub(super) struct Grant {
    pub(super) says: BrowserGrant,
    pub(super) signed: Bytes,
}

impl Cookies {
    /// `None` if there are too many cookies.
    pub(super) fn read(headers: &HeaderMap, hostname: &str) -> Option<Self> {
        if all(headers).nth(COUNT_MAX).is_some() {
            return None;
        }
        let find =
            |name: &str| all(headers).find_map(|cookie| cookie.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
        let secret = find(SECRET).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok());
        let grant = find(GRANT).zip(secret.as_ref()).and_then(|(text, secret)| Grant::bound(text, hostname, secret));
        let attempt = find(ATTEMPT).and_then(|text| <[u8; 16]>::try_from(URL_SAFE_NO_PAD.decode(text).ok()?).ok());
        let attempt = attempt.map(|bytes| URL_SAFE_NO_PAD.encode(bytes));
        Some(Self { secret, grant, attempt, is_signed_out: find(GRANT) == Some(SIGNED_OUT.as_bytes()) })
    }
}

impl Grant {
    /// Decodes a grant; `None` unless it is for this host name and this secret.
    pub(super) fn bound(text: &[u8], hostname: &str, secret: &[u8; 32]) -> Option<Self> {
        let signed = URL_SAFE_NO_PAD.decode(text).ok()?;
        let says = Unverified::decode(&signed)?.grant;
        (says.hostname == hostname && says.secret_sha256 == sha256(secret))
            .then(|| Self { says, signed: signed.into() })
    }
}

/// Which requests a browser sends a cookie with.
#[derive(Clone, Copy)]
pub(super) enum Reach {
    /// Those of the same site, and links from others.
    SameSite,
    Anywhere,
}

pub(super) fn set_secret(headers: &mut HeaderMap, secret: &[u8; 32], reach: Reach) {
    set(headers, SECRET, &URL_SAFE_NO_PAD.encode(secret), reach);
}

pub(super) fn set_attempt(headers: &mut HeaderMap, attempt: &str) {
    set(headers, ATTEMPT, attempt, Reach::SameSite);
}

/// Also ends the attempt.
pub(super) fn set_grant(headers: &mut HeaderMap, signed: &[u8], reach: Reach) {
    set_attempt(headers, "");
    set(headers, GRANT, &URL_SAFE_NO_PAD.encode(signed), reach);
}

/// Forgets the key and the grant, and notes that the user wanted that.
pub(super) fn sign_out(headers: &mut HeaderMap) {
    set(headers, SECRET, "", Reach::SameSite);
    set(headers, GRANT, SIGNED_OUT, Reach::SameSite);
}

fn set(headers: &mut HeaderMap, name: &str, value: &str, reach: Reach) {
    let same_site = match reach {
        Reach::SameSite => "Lax",
        Reach::Anywhere => "None",
    };
    let life = if value.is_empty() { "; Max-Age=0" } else { "" };
    let cookie = HeaderValue::try_from(format!("{name}={value}; Path=/; Secure; HttpOnly; SameSite={same_site}{life}"));
    headers.append(header::SET_COOKIE, cookie.expect("names and base64 are valid in a header"));
}

fn all(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let pieces = headers.get_all(header::COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    pieces.map(<[u8]>::trim_ascii).filter(|cookie| !cookie.is_empty())
}

/// Returns true if a cookie is, or hides, one of ours.
fn is_ours(cookie: &[u8]) -> bool {
    cookie.windows(PREFIX.len()).any(|part| part.eq_ignore_ascii_case(PREFIX.as_bytes()))
}

/// Leaves a request with the application's own cookies, in one header as HTTP/1.1 requires.
pub(super) fn for_application(headers: &mut HeaderMap) {
    let own = all(headers).filter(|cookie| !is_ours(cookie)).collect::<Vec<_>>().join(&b"; "[..]);
    headers.remove(header::COOKIE);
    headers.extend(HeaderValue::try_from(own).ok().filter(|own| !own.is_empty()).map(|own| (header::COOKIE, own)));
}

/// Keeps an application from setting our cookies, or any for the other applications of its domain.
pub(super) fn for_browser(headers: &mut HeaderMap) {
    let confined = |value: &HeaderValue| {
        let mut parts = value.as_bytes().split(|byte| *byte == b';');
        let cookie = parts.next().filter(|cookie| !is_ours(cookie))?;
        let is_domain = |part: &[u8]| {
            part.split(|byte| *byte == b'=')
                .next()
                .is_some_and(|name| name.trim_ascii().eq_ignore_ascii_case(b"domain"))
        };
        let kept: Vec<&[u8]> = std::iter::once(cookie).chain(parts.filter(|part| !is_domain(part))).collect();
        Some((header::SET_COOKIE, HeaderValue::try_from(kept.join(&b';')).ok()?))
    };
    let kept: Vec<_> = headers.get_all(header::SET_COOKIE).iter().filter_map(confined).collect();
    headers.remove(header::SET_COOKIE);
    headers.extend(kept);
}
