//! Calls the asynchronous launcher and HTTP client from blocking tests.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

/// Its thread keeps idle connections alive, and notices when they close.
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime"));

/// Runs a future on this thread, even if the thread belongs to another runtime.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let _entered = RUNTIME.enter();
    futures::executor::block_on(tokio::task::unconstrained(future))
}

/// Runs a step of the launcher that must succeed.
#[track_caller]
pub(crate) fn launch<T>(step: impl Future<Output = anyhow::Result<T>>) -> T {
    block_on(step).unwrap_or_else(|error| panic!("{error:#}"))
}
