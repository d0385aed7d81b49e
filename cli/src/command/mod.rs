//! One file per group of commands.

pub mod audit;
pub mod cluster;
pub mod context;
pub(crate) mod machines;
pub(crate) mod people;
pub mod policy;
pub mod runbook;
pub mod status;

use std::process::ExitCode;

use selvedge_api::change::{ChangedInfo, EnforcedInfo, OpenConnector};
use selvedge_api::{List, Verbatim};
use serde::de::DeserializeOwned;
use tracing::level_filters::LevelFilter;

use crate::api::Client;
use crate::args::{Args, Command, Global};
use crate::{grammar, install, output};
use audit::{channel, events, flows, receiver};
#[cfg(feature = "broker")]
use cluster::chaos;
#[cfg(feature = "broker")]
use cluster::config;
use cluster::{backup, broker, ca, health, organisation};
use machines::{
    agent, connector, device, gateway, join_rule, kubernetes, phone, portal, revoke, service, session, update, workload,
};
use people::{delegation, directory, group, keys, login, request, user};
use policy::{app, apply, discover, explain, import, revision, suggest};

/// Runs the command from the command line.
pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let global = args.global.with_environment()?;
    match args.command {
        #[cfg(feature = "broker")]
        Command::Setup(args) if args.foreground => return Box::pin(install::container::setup(args, global)).await,
        Command::Join(args) if args.foreground => return Box::pin(install::container::join(args, global)).await,
        Command::Broker(args) => return broker::run(args, &global).await,
        Command::Connector(connector::Command::Run(args)) => return service::connector(&args.config, &global).await,
        Command::Gateway(gateway::Command::Run(file)) => return service::gateway(&file.config, &global).await,
        Command::Agent(agent::Command::Run(file)) => return service::agent(&file.config, &global).await,
        Command::Portal(portal::Command::Run(file)) => return service::portal(&file.config, &global).await,
        Command::Portal(portal::Command::Attach { dir }) => return portal::attach(dir, &global).await,
        Command::Kubernetes(command) => return kubernetes::run(command, &global).await,
        Command::Client(command) => {
            return selvedge_client::command::run(command, global.context.as_deref(), &global.logs).await;
        }
        Command::Run(args) => {
            let command = selvedge_client::command::Command::Run(args);
            return selvedge_client::command::run(command, global.context.as_deref(), &global.logs).await;
        }
        #[cfg(feature = "broker")]
        Command::Demo(args) => return selvedge_demo::run(args).await,
        #[cfg(feature = "broker")]
        Command::Tour(args) => return selvedge_demo::tour(args).await,
        #[cfg(feature = "broker")]
        Command::Chaos(command) => return chaos::run(command).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut grammar::command(), "selvedge", &mut script);
            output::print(&String::from_utf8(script)?)?;
            return Ok(ExitCode::SUCCESS);
        }
        Command::Manual { dir } => {
            std::fs::create_dir_all(&dir)?;
            clap_mangen::generate_to(grammar::command().propagate_version(false), dir)?;
            return Ok(ExitCode::SUCCESS);
        }
        _ => {}
    }
    let level = match &args.command {
        Command::Directory(directory::Command::Sync(sync)) => sync.log_level(),
        _ => LevelFilter::WARN,
    };
    let telemetry = global.logs.start(level, "selvedge")?;
    let code = match args.command {
        #[cfg(feature = "broker")]
        Command::Setup(args) => install::setup(args).await,
        Command::Join(args) => install::join(args).await,
        Command::Leave(args) => install::leave(args).await,
        Command::Container(command) => install::container::run(command).await,
        Command::Cluster(command) => cluster::run(command, &global).await,
        #[cfg(feature = "broker")]
        Command::Config(command) => config::run(command, &global).await,
        Command::Connector(command) => connector::other(command, &global).await,
        Command::Gateway(command) => gateway::other(command, &global).await,
        Command::Agent(command) => agent::other(command, &global).await,
        Command::Portal(command) => portal::other(command, &global).await,
        Command::Workload(command) => workload::run(command, &global).await,
        Command::Context(command) => context::run(command),
        Command::Login(args) => login::login(args, &global).await,
        Command::Logout(args) => login::logout(args, &global).await,
        Command::App(command) => app::run(command, &global).await,
        Command::Apply(args) => apply::apply(args, &global).await,
        Command::Get(args) => apply::get(args, &global).await,
        Command::Diff(args) => apply::diff(args, &global).await,
        Command::Rename(args) => args.object.run(args.kind, &global).await,
        Command::Delete(args) => args.object.run(args.kind, &global).await,
        Command::Revision(command) => revision::run(command, &global).await,
        Command::Status(args) => status::status(args, &global).await,
        Command::Whoami(args) => status::whoami(args, &global).await,
        Command::Runbook { code } => runbook::run(&code),
        Command::Version => {
            output::result("version", selvedge_types::version());
            output::result("commit", crate::COMMIT.filter(|commit| !commit.is_empty()));
            let version = selvedge_client::terminal::version(crate::COMMIT);
            output::line(format_args!("selvedge {version}")).map(|()| ExitCode::SUCCESS)
        }
        Command::Backup(command) => backup::run(command, &global).await,
        Command::Update(args) => update::run(args, &global).await,
        Command::Ca(command) => ca::run(command, &global).await,
        Command::Health => health::run(&global).await,
        Command::Explain(args) => explain::explain(args, &global).await,
        Command::Discover(args) => discover::run(args, &global).await,
        Command::Flows(args) => flows::run(args, &global).await,
        Command::Suggest(args) => suggest::run(args, &global).await,
        Command::Import(command) => import::run(command),
        Command::Request(command) => request::run(command, &global).await,
        Command::Policy(command) => policy::run(command, &global).await,
        Command::Path(args) => explain::path(args, &global).await,
        Command::Events(args) => events::run(args, &global).await,
        Command::Audit(command) => audit::run(command, &global).await,
        Command::Token(command) => keys::token(command, &global).await,
        Command::Directory(command) => directory::run(command, &global).await,
        Command::Key(command) => keys::key(command, &global).await,
        Command::Name(command) => people::name::run(command, &global).await,
        Command::Delegation(command) => delegation::run(command, &global).await,
        Command::Organisation(command) => organisation::run(command, &global).await,
        Command::JoinRule(command) => join_rule::run(command, &global).await,
        Command::Code(command) => keys::code(command, &global).await,
        Command::User(command) => user::run(command, &global).await,
        Command::Group(command) => group::run(command, &global).await,
        Command::Device(command) => device::run(command, &global).await,
        Command::Phone(command) => phone::run(command, &global).await,
        Command::Channel(command) => channel::run(command, &global).await,
        Command::Receiver(command) => receiver::run(command, &global).await,
        Command::Session(command) => session::run(command, &global).await,
        Command::Revoke(args) => revoke::run(args.kind, args.which, &global).await,
        Command::Kubernetes(_) | Command::Client(_) | Command::Completions { .. } | Command::Manual { .. } => {
            Ok(ExitCode::SUCCESS)
        }
        #[cfg(feature = "broker")]
        Command::Demo(_) | Command::Tour(_) | Command::Chaos(_) => Ok(ExitCode::SUCCESS),
        Command::Broker(_) | Command::Run(_) => Ok(ExitCode::SUCCESS),
    };
    telemetry.stop().await;
    code
}

