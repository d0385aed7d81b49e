//! `selvedge-client`: the commands of `selvedge client` as a small program of their own.

use std::process::ExitCode;

use selvedge_client::command::{self, Command, SystemCommand};
use selvedge_client::terminal::{self, telemetry};

/// Connect this machine to private applications.
#[derive(Debug, clap::Parser)]
#[command(name = "selvedge-client", version = terminal::version(option_env!("SELVEDGE_COMMIT")))]
#[command(propagate_version = true, max_term_width = 110)]
struct Args {
    /// Cluster to sign in to (default: the current context)
    #[arg(long, global = true, env = "SELVEDGE_CONTEXT", value_name = "NAME", help_heading = "Global options")]
    context: Option<String>,
    #[command(flatten, next_help_heading = "Global options")]
    logs: telemetry::Flags,
    #[command(subcommand)]
    command: AnyCommand,
}

#[derive(Debug, clap::Subcommand)]
enum AnyCommand {
    #[command(flatten)]
    Client(Box<Command>),
    #[command(flatten)]
    System(SystemCommand),
}

fn main() -> ExitCode {
    let command = || terminal::grammar::apply(<Args as clap::CommandFactory>::command(), &|_| true);
    terminal::main(command, &Vec::from_iter(std::env::args_os()), async |args: Args| match args.command {
        AnyCommand::Client(command) => command::run(*command, args.context.as_deref(), &args.logs).await,
        AnyCommand::System(command) => command.run(&args.logs).await,
    })
}
