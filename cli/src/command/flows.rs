//! `selvedge flows`: which programs talk to which.

use std::process::ExitCode;

use serde_json::{Value, json};

use crate::args::Global;
use crate::output;

/// `selvedge flows`
#[derive(Debug, clap::Args)]
pub struct Flows {
    /// How far to go back: `1d`, `2026-01-31` or `2026-01-31T08:00:00Z`, for example
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = crate::duration::parse_past)]
    since: u64,
    /// Only flows from or to this software or program, by the name in the table
    #[arg(long, value_name = "NAME")]
    program: Option<String>,
    /// Only flows from or to this host, by the name of its agent or, if it has none, its address
    #[arg(long)]
    host: Option<String>,
    /// Only flows that the current policies do not permit
    #[arg(long)]
    unpermitted: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub async fn run(args: Flows, global: &Global) -> anyhow::Result<ExitCode> {
    let mut answer = super::client(global)?.ask("/api/v1/flows", &json!({ "since_ms": args.since })).await?;
    let is_wanted = |flow: &Value| {
        let has_program = |name: &String| ["from", "to"].iter().any(|end| flow[end]["name"] == **name);
        let has_host = |name: &String| hosts(flow, "from").contains(name) || hosts(flow, "to").contains(name);
        args.program.as_ref().is_none_or(has_program)
            && args.host.as_ref().is_none_or(has_host)
            && !(args.unpermitted && flow["permitted"] == true)
    };
    if let Some(flows) = answer["flows"].as_array_mut() {
        flows.retain(is_wanted);
    }
    if args.json {
        output::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    super::suggest::warn_if_incomplete(&answer, args.since);
    let flows = answer["flows"].as_array().cloned().unwrap_or_default();
    if flows.is_empty() {
        super::warn("no flows match; `selvedge agent list` shows the hosts that report any");
        return Ok(ExitCode::SUCCESS);
    }
    let headers = ["from", "on", "to", "on", "port", "connections", "permitted", "denied", "would deny"];
    output::table(&headers, flows.iter().map(row))?;
    Ok(ExitCode::SUCCESS)
}

fn row(flow: &Value) -> Vec<String> {
    let end = |end: &str| {
        let name = output::cell(flow[end].get("name"));
        let name = match flow[end]["kind"].as_str().unwrap_or_default() {
            "software" => name,
            "program" => format!("{name} (new)"),
            "unidentified" => "(unknown program)".to_owned(),
            "closed" => "(nothing listens)".to_owned(),
            kind => format!("{name} ({kind})"),
        };
        [name, output::some_of(&hosts(flow, end))]
    };
    let port = match (flow["port"].as_u64().unwrap_or_default(), flow["transport"] == "udp") {
        (0, _) => "-".to_owned(),
        (port, true) => format!("{port}/udp"),
        (port, false) => port.to_string(),
    };
    let numbers = ["connections", "permitted", "denied", "would_deny"].map(|field| output::cell(flow.get(field)));
    [end("from"), end("to")].into_iter().flatten().chain([port]).chain(numbers).collect()
}

fn hosts(flow: &Value, end: &str) -> Vec<String> {
    flow[format!("{end}_hosts")].as_array().into_iter().flatten().map(|host| output::cell(Some(host))).collect()
}
