//! `client up` next to whatever else manages a machine's network: systemd-resolved, NetworkManager, another VPN.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use selvedge_e2e::network::{
    RESOLV_CONF, addresses, internet, is_carried, is_inside, kill_repeatedly, machine, name_server, provide,
    resolv_conf, sh,
};
use selvedge_e2e::shop::Shop;
use selvedge_e2e::{Process, text, tool, wait};

use crate::up::kills;

const BUS: &str = r#"<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen>
<policy context="default"><allow user="*"/><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
</busconfig>"#;

fn is_at(name: &str, address: [u8; 4]) -> bool {
    addresses(name) == [IpAddr::from(address)]
}

fn succeeds(script: &str) -> bool {
    Command::new("sh").args(["-ec", script]).output().is_ok_and(|output| output.status.success())
}

/// Makes another program of a tool's packages available.
fn provide_from(tool: &Path, program: &str) {
    let root = tool.with_file_name("root");
    let libraries = ["usr/lib/x86_64-linux-gnu/systemd", "usr/lib/x86_64-linux-gnu", "lib/x86_64-linux-gnu"];
    let libraries = libraries.map(|dir| format!("{}/{dir}", text(&root))).join(":");
    provide(program, &format!("env LD_LIBRARY_PATH={libraries} {}/usr/bin/{program}", text(&root)));
}

fn bus(resolved: &Path) -> Process {
    provide_from(resolved, "dbus-daemon");
    std::fs::write("/mnt/bus.conf", BUS).expect("a file");
    sh("mkdir /run/dbus; [ -s /etc/machine-id ] || echo 0123456789abcdef0123456789abcdef >/etc/machine-id");
    let bus = Process::spawn_quiet(Command::new("dbus-daemon").args(["--config-file", "/mnt/bus.conf", "--nofork"]));
    wait("the system bus", || Path::new("/run/dbus/system_bus_socket").exists());
    bus
}

/// Adds a network device with an address.
fn device(name: &str, address: &str) {
    sh(&format!(
        "ip link add {name} type veth peer name {name}p
         for end in {name} {name}p; do ip link set $end addrgenmode none up; done; ip address add {address} dev {name} nodad"
    ));
}

/// A shop, and the state directory of a client that has reached it.
fn shop() -> (Shop, PathBuf) {
    let shop = Shop::open(1);
    let client = shop.deployment.client("ann", "ann@test.example");
    wait("a session", || shop.nc(&client, "shop.internal", shop.app.port()).0 == "HELLO\n");
    (shop, client)
}

