//! `selvedge agent`

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use reqwest::Method;
use selvedge_agent as agent;
use selvedge_agent::Config;
use selvedge_api::agents::{AgentList, AgentView, Confirmation, ModeView, NewMode};
use selvedge_api::{Open, Verbatim};
use selvedge_domain::rows;
use selvedge_link::enrol::EnrolKind;

use super::connector::{self, Enrol};
use super::{machine, revoke};
use crate::api::Wait;
use crate::args::Global;
use crate::command::people::identity::Which;
use crate::command::people::keys::Kind;
use crate::lookup::Show;
use crate::{duration, output};

const MODE_EXAMPLES: &str = "\
Examples:
  selvedge agent mode simulate --site frankfurt
  selvedge agent mode enforce --host db-1
  selvedge agent confirm --host db-1";

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List agents with their modes, and their overhead as measured within the last ten minutes
    #[command(arg = output::json_flag())]
    List,
    /// Show an agent
    Show(Show),
    /// Add an agent: prints a join token and the command to run on its machine
    Create(machine::Create),
    /// Delete a revoked agent; `--force` revokes it first
    Delete(machine::Delete),
    /// Permanently revoke an agent, and close its sessions
    Revoke(Which),
    /// Enrol this host's agent for a site, without installing a service (see `selvedge join`)
    Enrol(Enrol),
    /// Run an agent, which enforces microsegmentation on this host (Linux, as root)
    Run(File),
    /// Check an agent's configuration file
    Check(File),
    /// Allow all connections on a host whose agent is stopped (as root)
    Restore(File),
    /// Started by `run`: enforces the last rules if the agent stops or dies
    #[command(hide = true)]
    Standby(File),
    /// Set the mode of a host, a site or a policy
    #[command(after_help = MODE_EXAMPLES)]
    #[command(arg = output::json_flag())]
    Mode {
        /// The new mode
        #[arg(value_enum)]
        mode: Mode,
        #[command(flatten)]
        subject: Subject,
        /// A change that begins to enforce rolls back after this long, unless it is confirmed
        #[arg(long, value_name = "TIME", value_parser = duration::parse, default_value = "5m")]
        confirm_within: Duration,
    },
    /// Confirm a new enforcement, so that it does not roll back
    #[command(arg = output::json_flag())]
    Confirm {
        #[command(flatten)]
        subject: Subject,
    },
}

#[derive(Debug, clap::Args)]
pub struct File {
    /// Configuration file of the agent (TOML)
    #[arg(long, env = "SELVEDGE_AGENT_CONFIG", value_name = "FILE", default_value = "/etc/selvedge/agent.toml")]
    pub config: PathBuf,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Mode {
    /// Record connections
    Observe,
    /// Also record which ones the policies would deny
    Simulate,
    /// Block the connections that policies deny
    Enforce,
    /// Use the default: the site's mode for a host, each host's mode for a policy, and `observe` for a site
    Inherit,
}

impl From<Mode> for rows::Mode {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Observe => Self::Observe,
            Mode::Simulate => Self::Simulate,
            Mode::Enforce => Self::Enforce,
            Mode::Inherit => Self::Inherit,
        }
    }
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Subject {
    /// One agent, by name or ID
    #[arg(long)]
    host: Option<String>,
    /// All hosts of a site that have no mode of their own
    #[arg(long)]
    site: Option<String>,
    /// One policy on all hosts (`enforce` or `inherit`). Covers the connections that a `deny` matches, or all connections
    /// to the software that an `allow` lists in `to`
    #[arg(long)]
    policy: Option<String>,
}

impl Subject {
    /// As the API takes it.
    fn text(self) -> String {
        let given = [("host", self.host), ("site", self.site), ("policy", self.policy)];
        given.into_iter().find_map(|(kind, name)| Some(format!("{kind}/{}", name?))).unwrap_or_default()
    }
}

