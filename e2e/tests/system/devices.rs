//! The details of devices, and revoking one in the console.

use selvedge_e2e::{Deployment, binary, text, wait};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs a new user's client until the cluster has recorded it.
fn connect_device(deployment: &mut Deployment) {
    deployment.ok(&["user", "create", "ann"]);
    let state = deployment.client("<laptop>", "ann");
    deployment.spawn("client", &["client", "page", "--quiet", "--proxy", "0", "--state", text(&state)]);
    wait("the client's version", || deployment.get("devices")["devices"][0]["client_version"] == VERSION);
    deployment.kill("client");
}

#[test]
fn details_of_an_offline_device_survive_a_broker_restart() {
    let mut deployment = Deployment::start(binary(), 1);
    connect_device(&mut deployment);
    deployment.kill_broker(0);
    deployment.start_broker(0);
    deployment.wait_until_it_says("device list", VERSION);
    let shown = deployment.json(&["device", "show", "<laptop>", "--json"]);
    assert!(shown["system"].is_string() && shown["last_seen_ms"].is_u64(), "{shown}");
}

#[test]
#[ignore = "interop"]
fn a_device_is_inspected_and_revoked_in_a_browser() {
    let mut deployment = Deployment::start(binary(), 1);
    deployment.browser_script("devices.js", &[VERSION]).run(|_: &str| {
        connect_device(&mut deployment);
        String::new()
    });
}
