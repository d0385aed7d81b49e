//! Spawns tasks without compiling tokio's task machinery again for each one.

use futures::future::BoxFuture;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`], which is compiled four times for each type of future. This is compiled once for each output.
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let work: BoxFuture<'static, T> = Box::pin(work);
    tokio::spawn(work)
}
