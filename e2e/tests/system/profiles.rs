//! Two organisations' `client up` on one machine.

use std::net::{IpAddr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixListener};

use selvedge_e2e::network::{addresses, internet, is_inside, machine, sh};
use selvedge_e2e::shop::{Shop, exchange, session, talk};
use selvedge_e2e::{text, wait};

#[test]
fn profiles_run_side_by_side_and_end_in_any_order() {
    if is_inside("profiles::profiles_run_side_by_side_and_end_in_any_order") {
        internet();
        side_by_side();
    }
}

/// Needs a DNS server that gives every name the address 127.0.0.9.
pub fn side_by_side() {
    let mut first = organisation("first.internal", "10.0.0.0/8");
    let second = organisation("second.internal", "10.2.0.0/16");
    let ports = [first.app.port(), second.app.port()];
    let states = [&first, &second].map(|shop| shop.deployment.client("ann", "ann@test.example"));
    let laptop = &mut first.deployment;
    for (state, place) in states.iter().zip(["home/client", "home/client-acme"]) {
        std::fs::rename(state, laptop.path(place)).expect("the state moves");
    }
    // The second organisation's broker is in the first one's zone.
    let via = format!("b1=broker.internal:{}", second.deployment.brokers[0].edge.port());
    let up = ["client", "up", "--profile", "acme"];
    let before = machine();

    laptop.spawn("first", &["client", "up"]);
    wait_until_reached("first.internal.", ports[0]);
    let refused = laptop.says(&format!("client up --state {}", text(&laptop.path("home/client-acme"))));
    assert!(refused.contains("--profile NAME"), "{refused}");
    let socket = unix::SocketAddr::from_abstract_name("selvedge-client-up-acme").expect("a short name");
    let taken = UnixListener::bind_addr(&socket).expect("a free name");
    assert!(laptop.says(&up.join(" ")).contains("cannot open the control socket of profile `acme`"));
    drop(taken);
    laptop.spawn("second", &[&up[..], &["--via", &via]].concat());
    wait("the broker's public address", || is_public("broker.internal."));
    laptop.stop("second");

    laptop.spawn("second", &up);
    let mut open = session(wait_until_reached("second.internal.", ports[1]));
    wait_until_reached("shop.internal.", ports[0]);
    laptop.wait_until_it_says("client status", "10.2.0.0/16 overlaps with profile `acme`, and goes to `acme`");
    laptop.wait_until_it_says("client status --profile acme", "`shop.internal` overlaps with profile `default`");
    assert!(sh("ip route get 10.2.0.1").contains("sv-acme") && sh("ip route get 10.3.0.1").contains("selvedge0"));
    assert!(is_public("www.example."));

    laptop.kill("first");
    laptop.ok(&["client", "restore"]);
    wait_until_reached("shop.internal.", ports[1]);
    laptop.spawn("first", &["client", "up"]);
    wait_until_reached("shop.internal.", ports[0]);
    talk(&mut open);

    assert!(laptop.ok(&["client", "down", "--profile", "acme"]).contains("up --profile acme"));
    wait_until_reached("first.internal.", ports[0]);
    laptop.ok(&["client", "logout"]);
    laptop.wait_until_it_says("client status", "do not work: not signed in");
    laptop.stop("first");
    wait("the machine to be as before", || machine() == before);
}

/// Has `shop.internal`, and a host and a network of its own.
fn organisation(host: &str, network: &str) -> Shop {
    let mut shop = Shop::prepare(1);
    let port = shop.app.port();
    shop.deployment.apply_lines(&format!(
        "{{kind: Segment, name: own, hosts: [{host}], tcp: ['{port}'], connector_groups: [here]}}
         {{kind: Segment, name: lan, networks: [{network}], tcp: ['80'], connector_groups: [here]}}
         {{kind: Policy, name: own, allow: {{groups: [sales], segments: [own, lan]}}}}"
    ));
    shop.deployment.connector("connector", &["shop.internal", host]);
    shop
}

/// Only the organisation with this port allows it.
#[track_caller]
fn wait_until_reached(name: &str, port: u16) -> SocketAddr {
    selvedge_e2e::wait_for(name, || {
        let address = addresses(name).into_iter().find(|address| address.is_ipv4() && !address.is_loopback())?;
        exchange((address, port).into()).ok().map(|_| SocketAddr::new(address, port))
    })
}

fn is_public(name: &str) -> bool {
    addresses(name) == [IpAddr::from([127, 0, 0, 9])]
}
