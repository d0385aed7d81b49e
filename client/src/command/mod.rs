//! `selvedge client`: the commands for users and workloads.
#![allow(missing_docs, reason = "doc comments here are the text of `--help`")]

mod credential;
pub(crate) mod diagnosis;
pub mod joining;
mod page;
mod run;
pub(crate) mod signals;
pub(crate) mod system_proxy;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use selvedge_link::enrol::{self, EnrolKind};
use selvedge_link::login::StepUp;
use selvedge_link::login::{Server, Way};
use selvedge_link::state::State;
use selvedge_proto::identity::Pin;
use selvedge_types::name::Host;
use serde_json::json;
use tracing::level_filters::LevelFilter;

use crate::account::{Account, managed_server};
pub use crate::os::SystemCommand;
use crate::platform::PLATFORM;
use crate::terminal::context::{self, Contexts};
use crate::terminal::{duration, output, prompt, telemetry};
use crate::{self as client, Client, Listen, Options, Profile, Report, os, up};
pub use diagnosis::{current_status, request};
pub use run::Args as Run;

/// Longest wait for the first control stream.
const READY_WITHIN: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Enrol this machine as a user's device or as a workload
    Enrol(Enrol),
    /// Sign in (SSO or a local account); enrols this device if it is new
    #[command(after_help = LOGIN_EXAMPLE)]
    Login(Login),
    /// Sign out; this device stays enrolled
    Logout {
        #[command(flatten)]
        seat: StateDir,
    },
    /// Trust the cluster's new certificate authority (CA), if an administrator has replaced it without the root key
    Trust {
        /// Fingerprint of the new CA, from your administrator
        #[arg(value_name = "FINGERPRINT")]
        fingerprint: Pin,
        #[command(flatten)]
        seat: StateDir,
    },
    /// List the applications that you can use or request
    #[command(alias = "ls", after_help = ASKS_UP)]
    #[command(arg = output::json_flag())]
    Apps {
        #[command(flatten)]
        seat: Seat,
    },
    /// Let ssh or kubectl sign in to servers without keys or passwords
    #[command(subcommand)]
    Setup(credential::Setup),
    /// Fetch a short-lived credential for a server; ssh and kubectl run this after `setup`
    ///
    /// For SSH it prints nothing, and exits with 1 if there is none. For PostgreSQL it prints the variables that libpq needs.
    #[command(after_help = ASKS_UP)]
    Credential(credential::Credential),
    /// Forward a local port to an application
    Connect {
        /// Application to connect to: HOST:PORT or a URL
        #[arg(value_name = "HOST:PORT", value_parser = target)]
        target: (String, u16),
        /// Loopback address to listen on: ADDRESS:PORT, localhost:PORT or just PORT; port 0 picks a free port
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = listen)]
        listen: Listen,
        /// After SIGTERM, how long open sessions may take to finish
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
        grace: Duration,
        /// Forward UDP packets instead of TCP connections; each program has one session
        #[arg(long)]
        udp: bool,
        #[command(flatten)]
        seat: Seat,
    },
    /// Connect stdin and stdout to an application (for ssh's ProxyCommand)
    #[command(after_help = "Example:\n  ssh -o ProxyCommand='selvedge client nc %h %p' build.internal")]
    Nc {
        /// Application to connect to: HOST, HOST:PORT or a URL
        host: String,
        /// Port of the application
        port: Option<u16>,
        #[command(flatten)]
        seat: Seat,
    },
    /// Run a local SOCKS5 and HTTP proxy that only this user can use
    ///
    /// Browsers load their settings from the URL that it prints, and then use it for private names only.
    Proxy {
        /// Loopback address to listen on: ADDRESS:PORT, localhost:PORT or just PORT; port 0 picks a free port
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:1080", value_parser = listen)]
        listen: Listen,
        /// After SIGTERM, how long open sessions may take to finish
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse)]
        grace: Duration,
        /// Make the system use this proxy for private names, until this command ends
        #[arg(long, hide = !os::HAS_SYSTEM_PROXY)]
        system: bool,
        /// Send all other connections through this connector group; programs that ignore the proxy still connect directly
        #[arg(long, value_name = "GROUP")]
        exit: Option<String>,
        #[command(flatten)]
        seat: Seat,
    },
    /// Run a command with access to private applications, without root and without changing this machine
    Run(Run),
    /// Connect this machine, so that every program can reach private applications (as root or an administrator)
    Up {
        /// IPv4 addresses for private names; no other network may use them (default: 100.127.0.0/16, or another range
        /// if that is in use)
        #[arg(long, value_name = "CIDR", value_parser = up::parse_pool)]
        pool: Option<ipnet::Ipv4Net>,
        /// Do not route this network, even if you may reach it through a broker; may be repeated
        #[arg(long, value_name = "CIDR")]
        except: Vec<ipnet::IpNet>,
        /// With systemd-resolved: receive all DNS queries, so that public aliases (CNAME) of private names work
        #[arg(long)]
        all_names: bool,
        /// Linux: share this machine's access with traffic forwarded from these interfaces, separated by commas; `local`
        /// means containers and virtual machines, and `none` turns sharing off
        #[arg(
            long,
            value_name = "INTERFACES",
            value_delimiter = ',',
            default_value = "local",
            env = "SELVEDGE_FORWARD_FROM"
        )]
        forward_from: Vec<String>,
        /// Bypass Selvedge on a trusted network that meets all of these conditions: dns=ADDRESS, gateway=ADDRESS,
        /// network=CIDR, separated by commas; may be repeated for other networks
        #[arg(long, value_name = "CONDITIONS")]
        trusted: Vec<up::Trusted>,
        /// Linux: send all other traffic through this connector group, and block it whenever that fails, until `client down`
        #[arg(long, value_name = "GROUP", env = "SELVEDGE_EXIT")]
        exit: Option<String>,
        /// With `--exit`: keep the local network reachable, such as printers
        #[arg(long, env = "SELVEDGE_ALLOW_LAN")]
        allow_lan: bool,
        #[command(flatten)]
        seat: Seat,
    },
    /// Block all traffic until `client up` has started, if that will use an exit; runs at boot
    #[command(hide = true)]
    Block {
        /// The exit of the client's service
        #[arg(long, value_name = "GROUP", env = "SELVEDGE_EXIT")]
        exit: Option<String>,
        /// Keep the local network reachable
        #[arg(long, env = "SELVEDGE_ALLOW_LAN")]
        allow_lan: bool,
    },
    /// Stop `client up` or the client's service, restore DNS and routes, and lift an exit's block; you stay signed in
    Down {
        #[command(flatten)]
        seat: StateDir,
    },
    /// Open the client's web page: sign in, see your applications, and find out why access was denied
    ///
    /// Serves a page that only you can use. It shows the machine's `client up` if that runs and you have no client of your
    /// own; otherwise it runs yours, with a proxy. Opens the browser again whenever you have to sign in.
    Page(page::Args),
    /// Check step by step that this system has everything that the client needs; exits with 1 if a step fails
    ///
    /// Needs no cluster. For a few seconds, it changes the proxy settings on Windows and macOS and, as root or an
    /// administrator, adds a network device, a route and a DNS server.
    #[command(arg = output::json_flag())]
    Selftest {
        /// Count a step that has to be skipped as failed
        #[arg(long)]
        all: bool,
    },
    /// Check each step from this machine to its brokers; exits with 1 on warnings, 2 on errors
    #[command(arg = output::json_flag())]
    Doctor {
        #[command(flatten)]
        seat: Seat,
    },
    #[command(about = os::RESTORE_HELP)]
    Restore {
        #[command(flatten)]
        profile: ProfileFlag,
    },
    /// Reach a network's sign-in page (captive portal) at an address that `client up` routes
    ///
    /// Needed only if the page was not detected. For ten minutes, or until a broker is connected, new connections to its
    /// port and to ports 80 and 443 go to the local network.
    Bypass {
        /// The sign-in page, as your browser shows it; with an exit, leave it out to find the page
        #[arg(value_name = "URL")]
        target: Option<String>,
        #[command(flatten)]
        profile: ProfileFlag,
    },
    /// Try to reach an application step by step, and show which step fails; exits with 1 if one does
    #[command(after_help = ASKS_UP)]
    #[command(arg = output::json_flag())]
    Ping {
        /// Application to try; without a port, the first TCP port that you may use
        #[arg(value_name = "HOST[:PORT]")]
        target: String,
        #[command(flatten)]
        seat: Seat,
    },
    /// Write an archive for a support request: this client's state and the network configuration, without secrets
    #[command(after_help = ASKS_UP)]
    Diag {
        /// Applications to try as `ping` does; the results are included
        #[arg(value_name = "HOST[:PORT]")]
        targets: Vec<String>,
        /// File to create; `-` is standard output
        #[arg(short, long, value_name = "FILE", default_value = "selvedge-diag.tar.gz")]
        output: PathBuf,
        #[command(flatten)]
        seat: Seat,
    },
    /// Show this client's identity, its connected brokers and the private zones
    #[command(after_help = ASKS_UP)]
    #[command(arg = output::json_flag())]
    Status {
        #[command(flatten)]
        seat: Seat,
    },
    /// Print the virtual IP address of a private name; denied and unknown names have none
    Resolve {
        /// Name to resolve
        host: String,
        #[command(flatten)]
        seat: Seat,
    },
    /// Explain whether you can reach an application, and why not
    #[command(after_help = ASKS_UP)]
    Why {
        /// Application to look up; without a port, lists every port that you may use
        #[arg(value_name = "HOST[:PORT]")]
        target: String,
        /// Request access from the application's owners, if it requires their approval
        #[arg(long, value_name = "REASON")]
        request: Option<String>,
        /// For how long you need access
        #[arg(long = "for", value_name = "DURATION", default_value = "8h", requires = "request", value_parser = duration::parse)]
        life: Duration,
        #[command(flatten)]
        seat: Seat,
    },
}

