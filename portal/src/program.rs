//! Callers without a browser's login: those with a token, and those of an open path.
//!
//! **Invariant:** no application receives a token, in any header.

use std::borrow::Cow;
use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use selvedge_proto::control::{OpenPath, ProgramCredential};
use selvedge_proto::program::Token;
use selvedge_types::open_path;

use super::pages::Problem;
use super::route::Asked;

/// Where a token is looked for, in this order. The first leaves `Authorization` to the application.
const CARRIERS: [&str; 2] = ["x-selvedge-token", "authorization"];
/// With these, some frameworks take a request for one with another method.
const METHOD_OVERRIDES: [&str; 3] = ["x-http-method-override", "x-http-method", "x-method-override"];

/// What a request shows to brokers.
pub(super) enum Credential {
    /// The grant in a browser's cookie.
    Login(Bytes),
    Token(Bytes),
    OpenPath(Bytes),
}

impl Credential {
    /// A token comes first, then a login. `None` if the request has neither, and is not for an open path.
    pub(super) fn of(asked: &Asked<'_>) -> Result<Option<Self>, Problem> {
        let target = asked.head.uri.path_and_query().map_or("", |target| target.as_str());
        if Token::find(&Cow::<[u8]>::from(percent_decode_str(target))).is_some() {
            return Err(Problem::Rejected("send the token in the `Authorization` header, because URLs are logged"));
        }
        let own = ProgramCredential { hostname: asked.hostname.clone(), ..ProgramCredential::default() };
        if let Some(token) = CARRIERS.iter().flat_map(|name| asked.head.headers.get_all(*name)).find_map(token_in) {
            return Ok(Some(Self::Token(ProgramCredential { token, ..own }.to_grant().into())));
        }
        if let Some(grant) = &asked.cookies.grant {
            return Ok(Some(Self::Login(grant.signed.clone())));
        }
        let (path, method) = (asked.head.uri.path(), asked.head.method.as_str());
        let mut open = asked.site.application(&asked.hostname).into_iter().flat_map(|own| &own.open_paths);
        match open.find(|open| is_open(open, method, path, asked.source)) {
            None => Ok(None),
            Some(_) if !open_path::is_plain(path) => Err(Problem::Rejected(
                "a path that requires no sign-in can contain only letters, digits and `/-._~@:=,+`, without \
                 `//` or a dot at the end of a segment",
            )),
            Some(open) => {
                Ok(Some(Self::OpenPath(ProgramCredential { open_path: open.path.clone(), ..own }.to_grant().into())))
            }
        }
    }

    pub(super) fn grant(&self) -> &Bytes {
        let (Self::Login(grant) | Self::Token(grant) | Self::OpenPath(grant)) = self;
        grant
    }

    /// Removes what an application must not get from this caller.
    pub(super) fn withhold(&self, headers: &mut HeaderMap) {
        let is_override =
            |name: &HeaderName| METHOD_OVERRIDES.contains(&name.as_str().replace(['_', '.'], "-").as_str());
        let is_withheld = |(name, value): &(&HeaderName, &HeaderValue)| {
            contains_token(value) || (matches!(self, Self::OpenPath(_)) && is_override(name))
        };
        let withheld: Vec<HeaderName> = headers.iter().filter(is_withheld).map(|(name, _)| name.clone()).collect();
        for name in withheld {
            headers.remove(name);
        }
    }
}

fn is_open(open: &OpenPath, method: &str, path: &str, source: IpAddr) -> bool {
    open_path::is_within(path, &open.path)
        && (open.methods.is_empty() || open.methods.iter().any(|own| own == method))
        && open.from.iter().any(|network| network.parse::<IpNet>().is_ok_and(|network| network.contains(&source)))
}

fn token_in(value: &HeaderValue) -> Option<String> {
    map_token(value, |token| token.reveal())
}

fn contains_token(value: &HeaderValue) -> bool {
    map_token(value, |_| ()).is_some()
}

/// Reads the token in a header: under any scheme, or as the name or password of `Basic`.
fn map_token<T>(value: &HeaderValue, read: impl Fn(Token<'_>) -> T) -> Option<T> {
    let value = value.as_bytes();
    let basic = || {
        let (_, encoded) = value.split_at_checked(6).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"basic "))?;
        let encoded = encoded.trim_ascii().split(|byte| *byte == b'=').next()?;
        Token::find(&STANDARD_NO_PAD.decode(encoded).ok()?).map(&read)
    };
    Token::find(value).map(&read).or_else(basic)
}

/// Returns true if a request has a token, which no redirect to a login would mend.
pub(super) fn has_token(headers: &HeaderMap) -> bool {
    CARRIERS.iter().flat_map(|name| headers.get_all(*name)).any(contains_token)
}

/// Makes `git` and others send the credentials that they have. A browser would show a dialog, which is of no use.
pub(super) fn challenge(request: &HeaderMap, response: &mut HeaderMap) {
    let is_browser = request.contains_key("sec-fetch-mode")
        || request.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    if !is_browser {
        response.append(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"Selvedge\""));
    }
    response.append(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer realm=\"Selvedge\""));
}
