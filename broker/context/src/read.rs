//! Freshness of reads: the mode that a request names, and the position that its caller has already seen.
//!
//! **Invariant:** every response to a read states its position, its mode and its maximum age.
//! **Invariant:** a client that passes on the position of a response never reads an older state, whichever broker
//! answers.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use selvedge_cluster::Mode;
use selvedge_domain::{Id, State};

use crate::auth::Caller;
use crate::shut_out::QUORUM_WAIT;
use crate::{BrokerContext, Problem};

/// Header with the mode of a read.
const READ_HEADER: &str = "selvedge-read";
/// Header with the position of a response or, in a request, the latest position that the caller has seen.
pub const POSITION_HEADER: &str = "selvedge-position";
/// Header with the maximum staleness in milliseconds: everything committed longer ago is included.
const AGE_HEADER: &str = "selvedge-age-ms";

/// Time limit for a quorum to answer a linearizable read, and for a lagging broker to reach the position that its
/// caller has seen.
pub const READ_WAIT: Duration = Duration::from_secs(5);

const STALE: &str = "stale";

/// API name of a read mode.
pub fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Local => "local",
        Mode::Linearizable => "linearizable",
    }
}

/// The state that a request reads.
#[derive(Clone)]
pub struct Seen(pub Arc<State>);

impl<S: Send + Sync> FromRequestParts<S> for Seen {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let seen = parts.extensions.get::<Self>().cloned();
        seen.ok_or_else(|| Problem::internal(&std::io::Error::other("the route reads state but has no read mode")))
    }
}

/// A read in progress.
pub struct Reading {
    mode: &'static str,
    state: Arc<State>,
    age_ms: Option<u64>,
}

impl Reading {
    /// Selects the state to read, in the mode that the request names or else in `mode`.
    ///
    /// **Errors**: invalid headers, `no_leader`, `stale`, `reset`.
    pub async fn begin(context: &BrokerContext, headers: &HeaderMap, mode: Mode) -> Result<Self, Problem> {
        Self::within(context, headers, mode, READ_WAIT).await
    }

    /// Selects the newest state or, without a quorum, this broker's own, unless the request says how fresh it must be.
    pub async fn newest_or_stale(
        context: &BrokerContext,
        caller: &Caller,
        headers: &HeaderMap,
    ) -> Result<Self, Problem> {
        if headers.contains_key(READ_HEADER) || headers.contains_key(POSITION_HEADER) {
            caller.need_quorum()?;
            return Self::begin(context, headers, Mode::Linearizable).await;
        }
        if !caller.is_cut_off
            && let Ok(newest) = Self::within(context, headers, Mode::Linearizable, QUORUM_WAIT).await
        {
            return Ok(newest);
        }
        Self::stale(context).await
    }

    async fn within(context: &BrokerContext, headers: &HeaderMap, mode: Mode, wait: Duration) -> Result<Self, Problem> {
        let mode = match headers.get(READ_HEADER).map(HeaderValue::as_bytes) {
            None => mode,
            Some(b"local") => Mode::Local,
            Some(b"linearizable") => Mode::Linearizable,
            Some(_) => return Err(Problem::malformed("`Selvedge-Read` must be `local` or `linearizable`")),
        };
        let seen = headers.get(POSITION_HEADER).map(|value| value.to_str().ok()?.parse::<Id>().ok());
        if seen == Some(None) {
            return Err(Problem::malformed("`Selvedge-Position` must have the format `epoch-seq`"));
        }
        let read = context.cluster.read(mode, seen.flatten(), wait).await?;
        Ok(Self { mode: mode_name(mode), state: read.state, age_ms: read.age_ms })
    }

    /// Selects this broker's own state, which no quorum may have confirmed for a long time.
    pub async fn stale(context: &BrokerContext) -> Result<Self, Problem> {
        let read = context.cluster.read(Mode::Local, None, READ_WAIT).await?;
        Ok(Self { mode: STALE, state: read.state, age_ms: read.age_ms })
    }

    /// Returns true if no quorum has confirmed the selected state.
    pub fn is_stale(&self) -> bool {
        self.mode == STALE
    }

    /// The selected state.
    pub fn seen(&self) -> Seen {
        Seen(self.state.clone())
    }

    /// Sets the response headers for mode, position and age.
    pub fn mark(&self, headers: &mut HeaderMap) {
        headers.insert(READ_HEADER, HeaderValue::from_static(self.mode));
        if let Ok(position) = HeaderValue::from_str(&self.state.position().to_string()) {
            headers.insert(POSITION_HEADER, position);
        }
        if let Some(age_ms) = self.age_ms {
            headers.insert(AGE_HEADER, HeaderValue::from(age_ms));
        }
    }
}
