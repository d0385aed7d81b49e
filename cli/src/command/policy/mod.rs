//! `selvedge policy`: the schema of policies, and what they amount to.

pub mod app;
pub mod apply;
pub mod bulk;
pub mod discover;
pub(crate) mod effects;
pub mod explain;
pub mod import;
pub mod lifecycle;
pub(super) mod object;
pub(super) mod policy_rules;
pub mod revision;
pub(super) mod simulate;
pub mod suggest;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::explain::{WhatCan, WhoCan};
use selvedge_api::machines::DeviceView;
use selvedge_api::usage::{PolicyUsage, PolicyUseView, Since};
use selvedge_domain::policy::Circumstance;
use selvedge_domain::policy::SCHEMA;
use selvedge_domain::spec::Kind;

use crate::api::AsOf;
use crate::args::{Files, Global};
use crate::lookup::{self, Show};
use crate::{objects, output};

#[derive(Debug, clap::Subcommand)]
pub enum Policy {
    /// List policies
    #[command(arg = output::json_flag())]
    List,
    /// Show a policy, as input for `selvedge apply`
    Show(Show),
    /// Allow or deny access to applications; for conditions such as MFA or posture, use `selvedge apply`
    Create(policy_rules::Create),
    /// Delete a policy
    Delete(object::Delete),
    /// Run the `tests` of all policies; exits with 1 if one fails
    Test {
        /// Test with these changes, without applying them: file, directory or `-`; may be repeated
        #[arg(short = 'f', long = "file", value_name = "FILE|DIR|-")]
        files: Vec<PathBuf>,
        /// Include subdirectories
        #[arg(short, long)]
        recursive: bool,
    },
    /// Replay recorded sessions and denials against a change; exits with 1 if a decision differs or a sign-in would end
    #[command(mut_arg("files", |files| files.required(false).required_unless_present("raise_version")))]
    #[command(arg = output::json_flag())]
    Simulate {
        #[command(flatten)]
        files: Files,
        /// Simulate finalising the upgrade
        #[arg(long, conflicts_with = "prune")]
        raise_version: bool,
        /// Also delete every object that is missing from the files
        #[arg(long)]
        prune: bool,
        /// How far to go back: `7d`, `2026-01-31` or `2026-01-31T08:00:00Z`, for example
        #[arg(long, value_name = "TIME", default_value = "7d", value_parser = crate::duration::parse_past)]
        since: u64,
    },
    /// Show when each policy last matched, and which allow policies are unused
    #[command(arg = output::json_flag())]
    Usage {
        /// Allow policies without a match since this time count as unused: `90d` or `2026-01-31`, for example
        #[arg(long, value_name = "TIME", default_value = "90d", value_parser = crate::duration::parse_past)]
        since: u64,
    },
    /// Print the Cedar schema: every attribute that policies can use
    #[command(arg = output::json_flag())]
    Schema {
        /// Print the JSON Schema of configuration files instead, with which editors complete and check them
        #[arg(long)]
        files: bool,
    },
    /// List the users and workloads that can reach an application
    #[command(arg = output::json_flag())]
    WhoCan {
        #[arg(help = app::target::HELP)]
        target: String,
        /// Transport protocol
        #[arg(long, value_parser = ["tcp", "udp"], default_value = "tcp")]
        transport: String,
        /// Through the exit of this connector group
        #[arg(long, value_name = "GROUP")]
        exit: Option<String>,
        #[command(flatten)]
        as_of: AsOf,
    },
    /// List what a user can reach
    #[command(arg = output::json_flag())]
    WhatCan {
        /// User, as NAME or DIRECTORY/NAME; with `--workload`, the name of a workload
        name: String,
        /// The name is that of a workload
        #[arg(long)]
        workload: bool,
        /// Name or ID of the user's device (default: any on which the user is signed in)
        #[arg(long, conflicts_with = "workload")]
        device: Option<String>,
        #[command(flatten)]
        as_of: AsOf,
    },
}

