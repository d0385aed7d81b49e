//! Makes a form that is submitted twice, as by a double click, act once.
//!
//! Each page has a key, which its forms send. A repeated request with the same key, credential and content gets the response to
//! the first.
//!
//! **Invariant:** the first request runs to its end, although the browser abandons it for the second.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use selvedge_broker_web::ADMIN_BODY_BYTES_MAX;
use selvedge_broker_web::login::console_cookie::COOKIE;
use selvedge_broker_web::login::cookie;
use tokio::sync::{Mutex, Semaphore};

use crate::frame::stopped;
use crate::live::Refresh;

/// How long a response is kept. It may have a new secret.
const KEPT_FOR: Duration = Duration::from_secs(10);
const KEPT_BYTES_MAX: usize = 64 << 20;
/// What keeping a response costs apart from its body.
const ENTRY_BYTES: usize = 4 << 10;
const KEY_FIELD: &[u8] = b"once=";

tokio::task_local! {
    static PAGE_KEY: PageKey;
}

/// Tells one view of a page from another. It is no secret.
#[derive(Clone, Copy)]
pub(crate) struct PageKey(u64);

/// The forms that this broker has received in the last seconds.
pub(crate) struct Submissions {
    /// By a hash of credential, address and content.
    responses: Mutex<HashMap<[u8; 32], Pending>>,
    room: Semaphore,
}

type Buffered = (StatusCode, HeaderMap, Bytes);
type Pending = Shared<BoxFuture<'static, Option<Buffered>>>;

impl PageKey {
    pub fn new() -> Self {
        Self(RandomState::new().hash_one(()))
    }
}

impl Submissions {
    pub fn new() -> Arc<Self> {
        Arc::new(Self { responses: Mutex::default(), room: Semaphore::new(KEPT_BYTES_MAX) })
    }

    /// Forgets a response after a while, or at once if another attempt may get a better one.
    async fn expire(self: Arc<Self>, id: [u8; 32], response: impl Future<Output = Option<Buffered>>) {
        let is_final = |(status, ..): &Buffered| {
            !status.is_server_error() && ![StatusCode::UNAUTHORIZED, StatusCode::TOO_MANY_REQUESTS].contains(status)
        };
        let size = response.await.filter(is_final).and_then(|(.., body)| u32::try_from(body.len() + ENTRY_BYTES).ok());
        if let Some(_room) = size.and_then(|size| self.room.try_acquire_many(size).ok()) {
            tokio::time::sleep(KEPT_FOR).await;
        }
        self.responses.lock().await.remove(&id);
    }
}

/// A field of every form that changes something.
pub(crate) fn field() -> String {
    PAGE_KEY
        .try_with(|PageKey(key)| format!(r#"<input type="hidden" name="once" value="{key:x}">"#))
        .unwrap_or_default()
}

/// Gives each page its key, and answers a repeated form with the first response.
pub(crate) async fn layer(State(submissions): State<Arc<Submissions>>, request: Request, next: Next) -> Response {
    // A live page is sent again only if it differs, so its key must not.
    let key = request.extensions().get::<Refresh>().map_or_else(PageKey::new, |refresh| refresh.key);
    let credential = cookie(request.headers(), COOKIE).unwrap_or_default().to_owned();
    if request.method() != Method::POST || credential.is_empty() {
        return PAGE_KEY.scope(key, next.run(request)).await;
    }
    let (parts, body) = request.into_parts();
    let Ok(body) = to_bytes(body, ADMIN_BODY_BYTES_MAX).await else {
        return stopped(StatusCode::PAYLOAD_TOO_LARGE, "Invalid form", crate::input::TOO_LARGE);
    };
    let has_key = body.split(|byte| *byte == b'&').any(|field| field.starts_with(KEY_FIELD));
    if !has_key || !crate::visitor::is_own(&parts.headers) {
        return PAGE_KEY.scope(key, next.run(Request::from_parts(parts, Body::from(body)))).await;
    }
    let address = parts.uri.path_and_query().map_or("", |address| address.as_str());
    let id = selvedge_domain::sha256(&[credential.as_bytes(), b" ", address.as_bytes(), b" ", &body]);
    let start = || {
        let run = async move {
            let (parts, body) = next.run(Request::from_parts(parts, Body::from(body))).await.into_parts();
            Some((parts.status, parts.headers, to_bytes(body, usize::MAX).await.ok()?))
        };
        let response = tokio::spawn(PAGE_KEY.scope(key, run)).map(|joined| joined.ok().flatten()).boxed().shared();
        tokio::spawn(submissions.clone().expire(id, response.clone()));
        response
    };
    let response = submissions.responses.lock().await.entry(id).or_insert_with(start).clone();
    match response.await {
        Some(buffered) => buffered.into_response(),
        None => stopped(StatusCode::INTERNAL_SERVER_ERROR, "Request failed", "Check whether the change was applied."),
    }
}
