//! What a long-running end is told from outside.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

/// Tells a running end to reload its configuration or to end.
#[derive(Clone, Debug, Default)]
pub struct Signals {
    /// Notify this to read the configuration file again.
    pub reload: Arc<Notify>,
    /// Cancel this to accept no new sessions, and to end when the others have ended or `drain_ms` is over.
    pub drain: CancellationToken,
    /// Cancel this to end at once.
    pub stop: CancellationToken,
}
