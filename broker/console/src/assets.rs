//! Files that the pages use.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};

const STYLE: &str = include_str!("style.css");
const SCRIPT: &str = include_str!("console.js");
const ICON: &str = include_str!("icon.svg");
/// The outline of the continents.
const LAND: &str = include_str!("land.svg");

pub(super) async fn style() -> Response {
    asset("text/css; charset=utf-8", STYLE)
}

pub(super) async fn script() -> Response {
    asset("text/javascript; charset=utf-8", SCRIPT)
}

pub(super) async fn forms() -> Response {
    asset("text/javascript; charset=utf-8", include_str!("forms.js"))
}

pub(super) async fn tables() -> Response {
    asset("text/javascript; charset=utf-8", include_str!("tables.js"))
}

pub(super) async fn times() -> Response {
    asset("text/javascript; charset=utf-8", include_str!("times.js"))
}

pub(super) async fn invitations() -> Response {
    asset("text/javascript; charset=utf-8", include_str!("invitations.js"))
}

pub(super) async fn icon() -> Response {
    asset("image/svg+xml", ICON)
}

pub(super) async fn land() -> Response {
    asset("image/svg+xml", LAND)
}

fn asset(kind: &'static str, content: &'static str) -> Response {
    // Not for long: an upgrade changes them.
    ([(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "private, max-age=300")], content).into_response()
}
