//! A phone changes networks, and brokers and portals die.

use selvedge_e2e::phone::start_portal;
use selvedge_e2e::shop::{self, talk};
use selvedge_e2e::sites::PUBLIC;
use selvedge_e2e::{wait, wait_for};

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
