//! The route table, what each route requires, and the checks that every request passes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use selvedge_broker_context::auth::{self, Need};
use selvedge_broker_context::input::{BodyDigest, BodyLimit};
use selvedge_broker_context::read::Reading;
use selvedge_broker_context::route::{self, Source};
use selvedge_broker_context::{Problem, REQUESTS_REFUSED_TOTAL, rejection};
use selvedge_broker_core::overload::Work;
use selvedge_broker_identity::login;
use selvedge_broker_scim as scim;
use selvedge_broker_scim::provisioning::Observed;
use selvedge_cluster::Mode;
use tower::ServiceExt as _;

use super::metrics::{REQUEST_SECONDS, REQUESTS_TOTAL};
use super::{no_quorum, old_builds};
use crate::enrol::{self, renew};
use crate::{Context, Route, api, ask, download, overload};

/// Largest enrolment request body, in bytes.
pub const ENROL_BODY_BYTES_MAX: usize = 64 * 1024;
/// Largest SCIM request body, in bytes.
pub const SCIM_BODY_BYTES_MAX: usize = scim::BODY_BYTES_MAX;
/// Largest body of an administrator's request, in bytes.
pub const ADMIN_BODY_BYTES_MAX: usize = 8 << 20;
/// Time limit for a whole request; longer than `Prefer: enforced` may wait.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(150);

/// Converts a problem to the error format of an API surface.
type Shape = fn(Problem) -> Response;

/// The routes of the console, which is built on this crate.
#[derive(Default)]
pub struct Console {
    /// All of its routes.
    pub routes: Vec<Route>,
    /// The pages that are kept up to date while they are open. Its handlers get these as [`LivePages`].
    pub live: Vec<Route>,
}

/// Serves the pages in [`Console::live`].
#[derive(Clone)]
pub struct LivePages(pub Router);

/// Where the requests to a router come from.
#[derive(Clone, Copy)]
enum Origin {
    /// The web listener.
    Listener,
    /// The refresh of an open console page.
    Refresh,
    /// A request that this or another broker has already admitted.
    Admitted,
    /// The local socket, whose callers need no credential.
    Socket,
}

#[derive(Clone)]
struct Guard {
    origin: Origin,
    context: Arc<Context>,
    need: Need,
    read: Option<Mode>,
    limit: BodyLimit,
    shape: Shape,
}

/// Builds the router with all routes.
pub(crate) fn router(context: Arc<Context>, console: Console) -> Router {
    let api = ask::Api(admin_api(context.clone()));
    let live = vec![(console.live, ENROL_BODY_BYTES_MAX, Problem::into_response as Shape)];
    let pages = LivePages(serve(context.clone(), Origin::Refresh, live).layer(Extension(api.clone())));
    let surfaces = vec![
        api_surface(),
        (with_state(scim::routes(), &context.scim), SCIM_BODY_BYTES_MAX, scim::problem),
        (enrol::routes(), ENROL_BODY_BYTES_MAX, Problem::into_response),
        (renew::routes(), ENROL_BODY_BYTES_MAX, Problem::into_response),
        (crate::enrol::join::routes(), crate::enrol::join::BODY_BYTES_MAX, Problem::into_response),
        (with_state(login::routes(), &context.identity), ENROL_BODY_BYTES_MAX, Problem::into_response),
        (with_state(login::pages(), &context.identity), ENROL_BODY_BYTES_MAX, Problem::into_response),
        (download::routes(), ENROL_BODY_BYTES_MAX, Problem::into_response),
        (crate::api::server_keys::public_routes(), ENROL_BODY_BYTES_MAX, Problem::into_response),
        (console.routes, ENROL_BODY_BYTES_MAX, Problem::into_response),
    ];
    serve(context, Origin::Listener, surfaces).layer(Extension(api)).layer(Extension(pages))
}

