//! Where blocking work runs.

use std::io;
use std::sync::{Arc, mpsc};

use selvedge_storage::engine::Engine;
use selvedge_storage::log::{Driver, Log};
use tokio::sync::oneshot;

/// Where blocking work runs. A simulation has one thread and its own time, so nothing may run outside them.
#[derive(Clone)]
pub enum Blocking {
    /// On blocking threads; the log has one of its own.
    Threads,
    /// Immediately, on the calling thread. Log writes are made by whoever this function gives the log's driver to.
    Inline(Arc<dyn Fn(Driver) + Send + Sync>),
}

/// The work panicked, or the runtime is shutting down.
#[derive(Debug, thiserror::Error)]
#[error("its blocking work panicked")]
pub(crate) struct Abandoned;

impl Blocking {
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Abandoned> {
        match self {
            Self::Threads => tokio::task::spawn_blocking(work).await.map_err(|_| Abandoned),
            Self::Inline(_) => Ok(work()),
        }
    }

    /// [`Blocking::call`] for fallible work.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let abandoned = |_| io::Error::other("the blocking task panicked or the runtime is shutting down");
        self.call(work).await.map_err(abandoned)?
    }

    /// Starts a thread for one kind of work. It keeps the usual priority: the leader does not wait for a follower to
    /// apply, so with a lower one a busy follower would fall ever further behind, and lose its lease.
    pub(crate) fn worker(&self, name: &str) -> io::Result<Worker> {
        match self {
            Self::Threads => {
                // Each caller waits for its job before submitting another.
                let (jobs, queue) = mpsc::sync_channel::<Job>(1);
                let work = move || queue.into_iter().for_each(|job| job());
                std::thread::Builder::new().name(name.to_owned()).spawn(work)?;
                Ok(Worker::Thread(jobs))
            }
            Self::Inline(_) => Ok(Worker::Inline),
        }
    }

    /// Opens the Raft log.
    pub(crate) async fn open_log(&self, engine: Arc<dyn Engine>) -> io::Result<Result<Log, selvedge_storage::Error>> {
        match self {
            Self::Threads => self.run(move || Ok(Log::open(engine))).await,
            Self::Inline(drive) => Ok(Log::open_driven(engine).map(|(log, driver)| {
                drive(driver);
                log
            })),
        }
    }
}

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs one at a time on its own thread, so that values are mostly dropped by the thread that allocated them,
/// which lets the allocator reuse the memory sooner. The thread ends when this is dropped.
pub(crate) enum Worker {
    Thread(mpsc::SyncSender<Job>),
    Inline,
}

impl Worker {
    /// Runs a job and returns its result.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            Self::Thread(jobs) => {
                let (done, answer) = oneshot::channel();
                let job = move || {
                    // The caller may have given up.
                    let _ = done.send(work());
                };
                // The thread ends early only by a panic; then the answer fails too.
                drop(jobs.send(Box::new(job)));
                answer.await.map_err(|_| io::Error::other("the worker thread panicked"))?
            }
            Self::Inline => work(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_worker_has_one_thread_and_reports_its_panic() {
        let worker = Blocking::Threads.worker("test").unwrap();
        let id = || Ok(std::thread::current().id());
        let thread = worker.run(id).await.unwrap();
        assert_eq!(worker.run(id).await.unwrap(), thread);
        assert_ne!(thread, std::thread::current().id());
        #[cfg(target_os = "linux")]
        {
            let nice = || rustix::process::getpriority_process(None).map_err(io::Error::from);
            assert_eq!(worker.run(nice).await.unwrap(), nice().unwrap(), "the lease waits for this thread");
        }
        assert!(worker.run(|| -> io::Result<()> { panic!("expected") }).await.is_err());
        assert!(worker.run(id).await.is_err(), "nothing runs after a panic");
    }
}
