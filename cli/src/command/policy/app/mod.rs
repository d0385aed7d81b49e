//! `selvedge app`. An application is a `Segment` in files and in the API.

pub mod create;
mod delete;
mod routing;
mod server_config;
mod set;
pub mod target;

use std::process::ExitCode;

use selvedge_domain::spec::{Kind, Object, Policy, Segment};
use serde::Serialize;
use serde_json::json;

use super::{apply, lifecycle, policy_rules};
use crate::args::Global;
use crate::lookup::{Show, is_same};
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List applications
    #[command(arg = output::json_flag())]
    List,
    /// Show an application and the policies that apply to it
    #[command(mut_arg("name", |arg| arg.help(target::HELP)))]
    Show(Show),
    /// Publish an application, and allow groups or users to reach it
    ///
    /// Creates the application (`Segment` in files) and its policy as one revision, with a DNS zone and a connector
    /// group if they are missing. Overwrites nothing, and refuses a host that a wildcard or network already covers. If
    /// you keep the configuration in files, add the output of `get -o yaml` to them before the next `apply --prune`.
    Create(create::Create),
    /// Allow groups or users to reach an application, with a new policy
    Allow(policy_rules::Allow),
    /// Change an application's hosts, ports, connector groups or routing; each option replaces its list
    Set(set::Set),
    /// Print what an SSH, Kubernetes or PostgreSQL server needs in order to sign users in without keys or passwords
    ServerConfig(server_config::ServerConfig),
    /// Rename an application; policies follow, and sessions stay open
    Rename(lifecycle::Rename),
    /// Deny all connections to an application, and end its sessions
    Disable(lifecycle::Disable),
    /// Enable a disabled application
    Enable(lifecycle::Disable),
    /// Delete an application, with the allow policies and DNS zone that serve only it
    Delete(delete::Delete),
}

#[derive(Serialize)]
struct Application<'a> {
    #[serde(flatten)]
    segment: &'a Segment,
    policies: Vec<&'a str>,
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let all = async || anyhow::Ok(apply::all(&crate::command::client(global)?, &[]).await?.objects);
    match command {
        Command::List if output::is_json() => {
            output::json(&json!({ "applications": Vec::from_iter(segments(&all().await?)) }))?
        }
        Command::List => output::table(&COLUMNS, segments(&all().await?).map(row))?,
        Command::Show(Show { name }) => show(&all().await?, &name)?,
        Command::Create(args) => return create::run(args, global).await,
        Command::Allow(args) => return policy_rules::allow(args, global).await,
        Command::Set(args) => return set::run(args, global).await,
        Command::ServerConfig(args) => return server_config::run(args, global).await,
        Command::Rename(args) => return args.run(Kind::Segment, global).await,
        Command::Disable(args) => return args.run(Kind::Segment, true, global).await,
        Command::Enable(args) => return args.run(Kind::Segment, false, global).await,
        Command::Delete(args) => return delete::run(args, global).await,
    }
    Ok(ExitCode::SUCCESS)
}

const COLUMNS: [&str; 6] = ["name", "hosts", "tcp", "udp", "connector groups", "status"];

fn row(app: &Segment) -> Vec<String> {
    let hosts = match output::some_of(&[&app.hosts[..], &app.networks].concat()) {
        _ if app.exit && app.hosts.is_empty() && app.networks.is_empty() => "the internet (exit)".to_owned(),
        hosts if app.exit => format!("{hosts} (exit)"),
        hosts => hosts,
    };
    let status = if app.disabled == Some(true) { "disabled" } else { "enabled" }.to_owned();
    output::cells![app.name, hosts, app.tcp, app.udp, app.connector_groups, status]
}

fn show(objects: &[Object], name: &str) -> anyhow::Result<()> {
    let segment = target::find(objects, name)?;
    let policies: Vec<&Policy> = policy_rules::policies(objects).filter(|policy| may_apply(policy, segment)).collect();
    if output::is_json() {
        return output::json(&Application { segment, policies: policies.iter().map(|it| it.name.as_str()).collect() });
    }
    output::details(segment)?;
    output::line("\nPolicies that may apply; `selvedge policy who-can` shows the result:")?;
    policy_rules::table(policies)
}

/// Only a broker can evaluate Cedar, so such a policy counts unless it names only other applications.
fn may_apply(policy: &Policy, app: &Segment) -> bool {
    let Some(rule) = policy.allow.as_ref().or(policy.deny.as_ref()) else {
        let text = policy.cedar.to_lowercase();
        let is_named = |name: &String| text.contains(&format!("::\"{}\"", name.to_lowercase()));
        return !text.contains("resource in segment") || is_named(&app.name) || app.groups.iter().any(is_named);
    };
    let is_for_all = [&rule.segments, &rule.segment_groups, &rule.software, &rule.to].iter().all(|it| it.is_empty());
    is_for_all
        || rule.segments.iter().any(|name| is_same(name, &app.name))
        || rule.segment_groups.iter().any(|name| app.groups.iter().any(|group| is_same(name, group)))
}

fn segments(objects: &[Object]) -> impl Iterator<Item = &Segment> {
    objects.iter().filter_map(|object| if let Object::Segment(segment) = object { Some(segment) } else { None })
}
