//! Runs and supervises the long-lived tasks of a process.
//!
//! **Invariant:** no job fails in silence: it is restarted and reported, or the process stops.
//! **Invariant:** a job whose condition has ended is interrupted only in [`pause`], never in the middle of a round.
//!
//! Tasks that serve one request or connection are not jobs: their caller sees them fail.

#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The runbook for a job that fails or is overdue.
pub const CODE: &str = "SE0427";

/// For tests of development builds: names a job that panics once, when it starts.
const PANIC_VARIABLE: &str = "SELVEDGE_PANIC_IN_JOB";

const FAILURES_TOTAL: &str = "selvedge_job_failures_total";
const OVERDUE: &str = "selvedge_overdue_jobs";

/// The pause before a restart doubles between these.
const RESTART_MIN: Duration = Duration::from_secs(1);
const RESTART_MAX: Duration = Duration::from_secs(60);
/// A job counts as failing for this long after a failure.
const FAILING_FOR: Duration = Duration::from_secs(10 * 60);
/// How long a round may take, unless the job declares another limit.
const ROUND_MAX: Duration = Duration::from_secs(5 * 60);
const CONDITION_POLL: Duration = Duration::from_millis(500);

tokio::task_local! {
    static CURRENT: Arc<Running>;
}

type Work = BoxFuture<'static, Option<String>>;
type Condition = Box<dyn Fn() -> bool + Send + Sync>;

/// A task, with when it may run and what its failure does.
pub struct Job {
    name: &'static str,
    start: Box<dyn FnMut() -> Work + Send>,
    is_vital: bool,
    condition: Option<Condition>,
    round_max: Duration,
    ends_itself: bool,
    runtime: Option<Handle>,
}

impl Job {
    /// A job that is started again, with a new clone of `state`, after a panic or an error.
    pub fn restarting<S, F>(name: &'static str, state: S, start: impl Fn(S) -> F + Send + 'static) -> Self
    where
        S: Clone + Send + 'static,
        F: Future<Output: Outcome> + Send + 'static,
    {
        Self::new(name, false, Box::new(move || erased(Box::pin(start(state.clone())))))
    }

    /// A job whose panic or error stops the process, because it cannot be restarted or nothing is safe without it.
    pub fn vital(name: &'static str, work: impl Future<Output: Outcome> + Send + 'static) -> Self {
        Self::once(name, erased(Box::pin(work)))
    }

    fn once(name: &'static str, work: Work) -> Self {
        let mut work = Some(work);
        Self::new(name, true, Box::new(move || work.take().expect("a vital job is not restarted")))
    }

    fn new(name: &'static str, is_vital: bool, start: Box<dyn FnMut() -> Work + Send>) -> Self {
        Self { name, start, is_vital, condition: None, round_max: ROUND_MAX, ends_itself: false, runtime: None }
    }

    /// Runs a restarting job only while `condition` holds. It starts afresh whenever the condition returns.
    pub fn when(self, condition: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        assert!(!self.is_vital, "a vital job cannot start twice");
        Self { condition: Some(Box::new(condition)), ..self }
    }

    /// The job is overdue if it has not returned to [`pause`] this long after the last one.
    pub fn overdue_after(self, round_max: Duration) -> Self {
        Self { round_max, ..self }
    }

    /// The job watches for the shutdown itself, and is not cancelled, so that it can finish its work.
    pub fn ending_itself(self) -> Self {
        Self { ends_itself: true, ..self }
    }

    /// Runs the job on another runtime than the caller's.
    pub fn on(self, runtime: Handle) -> Self {
        Self { runtime: Some(runtime), ..self }
    }
}

fn erased<T: Outcome>(work: BoxFuture<'static, T>) -> Work {
    Box::pin(work.map(T::error))
}

/// What a job returns. Without an error, its work is done.
pub trait Outcome: 'static {
    /// Why the job has failed, if it has.
    fn error(self) -> Option<String>;
}

impl Outcome for () {
    fn error(self) -> Option<String> {
        None
    }
}

impl<E: Display + 'static> Outcome for Result<(), E> {
    fn error(self) -> Option<String> {
        self.err().map(|error| error.to_string())
    }
}

