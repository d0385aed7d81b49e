//! `selvedge discover`: what is used through broad segments, and by whom.

use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::usage::{ApplicationView, Discovered, PartView, Since};

use super::suggest;
use crate::args::Global;
use crate::command::warn;
use crate::output;

/// `selvedge discover`
#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Discover {
    /// Show who uses this application, by name, URL or host
    #[arg(value_name = "APPLICATION")]
    application: Option<String>,
    /// How far to go back: `30d`, `2026-01-31` or `2026-01-31T08:00:00Z`, for example
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = crate::duration::parse_past)]
    since: u64,
}

pub(crate) async fn run(args: Discover, global: &Global) -> anyhow::Result<ExitCode> {
    let answer: Verbatim<Discovered> =
        crate::command::client(global)?.ask("/api/v1/discover", &Since { since_ms: args.since }).await?;
    if output::is_json() {
        output::json(&answer)?;
        return Ok(ExitCode::SUCCESS);
    }
    suggest::warn_if_incomplete(&answer.missing, answer.since_ms, args.since);
    let applications = answer.applications.iter();
    let parts = applications.flat_map(|application| {
        let parts = application.parts.iter();
        parts.map(move |part| (application, part))
    });
    match args.application {
        None => {
            let row = |(application, part): (&ApplicationView, &PartView)| {
                let last = output::moment(part.last_ms);
                output::cells![
                    application.name,
                    part.hosts,
                    part.ports,
                    part.people,
                    part.sessions,
                    part.refused,
                    last,
                    part.through
                ]
            };
            let headers = ["application", "hosts", "ports", "users", "sessions", "denied", "last", "through"];
            output::table(&headers, parts.map(row))?;
        }
        Some(wanted) => {
            let host = &super::app::target::host(wanted);
            let is_it = |(application, part): &(&ApplicationView, &PartView)| {
                [&application.name, &part.name]
                    .into_iter()
                    .chain(&part.hosts)
                    .any(|name| name.eq_ignore_ascii_case(host))
            };
            let found: Vec<(&ApplicationView, &PartView)> = parts.filter(is_it).collect();
            anyhow::ensure!(
                !found.is_empty(),
                "nobody reached `{host}` through a wildcard or network; see `selvedge app list`"
            );
            let rows = found.iter().flat_map(|(_, part)| {
                part.users.iter().map(|user| {
                    let last = output::moment(user.last_ms);
                    output::cells![user.name, part.hosts, part.ports, user.sessions, user.refused, last]
                })
            });
            output::table(&["user", "hosts", "ports", "sessions", "denied", "last"], rows)?;
            let more: usize = found.iter().map(|(_, part)| part.people.saturating_sub(part.users.len())).sum();
            if more > 0 {
                warn(format_args!("and {more} more"));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
