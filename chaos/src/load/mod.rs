//! What users, a directory and an operator do during a run.

pub(crate) mod applications;
pub(crate) mod bulk;
pub(crate) mod directory;
pub(crate) mod offboarding;
pub(crate) mod sessions;
pub(crate) mod transfer;
pub(crate) mod watch;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use crate::observed::{Asked, Failure, Request};
use crate::plan::Kind;
use crate::run::Run;

/// Interval between short sessions of a laptop with one application.
const SESSION_INTERVAL: Duration = Duration::from_millis(800);
/// Interval between changes, and between reads, at one broker.
const REQUEST_INTERVAL: Duration = Duration::from_millis(400);

/// Starts everything; it ends with `run.stop`.
pub(crate) fn start(run: &Arc<Run>) {
    let deployment = &run.lab.deployment;
    applications::start(run);
    for laptop in deployment.of_kind(Kind::Laptop) {
        for application in 0..deployment.applications.len() {
            run.spawn(sessions::keep_open(run.clone(), laptop, application));
            run.spawn(repeat(run.clone(), SESSION_INTERVAL, move |run| sessions::short(run, laptop, application)));
        }
        run.spawn(directory::revoke_repeatedly(run.clone(), laptop));
    }
    for broker in deployment.of_kind(Kind::Broker) {
        run.spawn(repeat(run.clone(), REQUEST_INTERVAL, move |run| directory::write(run, broker)));
        run.spawn(repeat(run.clone(), REQUEST_INTERVAL, move |run| directory::read(run, broker)));
        run.spawn(watch::broker(run.clone(), broker));
    }
    run.spawn(watch::health(run.clone()));
    run.spawn(watch::own_delays(run.clone()));
    selvedge_proto::spawn(watch::processes(run.clone()));
}

/// Starts requests at a fixed rate, however long earlier ones take.
async fn repeat<F: Future<Output = ()> + Send + 'static>(
    run: Arc<Run>,
    interval: Duration,
    request: impl Fn(Arc<Run>) -> F,
) {
    tokio::time::sleep(interval.mul_f64(rand::random())).await;
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        run.tasks.spawn(request(run.clone()));
    }
}

/// Records how a request went.
async fn timed<T>(run: &Run, what: Asked, request: impl Future<Output = Result<T, Failure>>) -> Option<T> {
    let begin_ms = run.now_ms();
    let result = request.await;
    let outcome = result.as_ref().map(drop).map_err(Clone::clone);
    run.observed.lock().requests.push(Request { what, begin_ms, end_ms: run.now_ms(), outcome });
    result.ok()
}