/// A vital job has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the job `{job}` has failed: {cause} ({CODE})")]
pub struct Failure {
    /// The job's name.
    pub job: &'static str,
    /// Its error, or the message of its panic.
    pub cause: String,
}

/// How a job is doing.
#[derive(Clone, Debug)]
pub struct Status {
    /// The job's name. Several instances may share one.
    pub name: &'static str,
    /// Its failure stops the process.
    pub is_vital: bool,
    /// False while it waits for its condition or for a restart.
    pub is_running: bool,
    /// Its failures since it last ran for ten minutes without one.
    pub failures: u32,
    /// By how much its current round is late.
    pub overdue: Option<Duration>,
}

/// Starts jobs, and knows how they are doing.
#[derive(Clone)]
pub struct Jobs {
    registry: Arc<Registry>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

struct Registry {
    jobs: Mutex<Vec<Arc<Entry>>>,
    stop_process: Box<dyn Fn(Failure) + Send + Sync>,
}

impl Jobs {
    /// Jobs end at `stop`, and `tasks` waits for them. `stop_process` is called if a vital one fails.
    pub fn new(
        stop: &CancellationToken,
        tasks: &TaskTracker,
        stop_process: impl Fn(Failure) + Send + Sync + 'static,
    ) -> Self {
        metrics::describe_counter!(FAILURES_TOTAL, "panics and errors of background jobs, by job");
        let registry = Arc::new(Registry { jobs: Mutex::default(), stop_process: Box::new(stop_process) });
        Self { registry, stop: stop.clone(), tasks: tasks.clone() }
    }

    /// For a service that recovers from a crash: if a vital job fails, the process exits, and its manager restarts it.
    pub fn of_service(stop: &CancellationToken) -> Self {
        Self::new(stop, &TaskTracker::new(), |failure| {
            tracing::error!(code = CODE, %failure, "stopping this process");
            std::process::exit(2);
        })
    }

    /// A runner for jobs that end at another time, but are reported with these.
    pub fn group(&self, stop: &CancellationToken, tasks: &TaskTracker) -> Self {
        Self { registry: self.registry.clone(), stop: stop.clone(), tasks: tasks.clone() }
    }

    /// Starts a job. The handle completes once the job has ended for good, and may be dropped.
    pub fn start(&self, mut job: Job) -> JoinHandle<()> {
        metrics::counter!(FAILURES_TOTAL, "name" => job.name).increment(0);
        let entry = Arc::new(Entry { name: job.name, is_vital: job.is_vital, ..Entry::default() });
        if cfg!(debug_assertions) && std::env::var(PANIC_VARIABLE).is_ok_and(|name| name == job.name) {
            entry.panic.notify_one();
        }
        self.registry.jobs.lock().push(entry.clone());
        let running = Arc::new(Running {
            runner: self.clone(),
            entry,
            condition: job.condition.take(),
            round_max: job.round_max,
            condition_ended: Notify::new(),
        });
        let runtime = job.runtime.take().unwrap_or_else(Handle::current);
        self.tasks.spawn_on(CURRENT.scope(running.clone(), running.supervise(job)), &runtime)
    }

