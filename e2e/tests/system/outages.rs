//! Sessions wait for a connector that is out of reach, and what ends them meanwhile is final.

use std::io::Write as _;
use std::net::Ipv4Addr;

use selvedge_e2e::Signal;
use selvedge_e2e::shop::{Shop, is_cut, session, talk};

use crate::line::Line;
use crate::survival::{fields, only_session, story};

fn behind_a_balancer() -> (Shop, Line) {
    let mut shop = Shop::prepare(1);
    let line = Line::new(Ipv4Addr::LOCALHOST, shop.deployment.brokers[0].edge);
    shop.deployment.connector_via("connector", &["shop.internal"], &[("b1", line.address)]);
    (shop, line)
}

#[test]
fn a_session_waits_for_a_silent_connector_while_new_ones_use_another() {
    let mut shop = Shop::open(1);
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener(&ann);
    let mut live = session(address);
    only_session(&shop.deployment, false);
    shop.deployment.signal("connector", Signal::STOP);
    only_session(&shop.deployment, true);
    shop.deployment.connector("other", &["shop.internal"]);
    // The rest of the outage, which is longer than a dead connector is waited for.
    std::thread::sleep(std::time::Duration::from_secs(9));
    talk(&mut session(address));
    shop.deployment.signal("connector", Signal::CONT);
    talk(&mut live);
}

#[test]
fn a_load_balancer_that_closes_connections_ends_sessions_only_after_the_hold_time() {
    let (mut shop, line) = behind_a_balancer();
    shop.set_segment("hold_s: 9");
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener_via("listener", &ann, &[("b1", line.address)]);
    let mut live = session(address);
    let (listed, _) = only_session(&shop.deployment, false);
    line.unplug();
    assert_eq!(fields(&story(&shop.deployment, &listed["session"]), "session.close", "why"), ["hold_over"]);
    assert!(is_cut(&mut live));

    // The connector reports the end when it is back, to a broker that has forgotten the session.
    shop.deployment.kill_broker(0);
    shop.deployment.start_broker(0);
    line.plug_in();
    talk(&mut session(address));
    assert_eq!(fields(&story(&shop.deployment, &listed["session"]), "session.close", "why"), ["hold_over"]);
}

#[test]
fn a_connector_that_is_killed_behind_a_load_balancer_resets_its_sessions() {
    let (mut shop, line) = behind_a_balancer();
    let ann = shop.deployment.client("ann", "ann@test.example");
    let mut live = session(shop.listener_via("listener", &ann, &[("b1", line.address)]));
    let (listed, _) = only_session(&shop.deployment, false);
    shop.deployment.kill("connector");
    assert!(is_cut(&mut live));
    assert_eq!(fields(&story(&shop.deployment, &listed["session"]), "session.close", "why"), ["connector_failed"]);
}

#[test]
fn a_cut_during_an_outage_holds_although_access_returns_and_the_keeper_restarts() {
    let (mut shop, line) = behind_a_balancer();
    let ann = shop.deployment.client("ann", "ann@test.example");
    let address = shop.listener_via("listener", &ann, &[("b1", line.address)]);
    let mut live = session(address);
    let (listed, _) = only_session(&shop.deployment, false);
    line.unplug();
    let forbid = "{kind: Policy, name: none, cedar: 'forbid(principal, action, resource);'}";
    assert!(shop.deployment.apply(forbid).status.success());
    story(&shop.deployment, &listed["session"]);
    shop.deployment.ok(&["delete", "policy", "none"]);
    shop.deployment.kill_broker(0);
    shop.deployment.start_broker(0);
    live.write_all(b"late\n").unwrap();
    line.plug_in();
    talk(&mut session(address));
    assert!(is_cut(&mut live));
    assert_eq!(fields(&story(&shop.deployment, &listed["session"]), "session.close", "why"), ["policy_changed"]);
}
