//! A route of the web listener, as each part of the broker declares it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::MethodRouter;
use selvedge_cluster::Mode;

use crate::auth::Need;

/// Time limit for receiving a request body.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Concurrent requests.
pub const REQUESTS_MAX: usize = 1_024;

/// A route and what it requires.
pub struct Route<S> {
    /// Path, with `{name}` for variable parts.
    pub path: String,
    /// Credential that the route requires.
    pub need: Need,
    /// Default read mode; none if the route reads no replicated state.
    pub read: Option<Mode>,
    /// Handlers by method.
    pub handlers: MethodRouter<Arc<S>>,
}

impl<S: Send + Sync + 'static> Route<S> {
    /// Gives the handlers their state, so that a router with another state can serve them.
    pub fn with_state<T>(self, state: Arc<S>) -> Route<T> {
        Route { path: self.path, need: self.need, read: self.read, handlers: self.handlers.with_state(state) }
    }
}

/// Address that a request came from.
#[derive(Clone, Copy, Debug)]
pub struct Source(pub SocketAddr);