pub(crate) async fn other(command: Command, global: &Global) -> anyhow::Result<ExitCode> {
    match command {
        Command::Run(file) => return super::service::agent(&file.config, global).await,
        Command::Enrol(args) => return connector::enrol(args, EnrolKind::Agent).await,
        Command::Check(file) => {
            Config::load(&file.config)?;
            output::line("the configuration is valid")?;
        }
        Command::Restore(file) => {
            agent::restore(Config::load(&file.config)?.state())?;
            output::line("all connections pass until the agent starts again")?;
        }
        Command::Standby(file) => agent::standby(&file.config)?,
        Command::Show(show) => return show.run::<AgentView>(global).await,
        Command::Create(args) => return machine::create(Kind::Agent, args, global).await,
        Command::Revoke(which) => return revoke::run(Kind::Agent, which, global).await,
        Command::Delete(args) => return machine::delete::<AgentView>(Kind::Agent, args, global).await,
        Command::List => list(&crate::command::client(global)?.read("/api/v1/agents", &[]).await?)?,
        Command::Mode { mode, subject, confirm_within } => {
            let is_one_end = matches!(mode, Mode::Enforce) && subject.host.is_some();
            let (client, within_ms) = (crate::command::client(global)?, confirm_within.as_millis() as u64);
            let body = NewMode { subject: subject.text(), mode: mode.into(), confirm_within_ms: Some(within_ms) };
            let answer = client.change(Method::POST, "/api/v1/agents/mode", &body, Wait::Committed).await?;
            let code = crate::command::changed(&answer, "mode set")?;
            if !output::is_json() {
                let all: AgentList = client.read("/api/v1/agents", &[]).await?;
                let is_shown = |mode: &&ModeView| mode.subject == body.subject || mode.until_ms.is_some();
                all.modes.iter().filter(is_shown).try_for_each(|mode| output::line(in_words(mode)))?;
                if is_one_end {
                    crate::command::warn(
                        "a server cannot tell programs apart on hosts that do not enforce: enforce on its clients too",
                    );
                }
            }
            return Ok(code);
        }
        Command::Confirm { subject } => {
            let (client, body) = (crate::command::client(global)?, Confirmation { subject: subject.text() });
            let answer = client.change(Method::POST, "/api/v1/agents/confirm", &body, Wait::Committed).await?;
            return crate::command::changed(&answer, "confirmed");
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list(answer: &Verbatim<AgentList>) -> anyhow::Result<()> {
    if output::is_json() {
        return output::json(answer);
    }
    let row = |agent: &AgentView| {
        let it = machine::shown(&agent.machine);
        let state = match [it.revoked, it.held, it.up] {
            [true, ..] => "revoked",
            [_, true, _] => "quarantined",
            [.., true] => "up",
            _ => "offline",
        };
        let cost = agent.overhead.as_ref().and_then(Open::known).map_or(String::new(), |cost| {
            format!(
                "{:.1} % CPU, {} MiB, {} us per connection",
                cost.cpu_pct,
                cost.memory_bytes >> 20,
                cost.decision_us
            )
        });
        output::cells![it.id, it.name, agent.site, state, agent.mode, cost, agent.modified, it.build, it.address]
    };
    let headers = ["id", "name", "site", "state", "mode", "overhead", "modified programs", "build", "address"];
    output::table(&headers, answer.agents.iter().map(row))?;
    answer.modes.iter().try_for_each(|mode| output::line(in_words(mode)))
}

fn in_words(mode: &ModeView) -> String {
    let (subject, now) = (output::cell(&mode.subject).replacen('/', " ", 1), output::cell(&mode.mode));
    output::clean(&match mode.until_ms.map(|ms| output::moment(ms / 1_000 * 1_000)) {
        Some(at) if mode.rolled_back => {
            format!("{subject}: rolled back to {now} at {at}, because it was not confirmed")
        }
        Some(at) => format!("{subject}: {now}; rolls back at {at} unless you run `selvedge agent confirm --{subject}`"),
        None => format!("{subject}: {now}"),
    })
}
