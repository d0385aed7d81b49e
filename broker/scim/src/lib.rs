//! SCIM 2.0: directories push their users and groups, in the dialects of Okta and Entra ID.
//!
//! **Invariant:** a directory sees and changes only its own objects; for it, other directories' objects do not exist.
//! **Invariant:** a PATCH is read, applied and written against a single version, or not at all.
//!
//! **Source** RFC 7643, RFC 7644.

mod attributes;
mod discovery;
mod error;
mod filter;
mod group;
mod list;
mod patch;
mod preview;
pub mod provisioning;
mod resource;
mod stream;
pub mod sync;
mod user;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use axum::extract::Path;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use parking_lot::Mutex;
use selvedge_broker_context::auth::{Caller, Need};
use selvedge_broker_context::change::{Changed, Wanted};
use selvedge_broker_context::input::{Params, Whole, json as read_json};
use selvedge_broker_context::{BrokerContext, Problem};
use selvedge_cluster::Mode;
use selvedge_domain::{Id, State};
use serde::Deserialize;
use serde_json::{Value, json};

use error::Error;
use resource::Projection;

/// Path of the SCIM API.
pub const BASE: &str = "/scim/v2";
/// Largest request body, in bytes: fits 100,000 members.
pub const BODY_BYTES_MAX: usize = 4 << 20;
/// Most resources in one list.
pub(crate) const COUNT_MAX: usize = 200;
/// How often a PATCH is retried when it conflicts with other changes.
const ATTEMPTS_MAX: usize = 16;
/// How many ignored items are remembered; beyond this, nothing more is logged.
const IGNORED_MAX: usize = 1_000;

/// Runs of directory syncs that were reported to this broker, by outcome (`applied`, `held`, `failed`).
pub const SYNC_RUNS_TOTAL: &str = "selvedge_directory_sync_runs_total";

type Route = selvedge_broker_context::route::Route<ScimContext>;

/// The state of the SCIM server. Dereferences to the handles that all parts share.
pub struct ScimContext {
    broker: Arc<BrokerContext>,
    ignored: Ignored,
    /// The recent runs of directory syncs.
    pub syncs: sync::Syncs,
    unreported: provisioning::Unreported,
}

impl ScimContext {
    /// Creates the state of the SCIM server.
    pub fn new(broker: Arc<BrokerContext>) -> Arc<Self> {
        metrics::describe_counter!(SYNC_RUNS_TOTAL, "runs of directory syncs reported to this broker, by outcome");
        for outcome in ["applied", "held", "failed"] {
            metrics::counter!(SYNC_RUNS_TOTAL, "outcome" => outcome).increment(0);
        }
        Arc::new(Self {
            broker,
            ignored: Ignored::default(),
            syncs: sync::Syncs::default(),
            unreported: Default::default(),
        })
    }
}

impl Deref for ScimContext {
    type Target = Arc<BrokerContext>;

    fn deref(&self) -> &Self::Target {
        &self.broker
    }
}

/// All routes of the SCIM API.
pub fn routes() -> Vec<Route> {
    let route = |path: &str, read, handlers: MethodRouter<Arc<ScimContext>>| Route {
        path: format!("{BASE}/{path}"),
        need: Need::Directory,
        read,
        handlers,
    };
    let fixed = |path, handlers| route(path, None, handlers);
    let rows = |path, handlers| route(path, Some(Mode::Linearizable), handlers);
    let cut_off = |route| Route { need: Need::DirectoryWhenCutOff, ..route };
    vec![
        fixed("ServiceProviderConfig", get(service_provider_config)),
        fixed("ResourceTypes", get(resource_types)),
        fixed("ResourceTypes/{id}", get(resource_type)),
        fixed("Schemas", get(schemas)),
        fixed("Schemas/{id}", get(schema)),
        rows("Users", get(list::users).post(user::create)),
        rows("Users/.search", post(list::search_users)),
        cut_off(fixed("Users/{id}", get(user::read).put(user::replace).patch(user::patch).delete(user::delete))),
        rows("Groups", get(list::groups).post(group::create)),
        rows("Groups/.search", post(list::search_groups)),
        rows("Groups/{id}", get(group::read).put(group::replace).patch(group::patch).delete(group::delete)),
        rows(".search", post(list::search_all)),
        rows("Sync", get(sync::routes::show).post(sync::routes::report)),
        rows("Sync/denied-groups", get(sync::routes::denied_groups)),
        rows("Sync/preview", post(preview::preview)),
    ]
}

