//! Prints the report of `doctor`.

use std::process::ExitCode;

use selvedge_types::doctor::{Finding, Level, Report};
use serde_json::json;

use super::{FAILED, NO, output};

/// Returns the exit code. If `is_quiet`, the text has only warnings and errors.
pub fn print(report: &Report, is_quiet: bool) -> anyhow::Result<ExitCode> {
    let (warnings, errors) = (report.count(Level::Warning), report.count(Level::Error));
    if output::is_json() {
        let mut value = json!(report);
        value["warnings"] = warnings.into();
        value["errors"] = errors.into();
        output::json(&value)?;
    } else {
        let quiet = |level: Level| is_quiet && level <= Level::Note;
        for finding in report.findings.iter().filter(|finding| !quiet(finding.level)) {
            let Finding { level, code, check, message, next } = finding;
            output::line(output::clean(&format!("{level:<8} {check:<16} {message}")))?;
            if let Some(next) = next {
                output::line(output::clean(&format!("{:<25} {code}: {next}", "")))?;
            }
        }
        let plural = |count: usize, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        let sum = format!("{}, {}", plural(errors, "error"), plural(warnings, "warning"));
        let pages = if errors + warnings > 0 { "; `selvedge help CODE` explains each code" } else { "" };
        output::line(format_args!("{sum}{pages}"))?;
    }
    Ok(match report.worst() {
        Level::Fine | Level::Note => ExitCode::SUCCESS,
        Level::Warning => ExitCode::from(NO),
        Level::Error => ExitCode::from(FAILED),
    })
}