pub(crate) async fn run(command: Policy, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Policy::List => policy_rules::list(global).await?,
        Policy::Show(show) => return object::show(Kind::Policy, show, global).await,
        Policy::Create(args) => return policy_rules::create(args, global).await,
        Policy::Delete(args) => return args.run(Kind::Policy, global).await,
        Policy::Test { files, recursive } => return apply::test(Files { files, recursive }, global).await,
        Policy::Simulate { files, raise_version, prune, since } => {
            return simulate::run(&files, raise_version, prune, since, global).await;
        }
        Policy::Usage { since } => usage(since, global).await?,
        Policy::Schema { files: true, .. } => output::json(&objects::json_schema())?,
        Policy::Schema { .. } if output::is_json() => output::json(&serde_json::json!({ "schema": SCHEMA }))?,
        Policy::Schema { .. } => output::print(SCHEMA)?,
        Policy::WhoCan { target, transport, exit, as_of } => {
            let client = super::client(global)?.looking_at(&as_of);
            let account = selvedge_domain::words::account_in(&target);
            let place = account.and_then(|account| target.strip_prefix(account)?.strip_prefix('@')).unwrap_or(&target);
            let (host, port) =
                app::target::endpoint(&client, place, None, &transport).await.map_err(|error| as_of.explain(error))?;
            let mut query = vec![("host", host), ("port", port.to_string()), ("transport", transport)];
            query.extend(exit.map(|group| ("exit", group)));
            query.extend(account.map(|account| ("account", account.to_owned())));
            let answer: Verbatim<WhoCan> = client.read("/api/v1/reach/who", &query).await?;
            let columns = OptionalColumns::of(answer.principals.iter().map(|row| (&row.accounts, &row.depends_on)));
            output::list(&answer, &columns.after(&["name", "directory", "id"]), |row| {
                [output::cells![row.name, row.directory, row.id], columns.cells(&row.accounts, &row.depends_on)]
                    .concat()
            })?;
            if !output::is_json() && answer.count > answer.principals.len() {
                output::line(format_args!("and {} more", answer.count - answer.principals.len()))?;
            }
        }
        Policy::WhatCan { name, workload, device, as_of } => {
            let mut query = vec![(if workload { "workload" } else { "user" }, name)];
            if let Some(device) = device {
                query.push(("device", lookup::id::<DeviceView>(&super::client(global)?, &device, &query).await?));
            }
            let answer: Verbatim<WhatCan> =
                super::client(global)?.looking_at(&as_of).read("/api/v1/reach/what", &query).await?;
            let columns = OptionalColumns::of(answer.applications.iter().map(|row| (&row.accounts, &row.depends_on)));
            output::list(&answer, &columns.after(&["application", "hosts", "ports"]), |row| {
                [output::cells![row.segment, row.hosts, row.ports], columns.cells(&row.accounts, &row.depends_on)]
                    .concat()
            })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The columns of `who-can` and `what-can` that are shown only if a row needs them.
struct OptionalColumns {
    has_accounts: bool,
    has_conditions: bool,
}

impl OptionalColumns {
    fn of<'a>(mut rows: impl Iterator<Item = (&'a Vec<String>, &'a BTreeSet<Circumstance>)> + Clone) -> Self {
        Self {
            has_accounts: rows.clone().any(|(accounts, _)| !accounts.is_empty()),
            has_conditions: rows.any(|(_, depends_on)| !depends_on.is_empty()),
        }
    }

    fn after(&self, headers: &[&'static str]) -> Vec<&'static str> {
        let optional = [self.has_accounts.then_some("accounts"), self.has_conditions.then_some("depends on")];
        headers.iter().copied().chain(optional.into_iter().flatten()).collect()
    }

    fn cells(&self, accounts: &[String], depends_on: &BTreeSet<Circumstance>) -> Vec<String> {
        let accounts = self.has_accounts.then(|| output::cell(&accounts.to_vec()));
        accounts
            .into_iter()
            .chain(self.has_conditions.then(|| output::cell(&Circumstance::in_words(depends_on))))
            .collect()
    }
}

async fn usage(since: u64, global: &Global) -> anyhow::Result<()> {
    let answer: Verbatim<PolicyUsage> =
        super::client(global)?.ask("/api/v1/policies/usage", &Since { since_ms: since }).await?;
    if output::is_json() {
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
        output::line(format_args!("  selvedge policy delete {}", if is_plain { name } else { format!("'{name}'") }))?;
    }
    Ok(())
}