    /// Stops the jobs of this runner, and waits for them.
    pub async fn shut_down(&self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// The status of every job that has not ended.
    pub fn statuses(&self) -> Vec<Status> {
        self.registry.jobs.lock().iter().map(|entry| entry.status()).collect()
    }

    /// Sets the gauge of overdue jobs. Call it for each scrape: a job that hangs cannot report itself.
    pub fn update_metrics(&self) {
        metrics::describe_gauge!(OVERDUE, "background jobs whose current round takes too long");
        let overdue = self.statuses().iter().filter(|job| job.overdue.is_some()).count();
        metrics::gauge!(OVERDUE).set(overdue as f64);
    }

    /// For tests: makes the jobs of this name panic, now or when they next run.
    #[doc(hidden)]
    pub fn inject_panic(&self, name: &str) {
        self.registry.jobs.lock().iter().filter(|entry| entry.name == name).for_each(|entry| entry.panic.notify_one());
    }
}

/// Starts a job with the runner of the calling job, or else as the job of a service that is never stopped.
pub fn start(job: Job) -> JoinHandle<()> {
    let runner = CURRENT.try_with(|running| running.runner.clone());
    runner.unwrap_or_else(|_| Jobs::of_service(&CancellationToken::new())).start(job)
}

/// Sleeps between two rounds of the calling job, and shows that it makes progress. Does not return if the job's condition
/// has ended.
pub async fn pause(duration: Duration) {
    next_round_in(duration);
    sleep(duration).await;
    let may_run = CURRENT.try_with(|running| running.may_run());
    if may_run == Ok(false) {
        CURRENT.with(|running| running.condition_ended.notify_one());
        pending::<()>().await;
    }
}

/// Shows that the calling job makes progress, if it waits with a timer of its own.
pub fn next_round_in(duration: Duration) {
    // Outside a job, nobody watches.
    let _ = CURRENT.try_with(|running| {
        running.entry.progress.lock().deadline = Some(Instant::now() + duration + running.round_max);
    });
}

#[derive(Default)]
struct Entry {
    name: &'static str,
    is_vital: bool,
    progress: Mutex<Progress>,
    panic: Notify,
}

#[derive(Default)]
struct Progress {
    is_running: bool,
    deadline: Option<Instant>,
    /// How many in a row, and the time of the last.
    failures: Option<(u32, Instant)>,
}

impl Entry {
    fn status(&self) -> Status {
        let progress = self.progress.lock();
        Status {
            name: self.name,
            is_vital: self.is_vital,
            is_running: progress.is_running,
            failures: progress.failures.filter(|(_, last)| last.elapsed() < FAILING_FOR).map_or(0, |(count, _)| count),
            overdue: progress.deadline.map(|deadline| deadline.elapsed()).filter(|late| !late.is_zero()),
        }
    }

    fn set_running(&self, is_running: bool) {
        let mut progress = self.progress.lock();
        progress.is_running = is_running;
        progress.deadline = None;
    }
}

enum Ended {
    Done,
    Condition,
    Failed(String),
}

/// What a job's task knows about itself.
struct Running {
    runner: Jobs,
    entry: Arc<Entry>,
    condition: Option<Condition>,
    round_max: Duration,
    condition_ended: Notify,
}

impl Running {
    fn may_run(&self) -> bool {
        self.condition.as_ref().is_none_or(|condition| condition())
    }

    async fn supervise(self: Arc<Self>, mut job: Job) {
        loop {
            let ended = AssertUnwindSafe(self.run_once(&mut job)).catch_unwind().await;
            self.entry.set_running(false);
            let cause = match ended {
                Ok(Ended::Done) => return,
                Ok(Ended::Condition) => continue,
                Ok(Ended::Failed(error)) => error,
                Err(panic) => {
                    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
                    format!("panic: {}", text.unwrap_or("no message"))
                }
            };
            metrics::counter!(FAILURES_TOTAL, "name" => job.name).increment(1);
            let failure = Failure { job: job.name, cause };
            if job.is_vital {
                return (self.runner.registry.stop_process)(failure);
            }
            let earlier = self.entry.status().failures;
            self.entry.progress.lock().failures = Some((earlier.saturating_add(1), Instant::now()));
            let wait = RESTART_MIN.saturating_mul(2_u32.saturating_pow(earlier)).min(RESTART_MAX);
            tracing::error!(code = CODE, %failure, wait_s = wait.as_secs(), "restarting a job");
            if self.runner.stop.run_until_cancelled(sleep(wait)).await.is_none() {
                return;
            }
        }
    }

    async fn run_once(&self, job: &mut Job) -> Ended {
        while !self.may_run() {
            if self.runner.stop.run_until_cancelled(sleep(CONDITION_POLL)).await.is_none() {
                return Ended::Done;
            }
        }
        self.entry.set_running(true);
        tokio::select! {
            biased;
            () = self.runner.stop.cancelled(), if !job.ends_itself => Ended::Done,
            () = self.entry.panic.notified() => panic!("injected by a test"),
            error = (job.start)() => error.map_or(Ended::Done, Ended::Failed),
            () = self.condition_ended.notified() => Ended::Condition,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.runner.registry.jobs.lock().retain(|entry| !Arc::ptr_eq(entry, &self.entry));
    }
}
