//! `selvedge cluster doctor`

use std::path::Path;
use std::process::ExitCode;

use selvedge_broker::ops::doctor::{self, Level, Report};
use serde_json::json;

use super::config::OfBroker;
use crate::args::Global;
use crate::{FAILED, NO, install, output};

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Args {
    #[command(flatten)]
    of: OfBroker,
    /// Show only warnings and errors
    #[arg(long, short)]
    quiet: bool,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let report = examine(&args.of, global).await?;
    let (warnings, errors) = (report.count(Level::Warning), report.count(Level::Error));
    if output::is_json() {
        let mut value = json!(report);
        value["warnings"] = warnings.into();
        value["errors"] = errors.into();
        output::json(&value)?;
    } else {
        let quiet = |level: Level| args.quiet && level <= Level::Note;
        for finding in report.findings.iter().filter(|finding| !quiet(finding.level)) {
            let doctor::Finding { level, code, check, message, next } = finding;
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

/// Examines every role that is installed here, or only the broker if its configuration is in another place.
async fn examine(of: &OfBroker, global: &Global) -> anyhow::Result<Report> {
    let is_installed = of.config == Path::new(install::BROKER_CONFIG);
    let services = if is_installed { install::machine_services() } else { Vec::new() };
    let has_broker = || install::installed().iter().any(|(role, _)| *role == "broker");
    let mut report = if services.is_empty() || has_broker() {
        of.check_access(global)?;
        let uid = if is_installed { install::broker_uid() } else { None };
        doctor::examine(&of.sources(global), uid).await
    } else {
        Report::default()
    };
    for service in services {
        service.examine(&mut report);
    }
    Ok(report)
}
