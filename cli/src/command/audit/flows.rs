//! `selvedge flows`: which programs talk to which.

use std::collections::BTreeSet;
use std::process::ExitCode;

use selvedge_api::flows::{Edge, FlowMap, Node, NodeKind};
use selvedge_api::usage::Since;
use selvedge_api::{Open, Verbatim};
use selvedge_domain::agent::Protocol;

use crate::args::Global;
use crate::output;

/// `selvedge flows`
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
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
}

pub(crate) async fn run(args: Flows, global: &Global) -> anyhow::Result<ExitCode> {
    let mut answer: Verbatim<FlowMap> =
        crate::command::client(global)?.ask("/api/v1/flows", &Since { since_ms: args.since }).await?;
    let is_wanted = |flow: &Edge| {
        let has_program = |name: &String| flow.from.name == *name || flow.to.name == *name;
        let has_host = |name: &String| flow.from_hosts.contains(name) || flow.to_hosts.contains(name);
        args.program.as_ref().is_none_or(has_program)
            && args.host.as_ref().is_none_or(has_host)
            && !(args.unpermitted && flow.permitted)
    };
    answer.retain(is_wanted);
    if output::is_json() {
        output::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    crate::command::policy::suggest::warn_if_incomplete(&answer.missing, answer.since_ms, args.since);
    let flows = &answer.flows;
    if flows.is_empty() {
        crate::command::warn("no flows match; `selvedge agent list` shows the hosts that report any");
        return Ok(ExitCode::SUCCESS);
    }
    let headers = ["from", "on", "to", "on", "port", "connections", "permitted", "denied", "would deny"];
    output::table(&headers, flows.iter().map(row))?;
    Ok(ExitCode::SUCCESS)
}

fn row(flow: &Edge) -> Vec<String> {
    let end = |Node { name, kind }: &Node| match kind.known() {
        Some(NodeKind::Software) => name.clone(),
        Some(NodeKind::Program) => format!("{name} (new)"),
        Some(NodeKind::Unidentified) => "(unknown program)".to_owned(),
        Some(NodeKind::Closed) => "(nothing listens)".to_owned(),
        _ => format!("{name} ({kind})"),
    };
    let hosts = |hosts: &BTreeSet<String>| output::some_of(&Vec::from_iter(hosts.iter().cloned()));
    let port = match (flow.port, flow.transport == Open::Known(Protocol::Udp)) {
        (0, _) => "-".to_owned(),
        (port, true) => format!("{port}/udp"),
        (port, false) => port.to_string(),
    };
    output::cells![
        end(&flow.from),
        hosts(&flow.from_hosts),
        end(&flow.to),
        hosts(&flow.to_hosts),
        port,
        flow.connections,
        flow.permitted,
        flow.denied,
        flow.would_deny
    ]
}
