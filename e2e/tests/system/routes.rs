//! `client up` on a laptop whose applications are on another network: addresses, names that do not exist, aliases, firewalls.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::Duration;

use selvedge_e2e::network::{is_inside, provide, sh};
use selvedge_e2e::sites::{self, PUBLIC, inside, on, within};
use selvedge_e2e::{Deployment, binary, text, tool, wait};

use crate::gateway::{DIG_ALL, udp_echo, udp_script, web_server, works};

const FILES: &str = "
{kind: Region, name: here, latitude: 50.1, longitude: 8.7}
{kind: ConnectorGroup, name: dc, region: here}
{kind: Zone, name: corp.test, search: true}
{kind: Segment, name: corp, hosts: ['*.corp.test', '*.lab.test', db.privatelink.cloud.test], tcp: ['80'], connector_groups: [dc]}
{kind: Segment, name: lan, networks: [10.0.0.0/8, 'fd00:1::/64'], tcp: ['80'], udp: ['7'], connector_groups: [dc]}
{kind: Segment, name: secret, networks: [172.20.0.0/16], tcp: ['80'], connector_groups: [dc]}
{kind: Policy, name: ann, allow: {users: [ann@test.example], segments: [corp, lan]}}";

/// The laptop is 10.9.0.10 next to a printer, and has `search corp.test`. The data centre has 10.1.0.5 and 10.9.0.20 too.
struct Laptop {
    deployment: Deployment,
}

