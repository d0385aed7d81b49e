//! Elasticsearch's bulk API. It answers `200` for the request, and a status for each document.
//!
//! A record's ID is its document's ID, so a record that is sent again is not stored twice.

use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{Error, Https, JSON_LINES};
use crate::clipped;
use crate::encode::Message;

/// A data stream that Elasticsearch has a template for.
const PATH: &str = "/logs-selvedge.audit-default/_bulk";
/// Keeps the answer short.
const FILTER: &str = "filter_path=items.*.status,items.*.error.type,items.*.failure_store";
/// Errors with the status 400 that are about the index, not about a document.
const INDEX_ERRORS: [&str; 3] = ["index_closed_exception", "invalid_index_name_exception", "validation_exception"];

#[derive(Deserialize)]
struct Answer {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    create: Created,
}

#[derive(Deserialize)]
struct Created {
    status: u16,
    #[serde(default)]
    error: Cause,
    /// `used` if the document was not indexed, although its status is 201.
    #[serde(default)]
    failure_store: String,
}

#[derive(Default, Deserialize)]
struct Cause {
    r#type: String,
}

pub(super) fn check(path: &str) -> Result<(), String> {
    let index = path.split('?').next().and_then(|path| path.strip_suffix("/_bulk"));
    if path.is_empty() || index.is_some_and(|index| index.len() > 1 && index.starts_with('/')) {
        return Ok(());
    }
    Err(format!("`path` must name an index or a data stream, like `{PATH}`"))
}

pub(super) fn path(written: &str) -> String {
    let path = if written.is_empty() { PATH } else { written };
    format!("{path}{}{FILTER}", if path.contains('?') { '&' } else { '?' })
}

/// Stores a batch. A record whose fields do not fit the index's mapping is stored as its line alone.
pub(super) async fn send(https: &mut Https, batch: &[Message]) -> Result<(), Error> {
    let unfit = create(https, batch.iter().collect(), true).await?;
    if unfit.is_empty() {
        return Ok(());
    }
    match create(https, unfit.into_iter().map(|(message, _)| message).collect(), false).await?.pop() {
        Some((_, cause)) => Err(Error::Rejected(cause)),
        None => Ok(()),
    }
}

/// Returns the messages that the index will never take in this form, each with the cause.
async fn create<'a>(
    https: &mut Https,
    messages: Vec<&'a Message>,
    with_fields: bool,
) -> Result<Vec<(&'a Message, String)>, Error> {
    let lines = |message: &&Message| {
        format!("{}\n{}\n", json!({ "create": { "_id": message.id } }), document(message, with_fields))
    };
    let answer = https.post(JSON_LINES, messages.iter().map(lines).collect()).await?;
    let items = serde_json::from_slice::<Answer>(&answer.body).map(|answer| answer.items).unwrap_or_default();
    if items.len() != messages.len() {
        return Err(Error::Status(
            answer.status,
            "the response is not from the Elasticsearch bulk API: check `address` and `path`".to_owned(),
        ));
    }
    let mut unfit = Vec::new();
    for (message, Item { create: Created { status, error, failure_store } }) in messages.into_iter().zip(items) {
        match StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY) {
            _ if failure_store == "used" => unfit.push((message, "redirected to the failure store".to_owned())),
            status if status.is_success() || status == StatusCode::CONFLICT => {}
            StatusCode::BAD_REQUEST if !INDEX_ERRORS.contains(&error.r#type.as_str()) => {
                unfit.push((message, error.r#type))
            }
            status => return Err(Error::Status(status, clipped(&error.r#type))),
        }
    }
    Ok(unfit)
}

/// `message` is the line that seals cover; `selvedge` has its fields, for searching.
fn document(message: &Message, with_fields: bool) -> Value {
    let time = i64::try_from(message.time_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let mut document = json!({ "@timestamp": time.unwrap_or_default().to_string(), "message": message.text });
    if with_fields && let Ok(Value::Object(fields)) = serde_json::from_str(&message.text) {
        document["selvedge"] = with_fixed_types(fields);
    }
    document
}

/// An index gives each field one type, for good.
fn with_fixed_types(fields: Map<String, Value>) -> Value {
    let inside = |value| if let Value::Object(fields) = value { with_fixed_types(fields) } else { value };
    let field = |(name, value): (String, Value)| match (name.as_str(), value) {
        // Their content depends on what was changed or asked. Node IDs are too large for a `long`.
        ("old" | "new" | "inputs" | "broker", value) if !value.is_string() => (name, value.to_string().into()),
        // In flows, `from` is an object.
        ("from", Value::Number(seq)) => ("from_seq".to_owned(), Value::Number(seq)),
        (_, Value::Array(items)) => (name, items.into_iter().map(inside).collect()),
        (_, value) => (name, inside(value)),
    };
    fields.into_iter().map(field).collect()
}
