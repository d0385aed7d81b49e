//! `selvedge device report`: facts about many devices, exported from a device management system.
//!
//! **Invariant:** nothing is sent before the whole export has been understood.

mod columns;
mod plan;
mod table;
#[cfg(test)]
mod tests;
mod times;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use reqwest::Method;
use selvedge_api::posture::{self, SerialList};
use selvedge_domain::spec::CLIENT;
use serde::de::IgnoredAny;

use crate::api::Wait;
use crate::args::Global;
use crate::{objects, output};
use columns::{Columns, Key, Mapping};
use plan::Plan;
use table::Table;
use times::Order;

const EXAMPLES: &str = "\
Intune and Jamf exports, including those from PowerShell, work unmodified. Rows are matched to devices by serial number.
A custom file needs an `id` or `serial` column, and may have an `at` column with the time the data was collected.
Every other column is imported as a posture fact with the column's name.

Examples:
  selvedge device report intune devices.csv --dry-run
  selvedge device report jamf computers.json --column sip=security.sipStatus
  selvedge device report edr hosts.csv --column serial='BIOS serial' --column at=Seen --column risk=Risk";

/// What to report.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Report {
    /// Name of the MDM or EDR system, matching `source` in posture checks
    source: String,
    /// CSV or JSON file, or `-` for standard input
    file: PathBuf,
    #[command(flatten)]
    reading: Reading,
    /// Posture source whose `serial` fact is used to match rows to devices
    #[arg(long, value_name = "SOURCE", default_value = CLIENT)]
    serials_from: String,
    /// Show what would be reported, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// How to read an export.
#[derive(Debug, clap::Args)]
struct Reading {
    /// Map a column to `id`, `serial`, `at` or a posture fact; may be repeated
    #[arg(long, value_name = "NAME=COLUMN")]
    column: Vec<Mapping>,
    /// Collection time, if the file has no timestamp column: a time such as `2026-05-31T08:00:00Z`, or `now`
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<Timestamp>,
    /// Default time zone, such as `Europe/Berlin` (default: UTC)
    #[arg(long, value_parser = TimeZone::get)]
    zone: Option<TimeZone>,
    /// Day and month order for ambiguous dates such as 4/5/2026
    #[arg(long, value_enum, value_name = "ORDER")]
    dates: Option<Order>,
}

pub(crate) async fn run(args: Report, global: &Global) -> anyhow::Result<ExitCode> {
    let text = read(&args.file)?;
    let file = args.file.display();
    let failed = || format!("cannot use `{file}`, so nothing was reported");
    let table = Table::parse(&text, |names| columns::has_key(names, &args.reading.column)).with_context(failed)?;
    let columns = Columns::of(&table, &args.reading).with_context(failed)?;
    let client = crate::command::client(global)?;
    let known = match columns.key {
        Key::Id(_) => SerialList::default(),
        Key::Serial(_) => {
            let known = client.read("/api/v1/devices/serials", &[("source", args.serials_from.clone())]).await;
            known.context("cannot look up serial numbers")?
        }
    };
    let plan = Plan::of(&table, &columns, &args.reading, &known.serials).with_context(failed)?;
    plan.notes.iter().for_each(|note| eprintln!("{}", output::clean(&format!("{file}: {note}"))));
    let (count, mut failed) = (plan.devices.len(), 0);
    if args.dry_run {
        show(&plan)?;
    }
    for (id, device) in plan.devices {
        let mut problem = device.problem;
        if let Some(facts) = device.facts.filter(|_| !args.dry_run) {
            let facts = facts.into_iter().map(|(name, value)| (name, value.into())).collect();
            let body = posture::Report { source: args.source.clone(), at: device.at.map(|at| at.to_string()), facts };
            let path = format!("/api/v1/devices/{id}/posture");
            if let Err(error) = client.change::<IgnoredAny>(Method::POST, &path, &body, Wait::Committed).await {
                problem = Some(output::chain(&error.into()));
            }
        }
        if let Some(problem) = problem {
            failed += 1;
            eprintln!("{}", output::clean(&format!("{file}:{}: device `{id}`: {problem}", device.place)));
        }
    }
    anyhow::ensure!(failed == 0, "{failed} of {count} devices were not reported");
    output::line(format_args!("{count} devices {}", if args.dry_run { "would be reported" } else { "reported" }))?;
    Ok(ExitCode::SUCCESS)
}

fn moment(text: &str) -> Result<Timestamp, jiff::Error> {
    if text == "now" { Ok(Timestamp::now()) } else { text.parse() }
}

fn read(file: &Path) -> Result<String, objects::Error> {
    let mut left = objects::BYTES_MAX;
    if file == Path::new("-") { objects::standard_input(&mut left) } else { objects::text(file, &mut left) }
}

fn show(plan: &Plan) -> anyhow::Result<()> {
    let rows = plan.devices.iter().filter_map(|(id, device)| {
        let facts: Vec<String> = device.facts.as_ref()?.iter().map(|(name, value)| format!("{name}={value}")).collect();
        Some(vec![id.to_string(), device.at.map_or("now".to_owned(), |at| at.to_string()), facts.join(" ")])
    });
    output::table(&["device", "at", "facts"], rows)
}
