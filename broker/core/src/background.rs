//! A thread for the console's regular work and for other brokers' questions, so that neither sessions nor the lease wait for
//! a long list. It has normal priority: with a lower one, it starves on a busy machine.

use std::io;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::AbortOnDropHandle;

static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let built = Builder::new_multi_thread().worker_threads(1).thread_name("selvedge-admin").enable_all().build();
    built.inspect_err(|error| tracing::warn!(%error, "cannot start background threads; their work may delay sessions"))
});

/// Runs a future there; `None` if it has panicked. **Cancel safety**: cancels the work.
pub async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Option<T> {
    AbortOnDropHandle::new(handle().spawn(work)).await.ok()
}

fn handle() -> Handle {
    RUNTIME.as_ref().map_or_else(|_| Handle::current(), |runtime| runtime.handle().clone())
}
