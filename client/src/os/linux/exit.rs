//! Sends a machine's traffic to our device with a routing rule, and blocks the rest with nftables.
//!
//! Either alone prevents leaks while the client runs, so other software may flush one of them. The routes end with the device;
//! the firewall table stays until it is removed.
//!
//! **Source** Linux, `include/uapi/linux/fib_rules.h`; `nft(8)`.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use rustix::net::netlink::NETFILTER;
use selvedge_link::os::netlink::{ACK, Netlink, attribute};
use selvedge_link::os::sock_diag::{IPV4, IPV6};
use selvedge_proto::outbound::mark::MARK;
use selvedge_types::networks::without;

use super::{forwarded, routes};
use crate::up::machine::Exemptions;
use crate::up::routes::LOCAL;

const FIREWALL_TABLE: &str = "selvedge-exit";
const ROUTING_TABLE: u8 = 94;
/// After the rules of Tailscale, and before the main table.
const RULE_PRIORITY: u32 = 9_400;
/// How often the routes and the routing rule are set again.
const ROUTES_INTERVAL: Duration = Duration::from_secs(2);

const NEW_RULE: u16 = 32;
const DELETE_RULE: u16 = 33;
const CREATE_EXCLUSIVE: u16 = 0x600;
const TO_TABLE: u8 = 1;
const INVERT: u32 = 2;
const PRIORITY: u16 = 6;
const FIREWALL_MARK: u16 = 10;
const GET_TABLE: u16 = 0xa01;
const FAMILY_INET: u8 = 1;

/// What was last installed.
#[derive(Default)]
pub(super) struct Exit {
    firewall: String,
    routed: Option<(Vec<IpNet>, Instant)>,
}

impl Exit {
    /// Installs whatever is missing or has changed.
    pub(super) fn keep(&mut self, device: &str, open: &Exemptions, gateways: &[IpAddr]) -> io::Result<()> {
        let mut guests = routes::interfaces();
        guests.retain(|(name, own)| forwarded::is_local(name) && !gateways.iter().any(|gateway| own.contains(gateway)));
        let firewall = firewall(device, guests.iter().map(|(name, _)| name.as_str()), open);
        if firewall != self.firewall || !is_blocking() {
            nft(&firewall)?;
            self.firewall = firewall;
        }
        let mut left_out = Vec::from(LOCAL.map(|text| text.parse().expect("a valid network")));
        left_out.extend(guests.iter().map(|(_, own)| own.trunc()).chain(open.networks.iter().copied()));
        left_out.extend(open.visitors.iter().copied().map(IpNet::from));
        let has_ipv6 = routes::interfaces().iter().any(|(name, own)| name == device && own.addr().is_ipv6());
        let everything = [IpNet::V4(Default::default()), IpNet::V6(Default::default())];
        let wanted = without(&everything[..if has_ipv6 { 2 } else { 1 }], &left_out);
        if self.routed.as_ref().is_none_or(|(set, at)| *set != wanted || at.elapsed() > ROUTES_INTERVAL) {
            routes::set(device, ROUTING_TABLE, &wanted)?;
            change_rules(NEW_RULE, CREATE_EXCLUSIVE)?;
            self.routed = Some((wanted, Instant::now()));
        }
        Ok(())
    }
}

/// Installs the firewall table alone.
pub(super) fn block(device: &str, open: &Exemptions) -> io::Result<()> {
    nft(&firewall(device, std::iter::empty(), open))
}

/// Checks that the firewall can be set up.
pub(super) fn check() -> io::Result<()> {
    nft("list tables")
}

/// Returns true if the firewall table exists. Without privileges, nobody can tell.
pub(super) fn is_blocking() -> bool {
    let request = [vec![FAMILY_INET, 0, 0, 0], attribute(1, format!("{FIREWALL_TABLE}\0").as_bytes())].concat();
    Netlink::open(NETFILTER).and_then(|mut socket| socket.request(GET_TABLE, 0, &request, |_| ())).is_ok()
}

/// Removes the firewall table and the routing rule.
pub(super) fn remove() -> io::Result<()> {
    if is_blocking() {
        nft(&format!("delete table inet {FIREWALL_TABLE}"))?;
    }
    // Without the firewall table and the routes, a rule that is left has no effect.
    change_rules(DELETE_RULE, 0).or(Ok(()))
}

/// Adds or deletes `not fwmark MARK lookup ROUTING_TABLE` for both families.
fn change_rules(kind: u16, flags: u16) -> io::Result<()> {
    let mut socket = Netlink::open(None)?;
    for family in [IPV4, IPV6] {
        let header = [[family, 0, 0, 0], [ROUTING_TABLE, 0, 0, TO_TABLE], INVERT.to_ne_bytes()].concat();
        let rule =
            [header, attribute(PRIORITY, &RULE_PRIORITY.to_ne_bytes()), attribute(FIREWALL_MARK, &MARK.to_ne_bytes())];
        match socket.request(kind, flags | ACK, &rule.concat(), |_| ()) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists || family == IPV6 => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

/// The commands that replace the table in one step.
fn firewall<'a>(device: &'a str, guests: impl Iterator<Item = &'a str>, open: &Exemptions) -> String {
    let is_plain = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    let mut rules = String::new();
    for name in ["lo", device].into_iter().chain(guests.filter(is_plain)) {
        let _ = writeln!(rules, "oifname \"{name}\" accept");
    }
    let _ = writeln!(
        rules,
        "iifname \"{device}\" accept
        meta mark {MARK} accept
        meta nfproto ipv4 udp sport 68 udp dport 67 accept
        ip6 daddr {{ fe80::/10, ff02::1:2 }} udp sport 546 udp dport 547 accept
        icmpv6 type {{ nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert, mld-listener-report, mld2-listener-report }} accept
        meta l4proto {{ tcp, udp }} th dport {{ 53, 853 }} reject"
    );
    let family = |address: IpAddr| if address.is_ipv4() { "ip" } else { "ip6" };
    for network in &open.networks {
        let _ = writeln!(rules, "{} daddr {} accept", family(network.addr()), network.trunc());
    }
    for visitor in &open.visitors {
        let _ = writeln!(rules, "{} daddr {visitor} tcp flags & syn == 0 accept", family(*visitor));
    }
    format!(
        "table inet {FIREWALL_TABLE}
        delete table inet {FIREWALL_TABLE}
        table inet {FIREWALL_TABLE} {{
            chain leaving {{
                {rules}
                meta l4proto tcp reject with tcp reset
                reject
            }}
            chain output {{ type filter hook output priority 0; jump leaving; }}
            chain forward {{ type filter hook forward priority 0; jump leaving; }}
        }}
        "
    )
}

fn nft(commands: &str) -> io::Result<()> {
    let mut command = Command::new("nft");
    command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    command.env("PATH", format!("{}:/usr/sbin:/sbin", std::env::var("PATH").unwrap_or_default()));
    // Ctrl-C is for us, not for a command that is half done.
    std::os::unix::process::CommandExt::process_group(&mut command, 0);
    let missing = |error| io::Error::other(format!("an exit needs `nft`, from the package nftables: {error}"));
    let mut child = command.spawn().map_err(missing)?;
    let written = child.stdin.take().map_or(Ok(()), |mut input| writeln!(input, "{commands}"));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("cannot change the firewall, which needs root: {}", reason.trim())));
    }
    written
}
