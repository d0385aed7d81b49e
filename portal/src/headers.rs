//! The headers that are passed on, in both directions.

use std::net::IpAddr;

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use selvedge_link::hop_by_hop::strip;
use selvedge_proto::control::WebApplication;

use super::site::Site;
use super::{cookies, locations};

/// Beginnings of the names that applications believe only because a proxy has set them.
const TRUSTED: [&str; 25] = [
    "x-selvedge-",
    "forwarded",
    "x-forwarded",
    "x-original-",
    "x-rewrite-url",
    "x-real-ip",
    "x-client-ip",
    "client-ip",
    "true-client-ip",
    "x-cluster-client-ip",
    "remote-",
    "x-remote-",
    "x-auth-request-",
    "x-auth-user",
    "x-authenticated-",
    "x-webauth-",
    "x-ssl-client-",
    "ssl-client-",
    "cf-access-",
    "cf-connecting-ip",
    "x-amzn-oidc-",
    "x-goog-authenticated-",
    "x-goog-iap-",
    "x-ms-client-principal",
    "x-pomerium-",
];

/// Names that are ours to set, or that mean something else to an application: CGI turns `Proxy` into `HTTP_PROXY`.
const WITHHELD: [&str; 7] =
    ["host", "content-length", "transfer-encoding", "expect", "trailer", "http2-settings", "proxy"];

const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Who a request is from, and where it goes.
pub(super) struct Passage<'a> {
    pub(super) site: &'a Site,
    pub(super) application: &'a WebApplication,
    pub(super) source: IpAddr,
}

impl Passage<'_> {
    /// Turns a browser's headers into those for the application. The length of the body is set when it is sent.
    pub(super) fn for_application(&self, headers: &mut HeaderMap, identity: &HeaderMap) {
        withhold(headers, &self.application.withheld_headers);
        cookies::for_application(headers);
        let public = self.site.authority(&self.application.hostname);
        if self.application.private_host_header {
            self.make_private(headers);
        }
        let host = if self.application.private_host_header { self.private_authority() } else { public.clone() };
        let own = [
            (header::HOST, HeaderValue::try_from(host)),
            (FORWARDED_HOST, HeaderValue::try_from(public)),
            (FORWARDED_PROTO, Ok(HeaderValue::from_static("https"))),
            (FORWARDED_FOR, HeaderValue::try_from(self.source.to_string())),
        ];
        headers.reserve(own.len() + identity.len());
        headers.extend(own.into_iter().filter_map(|(name, value)| Some((name, value.ok()?))));
        // Each name has one value.
        for (name, value) in identity {
            headers.insert(name, value.clone());
        }
    }

    /// Turns an application's headers into those for the browser.
    pub(super) fn for_browser(&self, headers: &mut HeaderMap) {
        strip(headers);
        remove(headers, |name| name.starts_with("x-selvedge-") || ["alt-svc", "trailer"].contains(&name));
        cookies::for_browser(headers);
        locations::make_public(self.site, self.application, headers);
    }

    /// Applications compare these headers with `Host`.
    fn make_private(&self, headers: &mut HeaderMap) {
        let public = self.site.origin(&self.application.hostname);
        let scheme = if self.application.tls { "https" } else { "http" };
        for name in [header::ORIGIN, header::REFERER] {
            let path = headers.get(&name).and_then(|url| url.to_str().ok()?.strip_prefix(&public));
            let path = path.filter(|path| path.is_empty() || path.starts_with('/'));
            if let Some(Ok(private)) =
                path.map(|path| format!("{scheme}://{}{path}", self.private_authority()).try_into())
            {
                headers.insert(name, private);
            }
        }
    }

    fn private_host(&self) -> String {
        let host = &self.application.host;
        if host.contains(':') { format!("[{host}]") } else { host.clone() }
    }

    fn private_authority(&self) -> String {
        match (self.application.tls, self.application.port) {
            (false, 80) | (true, 443) => self.private_host(),
            (_, port) => format!("{}:{port}", self.private_host()),
        }
    }
}

/// Some servers merge trailers into the headers, so nothing may come that way that a header could not bring.
pub(super) fn trailers_for_application(trailers: &mut HeaderMap, identity_names: &[String]) {
    withhold(trailers, identity_names);
    trailers.remove(header::COOKIE);
}

pub(super) fn trailers_for_browser(trailers: &mut HeaderMap) {
    strip(trailers);
    remove(trailers, |name| {
        name.starts_with("x-selvedge-") || ["alt-svc", "set-cookie", "content-length"].contains(&name)
    });
}

/// Returns true if a request has `TE: trailers`, without which gRPC servers refuse it.
pub(super) fn accepts_trailers(headers: &HeaderMap) -> bool {
    let mut items = headers.get_all(header::TE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.any(|item| item.trim_ascii().eq_ignore_ascii_case(b"trailers"))
}

/// Removes what a browser may not tell an application.
fn withhold(headers: &mut HeaderMap, identity_names: &[String]) {
    strip(headers);
    remove(headers, |name| {
        WITHHELD.contains(&name)
            || TRUSTED.iter().any(|start| name.starts_with(start))
            || identity_names.iter().any(|own| own == name)
    });
}

/// Removes headers by their name as CGI sees it, where `_` and `.` are the same as `-`.
fn remove(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let is_odd = |c: char| !c.is_ascii_alphanumeric() && c != '-';
    let is_match =
        |name: &str| if name.contains(is_odd) { is_unwanted(&name.replace(is_odd, "-")) } else { is_unwanted(name) };
    let unwanted: Vec<HeaderName> = headers.keys().filter(|name| is_match(name.as_str())).cloned().collect();
    for name in unwanted {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use selvedge_proto::control::PortalSettings;

    use super::*;

    #[test]
    fn an_application_that_knows_only_its_private_name_finds_that_in_its_own_origin_too() {
        let site = Site::from(PortalSettings::default());
        let (hostname, host) = ("wiki.example.com".to_owned(), "wiki.internal".to_owned());
        let application =
            WebApplication { hostname, host, port: 81, private_host_header: true, ..WebApplication::default() };
        let sent =
            [(header::ORIGIN, "https://wiki.example.com"), (header::REFERER, "https://wiki.example.com.evil.test/")];
        let mut headers = HeaderMap::from_iter(sent.map(|(name, value)| (name, HeaderValue::from_static(value))));
        let passage = Passage { site: &site, application: &application, source: [127, 0, 0, 1].into() };
        passage.for_application(&mut headers, &HeaderMap::new());
        let expected = ["wiki.internal:81", "http://wiki.internal:81", "https://wiki.example.com.evil.test/"];
        assert_eq!(["host", "origin", "referer"].map(|name| &headers[name]), expected);
    }
}
