//! A program's main future has a thread of its own, which has to be woken for each event and then wakes a worker.

use tokio_util::task::AbortOnDropHandle;

/// Runs a busy loop on the runtime's workers instead. **Cancel safety**: cancels it, a moment later.
pub async fn on_worker<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    match AbortOnDropHandle::new(selvedge_proto::spawn(work)).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}
