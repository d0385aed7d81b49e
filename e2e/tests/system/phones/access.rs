//! What a phone reaches, and what ends that.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use selvedge_e2e::phone::Phone;
use selvedge_e2e::shop::{exchange, talk};
use selvedge_e2e::sites::PUBLIC;
use selvedge_e2e::{text, tool, wait};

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
    assert_dns(&phone, "+tcp www.example", PUBLIC);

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
        let party = ["presenter_name", "portal", "address"].map(|field| &open["party"][field]);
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
