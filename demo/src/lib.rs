//! `selvedge demo` and `selvedge tour`: a complete deployment on one machine. It consists of real processes of this
//! binary, set up with the same commands and requests that users have. Links between the processes simulate distances
//! and partitions. `selvedge chaos` uses the public modules too.

mod apps;
mod browser;
mod clock;
mod control;
mod geography;
mod history;
mod home;
mod hosts;
mod identity;
mod laptop;
mod life;
pub mod link;
mod namespace;
mod portal;
mod ports;
mod provision;
pub mod receiver;
mod show;
mod site;
mod tour;
mod web;
mod world;

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use control::Request;
use geography::Region;
use home::Home;
use hosts::{Hosts, SHOP, STOCK};
use laptop::{LAPTOP, Laptop};
use portal::Portal;
use site::{REPORTS, Site};
use world::World;

/// How long to wait after a failure for a signal that may have caused it.
const SIGNAL_WAIT: Duration = Duration::from_millis(300);

/// How long to wait for a healed broker, so that the next command can use it. Without a majority none becomes ready.
const HEAL_LIMIT: Duration = Duration::from_secs(15);

/// For `demo shell`: the machine on which the demo runs.
const HERE: &str = "here";

/// `selvedge demo`
#[derive(Debug, Parser)]
pub struct Args {
    /// Keep the data directory (logs, audit logs, received records) and print its path
    #[arg(long)]
    keep: bool,
    /// Action on the running demo; without one, start a demo and run it until Ctrl-C
    #[command(subcommand)]
    action: Option<Action>,
}

/// An action on the running demo.
#[derive(Debug, Subcommand)]
enum Action {
    /// Kill a broker or connector (SIGKILL), or stop the log receiver
    Kill {
        /// Broker, connector or `receiver`
        name: String,
    },
    /// Freeze a broker or connector (SIGSTOP), or stop the log receiver
    Stop {
        /// Broker, connector or `receiver`
        name: String,
    },
    /// Resume a frozen broker or connector (SIGCONT), or restart the log receiver
    Cont {
        /// Broker, connector or `receiver`
        name: String,
    },
    /// Partition a broker from the other brokers; its clients and connectors stay connected
    Partition {
        /// Broker: frankfurt, virginia or singapore
        name: String,
    },
    /// Undo every fault of a broker, connector or the log receiver: restart it, resume it and restore its links
    Heal {
        /// Broker, connector or `receiver`
        name: String,
    },
    /// Disable a user through SCIM, which terminates their sessions
    Disable {
        /// User, such as `leaver@demo.test`
        user: String,
    },
    /// Open a shell or run a command as the demo's administrator or, with root, on a demo machine
    Shell {
        /// Machine: `here`, `laptop` (runs `client up`), `reports` (behind a gateway), `shop` or `stock` (run agents)
        #[arg(default_value = HERE)]
        machine: String,
        /// Command and its arguments (default: your shell)
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Show the status of each component, and the demo's accounts, applications and addresses
    Status,
}

/// `selvedge tour`
#[derive(Debug, Parser)]
pub struct TourArgs {
    /// Keep the data directory (logs, audit logs, received records) and print its path
    #[arg(long)]
    keep: bool,
    /// Run only these steps, by number, separated by commas
    #[arg(long, value_delimiter = ',')]
    only: Vec<usize>,
}

/// Starts the demo, or sends an action to the running one.
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let request = |action: &str, name: String| Request { action: action.to_owned(), name };
    let request = match args.action {
        None => return demonstrate(args.keep).await,
        Some(Action::Kill { name }) => request("kill", name),
        Some(Action::Stop { name }) => request("stop", name),
        Some(Action::Cont { name }) => request("cont", name),
        Some(Action::Partition { name }) => request("partition", name),
        Some(Action::Heal { name }) => request("heal", name),
        Some(Action::Disable { user }) => request("disable", user),
        Some(Action::Status) => request("status", String::new()),
        Some(Action::Shell { machine, command }) => {
            let is_here = machine == HERE;
            return shell(is_here, &ask(&request("shell", machine)).await?, command);
        }
    };
    say(ask(&request).await?.trim_end());
    Ok(ExitCode::SUCCESS)
}

async fn ask(request: &Request) -> anyhow::Result<String> {
    let dir = home::running().context("you are not running a demo; start one with `make demo`")?;
    control::ask(&home::control(&dir), request).await
}

