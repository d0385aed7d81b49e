//! The banner that the demo prints when it is ready, and the longer description in `demo status`.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use selvedge_launcher::{Process, retry};

use super::geography::Region;
use super::hosts::{SHOP, STOCK};
use super::laptop::LAPTOP;
use super::portal::Portal;
use super::world::World;
use super::{Machines, apps};

/// The usual ports of the clients' listeners.
const CRM_PORT: u16 = 8_480;
const CHAT_PORT: u16 = 8_470;
const DENIED_PORT: u16 = 8_481;

/// A local port that a client forwards to an application.
pub struct Listener {
    pub seat: &'static str,
    pub target: (&'static str, u16),
    pub address: SocketAddr,
    pub process: Process,
}

/// Starts the clients of `allowed`, `leaver` and `denied`. The last reports its posture, so that a group is all that
/// this user lacks.
pub async fn listeners(world: &mut World) -> anyhow::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    let wanted =
        [("allowed", apps::CRM, CRM_PORT), ("leaver", apps::CHAT, CHAT_PORT), ("denied", apps::CRM, DENIED_PORT)];
    for (seat, target, port) in wanted {
        let address = world.ports.reserve(port).await?;
        let mut process = world.connect(seat, target, address)?;
        process.start()?;
        listeners.push(Listener { seat, target, address, process });
    }
    for Listener { seat, address, .. } in &listeners {
        let is_listening = async || Ok(tokio::net::TcpStream::connect(address).await?);
        retry(&format!("the client of `{seat}`"), is_listening).await?;
    }
    Ok(listeners)
}

/// Returns the console's addresses and six things to try.
pub fn banner(world: &World, listeners: &[Listener], leader: &str, keep: bool) -> String {
    let binary = shown(&std::env::current_exe().unwrap_or_else(|_| "selvedge".into()));
    // The leader comes last, because one of the commands below kills it.
    let mut brokers = world.brokers.each_ref();
    brokers.sort_by_key(|broker| broker.region.name() == leader);
    let consoles =
        brokers.map(|it| format!("  console https://{}/console   ({})\n", it.web, it.region.name())).concat();
    let crm = listeners.first().map(|listener| listener.address.to_string()).unwrap_or_default();
    let things = [
        (format!("curl http://{crm}/"), "open a private application"),
        (
            format!("selvedge explain --user denied@demo.test --host {} --port {}", apps::CRM.0, apps::CRM.1),
            "explain a denial",
        ),
        ("selvedge demo disable leaver@demo.test".to_owned(), "offboard a user"),
        (format!("selvedge demo kill {leader} && sleep 6 && selvedge cluster status"), "test failover"),
        (format!("selvedge demo heal {leader}"), "restart the broker"),
        ("selvedge demo status".to_owned(), "accounts, machines, addresses"),
    ];
    let things = things.map(|(command, what)| format!("  {command:<72} # {what}\n")).concat();
    let fate = if keep { "is kept" } else { "is deleted when you press Ctrl-C" };
    format!(
        "\nSelvedge is running: three brokers in three regions. Open the console on any of them, and sign in as `operator`:\n\n\
         {consoles}\nIn another terminal, open a shell in which `selvedge` administers this demo:\n\n  \
         {binary} demo shell\n\nThen try:\n\n{things}\nAll data is in {} and {fate}.\nPress Ctrl-C to stop.",
        shown(world.dir())
    )
}

/// Describes everything that the demo consists of.
pub fn details(world: &World, listeners: &[Listener], machines: &Machines, portal: &Portal) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = write(&mut text, world, listeners, machines, portal);
    text
}

