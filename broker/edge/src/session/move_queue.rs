//! Lets the sessions of a failed broker move a few at a time. Thousands at once would all time out, and all try again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::registry::ends::End;
use crate::told::Refused;
use crate::{Edge, metrics, pings};

const MOVES_MAX: usize = 64;
/// Shorter than a hop waits for its `Open`. After that, a move is `busy`.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Held until the connector has answered.
pub(crate) type Turn = [OwnedSemaphorePermit; 2];

pub(crate) struct Queue(Arc<Semaphore>);

impl Default for Queue {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MOVES_MAX)))
    }
}

/// `None` if the move needs no turn: this broker has few streams, or the end is a gateway or portal.
pub(crate) async fn enter(edge: &Edge, end: &End) -> Result<Option<Turn>, Refused> {
    if pings::rest(end.kind(), edge.ends.len(), edge.limits().pings_per_second).is_zero() {
        return Ok(None);
    }
    let turn = async {
        Some([end.moving.clone().acquire_owned().await.ok()?, edge.moving.0.clone().acquire_owned().await.ok()?])
    };
    tokio::time::timeout(WAIT_MAX, turn).await.map_err(|_| {
        metrics::limited("moves");
        Refused::busy()
    })
}