/// Becomes a command on one of the demo's machines, where `selvedge` is this binary. `entry` leads there, or is the
/// directory of the demo's context if it `is_here`.
fn shell(is_here: bool, entry: &str, mut words: Vec<OsString>) -> anyhow::Result<ExitCode> {
    if words.is_empty() {
        say("In this shell, `selvedge` administers the demo. Type `exit` to leave.");
        words.push(std::env::var_os("SHELL").unwrap_or_else(|| "sh".into()));
    }
    let (own, path) = (std::env::current_exe()?, std::env::var_os("PATH").unwrap_or_default());
    let path = own.parent().map(Into::into).into_iter().chain(std::env::split_paths(&path));
    let mut command = Command::new("env");
    if is_here {
        // They would select another cluster.
        for name in ["SELVEDGE_CONTEXT", "SELVEDGE_ENDPOINT", "SELVEDGE_PIN", "SELVEDGE_STATE", "SELVEDGE_TOKEN"] {
            command.env_remove(name);
        }
        command.env("SELVEDGE_HOME", entry);
    } else {
        command.args(entry.split_whitespace()).arg("--wd=.");
    }
    command.args(words).env("PATH", std::env::join_paths(path)?);
    // The machine's proxy is out of reach there.
    Err(command.env("no_proxy", "*").exec()).context("cannot open a shell on the machine")
}

/// Runs the tour.
pub async fn tour(args: TourArgs) -> anyhow::Result<ExitCode> {
    let home = Home::make(false, args.keep)?;
    if args.keep {
        say(&format!("all data will be kept in {}", home.dir().display()));
    }
    let mut ended = Ended::listen()?;
    tokio::select! {
        result = tour::walk(&home, &args.only) => match result {
            Err(_) if ended.follows().await => Ok(ExitCode::from(130)),
            result => result,
        },
        () = ended.wait() => Ok(ExitCode::from(130)),
    }
}

async fn demonstrate(keep: bool) -> anyhow::Result<ExitCode> {
    let home = Home::make(true, keep)?;
    let mut ended = Ended::listen()?;
    let seats = [
        ("allowed", world::ALLOWED, Region::Frankfurt),
        ("denied", world::DENIED, Region::Frankfurt),
        ("leaver", world::LEAVER, Region::Virginia),
        (world::BILLING, world::BILLING, Region::Virginia),
        ("remote", world::REMOTE, Region::Singapore),
        ("temp", world::TEMP, Region::Frankfurt),
        ("support", world::SUPPORT, Region::Virginia),
        (LAPTOP, world::ALLOWED, Region::Frankfurt),
    ];
    let build = async {
        let mut world = World::build(&home, &seats, &|text| say(&format!("  {text}"))).await?;
        say("  adding a week of synthetic history to the charts");
        history::add(&mut world).await.map(|()| world)
    };
    let built = tokio::select! {
        built = build => built,
        () = ended.wait() => return Ok(ExitCode::from(130)),
    };
    let mut world = match built {
        Err(_) if ended.follows().await => return Ok(ExitCode::from(130)),
        built => built?,
    };
    let mut requests = control::listen(&home.control())?;
    let mut listeners = show::listeners(&mut world).await?;
    let life = life::start(&mut world).await?;
    say("  starting a laptop, a gateway, agents and a portal");
    let laptop = Laptop::start(&world).await;
    let site = Site::start(&mut world).await;
    let hosts = Hosts::start(&mut world).await;
    let mut portal = Portal::start(&mut world).await?;
    let machines = [
        (LAPTOP, laptop.as_ref().map(|laptop| &laptop.namespace)),
        (REPORTS, site.as_ref().map(|site| &site.workload)),
        (SHOP, hosts.as_ref().map(|hosts| &hosts.shop)),
        (STOCK, hosts.as_ref().map(|hosts| &hosts.stock)),
    ];
    let status = world.cli.json(&["cluster", "status", "--json"]).await?;
    let leader = status["leader_name"].as_str().unwrap_or(Region::ALL[0].name());
    let details = show::details(&world, &listeners, &machines, &portal);
    say(&show::banner(&world, &listeners, leader, keep));
    loop {
        tokio::select! {
            () = ended.wait() => break,
            Some(asked) = requests.recv() => {
                let answer = tokio::select! {
                    answer = act(&mut world, &machines, &details, &asked.request) => answer,
                    () = ended.wait() => break,
                };
                let answer = answer.map(|text| text + &recovery_hint(&mut world, &asked.request));
                // Ignored: the caller may have disconnected.
                let _ = asked.answer.send(answer);
            }
        }
    }
    drop(life);
    portal.process.kill().await?;
    if let Ok(hosts) = hosts {
        hosts.end().await;
    }
    for listener in &mut listeners {
        listener.process.kill().await?;
    }
    world.end().await;
    Ok(ExitCode::SUCCESS)
}

/// The demo's other machines by name, or why they do not exist.
type Machines<'a> = [(&'static str, Result<&'a namespace::Namespace, &'a anyhow::Error>)];

