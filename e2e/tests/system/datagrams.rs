//! UDP and ping, from a laptop with `client up` and from a workload behind a gateway.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use selvedge_e2e::network::{is_inside, provide, sh};
use selvedge_e2e::sites::{self, inside, on, within};
use selvedge_e2e::{Deployment, binary, text, tool, wait};

use crate::gateway::{udp_script, works};

const FILES: &str = "
{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
{kind: ConnectorGroup, name: dc, region: here}
{kind: Zone, name: internal}
{kind: Site, name: vpc}
{kind: Workload, name: web, site: vpc, addresses: [10.0.1.10, 'fd00:1::10']}
{kind: Segment, name: named, hosts: [live.internal, dead.internal, '*.vault.internal'], udp: ['7'], connector_groups: [dc]}
{kind: Segment, name: lan, networks: [10.7.0.0/24, 'fd00:7::/64'], udp: ['7', '8'], connector_groups: [dc]}
{kind: Segment, name: vault, networks: [10.8.0.0/24], udp: ['7'], connector_groups: [dc]}
{kind: Policy, name: ann, allow: {users: [ann@test.example], segments: [named, lan]}}
{kind: Policy, name: web, allow: {workloads: [web], segments: [named, lan]}}
{kind: Policy, name: no-vault, deny: {segments: [vault]}}";
const CONNECTOR: &str = "allow = ['10.7.0.5:7-8', '10.7.0.9', '10.8.0.5', 'fd00:7::5']
hosts = {'live.internal' = '10.7.0.5', 'dead.internal' = '10.7.0.9', 'a.vault.internal' = '10.8.0.5'}";
const MACHINES: [&str; 2] = ["laptop", "workload"];

/// Also starts `box`, a container on the laptop. Returns none outside the namespaces.
fn start(test: &str) -> Option<Deployment> {
    let [nft, ping] = ["nft", "ping"].map(tool);
    is_inside(test).then_some(())?;
    provide("nft", text(&nft));
    provide("ping", text(&ping));
    let mut deployment = Deployment::start(binary(), 1);
    deployment.ok(&["user", "add", "ann@test.example"]);
    deployment.apply_lines(FILES);
    sites::internet(&deployment);
    sites::machine("dc", "203.0.113.1", &[("wan", "203.0.113.30")], "203.0.113.1");
    sites::machine("laptop", "203.0.113.1", &[("wan", "203.0.113.10")], "203.0.113.1");
    sites::machine("box", "100.127.0.2", &[("docker", "172.17.0.2")], "172.17.0.1");
    sites::host("workload", "vpc", &["10.0.1.10"]);
    sites::gateway(&deployment, "g1", "vpc", ("10.0.1.2", "203.0.113.12"), "");
    sh("for address in 10.7.0.5 10.7.0.6 10.8.0.5 fd00:7::5; do ip -n dc address add $address dev lo; done
        ip -n workload address add fd00:1::10/64 dev eth0 nodad; ip -n g1 address add fd00:1::2/64 dev eth0 nodad
        ip -n g1 address add fe80::2/64 dev eth0 nodad; ip -n workload -6 route add default via fd00:1::2
        ip link add to-box up master docker type veth peer name docker0 netns laptop
        ip -n laptop address add 172.17.0.1/24 dev docker0; ip -n laptop link set docker0 up
        ip netns exec laptop sysctl -qw net.ipv4.ip_forward=1
        ip netns exec laptop nft 'add table nat; add chain nat out { type nat hook postrouting priority 100; }
            add rule nat out ip saddr 172.17.0.2 masquerade'");
    for address in ["10.7.0.5:7", "[fd00:7::5]:7"] {
        let server = within("dc", || UdpSocket::bind(address)).expect("a free port");
        std::thread::spawn(move || {
            let mut packet = vec![0; 1 << 16];
            while let Ok((length, from)) = server.recv_from(&mut packet) {
                server.send_to(&packet[..length], from).expect("a route");
            }
        });
    }
    sites::enrol(&deployment, "connector", "c1", "dc", CONNECTOR);
    deployment.keep("c1", sites::command(&deployment, "connector", "c1", "dc"));
    let state = deployment.client("ann", "ann@test.example");
    let via = format!("b1=203.0.113.1:{}", deployment.brokers[0].edge.port());
    let up = deployment.command(&["client", "up", "--state", text(&state), "--via", &via]);
    deployment.keep("up", inside("laptop", &up));
    sites::start_gateway(&mut deployment, "g1");
    for machine in MACHINES {
        wait("the name", || on(machine, &udp_script("live.internal")).0);
        wait("the networks", || on(machine, &udp_script("fd00:7::5")).0);
    }
    Some(deployment)
}

/// Sends a datagram of this size, and returns the size of the reply.
fn exchange(machine: &str, to: &str, bytes: usize) -> io::Result<usize> {
    let to: SocketAddr = to.parse().expect("an address");
    let socket = within(machine, || UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }))?;
    socket.set_read_timeout(Some(Duration::from_secs(10)))?;
    socket.connect(to)?;
    let mut packet = vec![7; 1 << 16];
    socket.send(&packet[..bytes])?;
    socket.recv(&mut packet)
}

