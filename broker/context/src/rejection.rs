//! Turns `axum`'s rejections of paths, queries, forms and JSON into messages that name the parameter.
//!
//! `serde` reports the cause only as text. The tests use the real extractors, so they fail if that text changes.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;

use crate::Problem;

/// Longest rejection that is read; it may quote the request.
const REJECTION_BYTES_MAX: usize = 8 * 1024;

/// How the causes from `serde` and the standard library begin.
const CAUSES: [(&str, Cause); 14] = [
    ("missing field ", Cause::Missing),
    ("duplicate field ", Cause::Duplicate),
    ("unknown field ", Cause::Unknown),
    ("unknown variant ", Cause::Mismatch),
    ("invalid type: ", Cause::Mismatch),
    ("invalid value: ", Cause::Mismatch),
    ("invalid length ", Cause::Mismatch),
    ("invalid digit found", Cause::Other("expected a whole number")),
    ("cannot parse integer", Cause::Other("expected a whole number")),
    ("number too large", Cause::Other("the number is too large")),
    ("number too small", Cause::Other("the number is too small")),
    ("number would be zero", Cause::Other("the number must not be 0")),
    ("provided string was not", Cause::Other("expected `true` or `false`")),
    ("data did not match any variant", Cause::Other("unsupported format")),
];

#[derive(Clone, Copy)]
enum Cause {
    Missing,
    Duplicate,
    Unknown,
    Mismatch,
    Other(&'static str),
}

/// Returns true if an extractor of `axum` produced this response. Handlers report bad input as JSON or HTML.
pub fn is_rejection(response: &Response) -> bool {
    let media_type = response.headers().get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    matches!(response.status().as_u16(), 400 | 413 | 415 | 422)
        && media_type.is_some_and(|it| it.starts_with(b"text/plain"))
}

/// Converts a rejection that has already become a response.
pub async fn read(response: Response) -> Problem {
    let status = response.status();
    let body = axum::body::to_bytes(response.into_body(), REJECTION_BYTES_MAX).await.unwrap_or_default();
    problem(status, &String::from_utf8_lossy(&body))
}

/// Converts a rejection, and keeps its status.
pub(crate) fn problem(status: StatusCode, text: &str) -> Problem {
    match status {
        StatusCode::UNPROCESSABLE_ENTITY => Problem::invalid(detail(text)),
        StatusCode::PAYLOAD_TOO_LARGE => {
            Problem::new(status, "too_large", "request body too large", "the request body is too large")
        }
        _ => Problem { status: status.as_u16(), ..Problem::malformed(detail(text)) },
    }
}

/// Rewords the text of a rejection.
pub(crate) fn detail(text: &str) -> String {
    let (stage, cause) = text.split_once(": ").unwrap_or((text, ""));
    match stage {
        "Failed to deserialize query string" => describe("query parameter", cause),
        "Failed to deserialize form" | "Failed to deserialize form body" => describe("form field", cause),
        "Failed to deserialize the JSON body into the target type" => json_field(cause),
        "Failed to parse the request body as JSON" => match cause.rsplit_once(" at line ") {
            Some((_, position)) => format!("the request body is not valid JSON: check line {position}"),
            None => "the request body is not valid JSON".to_owned(),
        },
        "Invalid URL" => match cause.strip_prefix("Invalid UTF-8 in ") {
            Some(name) => format!("path parameter {name} is not valid UTF-8"),
            None => "a path parameter is not valid".to_owned(),
        },
        _ if stage.ends_with("`Content-Type") => {
            format!("the `Content-Type` header must be `{}`", cause.trim_end_matches('`'))
        }
        _ => "the request is incomplete or malformed".to_owned(),
    }
}

/// Rewords the error for valid JSON of the wrong shape.
pub fn json_field(cause: &str) -> String {
    describe("field", cause.rsplit_once(" at line ").map_or(cause, |(cause, _)| cause))
}

/// Rewords `PATH: CAUSE`, where the path is absent at the top level.
fn describe(noun: &str, text: &str) -> String {
    // The earliest match, because a cause may quote the caller's input.
    let found = CAUSES.iter().filter_map(|&(start, cause)| Some((text.find(start)?, start.len(), cause)));
    let Some((at, length, cause)) = found.min_by_key(|found| found.0) else {
        // Our own types explain themselves.
        let (path, why) = text.split_once(": ").filter(|(path, _)| !path.contains([' ', '`'])).unwrap_or(("", text));
        return invalid_value(noun, path, why);
    };
    let path = text[..at].trim_end_matches([':', ' ']);
    let rest = &text[at + length..];
    let within = if path.is_empty() { String::new() } else { format!(" in `{path}`") };
    match cause {
        Cause::Missing => format!("{noun} {rest} is required{within}"),
        Cause::Duplicate => format!("{noun} {rest} appears more than once{within}"),
        Cause::Unknown => format!("unknown {noun} {rest}"),
        Cause::Mismatch => {
            let wanted = rest.rsplit_once(", expected ").map_or("a different value", |(_, wanted)| type_name(wanted));
            invalid_value(noun, path, &format!("expected {wanted}"))
        }
        Cause::Other(why) => invalid_value(noun, path, why),
    }
}

fn invalid_value(noun: &str, path: &str, why: &str) -> String {
    if path.is_empty() { format!("invalid value: {why}") } else { format!("invalid value in {noun} `{path}`: {why}") }
}

/// Replaces the name of a Rust type with JSON's term for it.
fn type_name(expected: &str) -> &str {
    match expected {
        "u8" => "a whole number from 0 to 255",
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" | "usize" => "a whole number, 0 or greater",
        "i32" | "i64" => "a whole number",
        "f32" | "f64" => "a number",
        "a boolean" => "`true` or `false`",
        "a sequence" => "a list",
        "a map" => "an object",
        "variant identifier" | "string or map" => "a string",
        _ if expected.starts_with("struct ") || expected.contains("tagged enum ") => "an object",
        _ => expected,
    }
}
