//! Command-line arguments.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use clap::{Parser, Subcommand};
use selvedge_proto::identity::Pin;

use crate::api::Read;
use crate::command::audit::{self, channel, events, flows, receiver};
use crate::command::cluster::{self, backup, broker};
use crate::command::machines::{
    agent, connector, device, gateway, join_rule, kubernetes, portal, revoke, session, workload,
};
use crate::command::people::{directory, group, keys, login, request, user};
use crate::command::policy::{self, app, apply, discover, explain, import, revision, suggest};
use crate::command::{context, status};

#[cfg(feature = "broker")]
use crate::command::cluster::{chaos, config};
use crate::context::{Context, Contexts, Token};
use crate::{hint, install, output, telemetry};

const EXIT_CODES: &str = "\
Examples:
  selvedge app create wiki https://wiki.internal --allow sales
  selvedge user create ann@example.com --group sales
  selvedge policy create support-wiki --app wiki --allow support
  selvedge explain --user ann@example.com wiki
  selvedge client connect db.internal:5432 --listen 5432

Most commands are NOUN list | show | create | delete, and take --json.
`selvedge help COMMAND` has examples; `selvedge help SE0121` explains an error.

Exit codes:
  0  success; access allowed; no differences
  1  access denied; differences or problems found; not yet enforced everywhere
  2  error";

/// Self-hosted zero trust network access (ZTNA) for users and workloads.
#[derive(Debug, Parser)]
#[command(name = "selvedge", version = selvedge_client::terminal::version(crate::COMMIT), propagate_version = true)]
#[command(max_term_width = 110, after_help = EXIT_CODES)]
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
    /// Cluster to use instead of the current one
    #[arg(long, global = true, env = "SELVEDGE_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    #[arg(skip)]
    pub endpoint: Vec<String>,
    #[arg(skip)]
    pub token: Option<String>,
    #[arg(skip)]
    pub pin: Option<Pin>,
    /// Read consistency: `local`, `linearizable`, or `stale` for root on a broker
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
        self.selected_context()?.ok_or_else(no_cluster)
    }

    /// Like [`Self::context`], but `None` if no cluster is selected.
    pub fn selected_context(&self) -> anyhow::Result<Option<Context>> {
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
        Ok(pin.zip(token).filter(|_| !endpoints.is_empty()).map(|(pin, token)| Context { endpoints, pin, token }))
    }
}

/// The error for an administrator's command without credentials.
pub fn no_cluster() -> anyhow::Error {
    if Path::new(install::BROKER_CONFIG).exists() && !hint::is_root() {
        return anyhow!(
            "no cluster selected: run the command with `sudo`, because `selvedge setup` saves its credentials for root, \
             or sign in with `selvedge login https://HOST`"
        );
    }
    if Path::new(install::BROKER_CONFIG).exists() {
        return anyhow!(
            "no cluster selected: become an owner with `sudo selvedge cluster recover-owner`, \
             or sign in with `selvedge login https://HOST`"
        );
    }
    anyhow!(
        "no cluster selected: sign in with `selvedge login https://HOST`, save an API token with `selvedge context create`, \
         or set SELVEDGE_ENDPOINT, SELVEDGE_PIN and SELVEDGE_TOKEN"
    )
}

