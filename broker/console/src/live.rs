//! Keeps open pages up to date: renders them again, and sends them if they have changed.
//!
//! **Invariant:** each time, the visitor's credential is checked as for any other request.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use selvedge_broker_core::background;
use selvedge_broker_web::{Context, LivePages, Source};
use selvedge_domain::Permission;
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use tower::ServiceExt as _;

use super::input::Query;
use super::once::PageKey;
use super::visitor::Visitor;

/// Shortest time between two versions of a page.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The pause is this many times as long as it takes to render the page, so that viewers cost little.
const PAUSE_FACTOR: u32 = 10;
/// Places for live pages that team leads cannot take.
const PLACES_RESERVED: usize = 64;
const PAGE_BYTES_MAX: usize = 4 << 20;

#[derive(Deserialize)]
pub(super) struct Asked {
    /// Path and query.
    page: String,
}

/// Sends an event `page` whenever the page has changed, `stale` if that cannot be known now, and `over` if it can no
/// longer be shown.
pub(super) async fn follow(
    State(context): State<Arc<Context>>,
    Extension(LivePages(pages)): Extension<LivePages>,
    Extension(source): Extension<Source>,
    headers: HeaderMap,
    visitor: Visitor,
    Query(asked): Query<Asked>,
) -> Response {
    // Strangers must not use up the places.
    let may_read = visitor.may(Permission::Read) || visitor.is_only_lead;
    if !may_read || !context.admits_administrators_from(source.0.ip()) {
        return StatusCode::FORBIDDEN.into_response();
    }
    if visitor.is_only_lead && context.viewers.available_permits() <= PLACES_RESERVED {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let Ok(place) = context.viewers.clone().try_acquire_owned() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let viewer = Viewer {
        pages,
        source,
        cookies: headers.get_all(header::COOKIE).iter().cloned().collect(),
        page: asked.page,
        shown: None,
        refresh: Refresh { opened: Instant::now(), key: PageKey::new() },
        pause: PAUSE_MIN,
        is_over: false,
        _place: place,
    };
    let events = futures::stream::unfold(viewer, Viewer::next);
    Sse::new(events).keep_alive(KeepAlive::default()).into_response()
}

/// Marks a request that brings an open page up to date.
#[derive(Clone, Copy)]
pub(super) struct Refresh {
    /// The page has shown at least what was known then.
    pub opened: Instant,
    pub key: PageKey,
}

/// How long to wait before repeating something that took this long.
pub(super) fn pause_after(took: Duration) -> Duration {
    (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// An event that has nothing to carry. Browsers ignore one without data.
fn notice(name: &str) -> Event {
    Event::default().event(name).data(name)
}

enum Rendered {
    Page(String),
    /// It can no longer be shown.
    Refused,
    /// Perhaps the next attempt succeeds.
    Failed,
}

struct Viewer {
    pages: Router,
    source: Source,
    /// Over HTTP/2, each is a header of its own.
    cookies: Vec<HeaderValue>,
    page: String,
    shown: Option<String>,
    refresh: Refresh,
    pause: Duration,
    is_over: bool,
    _place: OwnedSemaphorePermit,
}

impl Viewer {
    async fn next(mut self) -> Option<(Result<Event, Infallible>, Self)> {
        while !self.is_over {
            tokio::time::sleep(self.pause).await;
            let begun = Instant::now();
            let page = self.render().await;
            self.pause = pause_after(begun.elapsed());
            let event = match page {
                Rendered::Page(page) if self.shown.as_ref() != Some(&page) => {
                    let event = Event::default().event("page").data(&page);
                    self.shown = Some(page);
                    event
                }
                Rendered::Refused => {
                    self.is_over = true;
                    notice("over")
                }
                Rendered::Failed => {
                    // The next version is sent even if it is the same.
                    self.shown = None;
                    notice("stale")
                }
                Rendered::Page(_) => continue,
            };
            return Some((Ok(event), self));
        }
        None
    }

    async fn render(&self) -> Rendered {
        let Ok(mut request) = Request::get(&self.page).body(Body::empty()) else { return Rendered::Refused };
        request.extensions_mut().insert(self.source);
        request.headers_mut().extend(self.cookies.iter().map(|cookie| (header::COOKIE, cookie.clone())));
        request.extensions_mut().insert(self.refresh);
        let Some(Ok(response)) = background::run(self.pages.clone().oneshot(request)).await else {
            return Rendered::Failed;
        };
        match response.status() {
            StatusCode::OK => {}
            // The browser then loads the page that explains a lost quorum, which reloads itself until that is over.
            _ if response.headers().contains_key(header::REFRESH) => return Rendered::Refused,
            StatusCode::TOO_MANY_REQUESTS => return Rendered::Failed,
            // The visitor is signed out, or no such page can be kept up to date.
            status if status.is_redirection() || status.is_client_error() => return Rendered::Refused,
            _ => return Rendered::Failed,
        }
        let page = to_bytes(response.into_body(), PAGE_BYTES_MAX).await.ok();
        let page = page.and_then(|bytes| String::from_utf8(bytes.to_vec()).ok());
        page.map_or(Rendered::Failed, Rendered::Page)
    }
}