impl Laptop {
    /// Returns none outside the namespaces.
    fn start(test: &str) -> Option<Self> {
        let [nft, iptables, dig, dnsmasq] = ["nft", "iptables", "dig", "dnsmasq"].map(tool);
        is_inside(test).then_some(())?;
        provide("nft", text(&nft));
        provide("dig", text(&dig));
        provide("iptables", text(&iptables.with_file_name("iptables")));
        let mut deployment = Deployment::start(binary(), 1);
        deployment.ok(&["user", "add", "ann@test.example"]);
        deployment.apply_lines(FILES);
        sites::internet(&deployment);
        web_server("0.0.0.0:80", "internet");
        sites::machine("printer", "10.9.0.20", &[("flat", "10.9.0.20")], "10.9.0.10");
        sites::machine("laptop", "10.9.0.20", &[("flat", "10.9.0.10"), ("wan", "203.0.113.10")], "203.0.113.1");
        sites::machine("dc", "127.0.0.1", &[("wan", "203.0.113.30")], "203.0.113.1");
        sh("echo search corp.test >>/etc/netns/laptop/resolv.conf; echo options ndots:5 >>/etc/netns/laptop/resolv.conf
            for address in 10.1.0.5 10.9.0.20 172.20.0.5 fd00:1::5; do ip -n dc address add $address dev lo; done");
        within("printer", || web_server("0.0.0.0:80", "printer"));
        within("dc", || (web_server("[::]:80", "dc"), udp_echo("10.1.0.5:7")));
        let public = format!(
            "--host-record=www.public.test,www.lab.test,db.privatelink.cloud.test,{PUBLIC} --cname=db.cloud.test,db.privatelink.cloud.test"
        );
        let private = "--host-record=wiki.corp.test,gpu.lab.test,db.privatelink.cloud.test,10.1.0.5";
        for (machine, records) in [("printer", &*public), ("dc", private)] {
            let mut server = Command::new(&dnsmasq);
            server
                .args(["-k", "-C", "/dev/null", "-R", "-h", "-x", "", "--local=/#/", "-u", "root"])
                .args(records.split(' '));
            deployment.keep(&format!("{machine}-dns"), inside(machine, &server));
        }
        sites::enrol(
            &deployment,
            "connector",
            "c1",
            "dc",
            "allow = ['10.1.0.5', '10.1.0.6', '10.9.0.20', '172.20.0.5', 'fd00:1::5']",
        );
        deployment.keep("c1", sites::command(&deployment, "connector", "c1", "dc"));
        deployment.client("ann", "ann@test.example");
        Some(Self { deployment })
    }

    fn up(&mut self, more: &[&str]) {
        let (state, via) =
            (self.deployment.path("ann"), format!("b1=203.0.113.1:{}", self.deployment.brokers[0].edge.port()));
        let mut up = self.deployment.command(&["client", "up", "--state", text(&state), "--via", &via]);
        // So that the client finds the file at its usual place, and not as a mount of `ip netns`.
        sh(
            "cp /etc/netns/laptop/resolv.conf /etc/resolv.conf 2>/dev/null || true; rm -f /etc/netns/laptop/resolv.conf",
        );
        self.deployment.keep("up", inside("laptop", up.args(more)));
    }

    fn says(&self, words: &str) -> String {
        on("laptop", &format!("{} client {words}", text(binary()))).1
    }

    fn wait_for_wiki(&self) {
        wait("the wiki", || on("laptop", "curl -sS -4 -m 2 wiki.corp.test").1.contains("dc sees"));
    }
}

#[test]
fn networks_are_routed_and_only_names_that_exist_are_taken() {
    let Some(mut laptop) = Laptop::start("routes::networks_are_routed_and_only_names_that_exist_are_taken") else {
        return;
    };
    let before = on("laptop", "ip route; ip -6 route").1;
    laptop.up(&[]);
    laptop.wait_for_wiki();
    for (target, server) in [
        ("10.1.0.5", "dc"),
        ("[fd00:1::5]", "dc"),
        ("10.9.0.20", "printer"),
        // Programs try `www.public.test.corp.test` first.
        ("www.public.test", "internet"),
        ("gpu.lab.test", "dc"),
        ("www.lab.test", "internet"),
        ("db.cloud.test", "dc"),
        ("wiki.", "dc"),
    ] {
        works("laptop", &format!("curl -sS -m 20 '{target}'"), &format!("{server} sees"));
    }
    works("laptop", &udp_script("10.1.0.5"), "hello");
    assert!(!on("laptop", "ip route").1.contains("172.20."));
    let closed = within("laptop", || TcpStream::connect("10.1.0.5:81")).expect_err("no policy permits it");
    assert_eq!(closed.kind(), std::io::ErrorKind::ConnectionRefused);

    for (words, expected) in [
        ("ping 10.1.0.5:80", "ok    route     10.1.0.5 is routed to selvedge0"),
        ("ping 10.9.0.20:80", "FAIL  route     traffic to 10.9.0.20 bypasses Selvedge"),
        ("ping db.cloud.test", "ok    alias     `db.cloud.test` is an alias of `db.privatelink.cloud.test`"),
        ("ping wiki", "is an alias of `wiki.corp.test`"),
        ("ping nothing.corp.test", "does not exist"),
        ("why nothing.corp.test", "does not exist"),
        ("why wiki", "you may use port 80"),
        ("ping 10.1.0.5", "ok    route"),
        ("status", "not routed   10.9.0.0/24"),
    ] {
        let told = laptop.says(words);
        assert!(told.contains(expected), "{words}: {told}");
    }
    let explained = laptop.deployment.says("explain --user ann@test.example --host nothing.corp.test --port 80");
    assert!(explained.contains("but the name does not exist"), "{explained}");

    // Three times the rate.
    works("laptop", &format!("seq -f x%g.corp.test 300 | {DIG_ALL} | grep -c 'status: NXDOMAIN'"), "300");

    // A neighbour cannot use the laptop as its way in, but a container can, after NAT.
    on("laptop", "sysctl -qw net.ipv4.ip_forward=1");
    assert!(!on("printer", "curl -sS -m 1 10.1.0.5").0);
    sites::machine("box", "100.127.0.2", &[("docker", "172.17.0.2")], "172.17.0.1");
    sh("ip link add laptop-2 up master docker type veth peer name docker0 netns laptop
        ip -n laptop address add 172.17.0.1/24 dev docker0; ip -n laptop link set docker0 up
        ip netns exec laptop iptables -t nat -A POSTROUTING -s 172.17.0.0/24 ! -o docker0 -j MASQUERADE");
    works("box", "curl -sS -m 20 wiki.corp.test 10.1.0.5", "dc sees 10.1.0.5\ndc sees");
    sh("ip link delete laptop-2");

    // Routes follow the policy, and spare whoever is connected to the laptop.
    sh("ip address add 172.20.0.9 dev lo");
    within("laptop", || web_server("0.0.0.0:22", "laptop"));
    sh("ip route add 203.0.113.10 dev wan src 172.20.0.9");
    let _visitor = TcpStream::connect("203.0.113.10:22").expect("a connection");
    laptop.deployment.apply_lines("{kind: Policy, name: ann, allow: {users: [ann@test.example], segments: [secret]}}");
    wait("the other network", || on("laptop", "curl -sS -m 1 172.20.0.5").0);
    assert!(sh("curl -sS -m 20 203.0.113.10:22").contains("laptop sees 172.20.0.9"));
    sh("ip route del 203.0.113.10");
    assert!(!on("laptop", "ip route get 10.1.0.5").1.contains("selvedge0"));
    laptop.deployment.stop("up");
    assert_eq!(on("laptop", "ip route; ip -6 route").1, before);
}

#[test]
fn guests_of_a_hotspot_are_refused_and_containers_are_recorded() {
    let Some(mut laptop) = Laptop::start("routes::guests_of_a_hotspot_are_refused_and_containers_are_recorded") else {
        return;
    };
    for (machine, interface, network) in [("box", "docker0", "172.17.0"), ("guest", "wlan0", "172.18.0")] {
        sites::machine(machine, "100.127.0.2", &[(machine, &format!("{network}.2"))], &format!("{network}.1"));
        sh(&format!(
            "ip link add to-{machine} up master {machine} type veth peer name {interface} netns laptop
            ip -n laptop address add {network}.1/24 dev {interface}; ip -n laptop link set {interface} up
            ip netns exec laptop iptables -t nat -A POSTROUTING -s {network}.0/24 -j MASQUERADE"
        ));
    }
    on("laptop", "sysctl -qw net.ipv4.ip_forward=1");
    let over_tcp = |machine| on(machine, "curl -sS -4 -m 20 wiki.corp.test").1.contains("dc sees");
    let over_udp = |machine| {
        let socket = within(machine, || UdpSocket::bind("0.0.0.0:0")).expect("a socket");
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
        socket.send_to(b"hello", "10.1.0.5:7").and_then(|_| socket.recv(&mut [0; 64])).is_ok()
    };
    laptop.up(&[]);
    laptop.wait_for_wiki();
    // The owner's UDP session is open, and must not carry anybody else's packets.
    wait("UDP", || over_udp("laptop") && over_udp("box"));
    assert_eq!([over_tcp("box"), over_tcp("guest"), over_udp("guest")], [true, false, false]);
    for transport in ["tcp", "udp"] {
        laptop
            .deployment
            .record("session.open", |it| it["party"]["forwarded"] == "docker0" && it["transport"] == transport);
    }

    // One session carries both packets, so a forged one would arrive first.
    on("laptop", "sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.wlan0.rp_filter=0");
    sh("ip -n guest address add 172.17.0.9/32 dev lo; ip -n dc address add 10.1.0.6/32 dev lo");
    let server = within("dc", || UdpSocket::bind("10.1.0.6:7")).expect("a socket");
    server.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    for (machine, source) in [("guest", "172.17.0.9:0"), ("box", "172.17.0.2:0")] {
        let socket = within(machine, || UdpSocket::bind(source)).expect("a socket");
        socket.send_to(machine.as_bytes(), "10.1.0.6:7").expect("a route");
    }
    let mut first = [0; 3];
    server.recv(&mut first).expect("a packet");
    assert_eq!(&first, b"box");

    laptop.deployment.stop("up");
    laptop.up(&["--forward-from", "wlan0"]);
    laptop.wait_for_wiki();
    assert_eq!([over_tcp("box"), over_tcp("guest")], [false, true]);
    laptop.deployment.apply_lines("{kind: Policy, name: no-sharing, deny: {when: {forwarded: true}}}");
    assert_eq!([over_tcp("laptop"), over_tcp("guest")], [true, false]);
}

#[test]
fn a_captive_portal_is_reached_but_gets_nothing_else() {
    let Some(mut laptop) = Laptop::start("routes::a_captive_portal_is_reached_but_gets_nothing_else") else { return };
    laptop.up(&[]);
    laptop.wait_for_wiki();
    let mut open = within("laptop", || TcpStream::connect("10.1.0.5:80")).expect("a session");
    open.set_read_timeout(Some(selvedge_e2e::DEADLINE)).expect("a timeout");
    assert!(laptop.says("bypass 10.7.0.2").contains("a broker is connected"));

    // The hotel has the application's address too, blocks the broker, and redirects browsers.
    let redirects = TcpListener::bind("203.0.113.1:81").expect("a free port");
    std::thread::spawn(move || {
        for mut stream in redirects.incoming().flatten() {
            assert!(stream.read(&mut [0; 512]).expect("a request") > 0);
            stream.write_all(b"HTTP/1.0 302 Found\r\nLocation: http://10.7.0.1/login\r\n\r\n").expect("it is open");
        }
    });
    works("laptop", "sysctl -qw net.ipv4.conf.all.rp_filter=2", "");
    let block = format!("INPUT -s 203.0.113.10 -p tcp --dport {} -j DROP", laptop.deployment.brokers[0].edge.port());
    sh(&format!(
        "for address in 10.1.0.5 10.7.0.1 10.7.0.2; do ip address add $address dev lo; done; iptables -A {block}
         nft add rule ip brokers edge ip daddr 203.0.113.1 tcp dport 80 dnat to 203.0.113.1:81"
    ));
    let is_local = |address: &str| on("laptop", &format!("curl -sS -m 1 {address}")).1.contains("internet sees");
    wait("the outage", || laptop.says("status").contains("do not work: no broker is connected"));
    open.write_all(b"GET / HTTP/1.1\r\n\r\n").expect("it is paused");
    wait("the sign-in page", || is_local("10.7.0.1") && laptop.says("status").contains("bypassed     10.7.0.1:80"));
    assert!(!is_local("10.1.0.5") && !is_local("10.7.0.2"));
    works("laptop", "sysctl -qw net.ipv4.conf.all.rp_filter=1 net.ipv4.conf.eth1.rp_filter=1", "");
    assert!(laptop.says("bypass http://10.7.0.2/").contains("reached directly"));
    wait("the page that the user names", || is_local("10.7.0.2"));

    sh(&format!("iptables -D {block}"));
    let mut response = [0; 512];
    let length = open.read(&mut response).expect("the session continues");
    assert!(String::from_utf8_lossy(&response[..length]).contains("dc sees"));
    wait("the end of the bypass", || !laptop.says("status").contains("bypassed"));
    assert!(!is_local("10.7.0.1") && !is_local("10.7.0.2"));
}

#[test]
fn a_start_without_a_broker_keeps_private_names_and_networks_off_the_local_network() {
    let test = "routes::a_start_without_a_broker_keeps_private_names_and_networks_off_the_local_network";
    let Some(mut laptop) = Laptop::start(test) else { return };
    laptop.up(&[]);
    laptop.wait_for_wiki();
    wait("the zones to be saved", || laptop.deployment.path("ann").join("zones.json").exists());
    laptop.deployment.stop("up");
    laptop.deployment.kill_broker(0);

    laptop.up(&[]);
    wait("the outage", || laptop.says("status").contains("do not work: no broker is connected"));
    for name in ["wiki.corp.test", "gpu.lab.test"] {
        works("laptop", &format!("dig +time=5 {name}"), "status: SERVFAIL");
    }
    assert!(on("laptop", "ip route get 10.1.0.5").1.contains("selvedge0"));
    works("laptop", "curl -sS -m 20 www.public.test.", "internet sees");
    laptop.deployment.start_broker(0);
    laptop.wait_for_wiki();
}

#[test]
fn a_firewall_of_another_vpn_is_avoided_or_named() {
    let Some(mut laptop) = Laptop::start("routes::a_firewall_of_another_vpn_is_avoided_or_named") else { return };
    let tailscale =
        |how: &str| works("laptop", &format!("iptables {how} INPUT -s 100.64.0.0/10 ! -i tailscale0 -j DROP"), "");
    laptop.up(&[]);
    laptop.wait_for_wiki();
    tailscale("-A");
    wait("other addresses", || laptop.says("status").contains("198.19.0.0/16"));
    laptop.wait_for_wiki();
    laptop.deployment.stop("up");
    laptop.up(&["--except", "10.1.0.0/16"]);
    laptop.wait_for_wiki();
    assert!(laptop.says("ping 10.1.0.5:80").contains("FAIL  route"));
    laptop.deployment.stop("up");

    // A choice is kept, and public names go on working.
    tailscale("-D");
    laptop.up(&["--pool", "100.127.0.0/16"]);
    laptop.wait_for_wiki();
    tailscale("-A");
    wait("the cause", || laptop.says("status").contains("a firewall rule drops packets"));
    works("laptop", "curl -sS www.public.test", "internet sees");
    assert!(laptop.says("ping wiki.corp.test").contains("FAIL  route"));
    tailscale("-D");
    laptop.wait_for_wiki();
}
