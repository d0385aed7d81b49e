//! What a phone reaches, and what ends that.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use selvedge_e2e::network::sh;
use selvedge_e2e::phone::Phone;
use selvedge_e2e::shop::{exchange, talk};
use selvedge_e2e::sites::PUBLIC;
use selvedge_e2e::{DEADLINE, text, tool, wait, wait_for};

use super::{ANN, FORBIDDEN, Office, SIGNED_IN, address, assert_cut, is_listening, sign_in};

#[track_caller]
fn assert_dns(phone: &Phone, query: &str, expected: &str) {
    let response = phone.ok(&format!("{} {query}", text(&tool("dig"))));
    assert!(response.contains(expected), "{response}");
}

#[test]
#[ignore = "interop"]
fn a_phone_needs_its_users_sign_in_and_each_revocation_stops_its_bytes() {
    let Some(office) = Office::open(1, "") else { return };
    let deployment = &office.deployment;
    let other = office.signed_in("eve", "other", 3);
    let mut other_session = office.session(&other);
    let other_call = office.call(&other);
    let shop = other_session.peer_addr().unwrap();

    let mut phone = office.exported("ann", "pixel", 2);
    assert!(!phone.sign_in("eve").contains(SIGNED_IN));
    assert!(phone.within(|| exchange(shop)).is_err());
    assert_dns(&phone, "shop.internal", "NXDOMAIN");
    assert_dns(&phone, "www.example", PUBLIC);
    assert_dns(&other, "+tcp +short shop.internal", &shop.ip().to_string());

    for words in [["user", "sign-out", ANN], ["user", "disable", ANN], ["device", "revoke", "pixel"]] {
        sign_in(&phone, "ann");
        let session = office.session(&phone);
        let call = office.call(&phone);
        assert_dns(&phone, "payroll.internal", "NXDOMAIN");
        deployment.ok(&[&words[..], &["--wait", "enforced"]].concat());
        wait("the datagram to be sent", || call.send(FORBIDDEN).is_ok());
        assert_cut(session, words[1]);
        office.assert_no_leak(&other_call);
        talk(&mut other_session);
        if words[1] == "disable" {
            deployment.ok(&["user", "enable", ANN]);
            phone.disconnect();
            phone.connect(&deployment.path("pixel.conf"));
        }
    }
    for host in ["shop.internal", "voice.internal"] {
        let open = deployment.record("session.open", |open| open["host"] == host && open["party"]["name"] == ANN);
        let party = ["presenter_name", "portal", "source"].map(|field| &open["party"][field]);
        assert_eq!(party, ["pixel", "portal", "203.0.113.2"]);
        deployment.record("session.close", |close| close["session"] == open["session"]);
    }
}

#[test]
#[ignore = "interop"]
fn one_command_serves_phones_on_one_server_and_policies_tell_them_from_laptops() {
    let Some(mut office) = Office::without_portal(1, "") else { return };
    crate::portal::built_in::attach(&mut office.deployment);
    assert!(!is_listening());
    office.enable();
    let deployment = &office.deployment;
    let mut phone = office.signed_in("ann", "pixel", 2);
    let session = office.session(&phone);
    assert!(deployment.ok(&["device", "list"]).contains("pixel"));

    deployment.client("laptop", ANN);
    let allows = |device| deployment.run(&["explain", "--user", ANN, "--device", device, "shop"]).status.success();
    assert!(allows("pixel"));
    deployment.apply_lines(
        "{kind: Policy, name: no-phones, deny: {groups: [mobile], segments: [shop], when: {client_type: [phone]}}}",
    );
    assert!(allows("laptop") && !allows("pixel"));
    assert_cut(session, "a deny");

    deployment.ok(&["phone", "disable"]);
    wait("the port to close", || !is_listening());
    office.enable();
    phone.disconnect();
    phone.connect(&deployment.path("pixel.conf"));
    let target = format!("shell.internal:{}", office.shop_port);
    deployment.ok(&["app", "add", &target, "--allow", "mobile"]);
    let added = address(&phone, "shell.internal", office.shop_port);
    phone.within(|| selvedge_e2e::shop::session(added));
    networks_ping_and_posture(&mut office, &phone);
}