/// Builds a router with the administrators' API only, for the consoles of this and other brokers.
pub fn admin_api(context: Arc<Context>) -> Router {
    serve(context, Origin::Admitted, vec![api_surface()])
}

/// Builds a router with the administrators' API only, for reads by root on this machine.
pub(super) fn stale_api(context: Arc<Context>) -> Router {
    serve(context, Origin::Socket, vec![api_surface()])
}

/// Routes with the size limit of their bodies, and the format of their errors.
type Surface = (Vec<Route>, usize, Shape);

fn with_state<S: Send + Sync + 'static>(routes: Vec<route::Route<S>>, state: &Arc<S>) -> Vec<Route> {
    routes.into_iter().map(|route| route.with_state(state.clone())).collect()
}

fn api_surface() -> Surface {
    (api::routes().into_iter().map(|route| route.route).collect(), ADMIN_BODY_BYTES_MAX, Problem::into_response)
}

fn serve(context: Arc<Context>, origin: Origin, surfaces: Vec<Surface>) -> Router {
    let mut router = Router::new();
    for (routes, limit_bytes, shape) in surfaces {
        for route in routes {
            let (need, read) = (route.need, route.read);
            let guard = Guard { origin, context: context.clone(), need, read, limit: BodyLimit(limit_bytes), shape };
            router = router.route(&route.path, route.handlers.route_layer(from_fn_with_state(guard, admit)));
        }
    }
    let router = router
        .fallback(nothing_here)
        .method_not_allowed_fallback(wrong_method)
        .with_state(context.clone())
        .layer(from_fn_with_state(context, every_request));
    Router::new().fallback_service(router.map_request(tidied))
}

/// Removes empty parts from SCIM paths: directories append paths to a base address that often ends in a slash.
fn tidied(mut request: Request) -> Request {
    let path = request.uri().path();
    if !path.trim_start_matches('/').starts_with("scim/") || !(path.contains("//") || path.ends_with('/')) {
        return request;
    }
    let mut tidy: String = path.split('/').filter(|part| !part.is_empty()).flat_map(|part| ["/", part]).collect();
    if let Some(query) = request.uri().query() {
        tidy.extend(["?", query]);
    }
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = tidy.parse().ok();
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
    request
}

async fn nothing_here(request: Request) -> Response {
    let problem = Problem::not_found("no route matches this path");
    if request.uri().path().starts_with("/scim/") { scim::problem(problem) } else { problem.into_response() }
}

