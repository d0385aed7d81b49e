//! Extractors for request bodies and queries: they enforce limits and answer bad input with a problem.

use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::body::{Body, HttpBody as _};
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use selvedge_proto::text_file;
use serde::de::DeserializeOwned;

use super::rejection;
use crate::route::BODY_TIMEOUT;
use crate::{Problem, REQUESTS_REFUSED_TOTAL};

/// Largest request body that a route accepts, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct BodyLimit(pub usize);

/// SHA-256 of the request body, set once the body is read. Ties an `Idempotency-Key` to the request it came with.
#[derive(Clone, Debug, Default)]
pub struct BodyDigest(Arc<OnceLock<[u8; 32]>>);

impl BodyDigest {
    /// The digest, once the body has been read.
    pub fn get(&self) -> Option<&[u8; 32]> {
        self.0.get()
    }
}

impl PartialEq for BodyDigest {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl Eq for BodyDigest {}

/// The complete request body.
pub struct Whole(pub Bytes);

impl<S: Send + Sync> FromRequest<S> for Whole {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let limit = request.extensions().get::<BodyLimit>().map_or(0, |limit| limit.0);
        let digest = request.extensions().get::<BodyDigest>().cloned();
        let digest = digest.filter(|_| request.headers().contains_key("idempotency-key"));
        check_encoding(request.headers())?;
        let bytes = read(request.into_body(), limit).await.inspect_err(|_| {
            ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "body").increment(1);
        })?;
        if let Some(digest) = digest {
            digest.0.get_or_init(|| selvedge_domain::sha256(&[&bytes]));
        }
        Ok(Self(bytes))
    }
}

/// A JSON body. The type rejects unknown fields and wrong types.
pub struct Input<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Input<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, state: &S) -> Result<Self, Problem> {
        let Whole(bytes) = Whole::from_request(request, state).await?;
        json(&bytes).map(Self)
    }
}

/// The query string.
pub struct Params<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let read = Query::<T>::from_request_parts(parts, state).await;
        read.map(|Query(params)| Self(params)).map_err(|error| Problem::invalid(rejection::detail(&error.body_text())))
    }
}

/// Parses JSON: invalid JSON is `malformed`, valid JSON of the wrong shape is `invalid`.
pub fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    // `curl --data-binary @FILE` sends a file as it was saved.
    let decoded = text_file::has_mark(bytes).then(|| text_file::decode(bytes)).transpose();
    let decoded = decoded.map_err(|error| Problem::malformed(error.to_string()))?;
    // Unlike `serde_json` alone, this reports which field is wrong.
    let parsed = Json::<T>::from_bytes(decoded.as_ref().map_or(bytes, String::as_bytes));
    parsed.map(|Json(value)| value).map_err(|error| rejection::problem(error.status(), &error.body_text()))
}

fn check_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    let encoded = headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity");
    if encoded { Err(Problem::malformed("compressed request bodies are not supported")) } else { Ok(()) }
}

async fn read(body: Body, limit_bytes: usize) -> Result<Bytes, Problem> {
    if body.size_hint().lower() > limit_bytes as u64 {
        return Err(Problem::too_large(limit_bytes));
    }
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, limit_bytes).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Problem::too_large(limit_bytes)),
        Ok(Err(_)) => Err(Problem::malformed("the request body is incomplete")),
        Err(_) => Err(Problem::new(
            http::StatusCode::REQUEST_TIMEOUT,
            "too_slow",
            "request body timed out",
            format!("the request body did not arrive within {} s", BODY_TIMEOUT.as_secs()),
        )),
    }
}
