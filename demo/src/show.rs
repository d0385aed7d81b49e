//! The banner that the demo prints when it is ready.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;

use super::geography::Region;
use super::hosts::{SHOP, STOCK, STOCK_API};
use super::laptop::LAPTOP;
use super::portal::Portal;
use super::process::Process;
use super::site::REPORTS;
use super::world::World;
use super::{Machines, apps};

/// The usual ports of the clients' listeners.
const CRM_PORT: u16 = 8_480;
const CHAT_PORT: u16 = 8_470;

/// A local port that a client forwards to an application.
pub struct Listener {
    pub seat: &'static str,
    pub target: (&'static str, u16),
    pub address: SocketAddr,
    pub process: Process,
}

/// Starts a listener for `allowed` and one for `leaver`.
pub async fn listeners(world: &mut World) -> anyhow::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    for (seat, target, port) in [("allowed", apps::CRM, CRM_PORT), ("leaver", apps::CHAT, CHAT_PORT)] {
        let address = world.ports.reserve(port).await?;
        let mut process = world.connect(seat, target, address)?;
        process.start()?;
        listeners.push(Listener { seat, target, address, process });
    }
    Ok(listeners)
}

/// Returns the complete banner.
pub fn banner(
    world: &World,
    listeners: &[Listener],
    machines: &Machines,
    portal: &Portal,
    leader: &str,
    keep: bool,
) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = write(&mut text, world, listeners, machines, portal, leader, keep);
    text
}

fn write(
    text: &mut String,
    world: &World,
    listeners: &[Listener],
    machines: &Machines,
    portal: &Portal,
    leader: &str,
    keep: bool,
) -> std::fmt::Result {
    let binary = std::env::current_exe().unwrap_or_else(|_| "selvedge".into());
    let binary = shown(&binary);
    writeln!(text, "\nSelvedge is running: one cluster of three brokers in three regions.\n")?;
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
    if let Some(broker) = world.brokers.first() {
        writeln!(
            text,
            "  console    https://{}/console   continue with your organisation's account, as `operator`",
            broker.web
        )?;
    }
    writeln!(text, "  portal     {}   the crm with only a browser, as `allowed`", portal.url(Portal::START))?;
    writeln!(
        text,
        "  identity   demo         {} signs in all accounts with a click on their name\n  receiver   siem         {} writes to {}",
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
    writeln!(text, "    {:<22} tickets and wiki, through one broad segment", "*.office.internal")?;
    writeln!(text, "\n  accounts:")?;
    writeln!(text, "    allowed@demo.test   in `sales`, reaches crm and chat")?;
    writeln!(text, "    denied@demo.test    in no group, reaches nothing")?;
    writeln!(text, "    leaver@demo.test    in `sales` until you disable it")?;
    writeln!(text, "    temp@demo.test      in `sales`, leaves after a minute and a half")?;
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
            LAPTOP => "a machine of `allowed` on which private names work in every program",
            SHOP => "a host of the site `dc` with an agent, whose program `checkout` keeps calling `stock`",
            STOCK => "a host of the site `dc` with an agent, on which `stock-api` listens",
            _ => "a workload without our software, behind the gateway `vpc-1` of the site `vpc`",
        };
        match machine {
            Ok(_) => writeln!(text, "  `{name}` is {what}")?,
            Err(error) => writeln!(text, "  `{name}`, {what}, is left out because {error}")?,
        }
    }
    for (usual, instead) in world.ports.replaced() {
        writeln!(text, "  port {usual} is in use: using {instead} instead")?;
    }
    if world.apps.moved {
        writeln!(text, "  127.77.0.0/24 is in use: the applications have other addresses in 127.77.0.0/16")?;
    }
    let fate = if keep { "is kept" } else { "is deleted when you press Ctrl-C" };
    writeln!(text, "\n  All data is in {} and {fate}.", shown(world.dir()))?;
    writeln!(text, "\nTry these in another terminal:\n")?;
    if let Some(crm) = listeners.first() {
        writeln!(text, "  curl http://{}/", crm.address)?;
    }
    let has = |wanted: &str| machines.iter().any(|(name, machine)| *name == wanted && machine.is_ok());
    if has(LAPTOP) {
        writeln!(text, "  {binary} demo shell {LAPTOP} curl -sS {}:{}", apps::CRM.0, apps::CRM.1)?;
        writeln!(text, "  {binary} demo shell {LAPTOP} selvedge client ping {}", apps::CRM.0)?;
    }
    if has(REPORTS) {
        writeln!(text, "  {binary} demo shell {REPORTS} curl -sS {}:{}", apps::CRM.0, apps::CRM.1)?;
    }
    let home = shown(world.cli.home());
    if has(SHOP) {
        writeln!(text, "  {binary} demo shell {SHOP} curl -sS {STOCK_API}")?;
        writeln!(text, "  SELVEDGE_HOME={home} {binary} flows")?;
    }
    let web = world.brokers.first().map(|broker| broker.web.to_string()).unwrap_or_default();
    writeln!(
        text,
        "  SELVEDGE_HOME={home} {binary} explain --user denied@demo.test --host {} --port {}",
        apps::CRM.0,
        apps::CRM.1
    )?;
    writeln!(
        text,
        "  {binary} client nc --state {} {} {}   # is refused",
        shown(&world.dir().join("clients/denied")),
        apps::CRM.0,
        apps::CRM.1
    )?;
    writeln!(text, "  SELVEDGE_HOME={home} {binary} health")?;
    writeln!(text, "  SELVEDGE_HOME={home} {binary} audit query --user allowed@demo.test")?;
    writeln!(text, "  SELVEDGE_HOME={home} {binary} get policies -o yaml")?;
    writeln!(text, "  SELVEDGE_HOME={home} {binary} policy who-can {}:{}", apps::CRM.0, apps::CRM.1)?;
    writeln!(
        text,
        "  {binary} client why --state {} {}:{} --request 'month-end figures'   # then approve it in the console",
        shown(&world.dir().join("clients/allowed")),
        apps::LEDGER.0,
        apps::LEDGER.1
    )?;
    writeln!(text, "  SELVEDGE_HOME={home} {binary} discover")?;
    writeln!(
        text,
        "  export SELVEDGE_HOME={home}; {binary} suggest | {binary} apply -f -   # narrows the office to what is used"
    )?;
    writeln!(
        text,
        "  SELVEDGE_HOME={home} {binary} directory create mine   # then push users to https://{}/scim/v2",
        web
    )?;
    writeln!(
        text,
        "  rm {}   # stands for a security agent: without it, access ends within 10 seconds",
        shown(&world.agent())
    )?;
    writeln!(text, "  SELVEDGE_HOME={home} {binary} client login   # sign in with a click on a name")?;
    writeln!(text, "  {binary} demo disable leaver@demo.test")?;
    writeln!(text, "  {binary} demo kill {leader} && sleep 4 && SELVEDGE_HOME={home} {binary} cluster status")?;
    writeln!(text, "\nPress Ctrl-C to stop.")
}

/// Quotes a path for the shell if necessary.
fn shown(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c));
    if plain { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
