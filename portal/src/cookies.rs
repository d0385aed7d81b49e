//! Our two cookies on each host name: a secret, and a grant that is bound to it. Both end when the browser is closed.
//! Others exist only while the user signs in.
//!
//! **Invariant:** beginning to sign in overwrites no cookie, so tabs that begin at the same instant do not undo each other.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderValue};
use selvedge_proto::browser_grant::Unverified;
use selvedge_proto::control::BrowserGrant;
use selvedge_proto::identity::sha256;

use super::target::OWN;

/// What all names begin with. `__Host-` makes browsers reject one that another host or an unencrypted page has set.
const PREFIX: &str = "__Host-selvedge";
const SECRET: &str = "__Host-selvedge-secret";
const GRANT: &str = "__Host-selvedge-grant";
/// Followed by `-` and an attempt's ID; holds its secret.
const ATTEMPT: &str = "__Host-selvedge-attempt";
/// Followed by `-` and an attempt's ID; carries a grant from the start page to a host name below it.
const HANDOVER: &str = "__Secure-selvedge-handover";
const HANDOVER_LIFE_S: u32 = 300;
/// Holds a piece of a long URL, and is sent only to the path that leads back there.
const PARKED: &str = "__Secure-selvedge-url";
/// Bytes of a URL in one cookie, and in all of them.
const PIECE_BYTES: usize = 2_800;
pub(super) const PARKED_BYTES_MAX: usize = 3 * PIECE_BYTES;
const PARKED_LIFE_S: u32 = 3_600;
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
    /// Those under way, oldest first, as browsers send them. Once there is a secret, only those with that secret.
    pub(super) attempts: Vec<Attempt>,
}

/// An attempt to sign in. Its secret becomes the browser's if it succeeds.
#[derive(Clone)]
pub(super) struct Attempt {
    /// Random, in base64.
    pub(super) id: String,
    pub(super) secret: [u8; 32],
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
        let secret = find(SECRET).and_then(decoded);
        let grant = find(GRANT).zip(secret.as_ref()).and_then(|(text, secret)| Grant::bound(text, hostname, secret));
        let id_in = |text: &[u8]| decoded::<16>(text).map(|id| URL_SAFE_NO_PAD.encode(id));
        let attempt = |(name, value): (&str, &str)| {
            let id = id_in(name.strip_prefix(ATTEMPT)?.strip_prefix('-')?.as_bytes())?;
            Some(Attempt { id, secret: decoded(value.as_bytes())? })
        };
        let mut attempts: Vec<Attempt> = named(headers, ATTEMPT).filter_map(attempt).collect();
        attempts.retain(|attempt| secret.is_none_or(|secret| secret == attempt.secret));
        Some(Self { secret, grant, attempts, is_signed_out: find(GRANT) == Some(SIGNED_OUT.as_bytes()) })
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

pub(super) fn set_attempt(headers: &mut HeaderMap, attempt: &Attempt) {
    set(headers, &format!("{ATTEMPT}-{}", attempt.id), &URL_SAFE_NO_PAD.encode(attempt.secret), Reach::SameSite);
}

/// Deletes all attempts that a request has.
pub(super) fn end_attempts(request: &HeaderMap, response: &mut HeaderMap) {
    for (name, _) in named(request, ATTEMPT) {
        set(response, name, "", Reach::SameSite);
    }
}

pub(super) fn set_grant(headers: &mut HeaderMap, secret: &[u8; 32], signed: &[u8], reach: Reach) {
    set(headers, SECRET, &URL_SAFE_NO_PAD.encode(secret), reach);
    set(headers, GRANT, &URL_SAFE_NO_PAD.encode(signed), reach);
}

/// Leaves a grant for the host names below `domain`, where no script can read it. An empty grant deletes the cookie.
pub(super) fn hand_over(headers: &mut HeaderMap, domain: &str, attempt: &str, grant: &str) {
    if decoded::<16>(attempt.as_bytes()).is_some() {
        let life_s = if grant.is_empty() { 0 } else { HANDOVER_LIFE_S };
        set_at(headers, &format!("{OWN}granted; Domain={domain}"), &format!("{HANDOVER}-{attempt}"), grant, life_s);
    }
}

/// The grants that [`hand_over`] has left. Another host of the domain could have set some.
pub(super) fn handed_over(request: &HeaderMap) -> impl Iterator<Item = &str> {
    named(request, HANDOVER).map(|(_, grant)| grant)
}

/// Forgets the key and the grant, and notes that the user wanted that.
pub(super) fn sign_out(headers: &mut HeaderMap) {
    set(headers, SECRET, "", Reach::SameSite);
    set(headers, GRANT, SIGNED_OUT, Reach::SameSite);
}

/// Keeps a long URL in the browser until it asks for `path`, which ends with `id`.
pub(super) fn park(headers: &mut HeaderMap, path: &str, id: &str, url: &str) {
    for (number, piece) in url.as_bytes().chunks(PIECE_BYTES).enumerate() {
        set_at(headers, path, &format!("{PARKED}-{id}-{number}"), &URL_SAFE_NO_PAD.encode(piece), PARKED_LIFE_S);
    }
}

/// The URL that [`park`] has kept; empty if there is none. Another host of the domain could have set it.
pub(super) fn parked(request: &HeaderMap, id: &str) -> String {
    let mut pieces: Vec<_> = named(request, &format!("{PARKED}-{id}-")).collect();
    pieces.sort_unstable();
    let bytes = pieces.into_iter().filter_map(|(_, piece)| URL_SAFE_NO_PAD.decode(piece).ok()).flatten();
    bytes.map(char::from).collect()
}

pub(super) fn unpark(request: &HeaderMap, response: &mut HeaderMap, path: &str, id: &str) {
    for (name, _) in named(request, &format!("{PARKED}-{id}-")) {
        set_at(response, path, name, "", 0);
    }
}

fn set_at(headers: &mut HeaderMap, path: &str, name: &str, value: &str, life_s: u32) {
    let cookie = format!("{name}={value}; Path={path}; Max-Age={life_s}; Secure; HttpOnly; SameSite=Lax");
    headers.extend(HeaderValue::try_from(cookie).map(|cookie| (header::SET_COOKIE, cookie)));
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

/// Names and values of the cookies whose name begins like this, and could be one that we have made.
fn named<'a>(headers: &'a HeaderMap, start: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
    let pairs = all(headers).filter_map(|cookie| str::from_utf8(cookie).ok()?.split_once('='));
    pairs.filter(move |(name, _)| name.starts_with(start) && is_base64(name))
}

pub(super) fn is_base64(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn decoded<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok()
}

/// Returns true if a cookie is, or hides, one of ours.
fn is_ours(cookie: &[u8]) -> bool {
    let has = |name: &str| cookie.windows(name.len()).any(|part| part.eq_ignore_ascii_case(name.as_bytes()));
    has(PREFIX) || has(PARKED) || has(HANDOVER)
}

/// Leaves a request with the application's own cookies, in one header as HTTP/1.1 requires.
pub(super) fn for_application(headers: &mut HeaderMap) {
    if !headers.contains_key(header::COOKIE) {
        return;
    }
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
