//! Computes figures from offered sessions.

use std::ops::Range;

use selvedge_benches::load::offer::{Offered, Outcome, Stage};
use selvedge_benches::machine::p99;

/// A broker keeps up if it answers this share of sessions within [`TIMELY_MS`].
const TIMELY_PCT_MIN: f64 = 99.0;
const TIMELY_MS: f64 = 1_000.0;

/// The sessions that were due in some time.
pub struct Window<'a>(Vec<&'a Offered>);

impl<'a> Window<'a> {
    pub fn of(sessions: &'a [Offered], during_ms: &Range<f64>) -> Self {
        Self(sessions.iter().filter(|it| during_ms.contains(&it.due_ms)).collect())
    }

    pub fn keeps_up(&self) -> bool {
        self.timely_pct() >= TIMELY_PCT_MIN
    }

    pub fn answered_pct(&self) -> f64 {
        100.0 * self.with(Outcome::Answered).count() as f64 / self.0.len() as f64
    }

    /// Sessions that were neither answered nor refused.
    pub fn failed(&self) -> usize {
        self.with(Outcome::Failed).count()
    }

    /// Of the attempts that led to an answer, including the load generator's lag.
    pub fn admitted_p99_ms(&self) -> f64 {
        p99(&self
            .with(Outcome::Answered)
            .map(|it| (it.ended_ms - it.attempt_ms) + (it.begun_ms - it.due_ms))
            .collect::<Vec<_>>())
    }

    /// How far the load generators were behind their schedule.
    pub fn lag_p99_ms(&self) -> f64 {
        p99(&self.0.iter().map(|it| it.begun_ms - it.due_ms).collect::<Vec<_>>())
    }

    /// Including earlier attempts, and the waits between them.
    pub fn answered_p99_ms(&self) -> f64 {
        p99(&self.with(Outcome::Answered).map(|it| it.ended_ms - it.due_ms).collect::<Vec<_>>())
    }

    fn timely_pct(&self) -> f64 {
        let timely = self.with(Outcome::Answered).filter(|it| it.ended_ms - it.due_ms <= TIMELY_MS);
        100.0 * timely.count() as f64 / self.0.len() as f64
    }

    fn with(&self, outcome: Outcome) -> impl Iterator<Item = &'a Offered> {
        self.0.iter().copied().filter(move |it| it.outcome == outcome)
    }
}

impl std::fmt::Display for Window<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [answered, refused, failed] =
            [Outcome::Answered, Outcome::Refused, Outcome::Failed].map(|outcome| self.with(outcome).count());
        write!(f, "offered {}, answered {answered} ({:.1} % within 1 s), ", self.0.len(), self.timely_pct())?;
        write!(f, "refused {refused}, failed {failed}; ")?;
        write!(f, "p99 {:.1} ms, with retries {:.1}", self.admitted_p99_ms(), self.answered_p99_ms())
    }
}

/// Answers per second that arrived during a stage.
pub fn goodput(sessions: &[Offered], stage: &Stage) -> f64 {
    let answered = sessions.iter().filter(|it| it.outcome == Outcome::Answered);
    answered.filter(|it| stage.during_ms.contains(&it.ended_ms)).count() as f64 / stage.seconds()
}

/// Seconds of a stage before the first in which the broker keeps up; infinity if there is none.
pub fn recover_s(sessions: &[Offered], stage: &Stage) -> f64 {
    let keeps_up = |second: &f64| {
        let start_ms = stage.during_ms.start + 1e3 * second;
        Window::of(sessions, &(start_ms..start_ms + 1e3)).keeps_up()
    };
    (0..stage.seconds().round() as u32).map(f64::from).find(keeps_up).unwrap_or(f64::INFINITY)
}
