//! The firewall rules and the route that hand the packets of workloads to this process.
//!
//! A second process, a shell, waits for this one to end in whatever way, and then removes them.
//!
//! **Source** Linux, `Documentation/networking/tproxy.rst`.

use std::io::{self, PipeWriter};
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::sockets::Ports;
use super::{Config, Error};

/// Marks captured packets, and is the number of the routing table that delivers them here.
const MARK: u32 = 24_094;
/// Held for as long as the rules may exist. An abstract socket belongs to the network namespace, as they do.
const LOCK: &str = "selvedge-gateway";
/// How long a start waits for the rules of a killed gateway to be removed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
/// Removes our table if it exists, in the same transaction as what follows.
const NO_TABLE: &str = "table inet selvedge\ndelete table inet selvedge\n";

/// Installed rules.
pub(super) struct Rules {
    table: String,
    /// The process that removes the rules, and the pipe whose end it waits for. `None` once they are removed.
    remover: Mutex<Option<(Child, PipeWriter)>>,
}

impl Rules {
    /// Captures connections at the first of these ports, and DNS questions at the second.
    pub(super) fn install(config: &Config, ports: [Ports; 2]) -> Result<Self, Error> {
        check(config)?;
        let (lock, (reader, writer)) = (lock()?, io::pipe()?);
        let mut remover = Command::new("sh");
        remover.args(["-c", &format!("trap '' HUP INT TERM; read -r _; {}", removal())]).process_group(0);
        let remover = remover.stdin(reader).stdout(OwnedFd::from(lock)).stderr(Stdio::null()).spawn()?;
        let rules = Self { table: table(config, ports), remover: Mutex::new(Some((remover, writer))) };
        if let Err(error) = rules.run(&rules.installation()) {
            rules.remove()?;
            return Err(Error::Machine(format!(
                "cannot install the firewall rules (this needs `nft` and `ip`): {error}"
            )));
        }
        Ok(rules)
    }

    /// Installs the rules again if they are gone.
    pub(super) fn keep(&self) -> io::Result<()> {
        let are_there = format!(
            "nft list chain inet selvedge capture | grep -q tproxy && ip rule list table {MARK} | grep -q . && \
             ip route list table {MARK} | grep -q ."
        );
        self.run(&are_there).or_else(|_| {
            tracing::warn!("somebody has removed the firewall rules; installing them again");
            self.run(&self.installation())
        })
    }

    /// Removes the rules, and waits until they are gone.
    pub(super) fn remove(&self) -> io::Result<()> {
        let Some((mut remover, pipe)) = self.remover.lock().take() else { return Ok(()) };
        drop(pipe);
        remover.wait().map(drop)
    }

    /// The route comes first: it does nothing until the table marks packets.
    fn installation(&self) -> String {
        format!(
            "ip route replace local default dev lo table {MARK}\n\
             ip rule list table {MARK} | grep -q . || ip rule add priority 94 fwmark {MARK} table {MARK}\n\
             printf %s '{}' | nft -f -",
            self.table
        )
    }

    fn run(&self, script: &str) -> io::Result<()> {
        let remover = self.remover.lock();
        let Some((_, pipe)) = &*remover else { return Ok(()) };
        // With the pipe, the script finishes before the rules are removed, even if this process is killed.
        shell(script, pipe.try_clone()?.into())
    }
}

/// Removes the rules of a gateway that was killed together with the process that would have removed them.
///
/// **Errors** if a gateway is running, or the machine does not permit it.
pub fn restore() -> Result<(), Error> {
    let _lock = lock()?;
    let failed = |error| Error::Machine(format!("cannot remove the firewall rules: {error}"));
    shell(&removal(), Stdio::null()).map_err(failed)
}

/// Fails if the table cannot be removed.
fn removal() -> String {
    format!(
        "status=0; printf %s '{NO_TABLE}' | nft -f - || status=1\n\
         ip rule delete table {MARK} 2>/dev/null || true; ip route flush table {MARK} 2>/dev/null || true; exit $status"
    )
}

fn shell(script: &str, output: Stdio) -> io::Result<()> {
    let mut command = Command::new("sh");
    let ran = command.args(["-ec", script]).process_group(0).stdin(Stdio::null()).stdout(output).output()?;
    if ran.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&ran.stderr).trim())) }
}

fn lock() -> Result<UnixListener, Error> {
    let (address, deadline) = (SocketAddr::from_abstract_name(LOCK)?, Instant::now() + LOCK_TIMEOUT);
    loop {
        match UnixListener::bind_addr(&address) {
            Ok(lock) => return Ok(lock),
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(20)),
            Err(_) => return Err(Error::Machine("a gateway is running on this machine".to_owned())),
        }
    }
}

/// Refuses a machine that would route the site's packets whenever the rules are not there.
fn check(config: &Config) -> Result<(), Error> {
    let setting = |path: &str| std::fs::read_to_string(format!("/proc/sys/net/{path}/forwarding"));
    for interface in &config.interfaces {
        let missing = |_| Error::Machine(format!("`interfaces`: network interface `{interface}` not found"));
        let forwards = setting(&format!("ipv4/conf/{interface}")).map_err(missing)?;
        if forwards.trim() != "0" || setting("ipv6/conf/all").is_ok_and(|forwards| forwards.trim() != "0") {
            return Err(Error::Machine(format!(
                "this machine forwards packets from `{interface}`, and would do so without any policy while the gateway is \
                 stopped: run `sysctl -w net.ipv4.conf.all.forwarding=0 net.ipv6.conf.all.forwarding=0`"
            )));
        }
    }
    Ok(())
}

fn table(config: &Config, [connections, questions]: [Ports; 2]) -> String {
    let interfaces: Vec<String> = config.interfaces.iter().map(|name| format!("\"{name}\"")).collect();
    let (interfaces, name_server) = (interfaces.join(", "), Ipv4Addr::from_bits(config.pool.network().to_bits() + 2));
    let capture = |condition: &str, Ports { tcp, udp }| {
        let rule = |(protocol, port)| {
            format!("meta l4proto {protocol} {condition} tproxy ip to 127.0.0.1:{port} meta mark set {MARK} accept")
        };
        [("tcp", tcp), ("udp", udp)].map(rule).join("\n")
    };
    format!(
        "{NO_TABLE}table inet selvedge {{
            chain capture {{
                type filter hook prerouting priority mangle
                iifname != {{ {interfaces} }} return
                fib daddr type {{ broadcast, multicast }} return
                {}
                {}
                fib daddr type local return
                {}
                icmp type destination-unreachable meta mark set {MARK} accept
            }}
            chain forward {{
                type filter hook forward priority filter
                iifname {{ {interfaces} }} drop
            }}
        }}\n",
        capture("th dport 53 fib daddr type local", questions),
        capture(&format!("th dport 53 ip daddr {name_server}"), questions),
        capture("", connections),
    )
}