/// Converts a problem to a SCIM error response.
pub fn problem(problem: Problem) -> Response {
    Error::from(problem).into_response()
}

fn scim_json(status: StatusCode, body: &Value) -> Response {
    scim_type(status, body.to_string().into())
}

fn scim_type(status: StatusCode, body: axum::body::Body) -> Response {
    (status, [(header::CONTENT_TYPE, HeaderValue::from_static("application/scim+json"))], body).into_response()
}

fn list(resources: Vec<Value>, total: usize, start_index: usize) -> Value {
    json!({
        "schemas": ["urn:ietf:params:scim:api:messages:2.0:ListResponse"],
        "totalResults": total,
        "startIndex": start_index,
        "itemsPerPage": resources.len(),
        "Resources": resources,
    })
}

/// A request without its body.
struct Asked {
    caller: Caller,
    directory: Id,
    base: String,
    wanted: Wanted,
    if_match: Option<Vec<String>>,
    if_none_match: Option<Vec<String>>,
    projection: Projection,
    query: Query,
}

#[derive(Clone, Default, Deserialize)]
struct Query {
    filter: Option<String>,
    #[serde(rename = "startIndex")]
    start_index: Option<String>,
    /// ID of the last resource of the previous page; empty for the first page.
    after: Option<String>,
    count: Option<String>,
    attributes: Option<String>,
    #[serde(rename = "excludedAttributes")]
    excluded: Option<String>,
}

impl axum::extract::FromRequestParts<Arc<ScimContext>> for Asked {
    type Rejection = Error;

    async fn from_request_parts(
        parts: &mut axum::http::request::Parts,
        context: &Arc<ScimContext>,
    ) -> Result<Self, Error> {
        let caller = Caller::from_request_parts(parts, context).await?;
        let directory = caller.directory.ok_or_else(|| Problem::forbidden("a directory's SCIM token is required"))?;
        let Params(query) = Params::<Query>::from_request_parts(parts, context).await?;
        Ok(Self {
            directory,
            base: base(&parts.headers, &parts.uri, context),
            wanted: Wanted::of(parts)?,
            if_match: tags(&parts.headers, header::IF_MATCH),
            if_none_match: tags(&parts.headers, header::IF_NONE_MATCH),
            projection: Projection::new(query.attributes.as_deref(), query.excluded.as_deref()),
            caller,
            query,
        })
    }
}

/// Base address that the client used, for `location`.
fn base(headers: &HeaderMap, uri: &Uri, context: &ScimContext) -> String {
    let asked = uri.authority().map(|authority| authority.as_str().to_owned());
    let host = asked.or_else(|| headers.get(header::HOST)?.to_str().ok().map(str::to_owned));
    let host = host.unwrap_or_else(|| {
        context.cluster.state().broker(context.cluster.node()).map(|broker| broker.web).unwrap_or_default()
    });
    format!("https://{host}{BASE}")
}

fn tags(headers: &HeaderMap, name: header::HeaderName) -> Option<Vec<String>> {
    let value = headers.get(name)?.to_str().ok()?;
    Some(value.split(',').map(|tag| tag.trim().trim_start_matches("W/").to_owned()).collect())
}

fn is_among(tags: &[String], tag: &str) -> bool {
    tags.iter().any(|one| one == "*" || one == tag.trim_start_matches("W/"))
}

impl Asked {
    /// Checks `If-Match`, and returns the version that the log must insist on, if any. With an `Idempotency-Key` only
    /// the log can tell whether the version matches, because an earlier attempt may have changed it.
    fn precondition(&self, version: u64, tag: &str) -> Result<Option<u64>, Error> {
        match &self.if_match {
            None => Ok(None),
            Some(tags) if is_among(tags, tag) => Ok((!tags.iter().any(|tag| tag == "*")).then_some(version)),
            Some(tags) if self.wanted.idempotency_key.is_some() => {
                let version = |tag: &String| tag.trim_matches('"').split('-').next()?.parse().ok();
                tags.iter().find_map(version).map(Some).ok_or_else(|| Error::precondition(tag))
            }
            Some(_) => Err(Error::precondition(tag)),
        }
    }

