//! Open-loop load: sessions begin when they are due, however earlier ones have fared.

use std::ops::Range;
use std::time::Duration;

use selvedge_session::{Error, Tunnel};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::generator::now_ms;
use super::trouble;

/// When a user gives up. Longer than a client keeps asking a busy broker.
const GIVE_UP: Duration = Duration::from_secs(10);

/// A time with a constant rate of new sessions.
#[derive(Clone, Serialize, Deserialize)]
pub struct Stage {
    /// Milliseconds since boot.
    pub during_ms: Range<f64>,
    /// Sessions per second.
    pub rate: f64,
}

impl Stage {
    /// Its length.
    pub fn seconds(&self) -> f64 {
        (self.during_ms.end - self.during_ms.start) / 1e3
    }
}

/// One offered session. **Units** milliseconds since boot.
#[derive(Serialize, Deserialize)]
pub struct Offered {
    /// When it should have begun.
    pub due_ms: f64,
    /// When the load generator began it.
    pub begun_ms: f64,
    /// When the client began the attempt that was answered, if one was.
    pub attempt_ms: f64,
    /// When the application's first answer or the error came.
    pub ended_ms: f64,
    /// How it ended.
    pub outcome: Outcome,
}

/// How an offered session ended, after the client's own retries.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The application answered.
    Answered,
    /// The broker was busy.
    Refused,
    /// It timed out, or failed for another reason.
    Failed,
}

/// Waits for a time in milliseconds since boot.
pub async fn sleep_until_ms(ms: f64) {
    let left_ms = ms - now_ms();
    if left_ms > 0.0 {
        sleep(Duration::from_secs_f64(left_ms / 1e3)).await;
    }
}

/// Calls `open` at random times, at the rate of each stage in turn.
pub(super) async fn run<F>(stages: &[Stage], open: impl Fn() -> F) -> anyhow::Result<Vec<Offered>>
where
    F: Future<Output = anyhow::Result<Tunnel>> + Send + 'static,
{
    let mut times: Vec<f64> = Vec::new();
    for stage in stages {
        let count = (stage.rate * stage.seconds()).round() as usize;
        times.extend((0..count).map(|_| rand::random_range::<f64, _>(stage.during_ms.clone())));
    }
    times.sort_by(f64::total_cmp);
    let mut tasks = Vec::new();
    for due_ms in times {
        sleep_until_ms(due_ms).await;
        tasks.push(tokio::spawn(time(due_ms, Box::pin(open()))));
    }
    let mut sessions = Vec::new();
    for task in tasks {
        sessions.push(task.await?);
    }
    Ok(sessions)
}

async fn time(due_ms: f64, open: impl Future<Output = anyhow::Result<Tunnel>>) -> Offered {
    let begun_ms = now_ms();
    let opened = timeout(GIVE_UP, open).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let ended_ms = now_ms();
    let mut attempt_ms = begun_ms;
    let outcome = match opened {
        Ok(tunnel) => {
            attempt_ms = ended_ms - 1e3 * tunnel.attempt_began().elapsed().as_secs_f64();
            tokio::spawn(tunnel.close());
            Outcome::Answered
        }
        Err(error) if matches!(error.downcast_ref::<Error>(), Some(Error::Busy { .. } | Error::Overloaded { .. })) => {
            Outcome::Refused
        }
        Err(error) => {
            trouble::print(&format!("cannot open a session: {error}"));
            Outcome::Failed
        }
    };
    Offered { due_ms, begun_ms, attempt_ms, ended_ms, outcome }
}
