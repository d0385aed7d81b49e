//! Command-line arguments.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::{Parser, Subcommand};
use selvedge_proto::identity::Pin;

use crate::api::Read;
use crate::command::{
    agent, app, apply, audit, cluster, connector, context, discover, events, explain, flows, gateway, health, identity,
    import, join_rule, keys, kubernetes, login, policy, portal, receiver, request, revision, revoke, session, suggest,
};
#[cfg(feature = "broker")]
use crate::command::{broker, chaos, config};
use crate::context::{Context, Contexts, Token};
use crate::{install, telemetry};

const EXIT_CODES: &str = "\
Exit codes:
  0  success; access allowed; no differences
  1  access denied; differences, damage, problems or warnings found; change not yet enforced everywhere
  2  error";

/// Access to private applications for users and workloads, without putting them on a network.
#[derive(Debug, Parser)]
#[command(name = "selvedge", version, propagate_version = true, max_term_width = 110, after_help = EXIT_CODES)]
pub struct Args {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

/// Options of every command. Their possible values are named in the text and hidden otherwise: values with their own
/// help would switch `--help` of every command to clap's long layout.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Cluster to connect to, as named by `selvedge context add`, instead of the current one
    #[arg(long, global = true, env = "SELVEDGE_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    #[arg(skip)]
    pub endpoint: Vec<String>,
    #[arg(skip)]
    pub token: Option<String>,
    #[arg(skip)]
    pub pin: Option<Pin>,
    /// Read the state of the responding broker (`local`) or everything committed so far (`linearizable`); the default
    /// depends on the command, see docs/reference/api.md
    #[arg(long, global = true, env = "SELVEDGE_READ", value_enum, value_name = "MODE", hide_possible_values = true)]
    pub read: Option<Read>,
    #[command(flatten)]
    pub logs: telemetry::Flags,
}

impl Global {
    /// Adds settings that have no global flag, so that commands can use the same names for their own options.
    pub fn with_environment(mut self) -> anyhow::Result<Self> {
        let variable = |name| {
            let text = selvedge_proto::text_file::variable(name).transpose();
            let text = text.map_err(|_| anyhow::anyhow!("`{name}` is not UTF-8"))?;
            anyhow::Ok(text.filter(|text| !text.is_empty()).map(|text| text.trim().to_owned()))
        };
        if let Some(endpoints) = variable("SELVEDGE_ENDPOINT")? {
            let endpoints = endpoints.split(',').map(|text| crate::api::endpoint(text.trim()));
            self.endpoint = endpoints.collect::<Result<_, _>>().map_err(anyhow::Error::msg)?;
        }
        self.token = variable("SELVEDGE_TOKEN")?;
        self.pin = variable("SELVEDGE_PIN")?.map(|text| text.parse()).transpose()?;
        Ok(self)
    }

    /// Returns the context to use. Flags and environment override the stored values.
    pub fn context(&self) -> anyhow::Result<Context> {
        let stored = Contexts::load()?;
        let name = self.context.as_ref().or(stored.current.as_ref());
        let base = match name {
            Some(name) => Some(stored.contexts.get(name).with_context(|| format!("context `{name}` not found"))?),
            None => None,
        };
        let endpoints = match (&self.endpoint[..], base) {
            ([], Some(base)) => base.endpoints.clone(),
            (given, _) => given.to_vec(),
        };
        let token = self.token.as_deref().map(Token::new).or_else(|| base.map(|base| base.token.clone()));
        let pin = self.pin.or_else(|| base.map(|base| base.pin));
        match (endpoints.is_empty(), pin, token) {
            (false, Some(pin), Some(token)) => Ok(Context { endpoints, pin, token }),
            _ => bail!(
                "no cluster selected: run `selvedge login https://HOST` or `selvedge context add NAME --endpoint https://HOST:PORT --pin PIN --token \
                 TOKEN`, or set SELVEDGE_ENDPOINT, SELVEDGE_PIN and SELVEDGE_TOKEN"
            ),
        }
    }
}