    /// Returns true if the request applies only to certain versions.
    fn names_version(&self) -> bool {
        self.if_match.as_ref().is_some_and(|tags| tags.iter().all(|tag| tag != "*"))
    }

    fn is_unchanged(&self, tag: &str) -> bool {
        self.if_none_match.as_ref().is_some_and(|tags| is_among(tags, tag))
    }

    /// Adds a resource's version to the response and, if the resource is new, its address.
    fn about(&self, mut answer: Response, kind: &str, id: Id, tag: &str) -> Response {
        let location = HeaderValue::from_str(&format!("{}/{kind}/{id}", self.base));
        let is_new = answer.status() == StatusCode::CREATED;
        let headers = answer.headers_mut();
        if let Ok(tag) = HeaderValue::from_str(tag) {
            headers.insert(header::ETAG, tag);
        }
        if let Some(location) = location.ok().filter(|_| is_new) {
            headers.insert(header::LOCATION, location);
        }
        answer
    }
}

/// The body as JSON; anything else is `invalidSyntax`.
fn body(Whole(bytes): &Whole) -> Result<Value, Error> {
    Ok(read_json(bytes)?)
}

type Answer = Result<Response, Error>;

impl ScimContext {
    /// Builds a command from this broker's own state, which saves a round trip to the leader. The leader checks the version of
    /// what was read, so only a refusal needs the newest state, a repetition after a mismatch, and a request with a version of its own.
    async fn build<T, F>(
        &self,
        asked: &Asked,
        is_repeated: bool,
        build: impl Fn(Arc<State>, Freshness) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        if !is_repeated
            && !asked.names_version()
            && let Ok(command) = build(self.cluster.state(), Freshness::Local).await
        {
            return Ok(command);
        }
        build(self.newest().await?, Freshness::Newest).await
    }
}

/// Which state a command is built from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Freshness {
    /// It may lack what another broker has just answered.
    Local,
    Newest,
}

async fn service_provider_config(asked: Asked) -> Response {
    scim_json(StatusCode::OK, &discovery::config(&asked.base))
}

async fn resource_types(asked: Asked) -> Response {
    scim_json(StatusCode::OK, &discovery::resource_types(&asked.base))
}

async fn resource_type(Path(id): Path<String>, asked: Asked) -> Answer {
    let found = discovery::resource_type(&id, &asked.base);
    Ok(scim_json(StatusCode::OK, &found.ok_or_else(|| Error::not_found("resource type", &id))?))
}

async fn schemas(asked: Asked) -> Response {
    scim_json(StatusCode::OK, &discovery::schemas(&asked.base))
}

async fn schema(Path(id): Path<String>, asked: Asked) -> Answer {
    let found = discovery::schema(&id, &asked.base);
    Ok(scim_json(StatusCode::OK, &found.ok_or_else(|| Error::not_found("schema", &id))?))
}

fn marked(mut response: Response, changed: &Changed) -> Response {
    changed.mark(&mut response);
    response
}

/// An extractor that reports its rejections as SCIM errors.
struct Shaped<T>(T);

impl<S: Send + Sync> axum::extract::FromRequest<S> for Shaped<Whole> {
    type Rejection = Error;

    async fn from_request(request: axum::extract::Request, state: &S) -> Result<Self, Error> {
        Ok(Self(Whole::from_request(request, state).await?))
    }
}

/// Unknown attributes and members that directories send. Each is logged once, because it comes again with every user.
#[derive(Default)]
pub(crate) struct Ignored(Mutex<BTreeSet<String>>);

impl Ignored {
    fn is_new(&self, what: String) -> bool {
        let mut known = self.0.lock();
        known.len() < IGNORED_MAX && known.insert(what)
    }

    fn attribute(&self, directory: &str, path: &str) {
        // The part in brackets may name people.
        let attribute: String = path.split('[').next().unwrap_or_default().chars().take(128).collect();
        if self.is_new(format!("{directory} {attribute}")) {
            tracing::info!(directory, attribute, "ignored a SCIM attribute that is unknown or has no value");
        }
    }

    fn members(&self, directory: &str, group: Id, count: usize) {
        if count > 0 && self.is_new(format!("{directory} {group}")) {
            tracing::info!(directory, %group, count, "ignored members of a group that are not users of this directory");
        }
    }
}
