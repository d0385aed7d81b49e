//! `selvedge update`: the versions of all machines, and the rollouts that update them.

mod follow;
mod status;

use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_api::change::ChangedInfo;
use selvedge_api::updates::{NewRollout, ResumeRollouts, UpdateSettings, UpdateStatus, WhichRollouts};
use serde::Serialize;

use crate::api::{self, Client, Wait};
use crate::args::Global;
use crate::{duration, output};

const PATH: &str = "/api/v1/updates";
/// The value that removes a setting.
const NONE: &str = "none";

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    status: status::Filter,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show each group's rollout and every machine's version (the default)
    #[command(aliases = ["list", "ls"])]
    Status(status::Filter),
    /// Roll out a version: brokers one at a time after a backup, then the other machines
    ///
    /// Shows the progress until no machine can be updated now. Exits with 1 if the rollout fails, is stopped or needs an
    /// administrator. The rollout continues if you interrupt the command.
    Start(Start),
    /// Set a group's maintenance window and canaries
    Set(Set),
    /// Start no more updates; installations in progress finish
    Pause(Groups),
    /// Continue a paused rollout, or retry a failed one
    Resume {
        #[command(flatten)]
        groups: Groups,
        /// Leave out this machine until the target changes: its name or ID; repeatable
        #[arg(long, value_name = "MACHINE")]
        skip: Vec<String>,
    },
    /// Remove the target, so that no more machines update
    Off(Groups),
    /// Install a downloaded update on this machine; run by systemd
    #[command(hide = true)]
    Apply,
}

#[derive(Debug, clap::Args)]
struct Groups {
    /// Only this update group, such as `brokers`, `clients`, `connectors` or `connectors/NAME`; repeatable
    #[arg(long = "group", value_name = "GROUP")]
    names: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct Start {
    /// The version to install
    #[arg(value_name = "VERSION")]
    target: String,
    #[command(flatten)]
    groups: Groups,
    /// The folder that brokers fetch this and later releases from, or `none`; `{version}` is replaced
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Update brokers without writing a backup first
    #[arg(long)]
    without_backup: bool,
    /// Return as soon as the target is set
    #[arg(long)]
    detach: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
struct Set {
    /// The update group, such as `brokers`, `clients`, `connectors` or `connectors/NAME`
    group: String,
    /// When updates may start, such as `sat,sun 02:00-04:00 Europe/Berlin`, or `none`; daily and UTC by default
    #[arg(long, group = "settings")]
    window: Option<String>,
    /// A machine that updates first (repeatable), a number of machines, or `none`
    #[arg(long, value_name = "MACHINE", group = "settings")]
    canary: Vec<String>,
    /// How long the canaries must stay healthy before the other machines follow; initially 10m
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, group = "settings")]
    soak: Option<Duration>,
}

pub(crate) async fn run(args: Args, global: &Global) -> anyhow::Result<ExitCode> {
    let client = || crate::command::client(global);
    match args.command.unwrap_or(Command::Status(args.status)) {
        Command::Apply => return crate::install::update::apply(),
        Command::Start(args) => return start(&client()?, args).await,
        Command::Status(filter) => status::show(&client()?, filter).await.map_err(explain_missing_route)?,
        Command::Set(args) => {
            let groups = [args.group.clone()];
            change_and_show(&client()?, "settings", &args.into_request(), &groups).await?;
        }
        Command::Pause(Groups { names }) => {
            change_and_show(&client()?, "pause", &WhichRollouts { groups: names.clone() }, &names).await?;
        }
        Command::Resume { groups: Groups { names }, skip } => {
            change_and_show(&client()?, "resume", &ResumeRollouts { groups: names.clone(), skip }, &names).await?;
        }
        Command::Off(Groups { names }) => {
            change_and_show(&client()?, "off", &WhichRollouts { groups: names.clone() }, &names).await?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl Set {
    fn into_request(self) -> UpdateSettings {
        let canary_count: Option<u32> = match &self.canary[..] {
            [only] if only == NONE => Some(0),
            [only] => only.parse().ok(),
            _ => None,
        };
        UpdateSettings {
            group: self.group,
            window: self.window.map(empty_if_none),
            canaries: (canary_count.is_none() && !self.canary.is_empty()).then_some(self.canary),
            canary_count,
            soak_s: self.soak.map(|soak| soak.as_secs()),
        }
    }
}

async fn start(client: &Client, args: Start) -> anyhow::Result<ExitCode> {
    let rollout = NewRollout {
        version: args.target.trim_start_matches('v').to_owned(),
        groups: args.groups.names,
        source: args.from.map(empty_if_none),
        without_backup: args.without_backup,
    };
    change(client, "start", &rollout).await?;
    output::result("target", &rollout.version);
    if args.detach {
        output::line(format_args!("updating to {}; `selvedge update` shows the progress", rollout.version))?;
        return Ok(ExitCode::SUCCESS);
    }
    output::line(format_args!("updating to {}; this continues if you press Ctrl-C", rollout.version))?;
    follow::follow(client, &rollout).await
}

async fn change_and_show(client: &Client, route: &str, body: &impl Serialize, groups: &[String]) -> anyhow::Result<()> {
    change(client, route, body).await?;
    match client.read::<UpdateStatus>(PATH, &status::query(groups, 0)).await {
        Ok(answer) if route == "pause" && answer.groups.iter().all(|group| group.target.is_none()) => {
            output::line("nothing to pause: no target is set")
        }
        Ok(answer) => status::print_groups(&answer.groups),
        // A broker may be restarting because of the change.
        Err(error) => output::line(format_args!("the change is saved, but the status is unavailable: {error}")),
    }
}

async fn change(client: &Client, route: &str, body: &impl Serialize) -> anyhow::Result<()> {
    let changed = client.change::<ChangedInfo>(Method::POST, &format!("{PATH}/{route}"), body, Wait::Committed).await;
    changed.map(drop).map_err(|error| explain_missing_route(error.into()))
}

/// These routes answer 422 for an unknown name, so 404 means that the broker lacks them.
fn explain_missing_route(error: anyhow::Error) -> anyhow::Error {
    if error.downcast_ref::<api::Error>().is_some_and(api::Error::is_not_found) {
        return anyhow::anyhow!(
            "the broker is too old for automatic updates: install the new package on one broker at a time, then run \
             `selvedge cluster finalise`"
        );
    }
    error
}

fn empty_if_none(value: String) -> String {
    if value == NONE { String::new() } else { value }
}
