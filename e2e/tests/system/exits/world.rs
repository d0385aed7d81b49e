//! A laptop in a hotel, two connectors and the internet, in namespaces of the test's own.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};

use rustix::net::{AddressFamily, RecvFlags, SocketType, eth};
use selvedge_e2e::network::{is_inside, provide, sh};
use selvedge_e2e::sites::{self, PUBLIC, inside, on, within};
use selvedge_e2e::{Deployment, binary, said, text, tool, wait};

use crate::gateway::web_server;

const FILES: &str = "
{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
{kind: ConnectorGroup, name: out, region: here}
{kind: ConnectorGroup, name: saas, region: here}
{kind: Zone, name: internal}
{kind: Segment, name: wiki, hosts: [wiki.internal, hr.corp.test], tcp: ['80'], connector_groups: [out]}
{kind: Policy, name: wiki, allow: {users: [ann@test.example], segments: [wiki]}}";
const INTERNET_DNS: &str = "198.51.100.53";
pub const PUBLIC_V6: &str = "2001:db8:99::10";
/// The addresses of the connectors `out` and `saas`, and of the hotel.
pub const EXIT: &str = "sees 203.0.113.30";
pub const EXIT_V6: &str = "sees 2001:db8:2::30";
pub const SAAS: &str = "sees 203.0.113.31";
pub const HOTEL: &str = "sees 203.0.113.20";

/// The laptop is 192.168.1.10. The hotel's router, at .1, has its DNS server and a web page, and translates its address.
pub struct World {
    pub deployment: Deployment,
}

impl World {
    /// Returns none outside the namespaces. `more` is added to the configuration of the connector `out`.
    pub fn start(test: &str, more: &str) -> Option<Self> {
        let [nft, dig, dnsmasq] = ["nft", "dig", "dnsmasq"].map(tool);
        is_inside(test).then_some(())?;
        provide("nft", text(&nft));
        provide("dig", text(&dig));
        let mut deployment = Deployment::start(binary(), 1);
        for name in ["ann", "bob"] {
            deployment.ok(&["user", "add", &format!("{name}@test.example")]);
            deployment.client(name, &format!("{name}@test.example"));
        }
        deployment.apply_lines(FILES);
        sites::internet(&deployment);
        sites::machine("hotel", INTERNET_DNS, &[("wan", "203.0.113.20"), ("lobby", "192.168.1.1")], "203.0.113.1");
        sites::machine("laptop", "192.168.1.1", &[("lobby", "192.168.1.10")], "192.168.1.1");
        sites::machine("out", INTERNET_DNS, &[("wan", "203.0.113.30")], "203.0.113.1");
        sites::machine("saas", INTERNET_DNS, &[("wan", "203.0.113.31")], "203.0.113.1");
        sh(&format!(
            "for address in {INTERNET_DNS} {PUBLIC_V6} 198.51.100.66 198.51.100.77; do ip address add $address dev lo; done
             ip address add 2001:db8:2::1/64 dev wan nodad; ip -n out address add 10.1.0.5 dev lo
             ip -n out address add 2001:db8:2::30/64 dev eth0 nodad; ip -n out route add default via 2001:db8:2::1
             ip -n hotel address add 2001:db8:1::1/64 dev eth1 nodad
             ip -n laptop address add 2001:db8:1::10/64 dev eth0 nodad; ip -n laptop route add default via 2001:db8:1::1
             ip netns exec laptop sysctl -qw net.ipv4.conf.all.rp_filter=2
             ip netns exec hotel sysctl -qw net.ipv4.conf.all.forwarding=1
             ip netns exec hotel nft 'table ip nat {{ chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade; }}; }}'
             mv /etc/netns/laptop/resolv.conf /etc/resolv.conf"
        ));
        web_server("[::]:80", "internet");
        within("hotel", || web_server("0.0.0.0:80", "hotel"));
        within("out", || web_server("10.1.0.5:80", "wiki"));
        let records = format!(
            "--address=/example/{PUBLIC} --address=/example/{PUBLIC_V6} --host-record=broker.test,203.0.113.1 \
             --host-record=wiki.internal,rebound.test,10.1.0.5 --host-record=hr.corp.test,alias.test,198.51.100.77 \
             --host-record=nat64.test,64:ff9b::a01:5 --host-record=neighbour.test,203.0.113.20 --host-record=bad.test,198.51.100.66 \
             --cname=cloaked.test,bad.test --txt-record=txt.test,hello --local=/#/ -z -a {INTERNET_DNS}"
        );
        let server = |options: &str| {
            let mut command = Command::new(&dnsmasq);
            command
                .args(["-k", "-C", "/dev/null", "-R", "-h", "-x", "", "-u", "root"])
                .args(options.split_whitespace());
            command
        };
        deployment.keep("internet-dns", server(&records));
        deployment.keep(
            "hotel-dns",
            inside("hotel", &server(&format!("-S {INTERNET_DNS} --host-record=wifi.hotel.test,192.168.1.1"))),
        );
        let out = format!("allow = ['10.1.0.5', '0.0.0.0/0', '::/0']\n{more}");
        sites::enrol(&deployment, "connector", "out", "out", &out);
        sites::enrol(&deployment, "connector", "saas", "saas", "allow = ['198.51.100.0/24']");
        let mut world = Self { deployment };
        ["out", "saas"].into_iter().for_each(|name| world.start_connector(name));
        Some(world)
    }

    /// The same with an exit that `ann` may use.
    pub fn with_exit(test: &str, more: &str) -> Option<Self> {
        let world = Self::start(test, &format!("exit = true\n{more}"))?;
        let created = world.deployment.says("app create --exit --connectors out --user ann@test.example");
        assert!(created.contains("exit `internet` shares its connectors with `wiki`"), "{created}");
        Some(world)
    }

    pub fn start_connector(&mut self, name: &str) {
        self.deployment.keep(name, sites::command(&self.deployment, "connector", name, name));
    }

    /// Starts `client up` or `client proxy`, under that name. It finds the broker by name.
    pub fn run(&mut self, user: &str, words: &str) {
        let via = format!("b1=broker.test:{}", self.deployment.brokers[0].edge.port());
        let mut command = self.deployment.command(&["client"]);
        command.args(words.split(' ')).args(["--state", text(&self.deployment.path(user)), "--via", &via]);
        self.deployment.keep(words.split(' ').next().expect("a command"), inside("laptop", &command));
    }

    #[track_caller]
    pub fn client_says(&self, words: &str, expected: &str) {
        let mut told = String::new();
        let deadline = std::time::Instant::now() + selvedge_e2e::DEADLINE;
        wait(words, || {
            told = said(
                &inside("laptop", self.deployment.command(&["client"]).args(words.split(' ')))
                    .output()
                    .expect("it runs"),
            );
            assert!(std::time::Instant::now() < deadline || told.contains(expected), "{words}: {told}");
            told.contains(expected)
        });
    }
}

/// What curl prints on the laptop.
pub fn curl(arguments: &str) -> String {
    on("laptop", &format!("curl -sS -m 5 {arguments}")).1
}

pub fn wait_for_page(arguments: &str, expected: &str) {
    wait(&format!("`{expected}` from {arguments}"), || curl(arguments).contains(expected));
}

#[track_caller]
pub fn assert_fails(arguments: &str) {
    let told = curl(arguments);
    assert!(!told.contains(" sees ") && !told.contains("timed out"), "{arguments}: {told}");
}

/// What the laptop sends on its link: `ADDRESS:PORT`, or for DNS the name. Without neighbour discovery.
pub struct Capture(Arc<Mutex<BTreeSet<String>>>);

impl Capture {
    pub fn start() -> Self {
        let open = || rustix::net::socket(AddressFamily::PACKET, SocketType::DGRAM, Some(eth::ALL));
        let (socket, seen) = (within("hotel", open).expect("root"), Arc::<Mutex<BTreeSet<String>>>::default());
        let capture = Self(seen.clone());
        std::thread::spawn(move || {
            let mut packet = [0; 512];
            while rustix::net::recv(&socket, &mut packet[..], RecvFlags::empty()).is_ok() {
                seen.lock().expect("not poisoned").extend(destination(&packet));
            }
        });
        capture
    }

    pub fn take(&self) -> Vec<String> {
        Vec::from_iter(std::mem::take(&mut *self.0.lock().expect("not poisoned")))
    }
}

fn destination(packet: &[u8]) -> Option<String> {
    let (from, to, protocol, payload): (IpAddr, IpAddr, _, _) = match packet[0] >> 4 {
        4 => (
            <[u8; 4]>::try_from(&packet[12..16]).ok()?.into(),
            <[u8; 4]>::try_from(&packet[16..20]).ok()?.into(),
            packet[9],
            &packet[20..],
        ),
        6 => (
            <[u8; 16]>::try_from(&packet[8..24]).ok()?.into(),
            <[u8; 16]>::try_from(&packet[24..40]).ok()?.into(),
            packet[6],
            &packet[40..],
        ),
        _ => return None,
    };
    ["192.168.1.10", "2001:db8:1::10"].contains(&&*from.to_string()).then_some(())?;
    match (protocol, u16::from_be_bytes([payload[2], payload[3]])) {
        (58, _) if (133..=136).contains(&payload[0]) => None,
        (17, 53) => {
            let name = payload[21..].iter().take_while(|byte| **byte != 0);
            Some(name.map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' }).collect())
        }
        (_, port) => Some(format!("{to}:{port}")),
    }
}
