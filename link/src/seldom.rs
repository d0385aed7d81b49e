//! A session waits for a dozen timers and signals, and `select!` would look at each of them for every packet.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

/// Polls a future only when something has woken that future, not whenever its task runs.
pub async fn seldom<T>(watcher: impl Future<Output = T>) -> T {
    FuturesUnordered::from_iter([watcher]).next().await.expect("the set has one future")
}
