//! The result of a run, and the files that present it: HTML for people, JSON and JUnit for pipelines.

mod timeline;

use askama::Template;
use serde::{Deserialize, Serialize};

pub(crate) use timeline::describe;

use crate::judge;
use crate::observed::{Ending, Observed, seconds};
use crate::plan::{Deployment, Scenario};
use crate::sandbox::{Isolation, Job};

/// Violations that are kept for each judge.
const VIOLATIONS_MAX: usize = 20;

/// The result of one scenario. Times are milliseconds since its load began.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The scenario's name.
    pub scenario: String,
    about: String,
    /// The seed that repeats its choices.
    pub seed: u64,
    /// What the judges found.
    pub verdict: Verdict,
    /// Why it proves nothing.
    pub invalid: Vec<String>,
    /// Empty if it did not start.
    pub judges: Vec<Judgement>,
    /// What the load did, as a sentence.
    load: String,
    /// Long sessions that were reset after the first fault began.
    pub sessions_cut: usize,
    /// The longest time that one of them waited for a frame or a reset.
    pub pause_max_ms: u64,
    /// The scenario expects every session to survive.
    #[serde(default)]
    pub expects_survival: bool,
    /// The longest time in which no broker acknowledged a change.
    pub writes_pause_ms: u64,
    duration_ms: u64,
    timeline: Vec<timeline::Lane>,
}

/// Whether a run has shown what it should.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Every fault was in force, and no judge objects.
    Passed,
    /// A judge objects.
    Violated,
    /// A fault was not in force, or the deployment did not work without one.
    #[default]
    Invalid,
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// What one judge found.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Judgement {
    /// Its name.
    pub judge: String,
    claim: String,
    /// The number of violations.
    pub count: usize,
    /// The first of them.
    pub violations: Vec<String>,
}

impl Outcome {
    /// A run that did not get to its faults.
    pub fn invalid(job: &Job, scenario: &Scenario, why: String) -> Self {
        Self {
            scenario: job.name.clone(),
            about: scenario.about.clone(),
            seed: job.seed,
            invalid: vec![why],
            ..Self::default()
        }
    }

    pub(crate) fn of(job: &Job, scenario: &Scenario, deployment: &Deployment, observed: &Observed) -> Self {
        let judgement = |(judge, claim, mut violations): (&str, &str, Vec<String>)| {
            let count = violations.len();
            violations.truncate(VIOLATIONS_MAX);
            Judgement { judge: judge.to_owned(), claim: claim.to_owned(), count, violations }
        };
        let mut judges = judge::all(deployment, observed, scenario.expect).map(judgement).to_vec();
        let unproven = observed
            .faults
            .iter()
            .filter_map(|it| Some(format!("{}: {}", describe(deployment, it), it.proof.as_ref().err()?)));
        let mut invalid: Vec<String> = unproven.collect();
        if !invalid.is_empty() {
            // The run was aborted. The other judges need a healed cluster and its final state.
            judges.retain(|it| ["revocation", "recovery"].contains(&it.judge.as_str()));
        }
        let has_crashed = !observed.panics.is_empty() || !observed.exits.is_empty();
        let is_timed = |judge: &str| ["hangs", "bounds"].contains(&judge) || judge == "recovery" && !has_crashed;
        let (timed, certain): (Vec<_>, Vec<_>) =
            judges.iter().filter(|it| it.count > 0).partition(|it| is_timed(&it.judge));
        let overload = observed.overload().filter(|_| !timed.is_empty());
        let is_late = overload.is_some();
        invalid.extend(overload);
        let verdict = match (certain.is_empty() && (timed.is_empty() || is_late), invalid.is_empty()) {
            (false, _) => Verdict::Violated,
            (true, false) => Verdict::Invalid,
            (true, true) => Verdict::Passed,
        };
        let first_ms = observed.first_fault_ms();
        let long = || observed.sessions.iter().filter(|session| !session.is_leaver).map(|session| &session.at_laptop);
        let silences = long().flat_map(|end| end.silences(observed.end_ms)).filter(|(_, end_ms)| *end_ms > first_ms);
        let load = format!(
            "{} frames, {} short requests, {} acknowledged changes, {} reads, {} revocations ({} with an open session), {} audit records and {} health reports",
            observed.sessions.iter().map(|it| it.at_laptop.frames + it.at_application.frames).sum::<u64>(),
            observed.requests.iter().filter(|it| matches!(it.what, crate::observed::Asked::Session(..))).count(),
            observed.answers.len(),
            observed.history.reads.len(),
            observed.revocations.len(),
            observed.revocations.iter().filter(|it| it.had_session).count(),
            observed.received.len(),
            observed.health.len()
        );
        Self {
            verdict,
            invalid,
            judges,
            load,
            sessions_cut: long()
                .filter(|end| matches!(end.ending, Some((at_ms, Ending::Reset)) if at_ms >= first_ms))
                .count(),
            pause_max_ms: silences.map(|(begin_ms, end_ms)| end_ms - begin_ms).max().unwrap_or(0),
            expects_survival: scenario.expect.sessions_pause.is_some(),
            writes_pause_ms: judge::writes_pause_ms(observed),
            duration_ms: observed.end_ms,
            timeline: timeline::lanes(deployment, observed),
            ..Self::invalid(job, scenario, String::new())
        }
    }

    /// What users noticed, as a sentence.
    pub fn noticed(&self) -> String {
        let (pause, writes) = (seconds(self.pause_max_ms), seconds(self.writes_pause_ms));
        format!(
            "sessions dropped: {}, longest session pause: {pause}, longest write pause: {writes}",
            self.sessions_cut
        )
    }

    /// A time as a share of the timeline's width, in per cent.
    fn share(&self, ms: impl std::borrow::Borrow<u64>) -> String {
        format!("{:.2}", 100.0 * self.duration_ms.min(*ms.borrow()) as f64 / self.duration_ms.max(1) as f64)
    }

    fn begins_group(&self, lane: impl std::borrow::Borrow<usize>) -> bool {
        !matches!(&self.timeline[..=*lane.borrow()], [.., before, own] if before.group == own.group)
    }

    fn ticks_ms(&self) -> impl Iterator<Item = u64> {
        (0..self.duration_ms * 96 / 100).step_by(5_000 * (1 + self.duration_ms as usize / 60_000))
    }
}

/// The outcomes of one command.
#[derive(Debug, Serialize, Template)]
#[template(path = "report.html")]
pub struct Report {
    /// The version of Selvedge.
    pub build: &'static str,
    /// How machines were kept apart.
    pub isolation: Isolation,
    /// The command that repeats it.
    pub repeat: String,
    /// One for each scenario.
    pub runs: Vec<Outcome>,
}

#[derive(Template)]
#[template(path = "junit.xml")]
struct Junit<'a> {
    runs: &'a [Outcome],
}

impl Report {
    /// The name and content of each file.
    pub fn files(&self) -> anyhow::Result<[(&'static str, String); 3]> {
        // XML cannot have most control characters, even escaped.
        let junit = Junit { runs: &self.runs }.render()?.replace(|c: char| c.is_control() && c != '\n', " ");
        Ok([
            ("report.html", self.render()?),
            ("report.json", serde_json::to_string_pretty(self)?),
            ("junit.xml", junit),
        ])
    }

    /// The number of runs with a verdict.
    pub fn count(&self, verdict: Verdict) -> usize {
        self.runs.iter().filter(|run| run.verdict == verdict).count()
    }
}