/// Every subcommand.
#[derive(Debug, Subcommand)]
pub enum Command {
    #[cfg(feature = "broker")]
    /// Install a new cluster on this server (as root)
    Setup(install::Setup),
    /// Enrol this machine and start its service (as root)
    #[command(aliases = ["enrol", "enroll"])]
    Join(install::Join),
    /// Remove this machine from its cluster (as root)
    Leave(install::Leave),
    /// Check health or remove keys, from inside a container
    #[command(subcommand)]
    Container(install::container::Command),
    /// Manage brokers, the servers that form the cluster
    #[command(alias = "brokers")]
    Broker(broker::Args),
    /// High availability, upgrades, recovery and diagnosis (`doctor`)
    #[command(subcommand)]
    Cluster(cluster::Command),
    #[cfg(feature = "broker")]
    /// Check, show or reload a broker's configuration file
    #[command(subcommand)]
    Config(config::Command),
    /// List problems and how to fix them; exits with 1 if there are any
    #[command(arg = output::json_flag())]
    Health,
    /// Create, list and verify encrypted backups
    #[command(subcommand, alias = "backups")]
    Backup(backup::Command),
    /// Show every machine's version, and roll out a new one
    #[command(alias = "updates")]
    Update(crate::command::machines::update::Args),
    /// Show, renew or rotate the certificate authority (CA)
    #[command(subcommand)]
    Ca(crate::command::cluster::ca::Command),
    /// Manage connectors, which run next to private applications
    #[command(subcommand, alias = "connectors")]
    Connector(connector::Command),
    /// Manage gateways, which connect workloads across sites
    #[command(subcommand, alias = "gateways")]
    Gateway(gateway::Command),
    /// Manage agents, which enforce microsegmentation
    #[command(subcommand, alias = "agents")]
    Agent(agent::Command),
    /// Manage portals, which provide clientless browser access
    #[command(subcommand, alias = "portals")]
    Portal(portal::Command),
    /// Connect this machine to applications: up, down, login, apps
    #[command(subcommand)]
    Client(selvedge_client::command::Command),
    /// Run one command with access to private applications, without root
    Run(selvedge_client::command::Run),
    /// Manage workloads, the identities of services and CI jobs
    #[command(subcommand, alias = "workloads")]
    Workload(workload::Command),
    /// Manage rules that enrol pods and CI jobs without a secret
    #[command(subcommand, alias = "join-rules")]
    JoinRule(join_rule::Command),
    /// Let team leads manage their own applications
    #[command(subcommand)]
    Delegation(crate::command::people::delegation::Command),
    /// Settle names that have had several holders
    #[command(subcommand, alias = "names")]
    Name(crate::command::people::name::Command),
    /// Set the name, logo and help contact that users see
    #[command(subcommand)]
    Organisation(crate::command::cluster::organisation::Command),
    /// Publish Services or form a cluster, from inside a pod
    #[command(subcommand)]
    Kubernetes(kubernetes::Command),
    /// Sign in as an administrator (users run `client login`)
    Login(login::Login),
    /// Sign out as an administrator
    Logout(login::Logout),
    /// Choose which cluster to administer
    #[command(subcommand, alias = "contexts")]
    Context(context::Command),
    /// Manage private applications
    #[command(subcommand, alias = "apps")]
    App(app::Command),
    /// Apply configuration files in one transaction
    Apply(apply::Apply),
    /// Convert a Zscaler Private Access configuration for `apply`
    #[command(subcommand)]
    Import(import::Import),
    /// Show or export configuration objects
    Get(apply::Get),
    /// Show what `apply` would change; exits with 1 if anything differs
    Diff(apply::Diff),
    /// Delete a configuration object
    Delete(apply::Delete),
    /// Rename a group, application or application group
    Rename(crate::command::policy::lifecycle::RenameObject),
    /// Show the configuration history, or roll back a change
    #[command(subcommand, alias = "revisions")]
    Revision(revision::Revision),
    /// Check whether a user can reach an application, and why
    Explain(explain::Explain),
    /// Discover applications in use under wildcards and networks
    Discover(discover::Discover),
    /// Show connections between programs, as reported by agents
    Flows(flows::Flows),
    /// Suggest least-privilege policies from observed traffic
    Suggest(suggest::Suggest),
    /// Request, approve or deny just-in-time access
    #[command(subcommand, alias = "requests")]
    Request(request::Request),
    /// Manage access policies, and see who can reach what
    #[command(subcommand, alias = "policies")]
    Policy(policy::Policy),
    /// Show which broker and connector a session would use
    Path(explain::Path),
    /// Show or follow changes to the cluster's state
    Events(events::Args),
    /// Search and verify the audit log, and run access reviews
    #[command(subcommand)]
    Audit(audit::Command),
    /// Manage API tokens for administrators and automation
    #[command(subcommand, alias = "tokens")]
    Token(keys::Token),
    /// Manage identity providers: single sign-on (SSO) and SCIM
    #[command(subcommand, alias = "directories")]
    Directory(directory::Command),
    /// Manage join tokens, which enrol machines
    #[command(subcommand, alias = "keys")]
    Key(keys::Key),
    /// Create one-time codes that let users enrol a device
    #[command(subcommand)]
    Code(keys::Code),
    /// Invite, list, disable and delete users
    #[command(subcommand, alias = "users")]
    User(user::Command),
    /// Manage groups, their members and their administrator roles
    #[command(subcommand, alias = "groups")]
    Group(group::Command),
    /// Manage users' devices and their posture
    #[command(subcommand, alias = "devices")]
    Device(device::Command),
    /// Let phones and tablets connect with the WireGuard app
    #[command(subcommand, alias = "phones")]
    Phone(crate::command::machines::phone::Command),
    /// Manage SIEM destinations for the audit log
    #[command(subcommand, alias = "receivers")]
    Receiver(receiver::Command),
    /// Manage mail, chat and webhook notifications
    #[command(subcommand, alias = "channels")]
    Channel(channel::Command),
    /// List or close active sessions
    #[command(subcommand, alias = "sessions")]
    Session(session::Command),
    /// Revoke a machine's certificates and close its sessions
    Revoke(revoke::Args),
    /// Show the state of the cluster and of this machine
    Status(status::Args),
    /// Show who you are signed in as, and your roles
    Whoami(status::Args),
    /// Print the version
    Version,
    /// Print the runbook of an error code
    #[command(hide = true)]
    Runbook {
        /// Error code
        code: String,
    },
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
    /// Run a complete demo deployment on this machine
    Demo(selvedge_demo::Args),
    #[cfg(feature = "broker")]
    /// Run and check every demo scenario, unattended
    Tour(selvedge_demo::TourArgs),
    #[cfg(feature = "broker")]
    /// Inject faults in a test cluster; check availability and audit log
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
