//! Decides who may use the page, and passes their requests on.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::Page;
use crate::front::accept;
use crate::proxy::{REQUEST_TIMEOUT, is_same_user};

const FORM_BYTES_MAX: usize = 16 * 1024;
/// How long the answer to Quit has to leave.
const FAREWELL: Duration = Duration::from_millis(500);

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; frame-ancestors 'none'",
    ),
    // With `no-referrer`, browsers would not say from which origin a form comes.
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

pub(super) type Response = hyper::Response<Full<Bytes>>;
/// The fields of a form, or of a query.
pub(super) type Fields = BTreeMap<String, String>;

/// Serves until the page stops.
pub(super) async fn serve(page: &Arc<Page>, listener: TcpListener) {
    accept(vec![listener], &page.stop, &drop, |stream, place| {
        let page = page.clone();
        selvedge_proto::spawn(async move {
            if is_same_user(&stream).await {
                let service = service_fn(|request| async { Ok::<_, Infallible>(answer(&page, request).await) });
                let mut builder = http1::Builder::new();
                builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
                tokio::select! {
                    _ = builder.serve_connection(TokioIo::new(stream), service) => {}
                    () = async { page.stop.cancelled().await; tokio::time::sleep(FAREWELL).await } => {}
                }
            }
            drop(place);
        });
    })
    .await;
}

pub(super) fn response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = HEADERS.into_iter().chain([("content-type", content_type)]);
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))));
    response
}

async fn answer(page: &Page, request: Request<Incoming>) -> Response {
    let refused = |status, text: &'static str| response(status, "text/plain; charset=utf-8", text);
    let (head, body) = request.into_parts();
    let has = |name, wanted: String| head.headers.get(name).is_some_and(|value| *value == wanted);
    let (secret, path) = head.uri.path().trim_start_matches('/').split_once('/').unwrap_or_default();
    // Another host is a website whose name was made to resolve to this machine.
    if !has(header::HOST, page.address.to_string())
        || verify_slices_are_equal(secret.as_bytes(), page.secret.as_bytes()).is_err()
    {
        return refused(StatusCode::NOT_FOUND, "This link is no longer valid: start Selvedge again.\n");
    }
    let fields = |bytes: &[u8]| {
        form_urlencoded::parse(bytes).map(|(name, value)| (name.into_owned(), value.trim().to_owned())).collect()
    };
    match head.method {
        Method::GET => page.show(path, &fields(head.uri.query().unwrap_or_default().as_bytes())).await,
        Method::POST if has(header::ORIGIN, format!("http://{}", page.address)) => {
            match timeout(REQUEST_TIMEOUT, Limited::new(body, FORM_BYTES_MAX).collect()).await {
                Ok(Ok(form)) => page.act(path, &fields(&form.to_bytes())).await,
                _ => refused(StatusCode::PAYLOAD_TOO_LARGE, "The form is incomplete, or has more than 16 KiB.\n"),
            }
        }
        _ => refused(StatusCode::FORBIDDEN, "Cross-origin requests are not allowed.\n"),
    }
}
