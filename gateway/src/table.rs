//! The text of the gateway's nftables table.

use super::Config;
use super::icmp::ECHO_GROUP;
use super::passage::PROBE_DEVICES;
use super::rules::MARK;
use super::sockets::Ports;

/// Removes our table if it exists, in the same transaction as what follows.
pub(super) const NO_TABLE: &str = "table inet selvedge\ndelete table inet selvedge\n";
const SYN: &str = "tcp flags & (syn | ack) == syn";

/// Where packets are delivered.
pub(super) struct Sockets {
    /// For IPv4, and for IPv6 if the machine has it: the ports for connections, and those for DNS questions.
    pub(super) families: Vec<[Ports; 2]>,
    /// SYNs to private addresses can be held.
    pub(super) holds: bool,
}

pub(super) fn table(config: &Config, sockets: &Sockets) -> String {
    let interfaces: Vec<String> = config.interfaces.iter().map(|name| format!("\"{name}\"")).collect();
    let (interfaces, pool, name_server) =
        (format!("{{ {} }}", interfaces.join(", ")), config.pool, config.name_server());
    let capture = |condition: &str, Ports { loopback, tcp, udp }| {
        let family = if loopback.is_ipv4() { "meta nfproto ipv4" } else { "meta nfproto ipv6" };
        let to = if loopback.is_ipv4() { format!("ip to {loopback}") } else { format!("ip6 to [{loopback}]") };
        let rule = |(protocol, port)| {
            format!("{family} meta l4proto {protocol} {condition} tproxy {to}:{port} meta mark set {MARK} accept\n")
        };
        [("tcp", tcp), ("udp", udp)].map(rule).concat()
    };
    let in_each = |condition: &str, at: usize| {
        sockets.families.iter().map(|ports| capture(condition, ports[at])).collect::<String>()
    };
    let (released, connections) = (in_each(&format!("iifname \"lo\" meta mark {MARK}"), 0), in_each("", 0));
    let (probe, questions_v4) = (PROBE_DEVICES[0], sockets.families[0][1]);
    let probes = capture(&format!("iifname \"{probe}\""), questions_v4);
    let questions = in_each("th dport 53 fib daddr type local", 1)
        + &capture(&format!("th dport 53 ip daddr {name_server}"), questions_v4);
    let hold = |addresses: &str| format!("{SYN} {addresses} log group {MARK} drop\n");
    let private = "ip daddr { 10.0.0.0/8, 100.64.0.0/10, 172.16.0.0/12, 192.168.0.0/16 }";
    let held = [&format!("ip daddr {pool}"), private, "ip6 daddr fc00::/7"].map(hold).concat();
    let held = if sockets.holds { &held } else { "" };
    let echoes = |action: String| {
        let rules = ["icmp", "icmpv6"].map(|protocol| format!("{protocol} type echo-request {action}\n"));
        if sockets.holds { rules.concat() } else { String::new() }
    };
    let pings = echoes(format!("meta mark set {MARK} accept"));
    let held_pings = echoes(format!("log group {ECHO_GROUP} drop"));
    let count = |name: &str| {
        format!(
            "meta mark != {MARK} return\niifname != {interfaces} return\n{SYN} counter name {name}\nudp dport 53 counter name {name}"
        )
    };
    let (arrived, passed) = (count("arrived"), count("passed"));
    format!(
        "{NO_TABLE}table inet selvedge {{
            counter arrived {{}}
            counter passed {{}}
            counter probes {{}}
            chain capture {{
                type filter hook prerouting priority mangle
                {released}{probes}
                iifname != {interfaces} return
                fib daddr type {{ broadcast, multicast }} return
                {questions}
                fib daddr type local return
                {connections}{pings}
                icmp type destination-unreachable meta mark set {MARK} accept
                icmpv6 type {{ destination-unreachable, packet-too-big }} meta mark set {MARK} accept
            }}
            chain captured {{
                type filter hook prerouting priority mangle + 1
                {arrived}
            }}
            chain after_firewall {{
                type filter hook input priority 1000
                iifname \"{probe}\" counter name probes drop
                {passed}
                tcp dport 53 fib daddr type local return
                tcp dport 53 ip daddr {name_server} return
                {held}{held_pings}
            }}
            chain forward {{
                type filter hook forward priority filter
                iifname {interfaces} drop
            }}
        }}\n"
    )
}
