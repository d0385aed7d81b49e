//! Text and JSON on standard output.

use std::fmt;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::{Arg, ArgAction};
use parking_lot::Mutex;
use selvedge_types::printable;
use serde::Serialize;
use serde_json::{Map, Value, json};

pub use printable::{line as clean, lines as clean_lines};

/// Standard output cannot be written to. Not a failure if its reader closed the pipe.
#[derive(Debug, thiserror::Error)]
#[error("cannot write to standard output")]
pub struct Unwritable(#[from] std::io::Error);

/// The complete message of an error, with a hint. As a context, it replaces the text of the causes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Hinted(pub String);

/// The JSON output of a command that reports its steps. While there is one, it takes the place of standard output.
#[derive(Default, Serialize)]
struct Report {
    ok: bool,
    #[serde(flatten)]
    results: Map<String, Value>,
    messages: Vec<String>,
}

static REPORT: Mutex<Option<Report>> = Mutex::new(None);
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// `--json`, for a command that prints JSON of its own when [`is_json`]: `#[command(arg = output::json_flag())]`.
pub fn json_flag() -> Arg {
    Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON").help_heading(None)
}

/// Returns true if the command that runs declares [`json_flag`], and was given it or `-o json`.
pub fn is_json() -> bool {
    IS_JSON.load(Ordering::Relaxed)
}

pub(super) fn begin_json() {
    IS_JSON.store(true, Ordering::Relaxed);
}

/// Collects all further output for one JSON object, which is printed when the command ends.
pub fn begin_report() {
    *REPORT.lock() = Some(Report::default());
}

/// Adds a field to the JSON report, if there is one.
pub fn result(name: &str, value: impl Serialize) {
    if let Some(report) = &mut *REPORT.lock() {
        report.results.insert(name.to_owned(), json!(value));
    }
}

/// Also after a failure: a message may contain the only copy of a key.
pub(super) fn end_report(ok: bool) -> anyhow::Result<()> {
    let report = REPORT.lock().take();
    report.map_or(Ok(()), |report| json(&Report { ok, ..report }))
}

/// Prints text unchanged.
pub fn print(text: &str) -> anyhow::Result<()> {
    if let Some(report) = &mut *REPORT.lock() {
        report.messages.extend(text.lines().filter(|line| !line.is_empty()).map(str::to_owned));
        return Ok(());
    }
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(Unwritable)?;
    Ok(())
}

/// Prints text and a newline. No control character reaches the terminal; to keep other people's text from starting a line
/// of its own, [`clean`] it.
pub fn line(text: impl fmt::Display) -> anyhow::Result<()> {
    print(&clean_lines(&format!("{text}\n")))
}

/// Prints JSON over several lines, indented.
pub fn json(value: &impl Serialize) -> anyhow::Result<()> {
    line(printable::json(&serde_json::to_string_pretty(value)?))
}

/// Formats cluster time as a UTC timestamp.
pub fn moment(ms: u64) -> String {
    let timestamp = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    timestamp.map_or_else(|| ms.to_string(), |timestamp| timestamp.to_string())
}

/// Formats an error with its causes, except those that the preceding text already contains.
pub fn chain(error: &anyhow::Error) -> String {
    match error.downcast_ref() {
        Some(Hinted(message)) => clean_lines(message),
        None => clean_lines(&selvedge_proto::cause::describe(error.as_ref())),
    }
}
