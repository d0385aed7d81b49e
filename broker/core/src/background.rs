//! A thread for the console's regular work and for other brokers' questions, so that neither sessions nor the lease wait for
//! a long list. It has normal priority: with a lower one, it starves on a busy machine.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

/// After waiting this long for its turn, a scan starts anyway: one search can take many seconds.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

static TURN: Semaphore = Semaphore::const_new(1);
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let built = Builder::new_multi_thread().worker_threads(1).thread_name("selvedge-admin").enable_all().build();
    built.inspect_err(|error| tracing::warn!(%error, "cannot start background threads; their work may delay sessions"))
});

/// Runs a future there; `None` if it has panicked. **Cancel safety**: cancels the work.
pub async fn run<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> Option<T> {
    AbortOnDropHandle::new(handle().spawn(work)).await.ok()
}

/// Runs a scan of tables or journals on a thread that may block. Scans take turns: one page asks for a dozen, and together
/// they would take most of the processors from sessions.
pub async fn scan<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    let turn = tokio::time::timeout(TURN_WAIT_MAX, TURN.acquire()).await;
    tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    })
    .await
}

fn handle() -> Handle {
    RUNTIME.as_ref().map_or_else(|_| Handle::current(), |runtime| runtime.handle().clone())
}
