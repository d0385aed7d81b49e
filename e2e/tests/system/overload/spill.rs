//! A client whose nearest broker is overloaded, and whose other broker is idle but distant.

use std::net::SocketAddr;
use std::time::Duration;

use selvedge_e2e::links::link;
use selvedge_e2e::shop::{Shop, session};
use selvedge_e2e::{CpuCap, http_get, metric_sum, text, wait, wait_for};
use serde_json::{Value, json};

use super::{CORES, GREEDY_CLIENTS, flood};

/// Longer than an overloaded broker takes to answer pings, so that latency alone sends no session to the other broker.
const EACH_WAY: Duration = Duration::from_millis(200);

#[test]
fn refused_sessions_go_to_a_second_broker_and_the_user_is_told_why() {
    let mut shop = Shop::open(2);
    wait("the connector at both brokers", || shop.deployment.attachments().len() == 2);
    let far = link(shop.deployment.brokers[1].edge, EACH_WAY);
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
    let mut client = |device: &str, to_second: SocketAddr| {
        let state = shop.deployment.client(device, "ann@test.example");
        (shop.listener_via(device, &state, &[("b2", to_second)]), state)
    };
    // Only this device reaches b2.
    let (laptop, state) = client("laptop", far);
    let mut listeners: Vec<_> = (0..GREEDY_CLIENTS).map(|n| client(&format!("greedy{n}"), nowhere).0).collect();
    listeners.push(laptop);
    let deployment = &shop.deployment;
    let status = || deployment.json(&["client", "status", "--json", "--state", text(&state)]);
    let opened_at_second = || {
        let metrics = wait_for("metrics", || http_get(deployment.brokers[1].ops, "/metrics"));
        metric_sum(&metrics, "selvedge_audit_records_total{kind=\"session.open\"").unwrap()
    };
    wait("the laptop at both brokers", || prefers_first(&status()));
    assert!(status()["overloaded"].is_null());

    let pid = deployment.broker_pid(0);
    let cap = CpuCap::new(&format!("selvedge-test-{pid}"), pid, CORES, Duration::from_millis(50)).unwrap();
    let load = flood(&listeners);
    wait("a refusal", || status()["overloaded"] == json!(["b1"]));
    let mut before = opened_at_second();
    wait("sessions at b2 while b1 is nearer", || {
        let opened = opened_at_second();
        if !prefers_first(&status()) {
            before = opened;
        }
        opened >= before + 10.0
    });
    drop(session(laptop));

    drop((load, cap));
    for command in [&["status"][..], &["why", "shop.internal"]] {
        let said = deployment.ok(&[&["client"], command, &["--state", text(&state)]].concat());
        assert!(said.contains("overloaded brokers (b1)"), "{said}");
    }
}

/// Returns true if the client is attached to both brokers, and measures b1 as the nearer one.
fn prefers_first(status: &Value) -> bool {
    let rtt_us = |name: &str| status["brokers"].as_array()?.iter().find(|it| it["name"] == name)?["rtt_us"].as_u64();
    rtt_us("b1").zip(rtt_us("b2")).is_some_and(|(first, second)| first < second)
}
