//! The firewall rules that make the first packet of each connection wait for the agent.
//!
//! They are in the table `security`, which comes after the host's own filter and does not override it. nftables' own
//! `queue` is missing from some kernels that have `NFQUEUE`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};

use selvedge_domain::agent::is_network_service;
use selvedge_domain::rows::Transport;
use selvedge_domain::segment::transport_name;

use super::config::Essentials;
use super::queue;

const CHAIN: &str = "SELVEDGE";
/// A connection within the host has been decided on its way out.
const ENTRIES: [&str; 3] = ["INPUT ! -i lo", "OUTPUT", "FORWARD"];

/// Installs the rules, or replaces them without a gap. With `bypass`, everything passes while no agent runs.
pub(super) fn install(essentials: &Essentials, bypass: bool) -> io::Result<()> {
    let table = table(essentials, bypass);
    let enter = |entry| {
        format!("$t -w -t security -C {entry} -j {CHAIN} 2>/dev/null || $t -w -t security -I {entry} -j {CHAIN}\n")
    };
    for_each_family(&format!("printf %s '{table}' | $t-restore -w --noflush\n{}", ENTRIES.map(enter).concat()))
        .map(drop)
}

fn table(essentials: &Essentials, bypass: bool) -> String {
    let wait = |transport: Transport, bypass: bool| {
        let first_packet = match transport {
            Transport::Tcp => "--tcp-flags SYN,ACK SYN",
            Transport::Udp => "-m conntrack ! --ctstatus CONFIRMED",
        };
        format!(
            "{first_packet} -j NFQUEUE --queue-num {}{}",
            queue::NUMBER,
            if bypass { " --queue-bypass" } else { "" }
        )
    };
    let essential = |&(transport, port): &(Transport, u16)| {
        // The bypass lets an operator in while no process serves the queue.
        let action = if is_network_service(transport, port) { "-j RETURN".to_owned() } else { wait(transport, true) };
        format!("-A {CHAIN} -p {} --dport {port} {action}\n", transport_name(transport))
    };
    let essential: String = essentials.iter().map(essential).collect();
    let [tcp, udp] = [Transport::Tcp, Transport::Udp].map(|transport| wait(transport, bypass));
    format!("*security\n:{CHAIN} - [0:0]\n{essential}-A {CHAIN} -p tcp {tcp}\n-A {CHAIN} -p udp {udp}\nCOMMIT\n")
}

/// The table as it is now, to notice that somebody has changed it.
pub(super) fn listing() -> io::Result<Vec<String>> {
    let all = for_each_family("$t -w -t security -S")?;
    Ok(all.lines().filter(|line| line.contains(CHAIN)).map(str::to_owned).collect())
}

/// Removes the rules if they are there.
pub(super) fn remove() -> io::Result<()> {
    let leave = |entry| format!("while $t -w -t security -D {entry} -j {CHAIN} 2>/dev/null; do :; done\n");
    let delete = format!(
        "if $t -w -t security -S | grep -q {CHAIN}; then $t -w -t security -F {CHAIN}; $t -w -t security -X {CHAIN}; fi"
    );
    for_each_family(&format!("{}{delete}", ENTRIES.map(leave).concat())).map(drop)
}

/// The ports that container engines have published, with their targets.
pub(super) fn published() -> Vec<(Transport, Option<IpAddr>, u16, SocketAddr)> {
    for_each_family("$t -w -t nat -S").unwrap_or_default().lines().filter_map(translation).collect()
}

fn translation(rule: &str) -> Option<(Transport, Option<IpAddr>, u16, SocketAddr)> {
    let words: Vec<&str> = rule.split(' ').collect();
    let value = |option| words.windows(3).find(|three| three[0] != "!" && three[1] == option).map(|three| three[2]);
    let transport = [Transport::Tcp, Transport::Udp].into_iter().find(|it| Some(transport_name(*it)) == value("-p"))?;
    let address = value("-d").and_then(|network| network.split('/').next()?.parse().ok());
    Some((transport, address, value("--dport")?.parse().ok()?, value("--to-destination")?.parse().ok()?))
}

/// Runs a script with `$t` set to `iptables`, and to `ip6tables` if the kernel has IPv6.
fn for_each_family(script: &str) -> io::Result<String> {
    let tools = if Path::new("/proc/net/if_inet6").exists() { "iptables ip6tables" } else { "iptables" };
    let script = format!("for t in {tools}; do\n{script}\ndone");
    let ran = Command::new("sh").args(["-ec", &script]).stdin(Stdio::null()).output()?;
    match ran.status.success() {
        true => Ok(String::from_utf8_lossy(&ran.stdout).into_owned()),
        false => Err(io::Error::other(String::from_utf8_lossy(&ran.stderr).trim())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_waits_for_a_running_agent_and_passes_without_one() {
        let table = table(&[(Transport::Tcp, 22), (Transport::Udp, 53)].into(), false);
        for rule in [
            "-A SELVEDGE -p tcp --dport 22 --tcp-flags SYN,ACK SYN -j NFQUEUE --queue-num 24095 --queue-bypass",
            "-A SELVEDGE -p udp --dport 53 -j RETURN",
            "-A SELVEDGE -p tcp --tcp-flags SYN,ACK SYN -j NFQUEUE --queue-num 24095",
            "-A SELVEDGE -p udp -m conntrack ! --ctstatus CONFIRMED -j NFQUEUE --queue-num 24095",
        ] {
            assert!(table.lines().any(|line| line == rule), "{table}");
        }
    }
}