/// Every subcommand.
#[derive(Debug, Subcommand)]
pub enum Command {
    #[cfg(feature = "broker")]
    /// Create a cluster on this machine and start its first broker as a service (as root)
    Setup(install::Setup),
    /// Enrol this machine as what a join token says, or sign in on a laptop, and start its service (as root)
    Join(install::Join),
    #[cfg(feature = "broker")]
    /// Run a broker
    Broker(broker::Args),
    /// Create or join a cluster, inspect it, and manage its brokers
    #[command(subcommand)]
    Cluster(cluster::Command),
    #[cfg(feature = "broker")]
    /// Check, show or reload a broker's configuration
    #[command(subcommand)]
    Config(config::Command),
    /// Show what is wrong in the cluster and what to do about it; exits with 0 if nothing is, 1 if something is
    Health(health::Args),
    /// Enrol and run an app connector; list, move and delete connectors
    #[command(subcommand)]
    Connector(connector::Command),
    /// Enrol and run a gateway for a site's workloads; list and delete gateways
    #[command(subcommand)]
    Gateway(gateway::Command),
    /// Enrol and run an agent, which separates the programs of a host; list and delete agents, and set their modes
    #[command(subcommand)]
    Agent(agent::Command),
    /// Enrol and run a portal, which presents web applications to browsers; list and delete portals
    #[command(subcommand)]
    Portal(portal::Command),
    /// Enrol this machine as a client and connect to applications
    #[command(subcommand)]
    Client(selvedge_client::command::Command),
    /// Run a command with access to private applications, without root and without changing this machine
    Run(selvedge_client::command::Run),
    /// Enrol this machine as a workload; list and delete workloads
    #[command(subcommand)]
    Workload(identity::Workload),
    /// See which pods and CI jobs have joined without a secret
    #[command(subcommand)]
    JoinRule(join_rule::Command),
    /// Commands for pods: publish annotated Services, or form a cluster of brokers
    #[command(subcommand)]
    Kubernetes(kubernetes::Command),
    /// Log in as an administrator with your organisation's account
    Login(login::Login),
    /// Log out as an administrator
    Logout(login::Logout),
    /// Choose which cluster to administer
    #[command(subcommand)]
    Context(context::Command),
    /// Make an application available to a group, without writing a file
    #[command(subcommand)]
    App(app::Command),
    /// Apply configuration files in one transaction
    Apply(apply::Apply),
    /// Turn the configuration of another product into files for `apply`
    #[command(subcommand)]
    Import(import::Import),
    /// Show configuration objects
    Get(apply::Get),
    /// Show what `apply` would change; exits with 1 if there are differences
    Diff(apply::Diff),
    /// Delete a configuration object
    Delete(apply::Delete),
    /// List changes of the configuration, compare revisions, or return to one
    #[command(subcommand)]
    Revision(revision::Revision),
    /// Explain why access is allowed or denied; exits with 0 if allowed, 1 if denied
    Explain(explain::Explain),
    /// Show what is used through broad segments, and by whom
    Discover(discover::Discover),
    /// Show which programs talk to which, as agents have reported it
    Flows(flows::Flows),
    /// Suggest narrow segments, software identities and policies that permit what is used, and little else
    Suggest(suggest::Suggest),
    /// List, approve and refuse requests for access
    #[command(subcommand)]
    Request(request::Request),
    /// Show who can reach what, and what policies can ask for
    #[command(subcommand)]
    Policy(policy::Policy),
    /// List the paths to an application with their costs, and why each was or was not chosen
    Path(explain::Path),
    /// Show or follow the event log
    Events(events::Args),
    /// Show, follow or verify the audit journals
    #[command(subcommand)]
    Audit(audit::Command),
    /// Create, list or revoke administrator tokens
    #[command(subcommand)]
    Token(keys::Token),
    /// Create or list directories, which push users and groups over SCIM
    #[command(subcommand)]
    Directory(keys::Directory),
    /// Create, list or revoke enrolment secrets for connectors, gateways, agents, portals, workloads, devices and brokers
    #[command(subcommand)]
    Key(keys::Key),
    /// Create one-time codes that let users enrol a device
    #[command(subcommand)]
    Code(keys::Code),
    /// List, disable or enable users; invite and manage local ones
    #[command(subcommand)]
    User(identity::User),
    /// List groups of users, or give one an administrator's role
    #[command(subcommand)]
    Group(identity::Group),
    /// List, disable or enable devices
    #[command(subcommand)]
    Device(identity::Device),
    /// List log receivers with their backlog, or test one
    #[command(subcommand, visible_alias = "receivers")]
    Receiver(receiver::Command),
    /// List or close live sessions
    #[command(subcommand)]
    Session(session::Command),
    /// Revoke a device, workload, connector, gateway, agent, portal or broker: void its certificates and cut its sessions
    Revoke(revoke::Args),
    /// Print a shell completion script
    Completions {
        /// Shell
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Manual {
        /// Directory for the pages
        dir: PathBuf,
    },
    #[cfg(feature = "broker")]
    /// Run a complete deployment on this machine until Ctrl-C, or inject faults into the one that is running
    Demo(selvedge_demo::Args),
    #[cfg(feature = "broker")]
    /// Run every scenario of the demo unattended, measure it, and report failures
    Tour(selvedge_demo::TourArgs),
    #[cfg(feature = "broker")]
    /// Inject faults into a deployment of its own, judge what users and records saw, and write a report
    #[command(subcommand)]
    Chaos(chaos::Command),
}

/// Files and directories to read; `-` is standard input.
#[derive(Debug, clap::Args)]
pub struct Files {
    /// File, directory (its *.yaml and *.yml files) or `-` for standard input; may be repeated
    #[arg(short = 'f', long = "file", required = true, value_name = "FILE|DIR|-")]
    pub files: Vec<PathBuf>,
    /// Include subdirectories
    #[arg(short, long)]
    pub recursive: bool,
}
