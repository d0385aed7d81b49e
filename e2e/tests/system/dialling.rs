//! Dialling out from a machine whose IPv6 is broken, and whose default congestion control is CUBIC.

use std::net::Ipv6Addr;

use selvedge_e2e::network::{addresses, is_inside, provide, sh};
use selvedge_e2e::{Deployment, binary, free_ports, text, tool, wait};

use crate::gateway::web_server;

#[test]
fn broken_ipv6_delays_only_the_first_connection_and_only_lossy_hops_use_bbr() {
    let nft = tool("nft");
    if !is_inside("dialling::broken_ipv6_delays_only_the_first_connection_and_only_lossy_hops_use_bbr") {
        return;
    }
    provide("nft", text(&nft));
    sh("rm -f /etc/hosts /etc/host.conf /etc/gai.conf; echo multi on >/etc/host.conf
        printf '127.0.0.1 localhost\n::1 broker.test wiki.internal\n127.0.0.1 broker.test wiki.internal\n' >/etc/hosts
        ip route replace local 127.0.0.1 dev lo table local congctl cubic
        nft 'table ip6 broken { chain in { type filter hook input priority 0; meta l4proto tcp counter drop; }; }'");
    assert_eq!(addresses("broker.test")[0], Ipv6Addr::LOCALHOST);
    web_server("127.0.0.1:80", "wiki");
    let mut deployment = Deployment::start(binary(), 1);
    deployment.user(&deployment.directory("staff"), "ann@test.example");
    deployment.apply_segments(&[("wiki", "wiki.internal", 80)]);
    deployment.apply_lines("{kind: Policy, name: ann, allow: {users: [ann@test.example]}}");
    let port = deployment.brokers[0].edge.port();

    let state = deployment.enrol("connector", "connector", "here");
    let config = deployment.path("connector.toml");
    let settings = format!("state = {state:?}\nallow = ['127.0.0.1', '::1']\nvia.b1 = 'broker.test:{port}'");
    std::fs::write(&config, settings).expect("a file");
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    let state = deployment.client("ann", "ann@test.example");
    let via = format!("--via=b1=broker.test:{port}");
    let mut forward = |name: &str| {
        let [own] = free_ports();
        let listen = format!("--listen={own}");
        deployment.spawn(name, &["client", "connect", "wiki.internal:80", &listen, &via, "--state", text(&state)]);
        wait("the wiki", || sh(&format!("curl -sS --noproxy '*' -m 10 {own} || true")).contains("wiki sees"));
    };
    forward("client");
    let dropped = sh("nft list table ip6 broken");
    assert!(!dropped.contains("packets 0 "), "{dropped}");
    // A second process learns the broker's working address from the first.
    forward("guest");
    assert_eq!(sh("nft list table ip6 broken"), dropped);

    let near = sh(&format!("ss -tin state established '( sport = :{port} or dport = :{port} )'"));
    assert!(near.contains("cubic") && !near.contains("bbr"), "{near}");
    sh(&format!(
        "nft 'table ip lossy {{ set seen {{ type inet_service; flags dynamic; }}; chain in {{ type filter hook input priority 0;
             tcp sport {port} tcp flags & syn == syn tcp dport != @seen add @seen {{ tcp dport }} drop; }}; }}'"
    ));
    deployment.kill("connector");
    deployment.spawn("connector", &["connector", "run", "--config", text(&config)]);
    wait("BBR at both ends of a connection whose handshake has lost a packet", || {
        let uses_bbr = |end: &str| sh(&format!("ss -tin state established '{end} = :{port}'")).contains("bbr");
        uses_bbr("sport") && uses_bbr("dport")
    });
}