/// Selects an enrolled client.
#[derive(Debug, clap::Args)]
pub struct Seat {
    /// State directory of the client, as given to `enrol` (default: `client` in ~/.config/selvedge or $SELVEDGE_HOME)
    #[arg(long, env = "SELVEDGE_STATE", value_name = "DIR")]
    pub state: Option<PathBuf>,
    #[command(flatten)]
    profile: ProfileFlag,
    /// Dial ADDR instead of the advertised address of BROKER (its name, node ID or HOST:PORT); may be repeated
    #[arg(long, value_name = "BROKER=ADDR", value_parser = via)]
    via: Vec<(String, String)>,
}

// A doc comment would become the help text of commands that have no other.
#[derive(Debug, clap::Args)]
pub struct ProfileFlag {
    /// Profile to use, one for each organisation; its state directory is `client-NAME` instead of `client`
    #[arg(id = "profile", long = "profile", value_name = "NAME", default_value = "default")]
    name: Profile,
}

const ASKS_UP: &str = "Uses the running `client up`, unless you have enrolled your own client or pass --state.";

const LOGIN_EXAMPLE: &str = "\
Example:
  selvedge client login https://login.example.com";

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Login {
    /// URL of the cluster or of a broker; needed only the first time, and not if you have a context
    #[arg(value_name = "URL")]
    server: Option<String>,
    /// Cluster fingerprint, if its certificate is not from a public CA
    #[arg(long, value_name = "FINGERPRINT", requires = "server")]
    pin: Option<Pin>,
    /// Sign in with a browser on this machine, even if none seems to be available: print its URL
    #[arg(long, conflicts_with = "code")]
    browser: bool,
    /// Sign in with a browser on any machine, by entering a code there (default without a browser, such as over ssh)
    #[arg(long)]
    code: bool,
    /// Sign in with this authentication method, such as `mfa` or one of `hwk,swk`, because a policy requires it; may be repeated
    #[arg(long, value_name = "AMR")]
    method: Vec<String>,
    /// Ask the identity provider for this authentication level, because a policy requires it; may be repeated
    #[arg(long, value_name = "ACR")]
    level: Vec<String>,
    /// Name of this device, if it is new (default: the host name)
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    seat: StateDir,
}

