//! The expiry and renewal of the CA, and its page in the console.

use std::fs;

use selvedge_e2e::shop::{Shop, session};
use selvedge_e2e::{Deployment, binary, fake_clock, free_ports, text, tool, wait};

use crate::years::start_client;

const DAY_MS: i64 = 86_400_000;

#[test]
#[ignore = "interop"]
fn an_expired_ca_admits_nobody_until_it_is_renewed_locally() {
    let mut deployment = Deployment::start(binary(), 1);
    let before = deployment.get("ca");
    let expires_ms = before["authorities"][0]["expires_ms"].as_i64().expect("an expiry");
    let last_day = (expires_ms - jiff::Timestamp::now().as_millisecond()) / DAY_MS;
    let clock = fake_clock(&tool("faketime"), text(&deployment.path("clock")));
    deployment.env.extend(clock.map(|(name, value)| (name.to_owned(), value)));
    restart_on(&mut deployment, last_day - 2);
    deployment.wait_for_finding("(CA) expires in");

    let mut shop = Shop::on(deployment);
    shop.deployment.connector("connector", &["shop.internal"]);
    let ann = shop.deployment.client("ann", "ann@test.example");
    wait("the application", || shop.nc(&ann, "shop.internal", shop.app.port()).0 == "HELLO\n");

    shop.deployment.kill("connector");
    restart_on(&mut shop.deployment, last_day + 2);
    shop.deployment.wait_for_finding("(CA) has expired");
    let [connector, broker, root_key] =
        ["connector.toml", "b1.toml", "root.key"].map(|name| shop.deployment.path(name));
    let run_connector = ["connector", "run", "--config", text(&connector)];
    shop.deployment.spawn("connector", &run_connector);
    assert_eq!(shop.nc(&ann, "shop.internal", shop.app.port()).0, "");

    let renew = ["ca", "renew", "--root-key", text(&root_key), "--local", "--config", text(&broker), "--json"];
    let after = shop.deployment.json(&renew);
    assert_eq!(after["fingerprint"], before["fingerprint"]);
    assert_eq!(after["authorities"][0]["expired"], false);
    // A running connector would wait a minute before it tries to renew again.
    shop.deployment.kill("connector");
    shop.deployment.spawn("connector", &run_connector);
    let [listener] = free_ports();
    start_client(&mut shop, "ann", listener);
    session(listener);
}

#[test]
#[ignore = "interop"]
fn ca_rotations_are_rolled_back_and_finished_in_a_browser() {
    let deployment = Deployment::start(binary(), 1);
    deployment.browser_script("ca.js", &[]).run(|request: &str| {
        assert_eq!(request, "rotate");
        let status = deployment.json(&["ca", "rotate", "--root-key", text(&deployment.path("root.key")), "--json"]);
        status["authorities"][0]["fingerprint"].as_str().expect("a fingerprint").to_owned()
    });
    let status = deployment.json(&["ca", "status", "--json"]);
    let contexts = fs::read_to_string(deployment.path("home/contexts.json")).expect("the contexts");
    assert!(contexts.contains(status["fingerprint"].as_str().expect("a fingerprint")), "the context follows");
}

fn restart_on(deployment: &mut Deployment, day: i64) {
    deployment.kill_broker(0);
    fs::write(deployment.path("clock"), format!("+{day}d")).expect("the file is written");
    deployment.start_broker(0);
}
