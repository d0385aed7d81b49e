//! The page inside the tunnel. It shows a phone's status, and proves to brokers that a browser runs on that phone.

use std::convert::Infallible;
use std::sync::Arc;

use askama::Template;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use selvedge_proto::control::{Branding, PhoneInfo, VisitPurpose};
use selvedge_session::ip::pipe::Pipe;
use selvedge_types::phone::{HOSTNAME, SERVER};
use tracing::debug;

use super::flows::Phone;
use crate::Response;
use crate::pages::{self, Problem};
use crate::route::field;
use crate::site::Site;

pub(super) const PORT: u16 = 80;
const HEAD_BYTES_MAX: usize = 16 << 10;
/// A SHA-256 hash in hexadecimal.
const NONCE_CHARS: usize = 64;

#[derive(Debug, PartialEq, Eq)]
enum Route {
    Status,
    Style,
    Prove {
        nonce: String,
    },
    NotFound,
    /// Another site has pointed its name at this address, and could read the response.
    OtherHost,
}

#[derive(Template)]
#[template(path = "portal/phone.html")]
struct Status<'a> {
    branding: &'a Branding,
    heading: &'a str,
    phone: Option<&'a PhoneInfo>,
    sign_in_url: &'a str,
}

/// Serves one request.
pub(super) async fn serve(phone: Arc<Phone>, stream: Pipe) {
    let service = service_fn(move |request: Request<Incoming>| {
        let phone = phone.clone();
        let route = Route::of(&request);
        async move {
            let site = phone.shared.portal.site.load_full();
            let response = respond(&phone, site.as_deref(), route).await;
            Ok::<_, Infallible>(response.unwrap_or_else(|problem| problem.page_with(site.as_deref(), "/".to_owned())))
        }
    });
    let served =
        Builder::new().keep_alive(false).max_buf_size(HEAD_BYTES_MAX).serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        debug!(%error, "connection of a phone's browser failed");
    }
}

async fn respond(phone: &Phone, site: Option<&Site>, route: Route) -> Result<Response, Problem> {
    let site = site.ok_or(Problem::Busy)?;
    let sign_in_url = &site.phones().ok_or(Problem::Busy)?.sign_in_url;
    let client = phone.peer.client();
    let answer = match &route {
        Route::OtherHost => return Ok(pages::empty(StatusCode::MISDIRECTED_REQUEST)),
        Route::NotFound => return Err(Problem::NotFound),
        Route::Style => return Ok(pages::file("text/css; charset=utf-8", site.style.clone())),
        Route::Status => client.visit(VisitPurpose::Phone, "").await,
        Route::Prove { nonce } => client.visit(VisitPurpose::ProvePhone, nonce).await,
    };
    let answer = answer.inspect_err(|error| debug!(%error, "cannot ask about a phone")).map_err(|_| Problem::Busy)?;
    let info = answer.phone.as_ref();
    if let Some(info) = info.filter(|_| route != Route::Status) {
        if info.proof.is_empty() {
            return Err(Problem::Busy);
        }
        return Ok(pages::redirect(&format!("{sign_in_url}?proof={}", info.proof)));
    }
    let status = if info.is_some() { StatusCode::OK } else { StatusCode::FORBIDDEN };
    Ok(pages::html(status, &Status::new(&site.branding, info, sign_in_url)))
}

impl Route {
    fn of<B>(request: &Request<B>) -> Self {
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let host = host.map(|host| host.trim_end_matches(":80").trim_end_matches('.'));
        if !host.is_some_and(|host| host.eq_ignore_ascii_case(HOSTNAME) || host.parse() == Ok(SERVER)) {
            return Self::OtherHost;
        }
        let nonce = field(request.uri().query().unwrap_or_default().as_bytes(), "nonce");
        let has_nonce = nonce.len() == NONCE_CHARS && nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
        match request.uri().path() {
            _ if ![Method::GET, Method::HEAD].contains(request.method()) => Self::NotFound,
            "/" => Self::Status,
            "/.selvedge/style.css" => Self::Style,
            "/prove" if has_nonce => Self::Prove { nonce },
            _ => Self::NotFound,
        }
    }
}

impl<'a> Status<'a> {
    fn new(branding: &'a Branding, phone: Option<&'a PhoneInfo>, sign_in_url: &'a str) -> Self {
        let heading = match phone {
            None => "This phone has no access",
            Some(phone) if phone.expires_ms == 0 => "This phone is signed out",
            Some(_) => "This phone is signed in",
        };
        Self { branding, heading, phone, sign_in_url }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_needs_a_nonce_and_our_own_host_name() {
        let route = |host: &str, path: &str| Route::of(&Request::get(path).header("host", host).body(()).unwrap());
        let nonce = "ab".repeat(32);
        let path = format!("/prove?nonce={nonce}");
        assert_eq!(route("100.127.0.2", &path), Route::Prove { nonce });
        assert_eq!(route("100.127.0.2", "/prove?nonce=ab"), Route::NotFound);
        assert_eq!(route("Phone.selvedge.internal.:80", "/"), Route::Status);
        assert_eq!(route("rebound.example", &path), Route::OtherHost);
        assert_eq!(Route::of(&Request::new(())), Route::OtherHost);
    }

    #[test]
    fn the_page_offers_a_sign_in_and_names_missing_networks() {
        let missing_networks = vec!["10.9.0.0/24".to_owned()];
        let phone = PhoneInfo { name: "<i>".to_owned(), missing_networks, ..PhoneInfo::default() };
        let page = Status::new(&Branding::default(), Some(&phone), "https://a.test/phone/sign-in").render().unwrap();
        for expected in ["signed out", "10.9.0.0/24", "href=\"https://a.test/phone/sign-in\""] {
            assert!(page.contains(expected), "{expected}: {page}");
        }
        assert!(!page.contains("<i>"));
    }
}