/// Selects the state directory of a client.
#[derive(Debug, clap::Args)]
pub struct StateDir {
    /// State directory of the client (default: `client` in ~/.config/selvedge or $SELVEDGE_HOME)
    #[arg(long, env = "SELVEDGE_STATE", value_name = "DIR")]
    state: Option<PathBuf>,
    #[command(flatten)]
    profile: ProfileFlag,
}

#[derive(Debug, clap::Args)]
#[command(arg = output::json_flag())]
pub struct Enrol {
    /// Address of a broker's web listener (default: those in the join token)
    #[arg(long, value_name = "HOST:PORT")]
    web: Option<String>,
    /// One-time code of a user, from `selvedge code create`; `-` reads it from standard input
    #[arg(long, conflicts_with = "secret", required_unless_present_any = ["secret", "rule"])]
    code: Option<String>,
    /// Join token of a workload, from `selvedge key create`; `-` reads it from standard input
    #[arg(long)]
    secret: Option<String>,
    /// What to enrol (default: a device with `--code`, a workload with `--secret`)
    #[arg(long, value_enum)]
    kind: Option<Kind>,
    /// Name of this device or workload instance (default: the host name)
    #[arg(long)]
    name: Option<String>,
    /// State directory for the identity, created with mode 0700 (default: `client` in ~/.config/selvedge or
    /// $SELVEDGE_HOME)
    #[arg(long, env = "SELVEDGE_STATE", value_name = "DIR")]
    state: Option<PathBuf>,
    #[command(flatten)]
    profile: ProfileFlag,
    #[command(flatten)]
    join: joining::Flags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Kind {
    Device,
    Workload,
}

/// Runs a command. `context` names the cluster for a first login without a URL.
pub async fn run(command: Command, context: Option<&str>, logs: &telemetry::Flags) -> anyhow::Result<ExitCode> {
    // Failures are reported once, by the command itself.
    let telemetry = logs.start(LevelFilter::ERROR, "selvedge-client")?;
    let result = act(command, context).await;
    telemetry.stop().await;
    result
}

async fn act(command: Command, context: Option<&str>) -> anyhow::Result<ExitCode> {
    match command {
        Command::Enrol(args) => enrol(args, false).await,
        Command::Login(args) => login(args, context).await,
        Command::Logout { seat } => {
            let dir = enrolled_state_dir(seat.state, &seat.profile.name)?;
            client::logout(&dir).await?;
            output::line("signed out")?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Trust { fingerprint, seat } => {
            let dir = enrolled_state_dir(seat.state, &seat.profile.name)?;
            selvedge_link::authorities::trust(&dir, fingerprint).await?;
            output::line(format_args!("this client now trusts the CA {fingerprint}"))?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Connect { target: (host, port), listen, grace, udp, seat } => {
            let stop = signals::with_grace(grace)?;
            let client = start(seat).await?;
            let serving = async {
                if udp {
                    client::connect_udp(&client, &host, port, listen, stop.accepting, report).await
                } else {
                    client::connect(&client, &host, port, listen, stop.accepting, report).await
                }
            };
            let result = tokio::select! {
                result = serving => result,
                () = stop.sessions.cancelled() => Ok(()),
            };
            client.stop().await;
            result?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Nc { host, port, seat } => {
            let (host, port) = match port {
                Some(port) => (host, port),
                None => target(&host).map_err(anyhow::Error::msg)?,
            };
            let hangup = signals::hangup()?;
            let client = start(seat).await?;
            let result = client::nc(&client, &host, port, hangup).await;
            client.stop().await;
            result?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Proxy { listen, grace, system, exit, seat } => {
            let stop = signals::with_grace(grace)?;
            let settings = system.then(os::SystemProxy::prepare).transpose()?;
            let client = start(seat).await?;
            let serving = async {
                if let Some(group) = &exit {
                    choose_exit(&client, group).await?;
                }
                match settings {
                    Some(settings) => system_proxy::serve(&client, listen, settings, stop.accepting, report).await,
                    None => client::proxy(&client, listen, stop.accepting, report).await,
                }
            };
            let result = tokio::select! {
                result = serving => result,
                () = stop.sessions.cancelled() => Ok(()),
            };
            client.stop().await;
            result?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Up { pool, except, all_names, forward_from, trusted, exit, allow_lan, seat } => {
            let profile = seat.profile.name.clone();
            up::machine_of(&profile)?;
            let stop = signals::with_grace(Duration::ZERO)?;
            let options = options(Seat { state: Some(enrolled_state_dir(seat.state, &seat.profile.name)?), ..seat })?;
            // An empty variable is how people turn a setting off.
            let exit = exit.filter(|group| !group.is_empty());
            if exit.is_some() {
                anyhow::ensure!(trusted.is_empty(), "`--exit` cannot be used with `--trusted`");
                up::exit::prepare(&profile)?;
            }
            let account = Account::new(options.clone(), Some(Client::start(options, PLATFORM).await?));
            let options = up::Options { profile, pool, except, all_names, forward_from, trusted, exit, allow_lan };
            let result = up::up(&account, options, None, stop.accepting, report).await;
            if up::exit::is_blocking() {
                report(up::exit::still_blocked());
            }
            account.stop().await;
            result?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Block { exit, allow_lan } => {
            if exit.is_some_and(|group| !group.is_empty()) {
                up::exit::block(allow_lan)?;
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Down { seat } => {
            output::line(crate::down::down(&seat.profile.name, &state_dir(seat.state, &seat.profile.name)?).await?)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Run(args) => run::run(args).await,
        Command::Page(args) => page::run(args, context).await.map(|()| ExitCode::SUCCESS),
        Command::Selftest { all } => {
            let steps = crate::selftest::run(!output::is_json(), all, &signals::hangup()?).await;
            if output::is_json() {
                output::json(&steps)?;
            }
            Ok(if steps.have_passed() { ExitCode::SUCCESS } else { ExitCode::from(crate::terminal::NO) })
        }
        Command::Doctor { seat } => {
            let (dir, mut found) = (enrolled_state_dir(seat.state.clone(), &seat.profile.name)?, Default::default());
            selvedge_link::doctor::examine(&dir, &seat.via.iter().cloned().collect(), &mut found).await;
            if found.findings.iter().all(|finding| finding.next.is_none())
                && current_status(seat).await.is_ok_and(|status| status.is_some_and(|status| status.awaits_approval))
            {
                found.error(
                    "SE0429",
                    "approval",
                    selvedge_types::notices::AWAITS_APPROVAL,
                    "ask an administrator to approve it",
                );
            }
            crate::terminal::doctor::print(&found, false)
        }
        Command::Bypass { target, profile } => {
            let (host, port) = target.as_deref().map(host_and_port).transpose()?.unwrap_or_default();
            if let Some(page) = up::ThroughSocket(&profile.name).bypass(host, port).await? {
                output::line(output::clean(&format!("this network's sign-in page is {page}")))?;
            }
            output::line("the page is reached directly for ten minutes, or until a broker is connected")?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Restore { profile } => {
            output::line(os::restore(&profile.name).await?)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Apps { seat } => diagnosis::applications(seat).await,
        Command::Ping { target, seat } => diagnosis::ping(&target, seat).await,
        Command::Diag { targets, output, seat } => diagnosis::archive(&targets, &output, seat).await,
        Command::Status { seat } => {
            let client = diagnosis::Subject::find(seat).await?;
            let status = client.status().await;
            client.stop().await;
            let status = status?;
            if output::is_json() {
                output::json(&status)?
            } else {
                output::line(status.to_string().trim_end())?
            }
            Ok(ExitCode::SUCCESS)
        }
        Command::Resolve { host, seat } => {
            let host = host_and_port(&host).map_or(host, |(host, _)| host);
            let client = start(seat).await?;
            client.ready(READY_WITHIN).await?;
            let address = client.resolve(&host).await;
            client.stop().await;
            let address = address?;
            output::result("address", address.to_string());
            output::line(address)?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Setup(command) => credential::set_up(command),
        Command::Credential(args) => credential::fetch(args).await,
        Command::Why { target, request, life, seat } => {
            output::line(diagnosis::why(&target, request, life, seat).await?.trim_end())?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// Makes a proxy use an exit, and tells the user what that records.
async fn choose_exit(client: &Client, group: &str) -> Result<(), client::Error> {
    client.ready(READY_WITHIN).await?;
    report(Report::Exit(up::exit::describe(&client.zones().await?, group).map_err(client::Error::Machine)?));
    client.use_exit(group);
    Ok(())
}

async fn start(seat: Seat) -> anyhow::Result<Client> {
    Ok(Client::start(options(seat)?, PLATFORM).await?)
}

fn options(seat: Seat) -> anyhow::Result<Options> {
    let via: BTreeMap<String, String> = seat.via.into_iter().collect();
    Ok(Options { state_dir: state_dir(seat.state, &seat.profile.name)?, via })
}

fn state_dir(given: Option<PathBuf>, profile: &Profile) -> anyhow::Result<PathBuf> {
    match given {
        Some(dir) => Ok(dir),
        None => Ok(context::home()?.join(profile.qualify("client"))),
    }
}

/// Like [`state_dir`], but falls back to the installed service's directory if the user has no client of their own.
fn enrolled_state_dir(given: Option<PathBuf>, profile: &Profile) -> anyhow::Result<PathBuf> {
    let is_default = given.is_none();
    let own = state_dir(given, profile)?;
    let service = service_state(profile);
    Ok(if is_default && !own.exists() && service.exists() { service } else { own })
}

/// The state directory of this user's client or of the machine's, if there is one.
pub fn enrolled_dir() -> Option<PathBuf> {
    enrolled_state_dir(None, &Profile::default()).ok().filter(|dir| dir.exists())
}

fn service_state(profile: &Profile) -> PathBuf {
    let mut dir = os::service_state();
    dir.as_mut_os_string().push(profile.qualify(""));
    dir
}

pub(crate) fn report(report: Report) {
    use std::io::Write as _;
    // Ignored: the terminal may be closed, and the listener must keep running.
    let _ = writeln!(std::io::stderr(), "{}", output::clean_lines(&describe(report)));
}

/// A report in words for the user.
pub(crate) fn describe(report: Report) -> String {
    match report {
        Report::Listening(address) => format!("listening on {address}"),
        Report::Up => "private names work in every program on this machine, until you stop this command".to_owned(),
        Report::Direct => "this network is trusted: programs reach applications directly".to_owned(),
        Report::Waiting(reason) => format!("waiting for a broker: {reason}; this network may have a sign-in page"),
        Report::Trouble(problem) => format!("warning: {problem}"),
        Report::Exit(text) => text,
        Report::ProxySettings(url) => format!("browsers: set the automatic proxy configuration URL to {url}"),
        Report::SystemProxy => "the system uses this proxy for private names, until you stop this command".to_owned(),
        Report::SignIn(url) => format!("you have to sign in: {url}"),
        Report::Closing(1) => "waiting for one connection to finish; press Ctrl-C to end it now".to_owned(),
        Report::Closing(open) => format!("waiting for {open} connections to finish; press Ctrl-C to end them now"),
        Report::Ended { target, reason } => output::clean(&format!("session with `{target}` ended: {reason}")),
        Report::Failed { target, error } => {
            format!("{}: {}", output::clean(&target.to_string()), output::chain(&error.into()))
        }
    }
}

async fn login(args: Login, context: Option<&str>) -> anyhow::Result<ExitCode> {
    let profile = &args.seat.profile.name;
    // Without a URL, root signs the installed service in again.
    let may_be_service = args.server.is_none() && State::load(&service_state(profile)).is_ok();
    let state_dir = if may_be_service {
        enrolled_state_dir(args.seat.state, profile)
    } else {
        state_dir(args.seat.state, profile)
    }?;
    // A host name is sent to DNS and shown in errors. In a code, 43 characters of fingerprint follow the version.
    let code = args.server.as_deref().and_then(|text| text.trim().strip_prefix("sv1."));
    anyhow::ensure!(
        code.is_none_or(|rest| rest.find('.') != Some(43)),
        "this is a one-time code, not a URL: use it with `selvedge client enrol --web ADDRESS --code CODE`"
    );
    let server = args.server.map(|text| Server::parse(&text, args.pin)).transpose()?;
    let name = args.name.map_or_else(host_name, Ok)?;
    let by_code = args.code || !(args.browser || prompt::has_browser());
    let way = if by_code { Way::Code } else { Way::Browser };
    let step_up = StepUp { methods: args.method, levels: args.level };
    let mut options = client::SignInOptions { state_dir: state_dir.clone(), server, name, way, step_up };
    let mut result = client::login(options.clone(), prompt::sign_in).await;
    if matches!(result, Err(enrol::Error::NoCluster)) {
        options.server = match Contexts::load()?.server(context)? {
            // The current context and the machine's settings are those of another organisation.
            _ if context.is_none() && !profile.is_default() => None,
            None if context.is_none() => managed_server().context("the cluster in this machine's settings")?,
            server => server,
        };
        result = client::login(options, prompt::sign_in).await;
    }
    let selvedge_session::LoggedIn { login, is_new_device } = result?;
    if output::is_json() {
        output::json(&json!({
            "user": login.user_name, "directory": login.directory, "expires_ms": login.expires_ms,
            "new_device": is_new_device, "awaits_approval": login.awaits_approval,
            "state": state_dir.display().to_string(),
        }))?;
    } else {
        let new = if is_new_device { "; this device is now enrolled" } else { "" };
        let until = output::moment(login.expires_ms);
        output::line(output::clean(&format!("signed in as {} until {until}{new}", login.user_name)))?;
        if login.awaits_approval {
            output::line(selvedge_types::notices::AWAITS_APPROVAL)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The name of this machine.
pub fn host_name() -> anyhow::Result<String> {
    os::host_name().context("cannot read the host name; use `--name`")
}

/// Enrols a device or a workload.
pub async fn enrol(args: Enrol, workload: bool) -> anyhow::Result<ExitCode> {
    // A secret comes first: the rule may be from the environment.
    if let Some(settings) = args.join.settings().filter(|_| args.code.is_none() && args.secret.is_none()) {
        let dir = state_dir(args.state, &args.profile.name)?;
        say_enrolled(&joining::as_workload(&settings, args.name, &dir, joining::PATIENCE).await?, &dir)?;
        return Ok(ExitCode::SUCCESS);
    }
    let kind = match (args.kind, workload || args.secret.is_some()) {
        (Some(Kind::Workload), _) | (None, true) => EnrolKind::Workload,
        (Some(Kind::Device), _) | (None, false) => EnrolKind::Device,
    };
    let secret = args.code.or(args.secret).context("`--code` or `--secret` is required")?;
    let secret = prompt::secret(&secret)?;
    let dir = state_dir(args.state, &args.profile.name)?;
    let state = enrol_at(args.web, &secret, kind, args.name, &dir).await?;
    say_enrolled(&state, &dir)?;
    Ok(ExitCode::SUCCESS)
}

/// Enrols at `web` or, without it, at the first address in the join token that answers.
pub async fn enrol_at(
    web: Option<String>,
    secret: &str,
    kind: EnrolKind,
    name: Option<String>,
    dir: &Path,
) -> anyhow::Result<State> {
    let name = name.map_or_else(host_name, Ok)?;
    let in_token = secret.split_once('@').and_then(|(_, rest)| rest.split_once('/')).map(|(addresses, _)| addresses);
    let mut failure = anyhow::anyhow!("give `--web`, or the whole join token, which begins with `{kind}@`");
    for web in web.as_deref().or(in_token).into_iter().flat_map(|addresses| addresses.split(',')) {
        let (web, secret) = (web.to_owned(), secret.to_owned());
        match enrol::enrol(enrol::Options { web, secret, kind, name: name.clone(), state_dir: dir.to_owned() }).await {
            Err(error @ (enrol::Error::Web(_) | enrol::Error::Refused { status: 429.., .. })) => failure = error.into(),
            result => return Ok(result?),
        }
    }
    Err(failure)
}

/// Prints what was enrolled.
pub fn say_enrolled(state: &State, dir: &Path) -> anyhow::Result<()> {
    if output::is_json() {
        return output::json(&json!({
            "kind": state.kind, "name": state.name, "id": state.id, "spiffe": state.spiffe.to_string(),
            "state": dir.display().to_string(),
        }));
    }
    output::line(format_args!(
        "enrolled {} `{}` as {}\nstate    {}",
        state.kind,
        state.name,
        state.spiffe,
        dir.display()
    ))
}

fn target(text: &str) -> Result<(String, u16), String> {
    let (host, port) = selvedge_types::target::host_and_port(text).map_err(|error| error.to_string())?;
    Ok((host, port.ok_or_else(|| format!("`{text}` needs a port: write HOST:PORT or a URL"))?))
}

pub(crate) fn host_and_port(text: &str) -> anyhow::Result<(String, Option<u16>)> {
    let (host, port) = selvedge_types::target::host_and_port(text)?;
    anyhow::ensure!(Host::parse(&host).is_ok(), "`{}` is not a host, HOST:PORT or URL", output::clean(text));
    Ok((host, port))
}

/// Parses a local address. `localhost` is never looked up, so it cannot stand for another machine.
fn listen(text: &str) -> Result<Listen, String> {
    let port = text.strip_prefix("localhost:").unwrap_or(text);
    if let Ok(port) = port.parse::<u16>() {
        return Ok(Listen { address: SocketAddr::from((Ipv4Addr::LOCALHOST, port)), is_localhost: true });
    }
    let address =
        text.parse().map_err(|_| format!("`{text}` is not of the form ADDRESS:PORT, localhost:PORT or PORT"))?;
    Ok(Listen { address, is_localhost: false })
}

fn via(text: &str) -> Result<(String, String), String> {
    let (broker, address) = text.split_once('=').ok_or_else(|| format!("`{text}` is not of the form BROKER=ADDR"))?;
    Ok((broker.to_owned(), address.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listen_address_may_be_a_port_or_localhost() {
        for (text, address) in [
            ("8080", "127.0.0.1:8080"),
            ("localhost:8080", "127.0.0.1:8080"),
            ("[::1]:0", "[::1]:0"),
            ("127.0.0.2:1", "127.0.0.2:1"),
        ] {
            assert_eq!(listen(text).map(|it| it.address), Ok(address.parse().expect("an address")), "{text}");
        }
        for text in ["", "localhost", "crm.internal:80", "65536", "127.0.0.1"] {
            assert!(listen(text).is_err(), "{text}");
        }
    }
}
