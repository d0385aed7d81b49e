//! `selvedge cluster offline`, which uses the broker's local socket.

use std::process::ExitCode;

use selvedge_broker::node::local::{self, OfflineApplication, OfflineOrder, OfflineStatus};
use selvedge_types::span;

use super::config::OfBroker;
use crate::args::Global;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show which applications this broker serves without a quorum, and for how long
    #[command(arg = output::json_flag())]
    Status(OfBroker),
    /// End a user's or workload's offline sessions on this broker, and refuse new ones
    ///
    /// Repeat it on every broker that runs. It lasts until `allow`, or until the broker has had a quorum for an hour.
    #[command(arg = output::json_flag())]
    ShutOut {
        /// Name of the user or workload
        #[arg(value_name = "USER")]
        name: String,
        #[command(flatten)]
        of: OfBroker,
    },
    /// End all offline sessions on this broker, and refuse new ones
    ///
    /// Repeat it on every broker that runs. It lasts until `allow`, or until the broker has had a quorum for an hour.
    #[command(arg = output::json_flag())]
    End(OfBroker),
    /// Undo `shut-out` for a user or workload; without a name, undo `end`
    #[command(arg = output::json_flag())]
    Allow {
        /// Name of the user or workload
        #[arg(value_name = "USER")]
        name: Option<String>,
        #[command(flatten)]
        of: OfBroker,
    },
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    let (order, of) = match command {
        Command::Status(of) => (None, of),
        Command::ShutOut { name, of } => (Some(OfflineOrder::ShutOut(name)), of),
        Command::End(of) => (Some(OfflineOrder::End), of),
        Command::Allow { name, of } => (Some(OfflineOrder::Allow(name)), of),
    };
    let status = local::offline(&of.load(global)?.config.data_dir, order).await?;
    if output::is_json() {
        output::json(&status)?;
    } else {
        show(&status)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn show(status: &OfflineStatus) -> anyhow::Result<()> {
    output::line(match status.has_lease {
        true => {
            "quorum    yes: offline access is not in use, and only `selvedge user disable` shuts a user out".to_owned()
        }
        false => format!("quorum    no\nsessions  {} offline", status.sessions),
    })?;
    if !status.shut_out.is_empty() {
        output::line(format_args!("shut out  {}", output::cell(&status.shut_out.join(", "))))?;
    }
    if status.applications.is_empty() {
        return output::line("No application has `offline_for`.");
    }
    let row = |it: &OfflineApplication| {
        let state = match (&it.problem, it.connectors.is_empty(), status.has_lease) {
            (Some(problem), ..) => problem.clone(),
            (None, true, true) => "no connector that is online holds a grant".to_owned(),
            (None, true, false) => "no connector carries it offline for this broker".to_owned(),
            (None, false, true) => "ready".to_owned(),
            (None, false, false) => format!("served for another {}", span(it.left_ms)),
        };
        output::cells![it.name, it.offline_for, it.connectors.join(", "), state]
    };
    output::line("")?;
    output::table(&["APPLICATION", "OFFLINE FOR", "CONNECTORS", "STATUS"], status.applications.iter().map(row))
}
