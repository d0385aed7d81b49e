//! `selvedge policy`: the schema of policies, and what they amount to.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use selvedge_api::Verbatim;
use selvedge_api::explain::{WhatCan, WhoCan};
use selvedge_api::usage::{PolicyUsage, PolicyUseView, Since};
use selvedge_domain::policy::SCHEMA;

use super::{apply, simulate, suggest};
use crate::args::{Files, Global};
use crate::{objects, output};

#[derive(Debug, clap::Subcommand)]
pub enum Policy {
    /// Check the expected verdicts (`tests`) of all policies; exits with 1 if one is not met
    Test {
        /// Also apply these files, without changing anything: file, directory or `-`; may be repeated
        #[arg(short = 'f', long = "file", value_name = "FILE|DIR|-")]
        files: Vec<PathBuf>,
        /// Include subdirectories
        #[arg(short, long)]
        recursive: bool,
    },
    /// Show what a change would have meant for recorded sessions and denials
    #[command(mut_arg("files", |files| files.required(false).required_unless_present("raise_version")))]
    Simulate {
        #[command(flatten)]
        files: Files,
        /// Show what `cluster raise-version` would have meant
        #[arg(long, conflicts_with = "prune")]
        raise_version: bool,
        /// Also delete every object that is missing from the files
        #[arg(long)]
        prune: bool,
        /// How far to go back: `7d`, `2026-01-31` or `2026-01-31T08:00:00Z`, for example
        #[arg(long, value_name = "TIME", default_value = "7d", value_parser = crate::duration::parse_past)]
        since: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show when each policy last decided something, and which permits are ready to be removed
    Usage {
        /// Permits that have decided nothing since then are unused: `90d` or `2026-01-31`, for example
        #[arg(long, value_name = "TIME", default_value = "90d", value_parser = crate::duration::parse_past)]
        since: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the Cedar schema: everything that a policy can ask for
    Schema {
        /// Print the JSON Schema of configuration files instead, with which editors complete and check them
        #[arg(long)]
        files: bool,
    },
    /// List the users and workloads that can reach an application
    WhoCan {
        /// The application
        #[arg(value_name = "HOST:PORT")]
        target: String,
        /// Transport protocol
        #[arg(long, value_parser = ["tcp", "udp"], default_value = "tcp")]
        transport: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List what a user can reach
    WhatCan {
        /// User, as `userName` or `directory/userName`; with `--workload`, the name of a workload
        name: String,
        /// The name is that of a workload
        #[arg(long)]
        workload: bool,
        /// ID of the user's device; by default, the only one on which the user is logged in
        #[arg(long, conflicts_with = "workload")]
        device: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub async fn run(command: Policy, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Policy::Test { files, recursive } => return apply::test(Files { files, recursive }, global).await,
        Policy::Simulate { files, raise_version, prune, since, json } => {
            return simulate::run(&files, raise_version, prune, since, json, global).await;
        }
        Policy::Usage { since, json } => usage(since, json, global).await?,
        Policy::Schema { files: true } => output::json(&objects::json_schema())?,
        Policy::Schema { files: false } => output::print(SCHEMA)?,
        Policy::WhoCan { target, transport, json } => {
            let (host, port) = target.rsplit_once(':').context("write the application as HOST:PORT")?;
            let host = host.trim_matches(['[', ']']).to_owned();
            let query = [("host", host), ("port", port.to_owned()), ("transport", transport)];
            let answer: Verbatim<WhoCan> = super::client(global)?.read("/api/v1/reach/who", &query).await?;
            output::list(
                &answer,
                &["name", "directory", "id"],
                |it| output::cells![it.name, it.directory, it.id],
                json,
            )?;
            if !json && answer.count > answer.principals.len() {
                output::line(format_args!("and {} more", answer.count - answer.principals.len()))?;
            }
        }
        Policy::WhatCan { name, workload, device, json } => {
            let mut query = vec![(if workload { "workload" } else { "user" }, name)];
            query.extend(device.map(|device| ("device", device)));
            let answer: Verbatim<WhatCan> = super::client(global)?.read("/api/v1/reach/what", &query).await?;
            output::list(
                &answer,
                &["segment", "hosts", "ports"],
                |it| output::cells![it.segment, it.hosts, it.ports],
                json,
            )?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn usage(since: u64, as_json: bool, global: &Global) -> anyhow::Result<()> {
    let answer: Verbatim<PolicyUsage> =
        super::client(global)?.ask("/api/v1/policies/usage", &Since { since_ms: since }).await?;
    if as_json {
        return output::json(&answer);
    }
    suggest::warn_if_incomplete(&answer.missing, answer.since_ms, since);
    let policies = || answer.policies.iter();
    let row = |policy: &PolicyUseView| {
        let effect = if policy.simulated { "simulated" } else { &policy.effect };
        let [last, created] = [policy.last_ms, policy.created_ms].map(|at_ms| at_ms.map(output::moment));
        output::cells![policy.name, effect, policy.times, last, created]
    };
    output::table(&["policy", "effect", "decisions", "last", "created"], policies().map(row))?;
    // If records are missing, nobody knows.
    let is_complete = answer.since_ms <= since && answer.missing.is_empty();
    let is_unused = |policy: &&PolicyUseView| {
        let is_old = policy.created_ms.is_none_or(|created_ms| created_ms < since);
        is_complete && is_old && policy.last_ms.is_none() && policy.effect == "permit"
    };
    let unused: Vec<&PolicyUseView> = policies().filter(is_unused).collect();
    if !unused.is_empty() {
        output::line(format_args!("\nunused since {}; to remove them:", output::moment(since)))?;
    }
    for policy in unused {
        let name = output::cell(&policy.name);
        let is_plain = name.chars().all(|c| c.is_alphanumeric() || "-_.".contains(c));
        output::line(format_args!("  selvedge delete policy {}", if is_plain { name } else { format!("'{name}'") }))?;
    }
    Ok(())
}