fn write(
    text: &mut String,
    world: &World,
    listeners: &[Listener],
    machines: &Machines,
    portal: &Portal,
) -> std::fmt::Result {
    writeln!(text)?;
    for broker in &world.brokers {
        writeln!(
            text,
            "  broker     {:<12} edge {}  web https://{}  ops http://{}",
            broker.region.name(),
            broker.edge,
            broker.web,
            broker.ops
        )?;
    }
    for connector in &world.connectors {
        writeln!(text, "  connector  {:<12} in {}, no open ports", connector.name, connector.region.name())?;
    }
    for broker in &world.brokers {
        writeln!(
            text,
            "  console    https://{}/console   on {}; sign in as `operator`",
            broker.web,
            broker.region.name()
        )?;
    }
    writeln!(text, "  portal     {}   browser access to the crm; sign in as `allowed`", portal.url(Portal::START))?;
    writeln!(
        text,
        "  identity   demo         {} SSO provider: click an account to sign in\n  receiver   siem         {} \
         writes to {}",
        world.identity.issuer(),
        world.receiver.address(),
        shown(world.receiver.file())
    )?;
    let pairs = [
        (Region::Frankfurt, Region::Virginia),
        (Region::Frankfurt, Region::Singapore),
        (Region::Virginia, Region::Singapore),
    ];
    let distances = pairs.map(|(a, b)| format!("{}-{} {} ms", a.name(), b.name(), 2 * a.delay_to(b).as_millis()));
    writeln!(text, "  latency    {} (round trip)\n", distances.join(", "))?;
    writeln!(text, "  applications, reachable only through a session:")?;
    for (host, what) in [
        (apps::CRM, "HTTP server in frankfurt and virginia"),
        (apps::CHAT, "line server in frankfurt and virginia"),
        (apps::LEDGER, "in singapore, for the workload `billing`, and for `sales` after an approval"),
    ] {
        writeln!(text, "    {:<22} {what}", format!("{}:{}", host.0, host.1))?;
    }
    writeln!(text, "    {:<22} tickets and wiki, as one wildcard application", "*.office.internal")?;
    writeln!(text, "\n  accounts:")?;
    writeln!(text, "    allowed@demo.test   in `sales`, reaches crm and chat")?;
    writeln!(text, "    denied@demo.test    in no group, reaches nothing")?;
    writeln!(text, "    leaver@demo.test    in `sales` until you disable it")?;
    writeln!(text, "    temp@demo.test      in `sales`, offboarded after 90 seconds")?;
    writeln!(text, "    support@demo.test   in `support`, uses tickets, and keeps trying to reach the crm")?;
    writeln!(text, "    operator@demo.test  in `operators`, administers the cluster")?;
    for listener in listeners {
        writeln!(
            text,
            "\n  the client of `{}` forwards {} on this machine to {}:{}",
            listener.seat, listener.address, listener.target.0, listener.target.1
        )?;
    }
    writeln!(text)?;
    for (name, machine) in machines {
        let what = match *name {
            LAPTOP => "the laptop of `allowed`, where private DNS names work in every program",
            SHOP => "a host of the site `dc` with an agent, whose program `checkout` keeps calling `stock`",
            STOCK => "a host of the site `dc` with an agent, on which `stock-api` listens",
            _ => "a workload without a client, behind the gateway `vpc-1` of the site `vpc`",
        };
        match machine {
            Ok(_) => writeln!(text, "  `selvedge demo shell {name}` enters {what}")?,
            Err(error) => writeln!(text, "  `{name}`, {what}, is unavailable because {error}")?,
        }
    }
    for (usual, instead) in world.ports.replaced() {
        writeln!(text, "  port {usual} is in use: using {instead} instead")?;
    }
    if world.apps.moved {
        writeln!(text, "  127.77.0.0/24 is in use: the applications have other addresses in 127.77.0.0/16")?;
    }
    writeln!(
        text,
        "\n  {} simulates a security agent: delete it to fail a posture check and lose access within 10 seconds",
        shown(&world.agent())
    )?;
    writeln!(text, "  enrolled clients, for `--state`, are in {}", shown(&world.dir().join("clients")))?;
    writeln!(text, "  `selvedge demo shell` sets SELVEDGE_HOME={}", shown(world.cli.home()))
}

/// Quotes a path for the shell if necessary.
fn shown(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c));
    if plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