#[test]
fn udp_has_any_size_visible_refusals_and_a_program() {
    let Some(deployment) = start("datagrams::udp_has_any_size_visible_refusals_and_a_program") else { return };
    for machine in MACHINES {
        for host in ["10.7.0.5", "[fd00:7::5]"] {
            let send = |port: u16, bytes| exchange(machine, &format!("{host}:{port}"), bytes).map_err(|it| it.kind());
            assert_eq!([send(7, 0), send(7, 65_507)], [Ok(0), Ok(65_507)], "{machine} to {host}");
            // The first port is closed, the second denied.
            assert_eq!([send(8, 1), send(9, 1)], [Err(ErrorKind::ConnectionRefused); 2], "{machine} to {host}");
        }
    }
    assert_eq!(exchange("box", "10.7.0.5:7", 4_000).expect("a reply"), 4_000);

    deployment
        .apply_lines("{kind: Policy, name: no-shell, deny: {segments: [lan], when: {program: [bash, timeout, head]}}}");
    exchange("laptop", "10.7.0.5:7", 1).expect("other programs are allowed");
    let said = on("laptop", &udp_script("10.7.0.5")).1;
    assert!(said.contains("refused"), "{said}");
}

#[test]
fn only_live_and_permitted_hosts_answer_ping() {
    let Some(deployment) = start("datagrams::only_live_and_permitted_hosts_answer_ping") else { return };
    // The connector has a raw socket first, and then an unprivileged one.
    for (machine, groups) in MACHINES.into_iter().zip(["1 0", "0 0"]) {
        works("dc", &format!("sysctl -qw net.ipv4.ping_group_range='{groups}'"), "");
        for target in ["-4 live.internal", "10.7.0.5", "fd00:7::5", "-s 4000 10.7.0.5"] {
            works(machine, &format!("ping -n -c 1 -W 10 {target}"), " 1 received");
        }
        for target in ["dead.internal", "a.vault.internal"] {
            works(machine, &format!("! ping -4 -n -c 1 -W 1.5 {target}"), " 0 received");
        }
        works(machine, "! ping -n -c 1 -W 10 10.7.0.6", "Packet filtered");
    }
    deployment.record("host.pinged", |it| it["host"] == "live.internal" && it["party"]["name"] == "web");
    deployment.record("session.denied", |it| it["host"] == "a.vault.internal" && it["detail"] == "ping to 10.8.0.5");

    works("box", "ping -n -c 1 -W 10 10.7.0.5", " 1 received");
    deployment.apply_lines("{kind: Policy, name: no-sharing, deny: {when: {forwarded: true}}}");
    works("box", "! ping -n -c 1 -W 1 10.7.0.5", " 0 received");
    works("laptop", "ping -n -c 1 -W 10 10.7.0.5", " 1 received");
}