async fn act(world: &mut World, machines: &Machines<'_>, details: &str, request: &Request) -> anyhow::Result<String> {
    let name = request.name.as_str();
    if request.action == "shell" && name == HERE {
        return Ok(world.cli.home().to_string_lossy().into_owned());
    }
    if request.action == "shell" {
        return match machines.iter().find(|(known, _)| *known == name) {
            Some((_, Ok(machine))) => Ok(machine.entry().join(" ".as_ref()).to_string_lossy().into_owned()),
            Some((_, Err(error))) => bail!("this demo has no `{name}`, because {error}"),
            None => {
                let names: Vec<&str> = machines.iter().map(|(name, _)| *name).collect();
                bail!("`{name}` not found; choose one of {}", names.join(", "))
            }
        };
    }
    if name == "receiver" {
        match request.action.as_str() {
            "kill" | "stop" => world.receiver.stop().await,
            "cont" | "heal" => world.receiver.resume().await?,
            other => bail!("the receiver supports kill, stop, cont and heal, not `{other}`"),
        }
        return Ok(format!("receiver: {}\n", if world.receiver.is_running() { "running" } else { "down" }));
    }
    if request.action == "status" {
        return Ok(status(world)? + details);
    }
    if request.action == "disable" {
        return disable(world, name).await;
    }
    let region = Region::named(name);
    match (request.action.as_str(), region) {
        ("partition", Some(region)) => {
            world.set_partition(region, true);
            return Ok(format!(
                "{name}: partitioned from the other brokers; it stops forwarding when its lease expires\n"
            ));
        }
        ("partition", None) => bail!("only brokers can be partitioned: frankfurt, virginia, singapore"),
        _ => {}
    }
    if let ("heal", Some(region)) = (request.action.as_str(), region) {
        world.set_partition(region, false);
    }
    let Some(process) = world.process(name) else {
        let names: Vec<String> = world.names();
        bail!("`{name}` not found; choose one of {}", names.join(", "));
    };
    match request.action.as_str() {
        "kill" => process.kill().await?,
        "stop" => process.stop()?,
        "cont" => process.cont()?,
        "heal" => {
            if process.is_running() {
                process.cont()?;
            }
            process.start()?;
        }
        other => bail!("unknown action `{other}`"),
    }
    let state = process.state();
    if let ("heal", Some(region)) = (request.action.as_str(), region) {
        let Ok(started) = tokio::time::timeout(HEAL_LIMIT, world.start_broker(region)).await else {
            return Ok(format!("{name}: {state}, not ready yet\n"));
        };
        started?;
    }
    Ok(format!("{name}: {state}\n"))
}

/// What to tell the user after a fault: how to undo it, and which consoles still work.
fn recovery_hint(world: &mut World, request: &Request) -> String {
    if !["kill", "stop", "partition"].contains(&request.action.as_str()) {
        return String::new();
    }
    let mut hint = format!("to undo this: selvedge demo heal {}\n", request.name);
    if Region::named(&request.name).is_some() {
        let cut_off = world.partitioned();
        let mut consoles = Vec::new();
        for broker in &mut world.brokers {
            if broker.process.state() == "running" && !cut_off.contains(&broker.region) {
                consoles.push(format!("https://{}/console", broker.web));
            }
        }
        hint += &match &consoles[..] {
            [one, other] => format!("the console is still available at {one} and {other}\n"),
            _ => "the cluster has lost its quorum: it needs two of its three brokers\n".to_owned(),
        };
    }
    hint
}

/// Disables a user through the first broker that answers, as their directory would.
async fn disable(world: &World, name: &str) -> anyhow::Result<String> {
    let known = || world.users.keys().filter(|name| name.contains('@')).copied().collect::<Vec<_>>().join(", ");
    let id = world.users.get(name).with_context(|| format!("user `{name}` not found; choose one of {}", known()))?;
    let mut disabled = Err(anyhow::anyhow!("no broker"));
    for broker in &world.brokers {
        disabled = world.directory.patch(broker.web, id, "active", serde_json::json!(false)).await;
        if disabled.is_ok() {
            break;
        }
    }
    world.identity.disable(name);
    disabled.map(|_| format!("{name}: disabled by the directory\n"))
}

fn status(world: &mut World) -> anyhow::Result<String> {
    let mut text = String::new();
    let alone = world.partitioned();
    for broker in &mut world.brokers {
        let cut = if alone.contains(&broker.region) { ", partitioned from the other brokers" } else { "" };
        writeln!(text, "broker     {:<12} {}{cut}", broker.region.name(), broker.process.state())?;
    }
    for connector in &mut world.connectors {
        writeln!(text, "connector  {:<12} {}", connector.name, connector.process.state())?;
    }
    writeln!(text, "receiver   {:<12} {}", "siem", if world.receiver.is_running() { "running" } else { "down" })?;
    Ok(text)
}

/// The signals with which a user ends a run.
struct Ended {
    signals: [tokio::signal::unix::Signal; 3],
}

impl Ended {
    fn listen() -> anyhow::Result<Self> {
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let [interrupt, terminate, hangup] = kinds.map(signal);
        Ok(Self { signals: [interrupt?, terminate?, hangup?] })
    }

    /// Returns true if a signal arrives shortly. Ctrl-C in a terminal also ends the child processes, whose failures may
    /// be noticed before the signal.
    async fn follows(&mut self) -> bool {
        tokio::time::timeout(SIGNAL_WAIT, self.wait()).await.is_ok()
    }

    async fn wait(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.signals;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
    }
}

/// Prints a line. Ignores errors, because a closed terminal must not prevent the cleanup of processes.
fn say(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{text}");
    let _ = out.flush();
}
