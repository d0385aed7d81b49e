//! A broker with little CPU, and a user who asks it for more sessions than it can open.

mod spill;

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use selvedge_e2e::shop::{Shop, Stop, exchange, is_cut, session, talk};
use selvedge_e2e::{CpuCap, http_get, metric_sum, wait, wait_for};
use serde_json::json;

/// A client asks for only as many sessions at a time as it has tickets.
const GREEDY_CLIENTS: usize = 12;
const CONNECTIONS_EACH: usize = 16;
const CORES: f64 = 0.2;

#[test]
fn an_overloaded_broker_sheds_greedy_users_and_keeps_serving_and_revoking() {
    let mut shop = Shop::open(1);
    let [greedy, leaver] =
        ["greedy", "leaver"].map(|name| shop.deployment.user(&shop.token, &format!("{name}@test.example")));
    let members = json!([{"op": "add", "path": "members", "value": [{"value": greedy}, {"value": leaver}]}]);
    shop.patch(0, &format!("/scim/v2/Groups/{}", shop.group), members);
    let mut client = |device: &str, user: &str| {
        let state = shop.deployment.client(device, &format!("{user}@test.example"));
        shop.listener_via(device, &state, &[])
    };
    let greedy: Vec<SocketAddr> = (0..GREEDY_CLIENTS).map(|n| client(&format!("greedy{n}"), "greedy")).collect();
    let ann = client("ann", "ann");
    let mut staying = session(ann);
    let mut leaving = session(client("leaver", "leaver"));
    let deployment = &shop.deployment;
    let metric = |prefix: &str| Some(metric_sum(&http_get(deployment.brokers[0].ops, "/metrics")?, prefix).unwrap());

    let pid = deployment.broker_pid(0);
    let cap = CpuCap::new(&format!("selvedge-test-{pid}"), pid, CORES, Duration::from_millis(50)).unwrap();
    let load = flood(&greedy);
    wait("shed sessions", || metric("selvedge_overload_shed_total{work=\"session\"") > Some(0.0));
    assert!(!cap.throttled().unwrap().is_zero());

    assert!(wait_for("a shed request", || deployment.retry_after_s(0, "activity")) >= 1);
    exchange(ann).expect("a quiet user gets a session");
    talk(&mut staying);
    talk(&mut leaving);
    shop.patch(0, &format!("/scim/v2/Users/{leaver}"), json!([{"op": "replace", "path": "active", "value": false}]));
    assert!(is_cut(&mut leaving));
    deployment.wait_for_finding("broker_overloaded");

    drop(load);
    // Searches are shed for a few more seconds, so the CLI has to retry.
    deployment.ok(&["audit", "query", "--limit", "1"]);
    wait("recovery", || metric("selvedge_overload_level") == Some(0.0));
    exchange(greedy[0]).expect("the greedy user is served again");
    talk(&mut staying);
    drop(cap);
    deployment.record("broker.overload", |record| record["shed"]["session"].as_u64() > Some(0));
    deployment.record("broker.overload", |record| record["callers"][0]["name"] == "greedy@test.example");
    assert_eq!(deployment.log_of(0).matches("is shedding requests").count(), 1);
}

#[test]
fn idle_connections_from_an_administrators_address_do_not_block_a_revocation() {
    let shop = Shop::open(1);
    let deployment = &shop.deployment;
    let broker = &deployment.brokers[0];
    let metric = |prefix: &str| metric_sum(&http_get(broker.ops, "/metrics")?, prefix).ok();
    let _idle: Vec<TcpStream> = (0..600).map(|_| TcpStream::connect(broker.web).unwrap()).collect();
    deployment.ok(&["user", "disable", "ann@test.example"]);
    assert!(metric("selvedge_web_connections_refused_total{reason=\"evicted\"") > Some(0.0));
}

/// Opens sessions until the result is dropped.
fn flood(listeners: &[SocketAddr]) -> Stop {
    let stop = Stop(Arc::default());
    for listener in listeners.repeat(CONNECTIONS_EACH) {
        let is_stopped = stop.0.clone();
        std::thread::spawn(move || {
            while !is_stopped.load(Ordering::SeqCst) {
                if exchange(listener).is_err() {
                    // Refusals come at once, and must not take the whole machine.
                    std::thread::sleep(Duration::from_secs(1));
                }
            }
        });
    }
    stop
}
