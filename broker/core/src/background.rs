//! Threads for the console's regular work and for other brokers' questions, so that neither sessions nor the lease wait for
//! a long list. They have a lower priority only at a broker with many clients: a small one may share its machine with
//! programs that would starve them.

use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

/// After waiting this long for its turn, a scan starts anyway: one search can take many seconds.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);
/// Short, because the allocator sets memory aside for each thread until it ends.
const THREAD_IDLE_MAX: Duration = Duration::from_millis(250);

static TURN: Semaphore = Semaphore::const_new(1);
static IS_CROWDED: AtomicBool = AtomicBool::new(false);
/// There are two, because a thread cannot get its priority back.
static NORMAL: LazyLock<io::Result<Runtime>> = LazyLock::new(|| start(|| ()));
static LOW: LazyLock<io::Result<Runtime>> = LazyLock::new(|| start(crate::os::lower_thread_priority));

/// Says whether this broker has many clients.
pub fn set_crowded(is_crowded: bool) {
    IS_CROWDED.store(is_crowded, Ordering::Relaxed);
}

/// Returns true if this broker has many clients.
pub fn is_crowded() -> bool {
    IS_CROWDED.load(Ordering::Relaxed)
}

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

fn start(prepare: fn()) -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    builder.thread_keep_alive(THREAD_IDLE_MAX);
    let built = builder.worker_threads(1).thread_name("selvedge-admin").on_thread_start(prepare).enable_all().build();
    built.inspect_err(|error| tracing::warn!(%error, "cannot start background threads; their work may delay sessions"))
}

/// The runtime of these threads.
pub fn handle() -> Handle {
    let runtime = if is_crowded() { &LOW } else { &NORMAL };
    runtime.as_ref().map_or_else(|_| Handle::current(), |runtime| runtime.handle().clone())
}
