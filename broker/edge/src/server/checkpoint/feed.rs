//! When an end gets a new checkpoint.

use std::time::Duration;

use selvedge_domain::Id;
use selvedge_proto::control::from_broker::Message as Out;
use selvedge_proto::identity::Kind;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Newest;
use crate::Edge;
use crate::registry::ends::End;

/// The checkpoints of one control stream.
pub(crate) struct Feed {
    newest: watch::Receiver<Newest>,
    not_before: Instant,
    /// A checkpoint from before the stream began could replace a later one that the end has shown.
    position_min: Id,
}

impl Feed {
    pub(crate) fn new(edge: &Edge) -> Self {
        let mut newest = edge.checkpoint.subscribe();
        newest.mark_changed();
        Self { newest, not_before: Instant::now(), position_min: edge.ground.state().position() }
    }

    /// Waits for a new checkpoint, and sends it. **Cancel safety**: safe.
    pub(crate) async fn deliver(&mut self, edge: &Edge, end: &End) {
        if Instant::now() < self.not_before {
            tokio::time::sleep_until(self.not_before).await;
        }
        if self.newest.changed().await.is_err() {
            return std::future::pending().await;
        }
        let newest = self.newest.borrow_and_update().clone();
        if let Some((position, signed)) = newest
            && position >= self.position_min
        {
            self.not_before = Instant::now() + interval(end.kind(), edge.ends.len() as u64);
            end.send(Out::Checkpoint(signed));
        }
    }
}

/// Each checkpoint costs a message and a disk write. The few machines that carry sessions get theirs promptly.
fn interval(kind: Kind, streams: u64) -> Duration {
    Duration::from_millis(match kind {
        Kind::Connector | Kind::Gateway | Kind::Web => streams.max(250),
        _ => (streams * 30).max(30_000),
    })
}
