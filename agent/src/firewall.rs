//! The firewall rules that make the first packet of each connection wait for the agent.
//!
//! They are in the table `security`, which comes after the host's own filter and does not override it. nftables' own
//! `queue` is missing from some kernels that have `NFQUEUE`.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Command, Stdio};

use selvedge_domain::rows::Transport;
use selvedge_domain::segment::transport_name;

use super::config::Essentials;
use super::queue;

const CHAIN: &str = "SELVEDGE";
/// A connection within the host has been decided on its way out.
const ENTRIES: [&str; 3] = ["INPUT ! -i lo", "OUTPUT", "FORWARD"];

/// Installs the rules, or replaces them without a gap. With `bypass`, everything passes while no agent runs.
pub(super) fn install(essentials: &Essentials, bypass: bool) -> io::Result<()> {
    let pass = |(transport, port): &(Transport, u16)| {
        format!("-A {CHAIN} -p {} --dport {port} -j RETURN\n", transport_name(*transport))
    };
    let passed: String = essentials.iter().map(pass).collect();
    let wait = format!("-j NFQUEUE --queue-num {}{}", queue::NUMBER, if bypass { " --queue-bypass" } else { "" });
    let table = format!(
        "*security\n:{CHAIN} - [0:0]\n{passed}-A {CHAIN} -p tcp --tcp-flags SYN,ACK SYN {wait}\n\
         -A {CHAIN} -p udp -m conntrack ! --ctstatus CONFIRMED {wait}\nCOMMIT\n"
    );
    let enter = |entry| {
        format!("$t -w -t security -C {entry} -j {CHAIN} 2>/dev/null || $t -w -t security -I {entry} -j {CHAIN}\n")
    };
    for_each_family(&format!("printf %s '{table}' | $t-restore -w --noflush\n{}", ENTRIES.map(enter).concat()))
        .map(drop)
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