fn networks_ping_and_posture(office: &mut Office, older: &Phone) {
    let deployment = &mut office.deployment;
    sh("ip address add 10.7.0.5 dev lo");
    let server = TcpListener::bind("10.7.0.5:80").unwrap();
    deployment.apply_lines(
        "{kind: ConnectorGroup, name: lan, region: here}
         {kind: Segment, name: lan, networks: [10.7.0.0/24], tcp: [80], connector_groups: [lan]}
         {kind: Policy, name: lan, allow: {groups: [mobile], segments: [lan]}}",
    );
    let state = deployment.enrol("connector", "lan", "lan");
    let config = deployment.path("lan.toml");
    std::fs::write(&config, format!("state = {state:?}\nallow = ['10.7.0.5']\n")).unwrap();
    deployment.spawn("lan", &["connector", "run", "--config", text(&config)]);
    let status = older.ok("curl -sS -m 60 http://phone.selvedge.internal/");
    assert!(status.contains("needs a new configuration to reach 10.7.0.0/24"), "{status}");

    let phone = office.signed_in("ann", "tablet", 3);
    let connect = || phone.within(|| TcpStream::connect(server.local_addr().unwrap()));
    let session = wait_for("a session by address", || connect().ok());
    session.set_read_timeout(Some(DEADLINE)).unwrap();
    assert_eq!(session.local_addr().unwrap().ip(), Ipv4Addr::new(100, 127, 0, 1), "the route leads into the tunnel");
    let ping = format!("{} -n -c 1 -W 2 10.7.0.5", text(&tool("ping")));
    wait("a ping", || phone.run(&ping).status.success());

    // Nobody has reported that the phone is not infected.
    office.deployment.apply_lines(
        "{kind: Posture, name: infected, files: [/etc/infected]}
         {kind: Policy, name: infected, deny: {groups: [mobile], segments: [lan], when: {posture: [infected]}}}",
    );
    assert_cut(session, "a deny by unknown posture");
    assert!(connect().is_err());
    wait("pings to be refused", || !phone.run(&ping).status.success());
}

/// Takes five minutes, the shortest life of a sign-in. Meanwhile, WireGuard replaces its session keys twice.
#[test]
#[ignore = "interop"]
fn a_session_lasts_until_the_sign_in_expires_and_the_same_configuration_is_renewed() {
    const LIFE: Duration = Duration::from_secs(300);
    const TOLERANCE: Duration = Duration::from_secs(3);
    let Some(office) = Office::open(1, &format!("login_life_s: {}", LIFE.as_secs())) else { return };
    let earliest = Instant::now() + LIFE - TOLERANCE;
    let phone = office.signed_in("ann", "pixel", 2);
    let latest = Instant::now() + LIFE + TOLERANCE;
    let mut session = office.session(&phone);
    loop {
        let sent = Instant::now();
        if session.write_all(b"x\n").and_then(|()| session.read_exact(&mut [0; 2])).is_err() {
            break;
        }
        assert!(sent < latest, "the session outlives the sign-in");
        // Only paces the traffic.
        std::thread::sleep(Duration::from_millis(200));
    }
    assert!(Instant::now() > earliest, "the session ended {:?} early", earliest - Instant::now());
    assert_cut(session, "the sign-in");
    assert_dns(&phone, "www.example", PUBLIC);
    sign_in(&phone, "ann");
    office.session(&phone);
}

#[test]
#[ignore = "interop"]
fn a_portal_outside_an_applications_regions_loses_its_sessions_and_gets_no_new_ones() {
    let Some(office) = Office::open(1, "") else { return };
    let deployment = &office.deployment;
    let app = deployment.ok(&["get", "Segment", "shop", "-o", "yaml"]);
    deployment.apply_lines("{kind: PortalGroup, name: phones, hostname: apps.portal.test, region: here}");
    let applied = deployment.apply(&format!("{app}\nregions: [here]\n"));
    assert!(applied.status.success(), "{applied:?}");
    let phone = office.signed_in("ann", "pixel", 2);
    let session = office.session(&phone);
    let shop = session.peer_addr().unwrap();
    deployment.apply_lines(
        "{kind: Region, name: virginia}
         {kind: PortalGroup, name: phones, hostname: apps.portal.test, region: virginia}",
    );
    deployment.record("session.close", |close| close["host"] == "shop.internal");
    assert_cut(session, "the region");
    assert!(phone.within(|| exchange(shop)).is_err());
    deployment.record("session.denied", |denied| denied["reason"] == "outside_regions");
}