#[test]
#[ignore = "interop"]
fn systemd_resolved_sends_only_private_names_here_and_another_vpn_keeps_its_own() {
    const NAME: &str = "coexistence::systemd_resolved_sends_only_private_names_here_and_another_vpn_keeps_its_own";
    let resolved = tool("resolved");
    if !is_inside(NAME) {
        return;
    }
    device("lan", "192.0.2.2/24");
    device("vpn", "198.51.100.2/24");
    name_server("192.0.2.2:53", [127, 0, 0, 9]);
    name_server("198.51.100.2:53", [127, 0, 0, 8]);
    provide_from(&resolved, "resolvectl");
    sh("grep -q ^systemd-resolve: /etc/passwd || echo systemd-resolve:x:990:990::/:/bin/false >>/etc/passwd
        mkdir -p /run/systemd; ln -sf /run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
        printf '[Resolve]\\nFallbackDNS=\\nLLMNR=no\\nMulticastDNS=no\\nCache=no\\n' >/etc/systemd/resolved.conf");
    let _servers = [bus(&resolved), Process::spawn_quiet(&mut Command::new(&resolved))];
    wait("systemd-resolved", || succeeds("resolvectl dns lan 192.0.2.2"));
    sh("resolvectl dns vpn 198.51.100.2; resolvectl domain vpn '~corp.test'");
    let (mut shop, client) = shop();
    let moved = format!(
        "kind: Zone\nname: corp.test\npass: true\n---\nkind: Segment\nname: moved\nhosts: [moved.corp.test]\n\
         tcp: [\"{}\"]\nconnector_groups: [here]\n---\nkind: Policy\nname: moved\nallow: {{groups: [sales], segments: [moved]}}\n",
        shop.app.port()
    );
    assert!(shop.deployment.apply(&moved).status.success());
    wait("the other VPN", || is_at("moved.corp.test", [127, 0, 0, 8]));
    let (before, file) = (machine(), resolv_conf());

    shop.deployment.spawn("up", &["client", "up", "--state", text(&client)]);
    wait("the name", || is_carried("shop.internal"));
    assert_eq!(resolv_conf(), file);
    assert!(sh("resolvectl query shop.internal").contains("100.127."));
    assert_eq!(addresses("hr.internal."), [] as [IpAddr; 0]);
    assert!(is_at("www.example", [127, 0, 0, 9]) && is_at("old.corp.test", [127, 0, 0, 8]));
    assert!(is_carried("moved.corp.test"));
    assert!(shop.deployment.ok(&["client", "status"]).contains("through systemd-resolved"));
    // Without the other VPN's route for the domain, its names can only come through us.
    sh("resolvectl domain vpn ''; resolvectl default-route vpn no");
    wait("the default name server", || is_at("old.corp.test", [127, 0, 0, 9]));
    sh("resolvectl revert vpn; resolvectl dns vpn 198.51.100.2; resolvectl domain vpn '~corp.test'");
    shop.deployment.apply_lines("{kind: Zone, name: internal, search: true}");
    wait("the short name", || is_carried("shop") && sh("resolvectl domain selvedge0").contains(" internal"));
    shop.deployment.stop("up");
    shop.deployment.spawn("up", &["client", "up", "--state", text(&client), "--all-names"]);
    wait("all names", || is_carried("shop.internal") && sh("resolvectl domain selvedge0").contains("~."));
    assert!(is_at("www.example.", [127, 0, 0, 9]) && is_at("old.corp.test.", [127, 0, 0, 8]));
    shop.deployment.stop("up");
    wait("the machine to be as before", || machine() == before);
    assert_eq!(kill_repeatedly(&mut shop.deployment, &client, "shop.internal", kills()), [] as [String; 0]);
    crate::profiles::side_by_side();
}

#[test]
#[ignore = "interop"]
fn what_network_manager_writes_is_followed_and_left_behind() {
    const NAME: &str = "coexistence::what_network_manager_writes_is_followed_and_left_behind";
    let [resolved, manager] = ["resolved", "network-manager"].map(tool);
    if !is_inside(NAME) {
        return;
    }
    name_server("127.0.0.2:53", [127, 0, 0, 2]);
    name_server("127.0.0.3:53", [127, 0, 0, 3]);
    provide_from(&manager, "nmcli");
    let settings = "[main]\nplugins=keyfile\nauth-polkit=false\nsystemd-resolved=false\nhostname-mode=none\nno-auto-default=*\n\
        [connectivity]\nenabled=false\n";
    std::fs::write("/mnt/manager.conf", settings).expect("a file");
    // With a read-only `/sys` of this network, it does not wait for udev.
    sh("mount -t tmpfs none /var/lib; mkdir -p /var/lib/NetworkManager /etc/NetworkManager/system-connections
        mount -t sysfs -o ro none /sys; ip link add lan type veth peer name lanp; ip link set lanp up");
    let arguments = ["--no-daemon", "--config", "/mnt/manager.conf", "--config-dir", "/mnt/none"];
    let _servers = [bus(&resolved), Process::spawn_quiet(Command::new(&manager).args(arguments))];
    let add = "nmcli connection add type ethernet con-name lan ifname lan ipv6.method disabled ipv4.method manual \
        ipv4.addresses 192.0.2.2/24 ipv4.dns 127.0.0.2";
    wait("NetworkManager", || succeeds(add));
    wait("its name server", || succeeds("nmcli -w 5 connection up lan") && is_at("www.example", [127, 0, 0, 2]));
    let (mut shop, client) = shop();
    let before = resolv_conf();

    shop.deployment.spawn("up", &["client", "up", "--state", text(&client)]);
    wait("the name", || is_carried("shop.internal"));
    assert!(is_at("www.example", [127, 0, 0, 2]));
    sh("nmcli connection modify lan ipv4.dns 127.0.0.3; nmcli -w 20 connection up lan");
    wait("the new network", || is_at("www.example", [127, 0, 0, 3]) && is_carried("shop.internal"));
    shop.deployment.stop("up");
    assert_eq!(resolv_conf(), before.replace("127.0.0.2", "127.0.0.3"));
}

#[test]
fn the_client_follows_the_machine_from_network_to_network() {
    if !is_inside("coexistence::the_client_follows_the_machine_from_network_to_network") {
        return;
    }
    internet();
    let (mut shop, client) = shop();
    let via = format!("b1=broker.example:{}", shop.deployment.brokers[0].edge.port());
    let up = ["client", "up", "--state", text(&client), "--via", &via, "--trusted", "dns=127.0.0.4,gateway=192.0.2.1"];
    let join = |server: &str| {
        sh(&format!("echo nameserver {server} >/etc/resolv.new; mv /etc/resolv.new /etc/resolv.conf"));
    };

    // Another VPN has addresses of the pool.
    device("lan", "100.127.7.2/24");
    shop.deployment.spawn("up", &up[..4]);
    shop.deployment.wait_until_it_says("client status", "198.19.0.0/16");
    wait("the zones to be saved", || client.join("zones.json").exists());
    shop.deployment.stop("up");
    let up = [&up[..], &["--pool", "100.127.0.0/16"]].concat();
    let refused = shop.deployment.run(&up);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("100.127.7.0/24 on `lan`"), "{refused:?}");
    sh("ip address flush dev lan");

    // A sign-in page answers for every name, the broker's too.
    name_server("127.0.0.2:53", [127, 0, 0, 2]);
    join("127.0.0.2");
    shop.deployment.spawn("up", &up);
    shop.deployment.wait_until_it_says("client status", "do not work: no broker is connected");
    wait("private names to fail", || resolv_conf().contains("100.127.0.2") && addresses("shop.internal").is_empty());
    assert!(is_at("www.example", [127, 0, 0, 2]));

    // Only IPv6, with a link-local name server.
    sh("ip address add fe80::53/64 dev lan nodad");
    let index = sh("ip -o link show lan | cut -d: -f1");
    name_server(format!("[fe80::53%{}]:53", index.trim()), [127, 0, 0, 1]);
    join("fe80::53%lan");
    wait("the name", || is_carried("shop.internal"));
    assert!(is_at("www.example", [127, 0, 0, 1]));

    // The next start finds the broker, although a killed client has left a name server that is gone.
    shop.deployment.kill("up");
    shop.deployment.spawn("up", &up);
    wait("the name", || is_carried("shop.internal"));

    // The machine sleeps, and wakes up behind the sign-in page.
    shop.deployment.signal("up", Signal::STOP);
    join("127.0.0.2");
    shop.deployment.kill_broker(0);
    shop.deployment.start_broker(0);
    shop.deployment.signal("up", Signal::CONT);
    wait("private names to fail", || resolv_conf().contains("100.127.0.2") && addresses("shop.internal").is_empty());
    assert!(is_at("www.example", [127, 0, 0, 2]));

    // The office needs both of its signs.
    name_server("127.0.0.4:53", [127, 0, 0, 1]);
    join("127.0.0.4");
    wait("the name", || is_carried("shop.internal"));
    sh("ip address add 192.0.2.2/24 dev lan; ip route add default via 192.0.2.1");
    wait("the office's own answer", || is_at("shop.internal", [127, 0, 0, 1]));
    wait("the status", || shop.deployment.ok(&["client", "status"]).contains("trusted network"));
    sh("ip route del default");
    wait("the name", || is_carried("shop.internal"));

    // A VPN takes all packets.
    sh("ip route add default dev lan table 52; ip rule add to 100.64.0.0/10 lookup 52");
    wait("a diagnosis", || shop.deployment.ok(&["client", "status"]).contains("another VPN"));
    sh("ip rule del lookup 52");
    shop.deployment.stop("up");
    assert_eq!(resolv_conf(), "nameserver 127.0.0.4\n");

    // In containers, the file is a mount.
    std::fs::write("/mnt/resolv.conf", RESOLV_CONF).expect("a file");
    sh("mount --bind /mnt/resolv.conf /etc/resolv.conf");
    shop.deployment.spawn("up", &up[..4]);
    wait("the name", || is_carried("shop.internal"));
    assert_eq!(shop.deployment.run(&["client", "restore"]).status.code(), Some(2));
    shop.deployment.kill("up");
    shop.deployment.ok(&["client", "restore"]);
    assert_eq!(resolv_conf(), RESOLV_CONF);
}
