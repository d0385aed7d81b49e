//! Extractors for query strings and forms. Unlike axum's, they answer bad input with a page that names the field.

use axum::extract::rejection::FormRejection;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use serde::de::DeserializeOwned;

use crate::frame::stopped;

pub(crate) const TOO_LARGE: &str = "The form is too large. For large changes, use selvedge apply.";

/// The query string.
pub(crate) struct Query<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Response> {
        match axum::extract::Query::<T>::try_from_uri(&parts.uri) {
            Ok(query) => Ok(Self(query.0)),
            Err(rejection) => {
                let why = format!("{}. Check the URL and try again.", describe("parameter", &rejection.body_text()));
                Err(stopped(rejection.status(), "Invalid link", &why))
            }
        }
    }
}

/// A submitted form.
pub(crate) struct Form<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Form<T> {
    type Rejection = Response;

    async fn from_request(request: Request, state: &S) -> Result<Self, Response> {
        let rejection = match axum::extract::Form::<T>::from_request(request, state).await {
            Ok(form) => return Ok(Self(form.0)),
            Err(rejection) => rejection,
        };
        let why = match &rejection {
            FormRejection::FailedToDeserializeFormBody(error) => {
                format!("{}. Go back and correct the form.", describe("field", &error.body_text()))
            }
            _ if rejection.status() == StatusCode::PAYLOAD_TOO_LARGE => TOO_LARGE.to_owned(),
            _ => "The form could not be read. Go back and submit it again.".to_owned(),
        };
        Err(stopped(rejection.status(), "Invalid form", &why))
    }
}

/// Says which field is wrong. `serde_urlencoded` has no typed errors, so this reads the rejection's text, which is
/// `summary: field: cause` or `summary: cause`.
fn describe(noun: &str, rejection: &str) -> String {
    let detail = rejection.split_once(": ").map_or("", |(_, detail)| detail);
    let (field, cause) = detail.split_once(": ").unwrap_or(("", detail));
    let (field, problem) = match cause.split('`').collect::<Vec<_>>()[..] {
        ["missing field ", name, ..] => (name, "is required"),
        ["duplicate field ", name, ..] => (name, "appears more than once"),
        ["unknown field ", name, ..] => (name, "is not supported"),
        ["invalid digit found in string" | "cannot parse integer from empty string"] => {
            (field, "must be a positive whole number")
        }
        _ => (field, "has an invalid value"),
    };
    // The name of an unknown field comes from the link, whose author must not get to write on the page.
    let is_name = (1..=32).contains(&field.len()) && field.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_name { format!("The {noun} “{field}” {problem}") } else { format!("A {noun} {problem}") }
}
