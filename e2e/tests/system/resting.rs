//! Sessions at a broker that has so many control streams that they rest.

use std::time::{Duration, Instant};

use selvedge_e2e::shop::{Shop, is_cut, session, talk};
use selvedge_e2e::{DEADLINE, Signal, http_get, wait};
use serde_json::json;

#[test]
fn with_resting_streams_sessions_outlast_leases_and_restarts_and_still_end() {
    let mut shop = Shop::prepare_with(1, vec![("SELVEDGE_BROKER_LIMITS_PINGS_PER_SECOND".into(), "1".into())]);
    for name in ["one", "two", "three", "four"] {
        shop.deployment.connector(name, &["shop.internal"]);
    }
    let ann = shop.deployment.client("ann", "ann@test.example");
    let (address, ops) = (shop.listener(&ann), shop.deployment.brokers[0].ops);
    let rests = || http_get(ops, "/metrics").is_some_and(|page| page.contains("selvedge_edge_control_rest_seconds 5"));
    wait("streams to rest", rests);

    let mut live = session(address);
    let begun = Instant::now();
    wait("more than a lease to pass", || {
        talk(&mut live);
        begun.elapsed() > Duration::from_secs(12)
    });
    shop.deployment.kill_broker(0);
    shop.deployment.start_broker(0);
    talk(&mut live);
    wait("streams to rest again", rests);

    shop.set_segment("hold_s: 0");
    let mut fragile = session(address);
    fragile.set_read_timeout(Some(DEADLINE)).unwrap();
    shop.deployment.signal_broker(0, Signal::STOP);
    assert!(is_cut(&mut fragile));
    shop.deployment.signal_broker(0, Signal::CONT);

    let mut last = session(address);
    shop.patch(
        0,
        &format!("/scim/v2/Users/{}", shop.ann),
        json!([{ "op": "replace", "path": "active", "value": false }]),
    );
    assert!(is_cut(&mut last));
}