async fn wrong_method(request: Request) -> Response {
    let detail = "this path does not support the request method; see the `Allow` header";
    let (_, shape) = surface(request.uri().path());
    shape(Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method", "method not allowed", detail))
}

/// Admits callers whose credential meets the route's requirements, and selects the state to read.
async fn admit(State(guard): State<Guard>, mut request: Request, next: Next) -> Response {
    let Some(Source(source)) = request.extensions().get().copied() else {
        return (guard.shape)(Problem::unauthenticated("the caller's address is unknown"));
    };
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let work = overload::classify(&method, request.uri());
    let is_stale = matches!(guard.origin, Origin::Socket);
    let admitted = if is_stale {
        auth::admit_root(&guard.context, guard.need, source, &method).map(Some)
    } else {
        auth::admit(&guard.context, guard.need, request.headers(), source, &method, &path, work.is_none()).await
    };
    match admitted {
        Ok(caller) => {
            let shed_as = match guard.origin {
                Origin::Listener => work,
                Origin::Refresh => Some(Work::Scan),
                Origin::Admitted | Origin::Socket => None,
            };
            if let Some(work) = shed_as
                && let Err(problem) =
                    overload::admit_request(&guard.context, work, caller.as_ref(), request.headers(), source.ip())
            {
                return (guard.shape)(problem);
            }
            if let Some(caller) = caller {
                request.extensions_mut().insert(caller);
            }
            request.extensions_mut().insert(guard.limit);
            request.extensions_mut().insert(BodyDigest::default());
            let read = match guard.read.filter(|_| method == Method::GET || method == Method::HEAD) {
                Some(_) if is_stale => match Reading::stale(&guard.context).await {
                    Ok(read) => Some(read),
                    Err(problem) => return (guard.shape)(problem),
                },
                Some(mode) => match Reading::begin(&guard.context, request.headers(), mode).await {
                    Ok(read) => Some(read),
                    Err(problem) => return (guard.shape)(problem),
                },
                None => None,
            };
            if let Some(read) = &read {
                request.extensions_mut().insert(read.seen());
            }
            let mut response = next.run(request).await;
            if rejection::is_rejection(&response) {
                return (guard.shape)(rejection::read(response).await);
            }
            if let Some(read) = read {
                read.mark(response.headers_mut());
            }
            response
        }
        Err(problem) => (guard.shape)(problem),
    }
}

/// Applies to every request: checks readiness and limits, sets headers, records metrics.
async fn every_request(State(context): State<Arc<Context>>, mut request: Request, next: Next) -> Response {
    let begun = Instant::now();
    let (surface, shape) = surface(request.uri().path());
    let accepts_pages =
        request.headers().get(header::ACCEPT).is_some_and(|kinds| kinds.as_bytes().starts_with(b"text/html"));
    let is_for_programs = ["api", "scim", "enrol"].contains(&surface) || request.uri().path().starts_with("/login/v1/");
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let viewer = no_quorum::Viewer::of(&request);
    let observed = if surface == "scim" { Observed::request(&context.scim, &mut request) } else { None };
    let mut response = if let Err(problem) = old_builds::check(uri.path(), request.headers()) {
        shape(problem)
    } else if context.cluster.state().cluster().is_none() {
        shape(Problem::unavailable(
            "not_initialised",
            "this broker has not joined a cluster yet or is still catching up",
        ))
    } else if let Ok(_place) = context.limits.requests.clone().try_acquire_owned() {
        match tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await {
            Ok(response) => response,
            Err(_) if method.is_safe() => shape(Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                "timeout",
                "no response in time",
                "the request timed out",
            )),
            Err(_) => {
                let outcome = Some("unknown");
                let title = "the change may have been applied, or may still be";
                let problem =
                    Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome_unknown", title, "the request timed out");
                shape(Problem { outcome, ..problem })
            }
        }
    } else {
        ::metrics::counter!(REQUESTS_REFUSED_TOTAL, "reason" => "busy").increment(1);
        shape(Problem::unavailable("busy", "too many concurrent requests"))
    };
    if let Some(observed) = observed {
        observed.answered(&response).await;
    }
    if accepts_pages && !is_for_programs {
        response = login::as_page(response, surface == "console").await;
    }
    response = login::page::branded(&context.identity, response);
    response = no_quorum::explain(&context, &viewer, &method, &uri, response).await;
    // That may have replaced the page.
    response = login::page::branded(&context.identity, response);
    let headers = response.headers_mut();
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let class = match response.status().as_u16() {
        200..=299 => "2xx",
        300..=399 => "3xx",
        400..=499 => "4xx",
        _ => "5xx",
    };
    ::metrics::counter!(REQUESTS_TOTAL, "surface" => surface, "class" => class).increment(1);
    ::metrics::histogram!(REQUEST_SECONDS, "surface" => surface).record(begun.elapsed());
    response
}

fn surface(path: &str) -> (&'static str, Shape) {
    if path.starts_with("/api/") {
        ("api", Problem::into_response)
    } else if path.starts_with("/scim/") {
        ("scim", scim::problem)
    } else if path.starts_with("/enrol/") {
        ("enrol", Problem::into_response)
    } else if path == "/login" || path.starts_with("/login/") {
        ("login", Problem::into_response)
    } else if path == "/console" || path.starts_with("/console/") {
        ("console", Problem::into_response)
    } else {
        ("other", Problem::into_response)
    }
}
