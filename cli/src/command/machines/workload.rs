//! `selvedge workload`

use std::process::ExitCode;

use selvedge_api::Verbatim;
use selvedge_api::machines::{WorkloadList, WorkloadView};
use selvedge_client::command::Enrol;

use super::{machine, revoke};
use crate::args::Global;
use crate::command::people::identity::Which;
use crate::command::people::keys::Kind;
use crate::lookup::Show;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List workloads
    #[command(arg = output::json_flag())]
    List,
    /// Show a workload
    Show(Show),
    /// Add a workload: prints a join token and the command to run on its machine
    #[command(mut_arg("name", |arg| arg.required(true).help("Name of the workload")))]
    #[command(mut_arg("group", |arg| arg.hide(true)))]
    Create(machine::Create),
    /// Delete a revoked workload, so that its name can be used again
    ///
    /// Policies that deny the workload also deny the next one of that name. Policies that allow it do not allow the
    /// next one until they are deleted and applied again.
    Delete(machine::Delete),
    /// Permanently revoke a workload, and close its sessions
    Revoke(Which),
    /// Enrol this machine as an instance of a workload; then connect with `selvedge client`
    Enrol(Box<Enrol>),
}

pub(crate) async fn run(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Enrol(args) => selvedge_client::command::enrol(*args, true).await,
        Command::Show(show) => show.run::<WorkloadView>(global).await,
        Command::Create(args) => machine::create(Kind::Workload, args, global).await,
        Command::Revoke(which) => revoke::run(Kind::Workload, which, global).await,
        Command::Delete(args) => machine::delete::<WorkloadView>(Kind::Workload, args, global).await,
        Command::List => {
            let answer: Verbatim<WorkloadList> = crate::command::client(global)?.read("/api/v1/workloads", &[]).await?;
            let headers = ["id", "name", "site", "addresses", "instances", "revoked", "quarantined", "joined"];
            let row = |it: &WorkloadView| {
                output::cells![it.id, it.name, it.site, it.addresses, it.instances, it.revoked, it.held, it.joined]
            };
            output::list(&answer, &headers, row)?;
            Ok(ExitCode::SUCCESS)
        }
    }
}
