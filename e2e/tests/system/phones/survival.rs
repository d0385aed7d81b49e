//! A phone changes networks, and brokers and portals die.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use selvedge_e2e::network::sh;
use selvedge_e2e::phone::{ENDPOINT, Phone, start_portal};
use selvedge_e2e::shop::{self, talk};
use selvedge_e2e::sites::PUBLIC;
use selvedge_e2e::{DEADLINE, wait, wait_for};

use super::{Office, address, assert_cut, echo};

#[test]
#[ignore = "interop"]
fn a_session_ends_when_its_phone_roams_to_a_denied_network() {
    let Some(office) = Office::open(1, "") else { return };
    office.deployment.apply_lines(
        "{kind: Policy, name: away, deny: {groups: [mobile], segments: [shop], when: {network: [203.0.113.20]}}}",
    );
    let phone = office.signed_in("ann", "pixel", 2);
    let session = office.session(&phone);
    let call = office.call(&phone);
    phone.move_to(20);
    echo(&call, b"still allowed");
    assert_cut(session, "the new address");
}

#[test]
#[ignore = "interop"]
fn sessions_survive_roaming_and_a_killed_broker_and_another_portal_knows_the_same_addresses() {
    let Some(mut office) = Office::open(3, "") else { return };
    wait("the connector at two brokers", || office.deployment.attachments().len() >= 2);
    let phone = office.signed_in("ann", "pixel", 2);
    let mut session = office.session(&phone);
    let cached = session.peer_addr().unwrap();
    let call = office.call(&phone);
    let deployment = &mut office.deployment;

    phone.move_to(20);
    talk(&mut session);
    echo(&call, b"roamed");

    let listed = wait_for("the session", || deployment.sessions().into_iter().find(|it| it["host"] == "shop.internal"));
    let carrier = deployment.broker_of(&listed);
    let carrier = deployment.brokers.iter().position(|broker| broker.name == carrier).unwrap();
    deployment.kill_broker(carrier);
    talk(&mut session);
    echo(&call, b"another broker");
    deployment.start_broker(carrier);

    deployment.kill("portal");
    start_portal(deployment, "second", "phones");
    phone.within(|| shop::session(cached));
    echo(&call, b"another portal");
    assert_cut(session, "its portal");
    assert_eq!(address(&phone, "shop.internal", cached.port()), cached);

    (0..3).for_each(|number| deployment.kill_broker(number));
    assert_eq!(phone.resolve("www.example"), PUBLIC.parse().ok());
}

#[test]
#[ignore = "interop"]
fn a_signed_in_phone_keeps_applications_with_offline_access() {
    let Some(mut office) = Office::open(3, "") else { return };
    let phone = office.signed_in("ann", "pixel", 2);
    let mut open = office.session(&phone);
    crate::offline::lose_quorum(&mut office.deployment, "connector", &["shop", "voice"], "1h");
    selvedge_e2e::shop::talk(&mut open);
    office.session(&phone);
    office.call(&phone);
    assert_eq!(phone.resolve("wiki.internal"), None);
}

#[test]
#[ignore = "interop"]
fn downloads_pass_a_small_interface_and_a_small_ipv6_path() {
    let Some(office) = Office::open(1, "") else { return };
    let phone = office.signed_in("ann", "pixel", 2);
    let mut session = office.session(&phone);
    sh("ip link set wan mtu 1280");
    download(&mut session);

    // Only the way back leads through the router.
    Phone::new("router", 9)
        .ok("ip address add 2001:db8::9/64 dev eth0 nodad; sysctl -qw net.ipv6.conf.all.forwarding=1
         ip route add 2001:db8:1::2 via 2001:db8::2 mtu lock 1300");
    sh("ip link set wan mtu 1500; sysctl -qw net.ipv6.conf.wan.accept_redirects=0
        ip address add 2001:db8::1/64 dev wan nodad; ip route add 2001:db8:1::2 via 2001:db8::9");
    phone.ok("ip address add 2001:db8::2/64 dev eth0 nodad; ip address add 2001:db8:1::2 dev eth0 nodad
         ip route add 2001:db8::1 dev eth0 src 2001:db8:1::2
         wg set pixel peer $(wg show pixel peers) endpoint [2001:db8::1]:51820");
    download(&mut session);
    assert!(sh("ip route get 2001:db8:1::2").contains("mtu 1300"));
}

/// Has the application return enough for batches of full packets.
fn download(session: &mut TcpStream) {
    let line = [&[b'x'; 30_000][..], b"\n"].concat();
    session.set_read_timeout(Some(DEADLINE)).unwrap();
    session.write_all(&line).unwrap();
    session.read_exact(&mut vec![0; line.len()]).expect("the download");
}

#[test]
#[ignore = "interop"]
fn a_phone_whose_user_leaves_the_group_still_resolves_public_names() {
    let Some(office) = Office::open(1, "") else { return };
    let mut phone = office.signed_in("ann", "pixel", 2);
    let session = office.session(&phone);
    let shop = session.peer_addr().unwrap();
    office.deployment.apply_lines("{kind: Group, name: others, users: [eve@test.example]}");
    office.deployment.ok(&["phone", "enable", "--group", "others", "--all-applications", "--endpoint", ENDPOINT]);
    assert_cut(session, "the change of groups");
    phone.disconnect();
    phone.connect(&office.deployment.path("pixel.conf"));
    wait("a public name", || phone.resolve("www.example") == PUBLIC.parse().ok());
    // The portal still has the answer for `shop.internal`.
    assert_eq!(phone.resolve("wiki.internal"), None);
    assert!(phone.within(|| shop::exchange(shop)).is_err());
}