/// Creates an API client for the selected cluster.
pub fn client(global: &Global) -> anyhow::Result<Client> {
    if global.read == Some(crate::api::Read::Stale) {
        #[cfg(feature = "broker")]
        return cluster::rescue::stale_client(global);
        #[cfg(not(feature = "broker"))]
        anyhow::bail!("`--read stale` works only on a broker");
    }
    Ok(Client::new(&global.context()?, global.read)?)
}

/// Prints the result of a change: the whole response as JSON, or its log position and which brokers enforce it.
///
/// Returns exit code 1 if enforcement was requested and is not complete.
fn changed(answer: &Verbatim<ChangedInfo>, what: &str) -> anyhow::Result<ExitCode> {
    if output::is_json() {
        output::json(answer)?;
    } else {
        output::line(format_args!("{what} at position {}", answer.position))?;
        answer.enforced.iter().try_for_each(say_enforced)?;
    }
    let complete = answer.enforced.as_ref().is_none_or(|enforced| enforced.complete);
    Ok(if complete { ExitCode::SUCCESS } else { ExitCode::from(crate::NO) })
}

fn say_enforced(enforced: &EnforcedInfo) -> anyhow::Result<()> {
    for receipt in &enforced.receipts {
        let how = if receipt.how == "lease_over" { "lease expired" } else { "enforced" };
        output::line(format_args!("  {}: {how}", output::cell(&receipt.name)))?;
    }
    for broker in &enforced.open {
        let until = output::moment(broker.until_ms);
        output::line(format_args!(
            "  {}: not confirmed; enforced by {until} at the latest",
            output::cell(&broker.name)
        ))?;
    }
    for agent in &enforced.open_agents {
        output::line(format_args!("  agent {}: not confirmed; see `selvedge health`", output::cell(agent)))?;
    }
    for connector in &enforced.open_connectors {
        output::line(format_args!("  {}", offline_risk(connector)))?;
    }
    Ok(())
}

fn offline_risk(connector: &OpenConnector) -> String {
    format!(
        "connector {}: not confirmed; may carry offline sessions to {} until {} (delete it if its machine is gone)",
        output::cell(&connector.name),
        output::cell(&connector.applications.join(", ")),
        output::moment(connector.until_ms)
    )
}

/// Prints a warning to standard error.
pub fn warn(what: impl std::fmt::Display) {
    use std::io::Write as _;
    // If standard error is closed, nobody is interested in warnings.
    let _ = writeln!(std::io::stderr(), "{}", output::clean_lines(&what.to_string()));
}

/// Fetches all pages of a list and joins them. `next` says where the page after one starts.
pub(crate) async fn pages<T: List + DeserializeOwned>(
    client: &Client,
    path: &str,
    query: &[(&str, String)],
    next: fn(&T) -> Option<String>,
) -> anyhow::Result<Verbatim<T>> {
    let mut page: Verbatim<T> = client.read(path, query).await?;
    let mut rows = page.take_rows();
    while let Some(after) = next(&page) {
        page = client.read(path, &[query, &[("after", after)]].concat()).await?;
        rows.extend(page.take_rows());
    }
    page.set_rows(rows);
    Ok(page)
}
